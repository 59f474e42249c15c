//! Forwards the commands of this node's clients to the leader.
//!
//! A session stays on the node that its client connected to. A follower sends proposals to the leader, and
//! asks it for the log index from which a read of its own data is linearizable.
//!
//! Invariant: a request is sent again only if it certainly had no effect, or cannot have one.

pub(crate) mod ask;
pub(crate) mod reads;
pub(crate) mod serve;
