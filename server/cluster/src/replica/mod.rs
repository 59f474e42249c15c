//! A node's Raft in one group: it proposes entries, confirms reads and makes snapshots.

pub mod node;
pub mod on_command;
pub(crate) mod proposer;
pub(crate) mod reader;
