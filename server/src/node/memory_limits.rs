//! The limits on memory that the other members of a cluster have announced.
//!
//! All members of a group hold the same data, and only the leader can evict or refuse for all. So it obeys
//! the lowest limit of any member.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use holdfast_config::Settings;
use holdfast_config::settings::EvictionPolicy;
use holdfast_raft::types::NodeId;
use parking_lot::Mutex;

/// The limit of a member that has stopped, or was removed, ends after this time.
const VALID_FOR_US: u64 = 10_000_000;

/// The highest `maxmemory` that leaves room for buffers and fragmentation, if the process may use this many bytes.
#[must_use]
pub fn room_in(available_bytes: u64) -> u64 {
    /// What even a small server needs beside `maxmemory`.
    const HEADROOM_MIN: u64 = 64 << 20;
    available_bytes.saturating_sub((available_bytes / 4).max(HEADROOM_MIN))
}

/// [`room_in`] this machine, or its container; `None` if the system does not tell its memory.
#[must_use]
pub fn room_of_this_machine() -> Option<u64> {
    holdfast_os::total_memory().into_iter().chain(holdfast_os::memory_limit()).min().map(room_in)
}

/// `maxmemory` with its policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryLimit {
    /// Never 0.
    pub bytes: u64,
    /// What to evict.
    pub policy: EvictionPolicy,
}

impl MemoryLimit {
    /// The limit of a node with these settings.
    #[inline]
    #[must_use]
    pub fn of(settings: &Settings) -> Option<Self> {
        let bytes = settings.maxmemory();
        (bytes != 0).then(|| Self { bytes, policy: settings.eviction_policy() })
    }

    /// Whether the memory that counts is above it. Every decision to evict or refuse comes from here.
    #[must_use]
    pub fn is_exceeded(self) -> bool {
        holdfast_alloc::counted_memory() > self.bytes
    }

    /// The bytes that all change feeds may keep; `None` unless memory is short.
    #[must_use]
    pub fn feeds_len_max(self) -> Option<usize> {
        /// Trimming begins this part below the limit, so that it comes before any eviction or refusal.
        const MARGIN_PARTS: u64 = 16;
        /// Feeds keep this part, or a full cache would leave their readers nothing.
        const KEPT_PARTS: u64 = 8;
        let is_short = holdfast_alloc::counted_memory() > self.bytes - self.bytes / MARGIN_PARTS;
        is_short.then_some((self.bytes / KEPT_PARTS) as usize)
    }

    /// Whether keys are evicted for it.
    #[must_use]
    pub fn evicts(self) -> bool {
        self.policy != EvictionPolicy::NoEviction
    }
}

/// The limits of the other members.
#[derive(Debug, Default)]
pub struct MemberLimits {
    /// Each with the monotonic µs of its last announcement.
    heard: Mutex<BTreeMap<NodeId, (MemoryLimit, u64)>>,
    /// The lowest of them, for the hot path: 0 for none, and an index of [`EvictionPolicy::ALL`].
    bytes: AtomicU64,
    policy: AtomicUsize,
    /// Whether this node has ever had a limit.
    had_limit: AtomicBool,
    /// Locked while this node announces its own, so that an older one cannot arrive last.
    pub(crate) announcing: tokio::sync::Mutex<()>,
}

impl MemberLimits {
    /// The lowest of them.
    #[inline]
    #[must_use]
    pub fn lowest(&self) -> Option<MemoryLimit> {
        let bytes = self.bytes.load(Relaxed);
        (bytes != 0)
            .then(|| MemoryLimit { bytes, policy: EvictionPolicy::ALL[self.policy.load(Relaxed)] })
    }

    /// Whether this node has a limit to announce, or one to withdraw.
    pub fn must_announce(&self, own: Option<MemoryLimit>) -> bool {
        self.had_limit.fetch_or(own.is_some(), Relaxed) || own.is_some()
    }

    /// Notes an announcement.
    pub fn note(&self, member: NodeId, limit: Option<MemoryLimit>, now_us: u64) {
        match limit {
            Some(limit) => self.heard.lock().insert(member, (limit, now_us)),
            None => self.heard.lock().remove(&member),
        };
        self.refresh(now_us);
    }

    /// Forgets the limits that were not announced again.
    pub fn refresh(&self, now_us: u64) {
        let mut heard = self.heard.lock();
        heard.retain(|_, (_, at_us)| now_us.saturating_sub(*at_us) < VALID_FOR_US);
        let lowest = heard.values().map(|(limit, _)| *limit).min_by_key(|limit| limit.bytes);
        let is_its = |policy: &EvictionPolicy| lowest.is_some_and(|limit| limit.policy == *policy);
        if let Some(index) = EvictionPolicy::ALL.iter().position(is_its) {
            self.policy.store(index, Relaxed);
        }
        self.bytes.store(lowest.map_or(0, |limit| limit.bytes), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_holds_until_it_is_withdrawn_or_its_member_is_silent() {
        let limits = MemberLimits::default();
        let low = Some(MemoryLimit { bytes: 1, policy: EvictionPolicy::AllKeysLfu });
        let high = Some(MemoryLimit { bytes: 2, policy: EvictionPolicy::NoEviction });
        limits.note(1, low, 0);
        limits.note(2, high, 5);
        assert_eq!(limits.lowest(), low);
        limits.refresh(VALID_FOR_US);
        assert_eq!(limits.lowest(), high);
        limits.note(2, None, VALID_FOR_US);
        assert_eq!(limits.lowest(), None);
    }
}
