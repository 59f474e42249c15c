//! A measure of how long answers take.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The maximum of recent round trips, which decays with each new one.
#[derive(Default)]
pub(crate) struct RoundTrip(AtomicU64);

impl RoundTrip {
    /// Records how long an answer took.
    pub(crate) fn note(&self, elapsed: Duration) {
        let elapsed_us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        let decayed = self.0.load(Ordering::Relaxed) / 8 * 7;
        // Two tasks may overwrite one another. The next answers correct that.
        self.0.store(decayed.max(elapsed_us), Ordering::Relaxed);
    }

    /// A time within which an answer should come: a few round trips.
    pub(crate) fn allowance(&self) -> Duration {
        Duration::from_micros(self.0.load(Ordering::Relaxed)).saturating_mul(4)
    }
}
