//! Reads a large set or sorted set as if its expired members were removed, without copying it.

use std::cell::OnceCell;

use holdfast_engine::keyspace::View;
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::listpack::Entry;
use holdfast_engine::value::mortal::Perishable;
use holdfast_engine::value::set::Set;
use holdfast_engine::value::sorted_set::{Direction, SortedSet};

/// The members of a collection that have not expired. Indices and ranks count only those.
#[derive(Debug)]
pub(crate) struct Living<'v, C> {
    stored: &'v C,
    /// `None` unless some have expired.
    expired: Option<Box<Expired>>,
}

#[derive(Debug)]
struct Expired {
    now: ClockMillis,
    count: usize,
    /// Found on first use, because most commands need no index.
    gaps: OnceCell<Vec<Gap>>,
}

/// The place of an expired member.
#[derive(Debug)]
struct Gap {
    stored_index: usize,
    living_before: usize,
}

impl<'v, C: Perishable> Living<'v, C> {
    /// What the current call may see of a collection that [`find`](super::find) has returned.
    #[inline]
    pub(crate) fn of(view: &View<'_>, stored: &'v C) -> Self {
        let now = view.now();
        let count = stored.expired_len(now);
        let expired = (count > 0 && view.hides_expired_members())
            .then(|| Box::new(Expired { now, count, gaps: OnceCell::new() }));
        Self { stored, expired }
    }

    /// A collection in which nothing has expired.
    #[inline]
    pub(crate) fn all(stored: &'v C) -> Self {
        Self { stored, expired: None }
    }

    /// The collection with its expired members.
    #[inline]
    pub(crate) fn stored(&self) -> &'v C {
        self.stored
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.stored.count() - self.expired.as_ref().map_or(0, |expired| expired.count)
    }

    /// Whether a stored member has not expired.
    #[inline]
    pub(crate) fn shows(&self, member: Entry<'_>) -> bool {
        self.expired.as_ref().is_none_or(|expired| {
            !self.stored.has_expired(member.text(&mut itoa::Buffer::new()), expired.now)
        })
    }

    #[inline]
    fn gaps(&self) -> &[Gap] {
        let Some(expired) = &self.expired else { return &[] };
        expired.gaps.get_or_init(|| {
            let indices = self.stored.expired_indices(expired.now).into_iter().enumerate();
            indices
                .map(|(nth, stored_index)| Gap { stored_index, living_before: stored_index - nth })
                .collect()
        })
    }

    #[inline]
    fn stored_index(&self, index: usize) -> usize {
        index + self.gaps().partition_point(|gap| gap.living_before <= index)
    }

    /// How many of the stored members before this index have not expired.
    #[inline]
    pub(crate) fn living_before(&self, stored_index: usize) -> usize {
        stored_index - self.gaps().partition_point(|gap| gap.stored_index < stored_index)
    }
}

impl<'v> Living<'v, Set> {
    #[inline]
    pub(crate) fn contains_entry(&self, member: Entry<'_>) -> bool {
        self.stored.contains_entry(member) && self.shows(member)
    }

    #[inline]
    pub(crate) fn get(&self, index: usize) -> Option<Entry<'v>> {
        self.stored.get(self.stored_index(index))
    }

    #[inline]
    pub(crate) fn iter(&self) -> impl Iterator<Item = Entry<'v>> {
        self.stored.iter().filter(|member| self.shows(*member))
    }
}

impl<'v> Living<'v, SortedSet> {
    #[inline]
    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.stored.score(member).filter(|_| self.shows(Entry::Bytes(member)))
    }

    #[inline]
    pub(crate) fn get(&self, rank: usize) -> Option<(Entry<'v>, f64)> {
        self.stored.get(self.stored_index(rank))
    }

    /// Converts the ranks that `find` returns for the stored members.
    #[inline]
    pub(crate) fn ranks(&self, find: impl FnOnce(&SortedSet) -> (usize, usize)) -> (usize, usize) {
        let (start, end) = find(self.stored);
        (self.living_before(start), self.living_before(end))
    }

    /// As [`SortedSet::visit`].
    #[inline]
    pub(crate) fn visit(
        &self,
        start: usize,
        count: usize,
        direction: Direction,
        mut found: impl FnMut(Entry<'v>, f64),
    ) {
        let Some(further) = count.checked_sub(1) else { return };
        let first = self.stored_index(start);
        let last = self.stored_index(match direction {
            Direction::Ascending => start + further,
            Direction::Descending => start - further,
        });
        self.stored.visit(first, first.abs_diff(last) + 1, direction, |member, score| {
            if self.shows(member) {
                found(member, score);
            }
        });
    }

    /// Visits all elements in ascending order.
    pub(crate) fn for_each(&self, mut found: impl FnMut(Entry<'v>, f64)) {
        self.stored.for_each(|member, score| {
            if self.shows(member) {
                found(member, score);
            }
        });
    }
}
