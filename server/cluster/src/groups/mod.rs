//! The Raft groups of a node, each with consecutive hash slots. Usually there is one.
//!
//! `local` puts the parts of a replica together, and `enrollment` starts the first. `table` has all of them and the `map`,
//! which `gossip` keeps up to date. `pulse` and `probe` run once for all groups.

pub(crate) mod balance;
pub mod enrollment;
pub mod gossip;
pub mod local;
pub mod map;
pub mod orders;
pub(crate) mod probe;
pub(crate) mod pulse;
pub mod restart;
pub(crate) mod retry;
pub(crate) mod rollback;
pub mod table;
