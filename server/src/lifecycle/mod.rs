//! The start and the end of a node, and what changes of its settings cause.

pub mod drain;
pub mod recovery;
mod start;
pub mod warnings;

pub use start::{load, node, node_with_seed};
