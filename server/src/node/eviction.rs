//! Records whether eviction keeps up with `maxmemory`.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use super::memory_limits::MemoryLimit;

/// Records whether eviction keeps up with `maxmemory`.
#[derive(Debug, Default)]
pub struct Eviction {
    /// Whether the last attempt found no key to evict.
    pub(crate) exhausted: AtomicBool,
    /// Whether the data of the start has been compared with `maxmemory`.
    pub(crate) is_start_checked: AtomicBool,
    /// The bytes in use beyond which memory counts as newly added; 0 while that is unknown. It is above
    /// `maxmemory` while an older excess is being evicted.
    ceiling_bytes: AtomicU64,
    /// What the messages about evictions may have added, since memory was last at the ceiling.
    message_bytes: AtomicU64,
    /// Since when memory has been above `maxmemory`, monotonic µs; 0 while it is not.
    above_since_us: AtomicU64,
    /// The sum of earlier times above `maxmemory`, µs.
    above_us: AtomicU64,
}

impl Eviction {
    /// Sets the ceiling. With `None`, all that is in use at the next eviction counts as old.
    pub(crate) fn set_ceiling(&self, bytes: Option<u64>) {
        self.ceiling_bytes.store(bytes.unwrap_or(0), Relaxed);
        self.message_bytes.store(0, Relaxed);
    }

    /// Notes that `count` messages tell of the eviction of a key.
    pub(crate) fn note_messages(&self, key: &[u8], count: usize) {
        /// A message has its framing, the name of a channel and a place in a queue.
        const MESSAGE_LEN: usize = 128;
        // A buffer can allocate twice its content.
        self.message_bytes.fetch_add((2 * count * (MESSAGE_LEN + key.len())) as u64, Relaxed);
    }

    /// The most memory above the ceiling that can be messages about evictions.
    pub(crate) fn message_bytes(&self) -> u64 {
        self.message_bytes.load(Relaxed)
    }

    /// Lowers the ceiling to the memory in use, but not below `limit`, and returns it.
    pub(crate) fn lower_ceiling(&self, limit: MemoryLimit) -> u64 {
        let used = holdfast_alloc::counted_memory();
        let before = self.ceiling_bytes.load(Relaxed);
        let ceiling = if before == 0 { used } else { before.min(used) }.max(limit.bytes);
        if ceiling != before {
            // If another thread has changed it meanwhile, that one's value is as good.
            let _ = self.ceiling_bytes.compare_exchange(before, ceiling, Relaxed, Relaxed);
        }
        if used <= ceiling {
            self.message_bytes.store(0, Relaxed);
        }
        ceiling
    }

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
