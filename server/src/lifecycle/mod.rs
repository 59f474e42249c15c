//! The start and the end of a node, and what changes of its settings cause.

pub(crate) mod directories;
pub mod drain;
pub(crate) mod image;
pub(crate) mod serve;
pub(crate) mod start;
pub(crate) mod status;
pub mod warnings;

pub use start::{load, node, node_with_seed};
