//! Who leads: the timers, elections, and handing leadership over.
//!
//! openraft's own timers are off, because they are fixed at its start. Ours follow a setting that can
//! change, and the round trips and syncs that are measured ([`timers`]). A leader that a majority
//! answers says so in pulses (`groups::pulse`). A voter that misses them asks the others whether they
//! do too, and only then lets openraft hold an election ([`election`]).
//!
//! Invariant: safety rests on openraft's votes and terms alone. Its leases are overridden, so nothing
//! may rely on them.

pub(crate) mod clock;
pub(crate) mod election;
mod fitness;
pub(crate) mod hand_over;
pub(crate) mod probe;
pub(crate) mod timers;
