//! Several Raft groups in one cluster, each with consecutive hash slots.
//!
//! A node has one [`RaftNode`](crate::RaftNode) per group, and [`Groups`] above them. A cluster of
//! one group uses nothing of this but the table with its one entry, and what subscribers need.
//!
//! - Where things are: `map`, kept up to date by `gossip`; `directory` and `replicas` for this node.
//!   `pulse` joins the heartbeats of all groups.
//! - Clients: `router` sends each proposal to its group, `query` each read. `plan` divides a
//!   transaction across groups, `commit` runs it, and `merge` makes one reply of its parts.
//!   `changes` brings invalidations to nodes without a replica.
//! - Subscribers: `outbox` sends messages to other nodes, and `inbox` delivers them in order.
//! - Operators: `operate` splits and moves by sending `orders` to leaders; `balance` chooses them.
//!   `backup` writes all groups to one file.

mod backup;
mod balance;
mod changes;
mod commit;
pub(crate) mod directory;
mod gossip;
mod inbox;
mod job;
mod map;
mod merge;
mod message;
mod operate;
mod orders;
mod outbox;
mod plan;
mod pulse;
mod query;
mod queues;
mod replicas;
mod router;
mod table;

pub use job::PipelineOrder;
pub use map::{GroupView, Map, Route};
pub use operate::GROUPS_MAX;
pub use table::{Groups, Machine};
