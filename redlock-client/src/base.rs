//! The values that every layer shares: the clock, the arithmetic of a lease, owners, guarantees,
//! errors, events and counters.
//!
//! Nothing here may know a node, or send a request.

mod clock;
pub(crate) mod error;
pub(crate) mod events;
pub(crate) mod guarantee;
mod lease;
pub(crate) mod occupant;
pub(crate) mod owner;
pub(crate) mod stats;
mod sync;
mod term;

pub(crate) use clock::BootInstant;
pub(crate) use error::{Error, NodeCause, NodeFailure};
pub(crate) use events::{Listener, LockEvent, Reporter};
pub(crate) use guarantee::{Guarantee, Risk};
pub(crate) use lease::{RENEW_DIVISOR, TTL_MAX, Ttl, quorum, semaphore_quorum};
pub(crate) use occupant::{Occupant, this_process};
pub(crate) use owner::{Owner, random_fraction};
pub(crate) use stats::{Counters, Event, Stats, report_wait};
pub(crate) use sync::locked;
pub(crate) use term::{Term, ending};
