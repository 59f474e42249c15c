//! Continuous backups: connects `holdfast-backup` with the cluster's logs or the server's journal.

mod audit;
mod format;
mod history;
mod journal;
mod restore;
pub(crate) mod state;
mod upload;

pub use restore::{run, verify};
pub use state::{State, state};
pub use upload::{finish, start};
