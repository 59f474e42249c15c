//! The Raft groups of a node, each with consecutive hash slots. Usually there is one.
//!
//! `local` puts the parts of a replica together, and `enrollment` starts the first. `table` has all of them and the `map`,
//! which `gossip` keeps up to date. `pulse`, `probe` and `stuck` run once for all groups.

pub(crate) mod balance;
pub(crate) mod enrollment;
pub(crate) mod gossip;
pub(crate) mod local;
pub(crate) mod map;
pub(crate) mod orders;
pub(crate) mod probe;
pub(crate) mod pulse;
pub(crate) mod restart;
pub(crate) mod retry;
pub(crate) mod rollback;
pub(crate) mod stuck;
pub(crate) mod table;
