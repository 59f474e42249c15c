//! Upper bounds on how long locks may still be held: by what was granted, and by what is held.

use std::collections::BTreeSet;

use super::file::{Names, digest};

/// A lock that lasts longer is recorded by name. Shorter ones are not worth a scan of the keyspace.
pub(super) const LONG_MS: i64 = 1 << 16;
/// Keeps the file, which a grant may have to write, below 40 KB.
pub(super) const NAMES_MAX: usize = 1024;

/// The longest lifetime of the grants that may not have expired yet. A window lasts as long as the
/// bound, so locks granted before it have expired when it ends.
#[derive(Debug, Default)]
pub(super) struct Window {
    began_us: u64,
    bound_ms: i64,
    longest_ms: i64,
}

impl Window {
    /// Takes the longest grant since the last call, and returns the bound.
    pub(super) fn advance(&mut self, granted_ms: i64, now_us: u64) -> i64 {
        self.longest_ms = self.longest_ms.max(granted_ms);
        self.bound_ms = self.bound_ms.max(granted_ms);
        if now_us > self.began_us.saturating_add(self.bound_ms.unsigned_abs().saturating_mul(1000))
        {
            *self = Self { began_us: now_us, bound_ms: self.longest_ms, longest_ms: 0 };
        }
        self.bound_ms
    }
}

/// The locks that a scan has found: the longest by name, and one bound for the others.
#[derive(Debug, Default)]
pub struct HeldLocks {
    /// Remaining ms and digest of the key.
    longest: BTreeSet<(i64, u64)>,
    others_ms: i64,
}

impl HeldLocks {
    /// Adds a lock that is held for `left_ms` more.
    pub fn add(&mut self, key: &[u8], left_ms: i64) {
        if left_ms <= self.others_ms {
            return;
        }
        self.longest.insert((left_ms, digest(key)));
        if self.longest.len() > NAMES_MAX
            && let Some((shortest_ms, _)) = self.longest.pop_first()
        {
            self.others_ms = shortest_ms;
        }
    }

    /// The remaining time of the longest lock.
    #[must_use]
    pub fn longest_ms(&self) -> i64 {
        self.longest.last().map_or(0, |(left_ms, _)| *left_ms)
    }

    /// Returns a bound of at least `floor_ms`, and the names of the locks that outlast it.
    pub(super) fn split(&self, floor_ms: i64) -> (i64, Names) {
        let bound_ms = floor_ms.max(self.others_ms);
        let mut names = Names::new();
        // In ascending order, so that the longer of two locks with one name counts.
        for (left_ms, name) in self.longest.iter().filter(|(left_ms, _)| *left_ms > bound_ms) {
            names.insert(*name, *left_ms);
        }
        (bound_ms, names)
    }

    /// The remaining time of the longest lock that is not worth a name.
    pub(super) fn longest_short_ms(&self) -> i64 {
        self.longest.range(..(LONG_MS, 0)).next_back().map_or(0, |(left_ms, _)| *left_ms)
    }
}

/// Rounds `ms` up by at most an eighth, so that slowly changing lifetimes cost few writes.
pub(super) fn rounded_up(ms: i64) -> i64 {
    let step = 1 << (63 - ms.max(8).leading_zeros()).saturating_sub(3);
    ms.checked_add(step - 1).map_or(i64::MAX, |ms| ms / step * step)
}
