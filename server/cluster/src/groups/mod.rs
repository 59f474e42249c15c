//! The Raft groups of a cluster, each with consecutive hash slots. There may be only one.
//!
//! `map` says where they are, and `gossip` keeps it up to date. `replicas` are those on this node.
//! `pulse` joins the heartbeats of all groups.

pub mod crossings;
mod fate;
mod gossip;
pub(crate) mod map;
pub(crate) mod message;
mod pulse;
pub(crate) mod queues;
pub(crate) mod replicas;
pub(crate) mod rollback;
pub(crate) mod stream;
pub(crate) mod table;

pub use map::{GroupView, Map, Route};
pub use table::{Cluster, Machine, PipelineOrder};
