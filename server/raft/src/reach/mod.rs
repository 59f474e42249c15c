//! How this node reaches each other node, and what those tell about themselves.
//!
//! Every node probes every other one (`probe`). That measures the round trips from which the timers
//! follow. If a direct link fails while both ends reach a third node, their connections go through
//! that one (`relay`). So the nodes around one that reaches a majority all reach one another, and
//! Raft can elect whichever of them has the longest log.
//!
//! Invariant: nothing here decides a vote, a commit or a read. It only says where to connect and how
//! long to wait.

mod breaker;
pub(crate) mod probe;
pub(crate) mod relay;
mod table;
mod vitals;

pub(crate) use breaker::Breaker;
pub(crate) use table::Reach;
