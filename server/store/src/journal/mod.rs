//! The journal: every change, in execution order, synced as `appendfsync` demands.
//!
//! Commands queue records while they hold their shards ([`Journal::append`]). One thread (`writer`)
//! writes and syncs the queue in groups. Positions count the bytes queued since the process
//! started; everything below [`Journal::durable`] is synced. Invariant: a connection sends no reply
//! before its position is written, and with `always` synced. `replay` reads the journal back, `rewrite`
//! replaces it with a snapshot and a new log, and `manifest` lists its files.

mod frame;
mod gather;
mod log_file;
mod manifest;
mod origin;
mod queue;
mod repair;
mod replay;
mod round;
mod tap;
mod writer;

pub use frame::records;
pub use log_file::LogFile;
pub use manifest::{Location, Manifest, Names};
pub(crate) use origin::Origin;
pub use queue::{Journal, OnFailure, Policy, Relay, Stage, Target};
pub use repair::repair;
pub use replay::{
    CLOCK, DATE_OFFSET, Player, RULES, Replayed, Replaying, SETTINGS_RECORD, Tail, replay,
};
pub(super) use replay::{is_blank, total_len};
pub use round::Round;
pub use tap::Tap;
