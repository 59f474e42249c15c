//! Continuous backups in an object store. It knows neither keys nor Raft: a [`Source`] gives it bytes.
//!
//! A *chain* is a numbered sequence of segments, each with the records of a few seconds. A snapshot names the
//! segment that follows it. So any moment from a chain's first snapshot to its last segment can be restored.
//! If records are gone before they were uploaded, a new chain begins.
//!
//! Every function here blocks, and none may run on a thread that serves clients.

mod archive;
mod error;
mod format;
mod prune;
mod reader;
mod seal;
mod source;
mod store;
#[cfg(test)]
mod tests;
mod time;
mod writer;

pub use archive::Archive;
pub use error::Error;
pub use format::{Manifest, Segment};
pub use reader::{Range, Restore};
pub use seal::Key;
pub use source::{Changes, Schedule, Snapshot, Source, Turn};
pub use store::{Location, Store};
pub use time::Time;
pub use writer::{Status, back_up};
