//! The Raft groups that a node knows, each with consecutive hash slots. Every cluster needs this, even with one group.
//!
//! `local` puts the parts of a replica together. `table` has all replicas and the `map`, which `gossip` keeps up to date.
//! `orders` changes a group's members or leader, and `balance` chooses them. Nothing here may run a client's command.

pub(crate) mod balance;
pub(crate) mod gossip;
pub(crate) mod local;
pub(crate) mod map;
pub(crate) mod orders;
pub(crate) mod table;
