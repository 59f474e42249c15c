//! Sorted sets.

pub mod add;
pub mod algebra;
mod bounds;
pub mod lookup;
pub mod moves;
pub mod pop;
pub mod random;
pub mod range;
pub mod remove;
pub mod scan;
#[cfg(test)]
mod tests;

use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::integer;
use holdfast_engine::keyspace::{Edit, View};
use holdfast_engine::reply::{BulkList, CommandResult, Reply};
use holdfast_engine::value::Object;
use holdfast_engine::value::listpack::Entry;
use holdfast_engine::value::sorted_set::{Direction, SortedSet};

use crate::live_members::{self, Living};
use crate::overwrite::OldType;

/// The sorted set at `key`, if the key exists. A large one may have members that have expired.
///
/// # Errors
/// `WRONGTYPE`
#[inline]
fn sorted_set_at<'v>(
    view: &'v View<'_>,
    key: &[u8],
) -> Result<Option<&'v SortedSet>, CommandError> {
    live_members::find(view, key)
}

/// [`sorted_set_at`] without the members that have expired.
///
/// # Errors
/// `WRONGTYPE`
#[inline]
pub(crate) fn living_sorted_set_at<'v>(
    view: &'v View<'_>,
    key: &[u8],
) -> Result<Option<Living<'v, SortedSet>>, CommandError> {
    Ok(sorted_set_at(view, key)?.map(|set| Living::of(view, set)))
}

/// Changes the sorted set at `key` with `work` and returns its result; `None` if the key does not
/// exist. Members that have expired are removed first.
///
/// # Errors
/// `WRONGTYPE`, or the error of `work`, which must not have changed anything then.
#[inline]
pub(crate) fn edit_sorted_set<T>(
    view: &mut View<'_>,
    key: &[u8],
    effects: &mut Effects,
    work: impl FnOnce(&mut SortedSet) -> Result<Edit<T>, CommandError>,
) -> Result<Option<T>, CommandError> {
    live_members::edit(view, key, effects, work)
}

/// Stores a result at `key`, whatever it was before. An empty result deletes the key.
fn store(
    view: &mut View<'_>,
    key: &[u8],
    result: SortedSet,
    event: &'static str,
    effects: &mut Effects,
) -> CommandResult {
    store_counted(view, key, result, event, 1, effects)
}

/// [`store`], counted as this many changes.
pub(crate) fn store_counted(
    view: &mut View<'_>,
    key: &[u8],
    result: SortedSet,
    event: &'static str,
    changes: usize,
    effects: &mut Effects,
) -> CommandResult {
    let len = result.len();
    crate::lock::spare_lock(view, key)?;
    if len > 0 {
        let was_there = view.peek(key).is_some();
        let old = OldType::of(view, key, effects);
        view.set_object(key, Object::SortedSet(result), None, effects);
        old.report(view, key, effects);
        // A new key wakes blocked clients by itself. They may also wait for a key of another type.
        if was_there && view.host().has_blocked_clients() {
            effects.ready(view.db(), key);
        }
        effects.event(EventClass::SORTED_SET, event, view.db(), key);
        effects.changed(changes as u64);
    } else if view.peek(key).is_some() {
        super::set::remove_emptied(view, key, effects);
        effects.changed(1);
    }
    Ok(Reply::count(len))
}

/// `count` elements from rank `start` on, in one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    start: usize,
    count: usize,
    direction: Direction,
}

impl Run {
    const NONE: Self = Self { start: 0, count: 0, direction: Direction::Ascending };

    /// The elements with ranks in `start..end`, in this direction, limited by LIMIT's offset and
    /// count. A negative count means all.
    fn cut(ranks: (usize, usize), direction: Direction, offset: i64, limit: i64) -> Self {
        let (start, end) = ranks;
        let len = end.saturating_sub(start);
        let Some(offset) = usize::try_from(offset).ok().filter(|offset| *offset < len) else {
            return Self::NONE;
        };
        let count = usize::try_from(limit).unwrap_or(len).min(len - offset);
        Self {
            start: match direction {
                Direction::Ascending => start + offset,
                Direction::Descending => end - 1 - offset,
            },
            count,
            direction,
        }
    }

    /// The elements between two indices of ZRANGE, inclusive. Indices count from the end at which
    /// `direction` begins; negative ones from the other end.
    fn between(first: i64, last: i64, len: usize, direction: Direction) -> Self {
        let signed = i64::try_from(len).unwrap_or(i64::MAX);
        let from_end = |index: i64| if index < 0 { index + signed } else { index };
        let first = from_end(first).max(0);
        let last = from_end(last).min(signed - 1);
        if first > last {
            return Self::NONE;
        }
        let (first, count) = (first as usize, (last - first + 1) as usize);
        Self {
            start: match direction {
                Direction::Ascending => first,
                Direction::Descending => len - 1 - first,
            },
            count,
            direction,
        }
    }

    fn visit(self, set: &Living<'_, SortedSet>, found: impl FnMut(Entry<'_>, f64)) {
        set.visit(self.start, self.count, self.direction, found);
    }

    /// The members of the run.
    fn members(self, set: &Living<'_, SortedSet>) -> Reply {
        let mut list = BulkList::with_capacity(self.count, 16);
        self.visit(set, |member, _| member.push_to(&mut list));
        Reply::Bulks(list)
    }

    /// The members of the run with their scores.
    fn pairs(self, set: &Living<'_, SortedSet>) -> Reply {
        let mut pairs = Vec::with_capacity(self.count);
        self.visit(set, |member, score| {
            pairs.push((member.reply(), Reply::Double(score)));
        });
        Reply::Pairs(pairs)
    }
}

/// Parses a number that must be at least 1, such as the number of keys of a pop.
///
/// # Errors
/// `error`, also if the text is not an integer.
fn positive(text: &[u8], error: &'static str) -> Result<usize, CommandError> {
    integer(text)
        .ok()
        .and_then(|count| usize::try_from(count).ok())
        .filter(|count| *count > 0)
        .ok_or(CommandError::known(error))
}
