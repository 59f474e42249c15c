//! The files in a node's data directory: RDB snapshots, the journal and small state files.
//!
//! - [`rdb`]: reads and writes RDB data, in files or elsewhere. The engine's `dump` encodes the
//!   keys.
//! - [`journal`]: every change, in execution order, synced as `appendfsync` demands.
//! - [`save`]: writes a snapshot to a file. [`rewrite`]: replaces the journal with a snapshot.
//! - [`choice`]: which of these files a start loads. [`load`]: loads them. [`files`]: replaces a file atomically.
//! - [`replay_time`]: when the time of its commands makes a log too long.
//! - [`claim`]: locks a data directory against other processes. [`sharing`]: lets several servers use one, as `place` decides.
//! - [`aside`]: spares the files of others.
//! - [`clock`]: the server clock, which never jumps.
//! - [`durations`]: how long syncs take, for metrics.
//! - [`quarantine`]: refuses locks after a restart while forgotten ones may still be held.
//!
//! [`Persist`] is the state that they share. Nothing here depends on sessions or sockets.

pub mod aside;
pub mod choice;
pub mod claim;
pub mod clock;
mod dumps;
pub mod journal;
mod limits;
pub mod load;
mod persist;
mod place;
pub mod quarantine;
pub mod rdb;
pub mod replay_time;
pub mod rewrite;
pub mod save;
pub mod sharing;
pub mod tenant;

pub use holdfast_os::{FollowedDir, durations, files, reclaim};
pub use persist::{Job, JobEnd, Loading, Persist, Report, Saving};
