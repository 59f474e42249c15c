//! Founding a cluster, joining and leaving it, and the status of its members.
//!
//! Invariant: a new member is a learner until it has the data and keeps up with the log. A voter that
//! is still loading would count for a majority without being able to help one.

pub mod addresses;
pub(crate) mod admission;
pub(crate) mod changes;
pub mod disaster;
pub mod newcomer;
pub mod status;
pub(crate) mod watch;
