//! The start and the end of a node, and what changes of its settings cause.

mod agreement;
pub mod clock;
pub(crate) mod clock_watch;
pub(crate) mod deleted_files;
pub mod drain;
pub(crate) mod failure;
pub mod feeds;
pub mod groups;
mod ignored_files;
mod import;
mod importer;
pub mod locks;
pub(crate) mod logins;
pub(crate) mod lost_locks;
pub mod raft;
pub mod recovery;
pub mod redis_aof;
pub mod replicas;
pub(crate) mod rescue;
pub mod saves;
mod start;
pub(crate) mod stored_data;
mod users;
pub mod warnings;

pub use start::{load, node, node_with_seed};
