//! What only a node with Raft does: the server's side of `holdfast_cluster`.
//!
//! `forming` founds or joins a cluster, and `raft` starts and ends the node's part in it. `classify` decides where a
//! command runs, `propose` turns it into a proposal, and `host` is what the state machine calls back. `peers` has the
//! messages that the members' servers send each other, and `tasks` starts a member's periodic work.
//!
//! It must never change replicated data except through the log.

pub mod classify;
pub(crate) mod clock_watch;
pub(crate) mod disagreement;
pub(crate) mod edits;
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
