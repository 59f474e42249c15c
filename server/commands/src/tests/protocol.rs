//! The commands of each version of the protocol between members.

use std::collections::BTreeSet;

use holdfast_engine::context::PROTOCOL;

use crate::table;

/// What the members of the first release know.
const FIRST: &str = include_str!("protocol-1.txt");

/// Members of two releases apply one log. So a command that the last release lacks needs
/// `since_protocol`, and none may go: see "Protocol versions" in docs/internals/formats.md.
#[test]
fn a_new_command_begins_with_a_new_version() {
    let rows = table().rows().iter().flat_map(|row| match row.subcommands {
        [] => std::slice::from_ref(*row),
        subcommands => subcommands,
    });
    let rows: Vec<_> = rows.collect();
    assert!(rows.iter().all(|row| (1..=PROTOCOL).contains(&row.protocol)));
    let first = rows.iter().filter(|row| row.protocol == 1).map(|row| row.full_name());
    let (first, frozen) = (first.collect::<BTreeSet<_>>(), FIRST.lines().map(str::to_owned));
    let frozen: BTreeSet<String> = frozen.collect();
    let (new, gone) = (first.difference(&frozen), frozen.difference(&first));
    let (new, gone): (Vec<_>, Vec<_>) = (new.collect(), gone.collect());
    assert!(new.is_empty() && gone.is_empty(), "new: {new:?}, gone: {gone:?}");
}
