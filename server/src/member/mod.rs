//! What only a node with Raft does: the server's side of `holdfast_cluster`.
//!
//! `forming` founds or joins a cluster, and `raft` starts and ends the node's part in it. `propose` turns commands into
//! proposals, and `host` is what the state machine calls back. `peers` has the messages between the members' servers.
//!
//! It must never change replicated data except through the log, and a single server never depends on it.

pub mod classify;
pub(crate) mod clock_watch;
pub(crate) mod disagreement;
pub mod factory;
pub(crate) mod failure;
pub mod forming;
pub mod host;
pub(crate) mod import;
pub(crate) mod logins;
pub mod peers;
pub mod propose;
pub mod raft;
pub(crate) mod rescue;
pub mod slots;
pub mod tasks;
pub(crate) mod users;
