//! Continuous backups: connects `holdfast-backup` with the cluster's logs or the server's journal.

mod format;
mod journal;
mod restore;
mod upload;

pub use restore::{run, verify};
pub use upload::{State, check, finish, start, state};
