//! The cluster's clock, by which keys and locks expire.
//!
//! The leader of a group stamps each entry with it. Every other replica follows it by its own
//! monotonic clock, from the stamps and from the readings in the leader's pulses ([`Clock`]). The
//! clock of group 0 slews toward the wall time of a majority, and the other groups toward that of
//! group 0 (`keeper`).
//!
//! Invariant: a replica's clock is never ahead of that of the latest leader that it knows of. So an
//! election can lengthen a TTL by the time that a message takes, and never shortens one.

mod follower;
pub(crate) mod keeper;

pub use follower::Clock;
pub(crate) use follower::{Reading, Role};
