//! The index of the log: which entries it holds, and where.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use holdfast_alloc::block_len;
use holdfast_alloc::buffers::{Buffer, Charge};
use parking_lot::Mutex;

use super::extent::{EntryPlace, Extents};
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

/// The latest entries of a log, in memory. Invariant: their indexes have no gaps.
#[derive(Debug, Default)]
pub(super) struct Cache {
    entries: VecDeque<Entry>,
    entries_charge: Charge,
    /// The bytes that the entries point to.
    content_len: usize,
    content_charge: Charge,
}

impl Cache {
    /// What an entry's content takes besides its bytes: spare capacity, and the count of its owners.
    const OVERHEAD: usize = 48;

    fn content_len(entry: &Entry) -> usize {
        block_len(wire::entry_len(entry)) + Self::OVERHEAD
    }

    pub(super) fn len_bytes(&self) -> usize {
        self.content_len + self.entries.len() * size_of::<Entry>()
    }

    pub(super) fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.log_id.index)
    }

    /// Those of these entries that it has.
    pub(super) fn range(&self, indexes: Range<u64>) -> impl Iterator<Item = &Entry> {
        let first = self.first_index().unwrap_or(0);
        let place =
            |index: u64| index.saturating_sub(first).min(self.entries.len() as u64) as usize;
        self.entries.range(place(indexes.start)..place(indexes.end.max(indexes.start)))
    }

    pub(super) fn push(&mut self, entry: Entry) {
        let _growing = Buffer::RaftLog.growing();
        self.content_len += Self::content_len(&entry);
        self.entries.push_back(entry);
        self.charge();
    }

    fn remove(&mut self, pop: fn(&mut VecDeque<Entry>) -> Option<Entry>) {
        self.content_len -= pop(&mut self.entries).as_ref().map_or(0, Self::content_len);
        self.charge();
    }

    fn charge(&mut self) {
        self.content_charge.set(Buffer::RaftLog, self.content_len);
        self.entries_charge.fit(Buffer::RaftLog, &mut self.entries);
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

/// The content of the log. Invariant: each entry is in `extents`, in `cache` or in both, and a cache that is not
/// empty has the last one.
#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) is_discarded: bool,
    pub(super) extents: Extents,
    pub(super) cache: Cache,
    /// Whether the segments hold other logs, too.
    pub(super) is_shared: bool,
    pub(super) purged: Option<LogId>,
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    /// Whether the writer has yet to get `committed`.
    pub(super) is_commit_unsent: bool,
}

impl Index {
    /// The indexes of its entries.
    pub(super) fn indexes(&self) -> Range<u64> {
        let end = self.last().map_or(0, |last| last.index + 1);
        self.extents.first_index().or(self.cache.first_index()).unwrap_or(end)..end
    }

    /// The index of the first entry that is not written yet.
    pub(super) fn unwritten_from(&self) -> u64 {
        self.extents.last().map_or_else(|| self.indexes().start, |last| last.index + 1)
    }

    pub(super) fn id_at(&self, index: u64) -> Option<LogId> {
        let cached = self.cache.range(index..index + 1).next();
        cached.map(|entry| entry.log_id).or_else(|| self.extents.id_at(index))
    }

    pub(super) fn last(&self) -> Option<LogId> {
        self.cache.entries.back().map(|entry| entry.log_id).or(self.extents.last()).or(self.purged)
    }

    /// Records where an entry was written, and drops the oldest entries from memory if necessary.
    pub(super) fn written(&mut self, id: LogId, place: EntryPlace) {
        // It may have been truncated or purged while it waited for the disk.
        if self.id_at(self.unwritten_from()) == Some(id) {
            self.extents.push(id, place);
        }
        self.shrink_cache(if self.is_shared {
            SHARED_CACHE_LEN_MAX
        } else {
            CACHE_LIMIT.load(Relaxed)
        });
    }

    /// Drops the oldest written entries from memory, down to `len_max` bytes.
    pub(super) fn shrink_cache(&mut self, len_max: usize) {
        while self.cache.len_bytes() > len_max
            && self.cache.first_index().is_some_and(|first| first < self.unwritten_from())
        {
            self.cache.remove(VecDeque::pop_front);
        }
    }

    pub(super) fn truncate_after(&mut self, last: Option<LogId>) {
        let from = last.map_or(0, |last| last.index + 1);
        while self.cache.entries.back().is_some_and(|entry| entry.log_id.index >= from) {
            self.cache.remove(VecDeque::pop_back);
        }
        self.extents.truncate_after(last);
    }

    pub(super) fn purge(&mut self, upto: LogId) {
        while self.cache.first_index().is_some_and(|first| first <= upto.index) {
            self.cache.remove(VecDeque::pop_front);
        }
        self.extents.purge(upto);
        self.purged = self.purged.max(Some(upto));
    }
}
