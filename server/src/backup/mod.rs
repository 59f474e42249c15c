//! Continuous backups: connects `holdfast-backup` with the cluster's logs or the server's journal.

mod audit;
pub(crate) mod format;
mod history;
mod journal;
pub(crate) mod state;
mod upload;

pub use state::{State, state};
pub use upload::{finish, start};
