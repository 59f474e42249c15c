//! Continuous backups in an object store. It knows neither keys nor Raft: a [`Source`] gives it bytes.
//!
//! A *chain* is a numbered sequence of segments, each with the records of a few seconds. A snapshot names the
//! segment that follows it. So any moment from a chain's first snapshot to its last segment can be restored.
//! If records are gone before they were uploaded, a new chain begins. If copies of one source write to the same
//! place, each gets its own *branch* of chains.
//!
//! Every function here blocks, and none may run on a thread that serves clients.

mod archive;
mod branch;
mod error;
mod format;
mod http;
mod prune;
mod reader;
mod s3;
mod seal;
mod source;
mod status;
mod store;
mod survey;
#[cfg(test)]
mod tests;
mod time;
mod writer;

pub use archive::Archive;
pub use branch::Branch;
pub use error::Error;
pub use format::{Flush, Manifest, Segment};
pub use http::OnRetry;
pub use reader::{Range, Restore};
pub use s3::Location;
pub use seal::Key;
pub use source::{Changes, Relation, Schedule, Snapshot, Source, Turn};
pub use status::Status;
pub use store::Store;
pub use time::Time;
pub use writer::{back_up, check_period};
