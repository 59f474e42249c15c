//! A cluster's side of continuous backups: the snapshots of all groups at one moment, and then their logs.
//!
//! The leader of group 0 fetches both (`snapshots`, `collect`). A restore applies them with the state machine of a
//! member (`replay`), one group at a time (`passes`), up to a place in each log at which no transaction is half done (`cut`).

pub mod backup;
pub(crate) mod captures;
pub mod collect;
mod cut;
mod format;
mod history;
mod passes;
mod replay;
mod snapshots;

pub use collect::{Collected, Halt};
pub use history::is_own;
pub use passes::Passes;
pub use replay::Replay;
pub use snapshots::Snapshots;
