//! SSCAN, and the options it shares with ZSCAN.

use holdfast_engine::command::{Access, Args, Group, KeySpec};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::{Options, integer, is};
use holdfast_engine::keyspace::View;
use holdfast_engine::reply::{BulkList, CommandResult, Reply};
use holdfast_engine::value::glob::Glob;

use super::living_set_at;
use crate::keys::browse::parse_cursor;

/// Default number of members per call.
const SCAN_COUNT: usize = 10;

/// `[MATCH pattern] [COUNT count]`.
pub(crate) struct ScanOptions {
    pattern: Option<Glob>,
    pub(crate) count: usize,
}

impl ScanOptions {
    /// Parses the options after the cursor.
    ///
    /// # Errors
    /// If an option is unknown or the count is less than 1.
    pub(crate) fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let (mut pattern, mut count) = (None, SCAN_COUNT);
        let mut options = Options::after(args, 3);
        while let Some(option) = options.next() {
            if is(option, "COUNT") {
                count = usize::try_from(integer(options.value()?)?)
                    .ok()
                    .filter(|count| *count > 0)
                    .ok_or(CommandError::SYNTAX)?;
            } else if is(option, "MATCH") {
                pattern = Some(Glob::new(options.value()?));
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        Ok(Self { pattern, count })
    }

    /// Whether the pattern matches a member.
    pub(crate) fn wants(&self, member: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| pattern.is_any() || pattern.matches(member))
    }
}

/// The reply of a scan: the next cursor and the members found.
pub(crate) fn scan_reply(next: u64, found: BulkList) -> Reply {
    let next = Reply::bulk(itoa::Buffer::new().format(next).as_bytes());
    Reply::Array(vec![next, Reply::Bulks(found)])
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`: the next cursor, 0 at the end, and some
/// members. O(1) per call, O(N) per iteration.
///
/// A member that is present from the first call to the last is returned exactly once, however the
/// set grows or shrinks meanwhile, because the cursor is a hash.
fn sscan(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let cursor = parse_cursor(args[2])?.0;
    let Some(set) = living_set_at(view, args[1])? else {
        return Ok(scan_reply(0, BulkList::default()));
    };
    let options = ScanOptions::parse(args)?;
    view.expects(options.count.min(set.len()))?;
    let mut found = BulkList::with_capacity(options.count.min(set.len()), 16);
    let next = set.stored().scan(cursor, options.count, |member| {
        if set.shows(member) && options.wants(member.text(&mut itoa::Buffer::new())) {
            member.push_to(&mut found);
        }
    });
    Ok(scan_reply(next, found))
}

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::read("sscan", -3, Group::Set, sscan)
    .keys(&[KeySpec::one(1, Access::Read)])
    .doc(
        "2.8.0",
        "O(1) for every call. O(N) for a complete iteration, including enough command calls for the cursor to return back to 0. N is the number of elements inside the collection.",
        "key cursor [MATCH pattern] [COUNT count]",
        "Iterates over members of a set.",
    )];
