//! ZREM and the removals of ranges.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::handler::options::integer;
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, View};
use holdfast_engine::record::Value;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::Object;
use holdfast_engine::value::sorted_set::{Direction, SortedSet};

use super::bounds::{LexRange, ScoreRange};
use super::{Run, edit_sorted_set};
use crate::set::remove_emptied;

/// Removes elements from the sorted set at `key` with `work`, which returns their number. Reports
/// `event`, and deletes the key if no element is left.
fn remove(
    view: &mut View<'_>,
    key: &[u8],
    event: &'static str,
    effects: &mut Effects,
    work: impl FnOnce(&mut SortedSet) -> usize,
) -> CommandResult {
    let removed = edit_sorted_set(view, key, effects, |set| {
        Ok(match work(set) {
            0 => Edit::Declined((0, false)),
            removed => Edit::Made((removed, set.is_empty())),
        })
    })?;
    let (removed, emptied) = removed.unwrap_or((0, false));
    if removed > 0 {
        effects.event(EventClass::SORTED_SET, event, view.db(), key);
        effects.changed(removed as u64);
    }
    if emptied {
        remove_emptied(view, key, effects);
    }
    Ok(Reply::count(removed))
}

/// Removes the elements in the range of ranks that `find` returns. The second rank is exclusive.
fn remove_ranks(
    view: &mut View<'_>,
    key: &[u8],
    event: &'static str,
    effects: &mut Effects,
    find: impl Fn(&SortedSet) -> (usize, usize),
) -> CommandResult {
    if let Some(Value::Object(Object::SortedSet(set))) = view.peek(key).map(|key| key.value()) {
        let (start, end) = find(set);
        view.expects(end - start)?;
    }
    remove(view, key, event, effects, |set| {
        let (start, end) = find(set);
        set.remove_range(start, end - start);
        end - start
    })
}

/// `ZREM key member [member ...]`: the number of removed members. O(log N) per member.
fn zrem(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    remove(view, args[1], "zrem", effects, |set| {
        args[2..].iter().filter(|member| set.remove(member)).count()
    })
}

/// `ZREMRANGEBYRANK key start stop`: the number of removed members. O(M log N).
fn zremrangebyrank(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (first, last) = (integer(args[2])?, integer(args[3])?);
    remove_ranks(view, args[1], "zremrangebyrank", effects, |set| {
        let run = Run::between(first, last, set.len(), Direction::Ascending);
        (run.start, run.start + run.count)
    })
}

/// `ZREMRANGEBYSCORE key min max`: the number of removed members. O(M log N).
fn zremrangebyscore(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let range = ScoreRange::parse(args[2], args[3])?;
    remove_ranks(view, args[1], "zremrangebyscore", effects, |set| range.ranks(set))
}

/// `ZREMRANGEBYLEX key min max`: the number of removed members, if all scores are equal.
/// O(M log N).
fn zremrangebylex(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let range = LexRange::parse(args[2], args[3])?;
    remove_ranks(view, args[1], "zremrangebylex", effects, |set| range.ranks(set))
}

const KEY: &[KeySpec] = &[KeySpec::one(1, Access::Remove)];

const COMPLEXITY: &str = "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements removed by the operation.";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("zrem", -3, Group::SortedSet, zrem).retold(Retold::Same)
        .keys(KEY)
        .flags(Flags::FAST)
        .doc(
            "1.2.0",
            "O(M*log(N)) with N being the number of elements in the sorted set and M the number of elements to be removed.",
            "key member [member ...]",
            "Removes one or more members from a sorted set. Deletes the sorted set if all members were removed.",
        ),
    Command::write("zremrangebyrank", 4, Group::SortedSet, zremrangebyrank).retold(Retold::Same)
        .keys(KEY)
        .doc(
            "2.0.0",
            COMPLEXITY,
            "key start stop",
            "Removes members in a sorted set within a range of indexes. Deletes the sorted set if all members were removed.",
        ),
    Command::write("zremrangebyscore", 4, Group::SortedSet, zremrangebyscore).retold(Retold::Same)
        .keys(KEY)
        .doc(
            "1.2.0",
            COMPLEXITY,
            "key min max",
            "Removes members in a sorted set within a range of scores. Deletes the sorted set if all members were removed.",
        ),
    Command::write("zremrangebylex", 4, Group::SortedSet, zremrangebylex).retold(Retold::Same)
        .keys(KEY)
        .doc(
            "2.8.9",
            COMPLEXITY,
            "key min max",
            "Removes members in a sorted set within a lexicographical range. Deletes the sorted set if all members were removed.",
        ),
];
