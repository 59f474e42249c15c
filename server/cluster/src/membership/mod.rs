//! The members of a group: how they join and leave, and how they are.
//!
//! Invariant: a new member is a learner until it has the data and keeps up with the log. A voter that
//! is still loading would count for a majority without being able to help one.

pub mod addresses;
pub mod changes;
pub(crate) mod copies;
pub mod disaster;
pub(crate) mod joins;
pub mod monitor;
pub mod status;
pub(crate) mod visit;
