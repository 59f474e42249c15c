//! The index of the log: which entries it holds, and where.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use holdfast_alloc::block_len;
use holdfast_alloc::buffers::{Buffer, Charge};

use super::record::LogNumber;
use crate::types::{Entry, LogId, Vote};
use crate::wire;

/// Approximate number of bytes of entries kept in memory.
pub(super) const CACHE_LEN_MAX: usize = 64 << 20;

/// The same for each log of a node that has several, and for an idle one.
pub(super) const SHARED_CACHE_LEN_MAX: usize = 2 << 20;

static CACHE_LIMIT: AtomicUsize = AtomicUsize::new(CACHE_LEN_MAX);

/// Keeps the entries in memory to a small part of `maxmemory`, which is 0 for no limit. Members that need
/// older ones get them from the disk.
pub fn fit_cache_to(maxmemory: u64) {
    const PARTS: u64 = 64;
    let len = usize::try_from(maxmemory / PARTS).ok().filter(|_| maxmemory > 0);
    CACHE_LIMIT
        .store(len.unwrap_or(usize::MAX).clamp(SHARED_CACHE_LEN_MAX, CACHE_LEN_MAX), Relaxed);
}

/// The bytes of the entries that a log keeps in memory.
#[derive(Debug, Default)]
pub(super) struct CachedLen(pub(super) usize, Charge);

impl CachedLen {
    /// What an entry takes besides its bytes: spare capacity, and the count of its owners.
    const OVERHEAD: usize = 48;

    fn add(&mut self, entry: &Entry, slots: usize) {
        self.0 += block_len(wire::entry_len(entry)) + Self::OVERHEAD;
        self.charge(slots);
    }

    fn remove(&mut self, entry: Option<Entry>, slots: usize) {
        self.0 -= entry.map_or(0, |entry| block_len(wire::entry_len(&entry)) + Self::OVERHEAD);
        self.charge(slots);
    }

    fn charge(&mut self, slots: usize) {
        self.1.set(Buffer::RaftLog, self.0 + slots * size_of::<Slot>());
    }
}

/// The greatest entry index of each log in a segment.
pub(super) type Greatest = BTreeMap<LogNumber, u64>;

/// What the logs of a node share. A thread that holds this lock takes no other.
#[derive(Debug, Default)]
pub(super) struct Segments {
    /// The files, by their first frame.
    pub(super) files: BTreeMap<u64, Arc<File>>,
    pub(super) logs: BTreeMap<LogNumber, Arc<Mutex<Index>>>,
    /// The logs that still need the oldest segment.
    pub(super) holding: Vec<LogNumber>,
    /// The length of each log's snapshot.
    pub(super) snapshot_lens: BTreeMap<LogNumber, u64>,
}

/// Where an entry's bytes are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EntryPlace {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) len: u32,
    /// The checksum of a frame is compared only at the start, and a disk may change bytes later.
    pub(super) sum: u32,
}

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) log_id: LogId,
    /// Set once the entry is written.
    pub(super) place: Option<EntryPlace>,
    /// Set while the entry is in memory.
    pub(super) entry: Option<Entry>,
}

/// The content of the log. Invariant: `slots` has no gaps.
#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) is_discarded: bool,
    pub(super) slots: VecDeque<Slot>,
    /// Whether the segments hold other logs, too.
    pub(super) is_shared: bool,
    pub(super) purged: Option<LogId>,
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    /// Whether the writer has yet to get `committed`.
    pub(super) is_commit_unsent: bool,
    /// Bytes of the entries in memory.
    pub(super) cached_len: CachedLen,
    /// Entries before this index are not in memory.
    pub(super) cached_from: u64,
}

/// Locks the index, even if a thread panicked while it held the lock.
pub(super) fn locked<T>(index: &Mutex<T>) -> MutexGuard<'_, T> {
    index.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Index {
    pub(super) fn first(&self) -> u64 {
        self.slots.front().map_or(0, |slot| slot.log_id.index)
    }

    pub(super) fn slot(&mut self, index: u64) -> Option<&mut Slot> {
        let at = index.checked_sub(self.slots.front()?.log_id.index)?;
        self.slots.get_mut(usize::try_from(at).ok()?)
    }

    pub(super) fn last(&self) -> Option<LogId> {
        self.slots.back().map(|slot| slot.log_id).or(self.purged)
    }

    pub(super) fn push(&mut self, entry: Entry) {
        if self.slots.is_empty() {
            self.cached_from = entry.log_id.index;
        }
        let _growing = Buffer::RaftLog.growing();
        self.slots.reserve(1);
        self.cached_len.add(&entry, self.slots.capacity());
        self.slots.push_back(Slot { log_id: entry.log_id, place: None, entry: Some(entry) });
    }

    pub(super) fn forget(&mut self, slot: Option<Slot>) {
        self.cached_len.remove(slot.and_then(|slot| slot.entry), self.slots.capacity());
    }

    /// Records where an entry was written, and drops the oldest entries from memory if necessary.
    pub(super) fn written(&mut self, id: LogId, place: EntryPlace) {
        if let Some(slot) = self.slot(id.index).filter(|slot| slot.log_id == id) {
            slot.place = Some(place);
        }
        self.shrink_cache(if self.is_shared {
            SHARED_CACHE_LEN_MAX
        } else {
            CACHE_LIMIT.load(Relaxed)
        });
    }

    /// Drops the oldest written entries from memory, down to `len_max` bytes.
    pub(super) fn shrink_cache(&mut self, len_max: usize) {
        self.cached_from = self.cached_from.max(self.first());
        while self.cached_len.0 > len_max {
            let from = self.cached_from;
            let Some(slot) = self.slot(from).filter(|slot| slot.place.is_some()) else { return };
            let entry = slot.entry.take();
            self.cached_len.remove(entry, self.slots.capacity());
            self.cached_from += 1;
        }
    }

    pub(super) fn truncate_after(&mut self, last: Option<LogId>) {
        let from = last.map_or(0, |last| last.index + 1);
        while self.slots.back().is_some_and(|slot| slot.log_id.index >= from) {
            let slot = self.slots.pop_back();
            self.forget(slot);
        }
        self.cached_from = self.cached_from.min(from);
    }

    pub(super) fn purge(&mut self, upto: LogId) {
        while self.slots.front().is_some_and(|slot| slot.log_id.index <= upto.index) {
            let slot = self.slots.pop_front();
            self.forget(slot);
        }
        self.purged = self.purged.max(Some(upto));
    }
}
