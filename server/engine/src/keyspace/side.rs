//! The data of a shard that belongs to no single key.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::deletions::{Deletions, SHARED_MARKS};
use super::evictable::Index;
use super::expiry_index::ExpiryIndex;
use super::fields::{Due, FieldExpiries};
use super::place::{SHARDS, ShardSet};
use super::recent::RecentChanges;
use super::scan_index::LockIndex;
use crate::record::{Record, Table, is_lock};
use crate::time::ClockMillis;

/// Length of the result of [`Side::marks`]: the deletion marks and the last SWAPDB.
pub(super) const MARKS: usize = SHARED_MARKS + 1;
/// The memory in which a shard marks changes and deletions. It holds no data, so no key is evicted for it.
pub(super) const MARKS_BYTES: usize = size_of::<Deletions>() + size_of::<RecentChanges>();
/// In [`Side::evictable`]: the shard has no index of evictable keys.
const NO_INDEX: u64 = 0;
/// In [`Side::evictable`]: its index may have some.
const INDEXED: u64 = 1;

/// The data beside a shard. Invariant: expiries and marks change only while the shard is locked for
/// writing, or while data is loaded. The mutex protects what readers change too: the index of a
/// scan and the capture of a snapshot.
#[derive(Debug, Default)]
pub(super) struct Side {
    /// The earliest expiry, or `i64::MAX`. The expiry cycle can skip a shard without locking it.
    next_expiry_ms: NextExpiry,
    /// The same for the fields of hashes.
    next_field_ms: NextExpiry,
    /// Whether a scan's index exists, so that most inserts need not lock the mutex.
    scanning: AtomicBool,
    /// [`NO_INDEX`], [`INDEXED`], or the id of the rule for which the index is empty. With it, neither
    /// writers nor eviction lock the mutex in vain.
    evictable: AtomicU64,
    /// Whether the shard is not marked in `uncounted`. With it, most writers read no shared memory.
    is_counted: AtomicBool,
    /// Whether [`Inner::uncut`] is set.
    is_uncut: AtomicBool,
    pub(super) deletions: Deletions,
    /// The sequence of the last SWAPDB that changed this shard.
    swapped: AtomicU64,
    pub(super) recent: RecentChanges,
    inner: Mutex<Inner>,
    earliest: Arc<Earliest>,
    uncounted: Arc<Uncounted>,
    shard: u16,
}

/// A bit for each shard of a database that has changed since the census counted it. At first all are set.
#[derive(Debug)]
pub(super) struct Uncounted([AtomicU64; SHARDS / 64]);

impl Default for Uncounted {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(u64::MAX)))
    }
}

impl Uncounted {
    pub(super) fn shards(&self) -> ShardSet {
        ShardSet(self.0.each_ref().map(|word| word.load(Ordering::SeqCst)))
    }

    fn word_and_bit(&self, shard: u16) -> (&AtomicU64, u64) {
        (&self.0[usize::from(shard / 64)], 1 << (shard % 64))
    }
}

/// A time before which nothing expires in any shard of a database. With it, finding that nothing is
/// due takes no look at each shard.
#[derive(Debug, Default)]
pub(super) struct Earliest {
    /// Writers only lower it.
    ms: NextExpiry,
    /// Locked while it is read, because it is too high while it is being raised.
    reading: Mutex<()>,
}

impl Earliest {
    /// Whether a key or a field in one of the database's `sides` has expired at `now`.
    pub(super) fn has_come(&self, sides: &[Side], now: ClockMillis) -> bool {
        let _reading = self.reading.lock();
        if self.ms.0.load(Ordering::Acquire) > now.0 {
            return false;
        }
        // Either a writer lowers it after this, or the look below sees that writer's expiry.
        self.ms.0.swap(i64::MAX, Ordering::AcqRel);
        let nexts = sides.iter().flat_map(|side| [&side.next_expiry_ms, &side.next_field_ms]);
        let earliest = nexts.map(|next| next.0.load(Ordering::Relaxed)).min().unwrap_or(i64::MAX);
        self.ms.0.fetch_min(earliest, Ordering::AcqRel).min(earliest) <= now.0
    }
}

#[derive(Debug)]
struct NextExpiry(AtomicI64);

impl Default for NextExpiry {
    fn default() -> Self {
        Self(AtomicI64::new(i64::MAX))
    }
}

#[derive(Debug, Default)]
pub(super) struct Inner {
    /// Every key with an expiry, as (expiry, hash), earliest first.
    expiries: ExpiryIndex,
    /// Sum of the expiries, from which INFO gets their mean.
    sum_ms: i128,
    /// When fields of hashes expire.
    pub(super) fields: FieldExpiries,
    /// The keys that are locks.
    pub(super) locks: LockIndex,
    /// Hashes of the shard's keys in scan order, while a scan is in this shard.
    pub(super) scan: Option<super::scan_index::ScanIndex>,
    /// The keys that `evictable-keys` may let go, once eviction has looked for them.
    pub(super) evictable: Option<Box<Index>>,
    /// What the shard has yet to contribute to a snapshot.
    pub(super) capture: Option<Box<super::capture::Capture>>,
    /// What has changed since each KEYS began that has yet to visit the shard.
    pub(super) listings: Vec<super::listing_state::Changed>,
    /// The size of the table, once for each script that holds the shard and calls the server.
    pub(super) shown: Vec<(usize, usize)>,
    /// Set from a split until the shard is first used. Its table and its expiries are empty meanwhile.
    pub(super) uncut: Option<Box<dyn Uncut>>,
}

/// The keys of a shard, while they are still mixed with those of another keyspace. See `split`.
pub(super) trait Uncut: std::fmt::Debug + Send {
    /// No key expires before the first of these times, and no field before the second.
    fn first_expiries(&self) -> [Option<ClockMillis>; 2];

    /// The keys, and the index of their expiries.
    fn cut(self: Box<Self>) -> (Table, Inner);
}

impl Inner {
    fn add_expiry(&mut self, at: ClockMillis, hash: u64) {
        if self.expiries.insert((at, hash)) {
            self.sum_ms += i128::from(at.0);
        }
    }

    /// Enters a record in the indexes.
    pub(super) fn add_record(&mut self, hash: u64, record: &Record) {
        if is_lock(record) {
            self.locks.insert(hash);
        }
        if let Some(at) = record.expires_at() {
            self.add_expiry(at, hash);
        }
        if let due @ Some(_) = Due::of(record) {
            self.fields.set(hash, due);
        }
    }

    /// The earliest expiry of a key, and that of a field.
    pub(super) fn first_expiries(&self) -> [Option<ClockMillis>; 2] {
        match &self.uncut {
            Some(uncut) => uncut.first_expiries(),
            None => [self.expiries.first().map(|(at, _)| at), self.fields.first()],
        }
    }

    pub(super) fn remove_expiry(&mut self, at: ClockMillis, hash: u64) {
        if self.expiries.remove((at, hash)) {
            self.sum_ms -= i128::from(at.0);
        }
    }

    /// Number of expiries and their sum in ms.
    pub(super) fn expiry_totals(&self) -> (usize, i128) {
        (self.expiries.len(), self.sum_ms)
    }

    /// The earliest expiry and the hash of its key.
    pub(super) fn first_expiry(&self) -> Option<(ClockMillis, u64)> {
        self.expiries.first()
    }

    /// The expiry next to a random time between the first and the last expiry.
    pub(super) fn expiry_near(&self, random: u64) -> Option<(ClockMillis, u64)> {
        let (first, last) = (self.expiries.first()?.0, self.expiries.last()?.0);
        let span = last.0.abs_diff(first.0).saturating_add(1);
        let at = ClockMillis(first.0.saturating_add_unsigned(random % span));
        self.expiries.at_or_after((at, random)).or(self.expiries.first())
    }

    /// Removes all expiries, the indexes of locks and of evictable keys, and what listings know of the old table.
    pub(super) fn clear_expiries(&mut self) {
        self.listings.clear();
        self.evictable = None;
        self.expiries = ExpiryIndex::default();
        self.sum_ms = 0;
        self.locks = LockIndex::default();
        self.fields = FieldExpiries::default();
    }

    /// Exchanges the expiries and the locks of two shards (SWAPDB), and drops their indexes of evictable keys and
    /// what listings know of their old tables.
    pub(super) fn swap_expiries(&mut self, other: &mut Self) {
        self.listings.clear();
        other.listings.clear();
        (self.evictable, other.evictable) = (None, None);
        std::mem::swap(&mut self.expiries, &mut other.expiries);
        std::mem::swap(&mut self.sum_ms, &mut other.sum_ms);
        std::mem::swap(&mut self.fields, &mut other.fields);
        std::mem::swap(&mut self.locks, &mut other.locks);
        std::mem::swap(&mut self.uncut, &mut other.uncut);
    }
}

impl Side {
    pub(super) fn new(shard: u16, earliest: &Arc<Earliest>, uncounted: &Arc<Uncounted>) -> Self {
        Self {
            shard,
            earliest: Arc::clone(earliest),
            uncounted: Arc::clone(uncounted),
            ..Self::default()
        }
    }

    /// Invariant: whoever changes the number of keys, the size of the table or an expiry calls this before
    /// releasing the shard. [`Side::move_expiry`] and [`Side::note_next`] do so.
    #[inline]
    pub(super) fn note_uncounted(&self) {
        if self.is_counted.load(Ordering::Relaxed) {
            self.mark_uncounted();
        }
    }

    #[cold]
    fn mark_uncounted(&self) {
        self.is_counted.store(false, Ordering::Relaxed);
        let (word, bit) = self.uncounted.word_and_bit(self.shard);
        word.fetch_or(bit, Ordering::SeqCst);
    }

    /// Only for the census, while it holds the shard and [`Side::inner`].
    pub(super) fn note_counted(&self) {
        let (word, bit) = self.uncounted.word_and_bit(self.shard);
        word.fetch_and(!bit, Ordering::SeqCst);
        self.is_counted.store(true, Ordering::Relaxed);
    }

    pub(super) fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Whether a key here expires at or before `now`.
    #[inline]
    pub(super) fn is_due(&self, now: ClockMillis) -> bool {
        self.next_expiry_ms.0.load(Ordering::Relaxed) <= now.0
    }

    /// Whether no key here expires before `at`.
    #[inline]
    fn is_first(&self, at: ClockMillis) -> bool {
        at.0 <= self.next_expiry_ms.0.load(Ordering::Relaxed)
    }

    /// Whether fields of a hash here have expired at `now` and are still stored.
    #[inline]
    pub(super) fn has_due_fields(&self, now: ClockMillis) -> bool {
        self.next_field_ms.0.load(Ordering::Relaxed) <= now.0
    }

    /// Number of keys that have expired at `now` but are still stored.
    pub(super) fn due_count(&self, now: ClockMillis) -> usize {
        if !self.is_due(now) {
            return 0;
        }
        self.inner().expiries.due_count(now)
    }

    /// Updates the index after the key with this hash was stored or removed, or its expiry has changed.
    #[inline]
    pub(super) fn move_expiry(
        &self,
        hash: u64,
        from: Option<ClockMillis>,
        to: Option<ClockMillis>,
    ) {
        self.note_uncounted();
        if from == to {
            return;
        }
        let mut inner = self.inner();
        // In this order, the index of a single key keeps its memory.
        if let Some(at) = to {
            inner.add_expiry(at, hash);
        }
        if let Some(at) = from {
            inner.remove_expiry(at, hash);
        }
        // A look at the first entry would cost two cache misses.
        if [from, to].into_iter().flatten().any(|at| self.is_first(at)) {
            self.note_next(&inner);
        }
    }

    /// Must be called for every record that is stored.
    #[inline]
    pub(super) fn add_if_lock(&self, hash: u64, record: &Record) {
        if is_lock(record) {
            self.inner().locks.insert(hash);
        }
    }

    /// Must be called for every record that is removed or replaced.
    #[inline]
    pub(super) fn remove_if_lock(&self, hash: u64, record: &Record) {
        if is_lock(record) {
            self.inner().locks.remove(hash);
        }
    }

    /// Updates the index after a record was removed.
    #[inline]
    pub(super) fn note_removed(&self, hash: u64, record: &Record) {
        self.move_expiry(hash, record.expires_at(), None);
        self.note_fields(hash, Due::of(record), None);
        self.remove_if_lock(hash, record);
    }

    /// [`Side::note_removed`] for an expired record. It stays due until `free` has returned, so that no other thread
    /// finds memory full and nothing due.
    pub(super) fn note_expired(&self, hash: u64, record: Record, free: impl FnOnce(Record)) {
        let expiry = record.expires_at();
        self.note_fields(hash, Due::of(&record), None);
        self.remove_if_lock(hash, &record);
        free(record);
        self.move_expiry(hash, expiry, None);
    }

    /// Updates the index after the earliest expiry of a hash's fields has changed.
    #[inline]
    pub(super) fn note_fields(&self, hash: u64, from: Option<Due>, to: Option<Due>) {
        if from != to {
            self.set_fields(hash, to);
        }
    }

    /// Sets the earliest expiry of the fields of a hash that was changed in place.
    pub(super) fn set_fields(&self, hash: u64, due: Option<Due>) {
        let mut inner = self.inner();
        inner.fields.set(hash, due);
        self.note_next(&inner);
    }

    /// [`Side::move_expiry`] for a proposal with this sequence. Setting an expiry counts as a
    /// deletion. Invariant: it is called for every record that is stored, with or without an expiry.
    #[inline]
    pub(super) fn set_expiry(
        &self,
        hash: u64,
        (from, to): (Option<ClockMillis>, Option<ClockMillis>),
        sequence: u64,
    ) {
        if to.is_some() {
            self.deletions.note(hash, sequence);
        }
        self.move_expiry(hash, from, to);
        if self.evictable.load(Ordering::Relaxed) != NO_INDEX {
            self.add_evictable(hash);
        }
    }

    #[cold]
    fn add_evictable(&self, hash: u64) {
        let mut inner = self.inner();
        inner.evictable.take_if(|index| !index.add(hash));
        self.note_evictable(&inner);
    }

    /// Must follow each change of [`Inner::evictable`].
    pub(super) fn note_evictable(&self, inner: &Inner) {
        let state = match &inner.evictable {
            None => NO_INDEX,
            Some(index) if index.is_empty() => index.rule,
            Some(_) => INDEXED,
        };
        self.evictable.store(state, Ordering::Relaxed);
    }

    /// Whether the rule with this id is known to admit no key here.
    pub(super) fn has_nothing_for(&self, rule: u64) -> bool {
        self.evictable.load(Ordering::Relaxed) == rule
    }

    /// Updates the earliest expiries after the index has changed.
    pub(super) fn note_next(&self, inner: &Inner) {
        self.note_uncounted();
        let set = |next: &NextExpiry, at: Option<ClockMillis>| {
            let (ms, before_ms) = (at.map_or(i64::MAX, |at| at.0), next.0.load(Ordering::Relaxed));
            next.0.store(ms, Ordering::Relaxed);
            if ms < before_ms {
                self.earliest.ms.0.fetch_min(ms, Ordering::AcqRel);
            }
        };
        let [key, field] = inner.first_expiries();
        set(&self.next_expiry_ms, key);
        set(&self.next_field_ms, field);
        self.is_uncut.store(inner.uncut.is_some(), Ordering::Relaxed);
        if inner.evictable.is_none() {
            self.note_evictable(inner);
        }
    }

    /// Whether the shard's locked table lacks its keys until [`Side::cut`].
    #[inline]
    pub(super) fn is_uncut(&self, table: &Table) -> bool {
        table.is_empty() && self.is_uncut.load(Ordering::Relaxed)
    }

    /// Gives the shard its keys after a split, unless it has them.
    #[cold]
    pub(super) fn cut(&self, table: &mut Table) {
        let mut inner = self.inner();
        if let Some((keys, mut index)) = inner.uncut.take().map(Uncut::cut) {
            *table = keys;
            inner.swap_expiries(&mut index);
            self.note_next(&inner);
        }
    }

    /// The sequence of the last SWAPDB that changed this shard.
    #[inline]
    pub(super) fn swapped(&self) -> u64 {
        self.swapped.load(Ordering::Relaxed)
    }

    /// Records a SWAPDB that has changed this shard.
    pub(super) fn note_swap(&self, sequence: u64) {
        self.swapped.store(sequence, Ordering::Relaxed);
    }

    /// The deletion marks and the last SWAPDB; `None` if there was neither a deletion nor a SWAPDB.
    pub(super) fn marks(&self) -> Option<Vec<u64>> {
        let marks: Vec<u64> = self.deletions.shared_marks().chain([self.swapped()]).collect();
        marks.iter().any(|mark| *mark != 0).then_some(marks)
    }

    /// Restores the result of [`Side::marks`].
    pub(super) fn set_marks(&self, marks: &[u64]) {
        self.deletions.load(marks);
        if let Some(sequence) = marks.get(SHARED_MARKS) {
            self.note_swap(*sequence);
        }
    }

    /// Whether the index of a scan exists.
    #[inline]
    pub(super) fn is_scanning(&self) -> bool {
        self.scanning.load(Ordering::Relaxed)
    }

    /// What [`Side::is_scanning`] reads, for prefetching.
    #[inline]
    pub(super) fn scanning_flag(&self) -> &AtomicBool {
        &self.scanning
    }

    pub(super) fn set_scanning(&self, scanning: bool) {
        self.scanning.store(scanning, Ordering::Relaxed);
    }
}
