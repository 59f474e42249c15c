//! The rows of the moves between sorted sets.

use holdfast_engine::command::{Access, Flags, Group, KeySpec};
use holdfast_engine::context::rules;
use holdfast_engine::handler::{Command, Retold};

use super::{across, bzmove, tell_moved, zmove, zmovemember};

/// What the rows of this file share.
const fn moving(row: Command, syntax: &'static str, summary: &'static str) -> Command {
    const KEYS: &[KeySpec] = &[KeySpec::one(1, Access::Take), KeySpec::one(2, Access::Modify)];
    const COMPLEXITY: &str = "O(M*log(N)) with M being the number of members moved, and N the number of members in the larger sorted set.";
    row.keys(KEYS)
        .flags(Flags::DENYOOM)
        .retold(Retold::With(tell_moved))
        .since_protocol(rules::REDIS_8_12)
        .doc("8.12.0", COMPLEXITY, syntax, summary)
        .differs("As Redis 8.12. A member keeps its expiry.")
}

/// The rows of this file.
pub const ROWS: &[Command] = &[
    moving(
        Command::write("zmove", -4, Group::SortedSet, zmove).stepwise(across::zmove),
        "source destination <MIN | MAX | BYSCORE min max> [COUNT count]",
        "Moves the members at one end of a sorted set, or within a range of scores, to another sorted set.",
    ),
    moving(
        Command::write("bzmove", -5, Group::SortedSet, bzmove)
            .stepwise(across::bzmove)
            .flags(Flags::BLOCKING),
        "source destination <MIN | MAX> timeout [COUNT count]",
        "Moves the members at one end of a sorted set to another sorted set. Blocks until there is one.",
    ),
    moving(
        Command::write("zmovemember", -6, Group::SortedSet, zmovemember)
            .stepwise(across::zmovemember),
        "source destination [NX | XX] MEMBERS nummembers member [member ...]",
        "Moves the named members of a sorted set to another sorted set.",
    ),
];
