//! The command table: what a row says about its command, and the function that runs it.
//!
//! A row is in the same file as its handler. COMMAND, ACL categories, key extraction, shard
//! locking, routing and the command reference are all derived from the rows; there is no other list of
//! commands. The *type* of the handler is the class of the command: a [`Handler::Read`] cannot
//! write, because its view is shared.

mod acl;
mod arguments;
mod find_keys;
mod names;
pub mod options;
mod row;
mod table;

pub use acl::{CATEGORIES, categories};
pub use arguments::{
    Channels, KeyUse, LeaseUse, Merge, Passwords, Pinned, ReadsUnnamed, Retell, Retold, ScriptName,
    Spread, Stepper, Stepwise, UseOfKey, Waits,
};
pub use names::{NAME_LEN_MAX, NameIndex};
pub use row::{
    Command, Handler, NamedDatabases, ReadHandler, Runner, ScriptError, ScriptHandler, WaitHandler,
    WriteHandler,
};
pub use table::{CommandTable, Renamed, visible_name};
