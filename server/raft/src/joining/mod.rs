//! RAFT.CLUSTER JOIN, on the node that joins (`newcomer`) and on the leader (`admission`).
//!
//! Invariant: a new member is a learner until it has the data and keeps up with the log. A voter that
//! is still loading would count for a majority without being able to help one.

mod admission;
mod newcomer;

pub(crate) use admission::admit;
