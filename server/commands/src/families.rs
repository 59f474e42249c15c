//! All rows, and the table of them with the names that clients use.

use std::sync::OnceLock;

use holdfast_engine::handler::{Command, CommandTable, Renamed};

use crate::{
    conditions, feed, functions, general, geo, hash, hyperloglog, keys, list, lock, members,
    scripting, set, sorted_set, stream, string,
};

/// Every row of the engine, family by family.
pub const FAMILIES: &[&[Command]] = &[
    string::basic::ROWS,
    string::set::ROWS,
    string::conditional::ROWS,
    string::counter::ROWS,
    string::digest::ROWS,
    string::increx::ROWS,
    string::msetex::ROWS,
    string::throttle::ROWS,
    string::range::ROWS,
    string::lcs::ROWS,
    string::bits::ROWS,
    string::offsets::ROWS,
    string::bitop::ROWS,
    string::bitfield::ROWS,
    keys::basic::ROWS,
    keys::expire::ROWS,
    keys::ttl::ROWS,
    keys::rename::ROWS,
    keys::copy::ROWS,
    keys::dump::ROWS,
    keys::browse::ROWS,
    keys::memory::ROWS,
    keys::object::ROWS,
    keys::sort::ROWS,
    scripting::ROWS,
    functions::ROWS,
    general::basic::ROWS,
    general::databases::ROWS,
    general::publish::ROWS,
    hash::fields::ROWS,
    hash::whole::ROWS,
    hash::counter::ROWS,
    hash::expire::ROWS,
    hash::lifetime::ROWS,
    list::ends::ROWS,
    list::read::ROWS,
    list::inside::ROWS,
    list::moves::ROWS,
    list::many_moves::ROWS,
    list::blocking::ROWS,
    lock::acquire::ROWS,
    lock::hold::ROWS,
    lock::inspect::ROWS,
    lock::lease::ROWS,
    set::basic::ROWS,
    set::saddex::ROWS,
    set::random::ROWS,
    set::algebra::ROWS,
    set::scan::ROWS,
    members::ROWS,
    sorted_set::add::ROWS,
    sorted_set::lookup::ROWS,
    sorted_set::range::ROWS,
    sorted_set::remove::ROWS,
    sorted_set::pop::ROWS,
    sorted_set::moves::rows::ROWS,
    sorted_set::algebra::ROWS,
    sorted_set::random::ROWS,
    sorted_set::scan::ROWS,
    stream::add::ROWS,
    stream::remove::ROWS,
    stream::range::ROWS,
    stream::read::ROWS,
    stream::group::ROWS,
    stream::pending::ROWS,
    stream::producers::ROWS,
    stream::recorded::ROWS,
    stream::references::ROWS,
    stream::claim::ROWS,
    stream::info::ROWS,
    feed::ROWS,
    geo::add::ROWS,
    geo::read::ROWS,
    geo::search::ROWS,
    hyperloglog::ROWS,
];

static RENAMED: OnceLock<Renamed> = OnceLock::new();

/// The table of the commands that the engine runs.
#[must_use]
pub fn table() -> &'static CommandTable {
    static TABLE: OnceLock<CommandTable> = OnceLock::new();
    TABLE.get_or_init(|| CommandTable::new(FAMILIES, renamed()).with_internal(&conditions::CHECK))
}

/// Renames commands, for clients and scripts. Works only once, and only before the table is first
/// used. Returns whether it worked.
pub fn rename(names: Renamed) -> bool {
    RENAMED.set(names).is_ok()
}

/// The renamed commands with their new names.
#[must_use]
pub fn renamed() -> &'static Renamed {
    RENAMED.get_or_init(Renamed::new)
}
