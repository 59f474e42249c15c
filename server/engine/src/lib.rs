//! The engine: values, keyspace and scripts as pure state, and what runs commands on them.
//! `holdfast-commands` has the commands.
//!
//! All nodes that run the same proposals in the same order have the same state. So nothing here
//! does I/O, reads a clock or creates randomness: the caller passes in the time and the seed of a
//! command, and a `Host` answers everything else. Start at [`reply`] and `command`.

pub mod access;
pub mod across;
pub mod collections;
pub mod command;
pub mod context;
pub mod describe;
pub mod dump;
pub mod effects;
pub mod engine;
pub mod error;
pub mod handler;
pub mod host;
pub mod job_keys;
pub mod keyspace;
pub mod limits;
pub mod popped;
mod random;
pub mod record;
pub mod reply;
mod retell;
pub mod script;
pub mod scripts;
mod short_bytes;
pub mod slots;
pub mod source_time;
pub mod time;
pub mod transaction;
pub mod value;
pub mod watched;
pub mod witness;
pub mod words;

pub use error::CommandError;
pub use reply::{Blob, BulkList, CommandResult, Reply};
