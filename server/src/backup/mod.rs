//! Continuous backups: connects `holdfast-backup` with the cluster's logs or the server's journal.
//!
//! It must never make a client wait for the object store.

mod audit;
pub(crate) mod format;
mod history;
mod journal;
pub(crate) mod state;
mod upload;

pub use state::{State, state};
pub use upload::{finish, start};
