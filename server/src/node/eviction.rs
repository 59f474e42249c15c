//! Records whether eviction keeps up with `maxmemory`.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Records whether eviction keeps up with `maxmemory`.
#[derive(Debug, Default)]
pub struct Eviction {
    /// Whether the last attempt found no key to evict.
    pub(crate) exhausted: AtomicBool,
    /// Whether the data of the start has been compared with `maxmemory`.
    pub(crate) is_start_checked: AtomicBool,
    /// Since when memory has been above `maxmemory`, monotonic µs; 0 while it is not.
    above_since_us: AtomicU64,
    /// The sum of earlier times above `maxmemory`, µs.
    above_us: AtomicU64,
}

impl Eviction {
    /// Records whether memory is above `maxmemory` now. Must also be called periodically.
    pub fn note(&self, is_full: bool, now_us: u64) {
        let since_us = self.above_since_us.load(Relaxed);
        let next_us = if is_full { now_us.max(1) } else { 0 };
        if is_full == (since_us != 0) {
            return;
        }
        // Of concurrent calls, only the one that changes the value adds the time.
        let exchanged =
            self.above_since_us.compare_exchange(since_us, next_us, Relaxed, Relaxed).is_ok();
        if exchanged && since_us != 0 {
            self.above_us.fetch_add(now_us.saturating_sub(since_us), Relaxed);
        }
    }

    /// How long memory has been above `maxmemory`: in total, and in the current period, µs.
    #[must_use]
    pub fn above_us(&self, now_us: u64) -> (u64, u64) {
        let current = match self.above_since_us.load(Relaxed) {
            0 => 0,
            since_us => now_us.saturating_sub(since_us),
        };
        (self.above_us.load(Relaxed) + current, current)
    }

    /// Resets the times, for CONFIG RESETSTAT.
    pub fn reset(&self) {
        self.above_since_us.store(0, Relaxed);
        self.above_us.store(0, Relaxed);
    }
}
