//! Counts durations in buckets, for metrics: syncs of a disk, waits for a lock.
//!
//! A count costs three additions. It suits what happens some thousand times a second; the latencies
//! of commands have their own histograms.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The limit of the first bucket. Each further limit is twice the one before it.
const FIRST_LIMIT_US: u64 = 64;
/// Number of buckets with a limit. The last limit is about 18 minutes.
const LIMITS: usize = 25;

/// Durations, by powers of two.
#[derive(Debug, Default)]
pub struct Durations {
    /// The last bucket has no limit.
    buckets: [AtomicU64; LIMITS + 1],
    sum_us: AtomicU64,
    /// The longest duration since the last [`Durations::take_longest`].
    longest_us: AtomicU64,
}

/// The counts of [`Durations`] at one moment.
#[derive(Debug, Clone, PartialEq)]
pub struct Counts {
    /// The limit of each bucket in seconds, and the number of durations in it. The last limit is
    /// infinite.
    pub buckets: Vec<(f64, u64)>,
    /// The sum of all durations in seconds.
    pub sum_s: f64,
}

fn bucket(us: u64) -> usize {
    let steps = us.div_ceil(FIRST_LIMIT_US).max(1);
    // The number of doublings until the limit is at least `us`.
    let doublings = (u64::BITS - (steps - 1).leading_zeros()) as usize;
    doublings.min(LIMITS)
}

fn limit_us(bucket: usize) -> u64 {
    FIRST_LIMIT_US << bucket
}

impl Durations {
    /// Counts one.
    pub fn note(&self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        if let Some(count) = self.buckets.get(bucket(us)) {
            count.fetch_add(1, Relaxed);
        }
        self.sum_us.fetch_add(us, Relaxed);
        self.longest_us.fetch_max(us, Relaxed);
    }

    /// The longest one since the last call; zero if there was none.
    pub fn take_longest(&self) -> Duration {
        Duration::from_micros(self.longest_us.swap(0, Relaxed))
    }

    /// All counts.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let limit = |place| match place {
            LIMITS => f64::INFINITY,
            _ => limit_us(place) as f64 / 1e6,
        };
        let buckets = self.buckets.iter().enumerate();
        Counts {
            buckets: buckets.map(|(place, count)| (limit(place), count.load(Relaxed))).collect(),
            sum_s: self.sum_us.load(Relaxed) as f64 / 1e6,
        }
    }
}

impl Counts {
    /// Number of durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|(_, count)| count).sum()
    }

    /// The limit in seconds that `percent` percent of the durations do not exceed; `None` if nothing
    /// was counted. The true value is at least half of it.
    #[must_use]
    pub fn percentile_s(&self, percent: f64) -> Option<f64> {
        let count = self.count();
        let rank = ((percent / 100.0 * count as f64).ceil() as u64).max(1);
        let mut seen = 0;
        let found = self.buckets.iter().find(|(_, n)| {
            seen += n;
            seen >= rank
        });
        found.map(|(limit_s, _)| *limit_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_in_the_first_bucket_that_holds_it() {
        assert_eq!([0, 1, 64].map(bucket), [0, 0, 0]);
        assert_eq!([65, 128, 129, 256].map(bucket), [1, 1, 2, 2]);
        assert_eq!(bucket(limit_us(LIMITS - 1)), LIMITS - 1);
        assert_eq!(bucket(limit_us(LIMITS - 1) + 1), LIMITS);
        assert_eq!(bucket(u64::MAX), LIMITS);
    }

    #[test]
    fn counts_add_up() {
        let durations = Durations::default();
        assert_eq!(durations.counts().percentile_s(50.0), None);
        for us in [10, 10, 100, 5_000] {
            durations.note(Duration::from_micros(us));
        }
        let counts = durations.counts();
        assert_eq!((counts.count(), counts.sum_s), (4, 0.00512));
        assert_eq!(counts.percentile_s(50.0), Some(0.000_064));
        assert_eq!(counts.percentile_s(99.0), Some(0.008_192));
        assert_eq!(durations.take_longest(), Duration::from_millis(5));
        assert_eq!(durations.take_longest(), Duration::ZERO);
    }
}
