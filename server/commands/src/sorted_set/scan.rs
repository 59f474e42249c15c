//! ZSCAN.

use holdfast_engine::command::{Access, Args, Group, KeySpec};
use holdfast_engine::handler::Command;
use holdfast_engine::keyspace::View;
use holdfast_engine::reply::{BulkList, CommandResult};
use holdfast_engine::value::number::DoubleText;

use super::living_sorted_set_at;
use crate::keys::browse::parse_cursor;
use crate::set::scan::{ScanOptions, scan_reply};

/// `ZSCAN key cursor [MATCH pattern] [COUNT count]`: the next cursor, 0 at the end, and some
/// members, each followed by its score as text. O(1) per call, O(N) per iteration.
///
/// A member that is present from the first call to the last is returned exactly once, however the
/// set grows or shrinks meanwhile, because the cursor is a hash.
fn zscan(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let cursor = parse_cursor(args[2])?.0;
    let Some(set) = living_sorted_set_at(view, args[1])? else {
        return Ok(scan_reply(0, BulkList::default()));
    };
    let options = ScanOptions::parse(args)?;
    view.expects(options.count.min(set.len()))?;
    let mut found = BulkList::with_capacity(2 * options.count.min(set.len()), 16);
    let next = set.stored().scan(cursor, options.count, |member, score| {
        if set.shows(member) && options.wants(member.text(&mut itoa::Buffer::new())) {
            member.push_to(&mut found);
            found.push(DoubleText::new(score).as_bytes());
        }
    });
    Ok(scan_reply(next, found))
}

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::read("zscan", -3, Group::SortedSet, zscan)
    .keys(&[KeySpec::one(1, Access::Read)])
    .doc(
        "2.8.0",
        "O(1) for every call. O(N) for a complete iteration, including enough command calls for the cursor to return back to 0. N is the number of elements inside the collection.",
        "key cursor [MATCH pattern] [COUNT count]",
        "Iterates over members and scores of a sorted set.",
    )];
