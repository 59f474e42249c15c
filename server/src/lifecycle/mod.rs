//! The start and the end of a node, and what changes of its settings cause.

mod agreement;
pub(crate) mod clock_watch;
pub mod drain;
pub(crate) mod failure;
pub mod groups;
mod importer;
pub(crate) mod logins;
pub mod raft;
pub mod recovery;
pub(crate) mod rescue;
mod start;
mod users;
pub mod warnings;

pub use start::{load, node, node_with_seed};
