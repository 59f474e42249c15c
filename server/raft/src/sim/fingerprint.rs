//! A hash of all packets and replies of a simulation, each with its virtual time.
//!
//! A change that keeps the fingerprints of many seeds has not changed behaviour. `HOLDFAST_SIM_TRACE=1` prints each
//! event, so that `diff` shows where two runs part.

use std::cell::RefCell;
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

use super::executor;

static IS_TRACED: LazyLock<bool> =
    LazyLock::new(|| std::env::var_os("HOLDFAST_SIM_TRACE").is_some());

thread_local! {
    static HASHER: RefCell<DefaultHasher> = RefCell::default();
}

/// Adds an event, if this thread runs a simulation.
pub fn note(event: impl Hash + Debug) {
    if !executor::is_running() {
        return;
    }
    let timed = (executor::elapsed(), executor::current(), event);
    if *IS_TRACED {
        eprintln!("{timed:?}");
    }
    HASHER.with_borrow_mut(|hasher| timed.hash(hasher));
}

/// The fingerprint of this thread's latest simulation, as far as it has run.
#[must_use]
pub fn current() -> u64 {
    HASHER.with_borrow(Hasher::finish)
}

pub(super) fn reset() {
    HASHER.take();
}
