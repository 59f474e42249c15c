//! The size of a database, without a look at each of its shards.
//!
//! The census remembers what it last counted in each shard. A writer that adds or removes a key, or
//! changes an expiry, marks its shard as uncounted, and only those shards are counted again.
//!
//! Invariant: the sum shows one moment between commands. A writer marks a shard while it holds it, and
//! a mark is cleared only under both the shard's lock and that of the census. So if no shard is marked
//! after the counting, no command has changed a part of what it will change, or anything since.

use dashmap::{DashMap, RwLockReadGuard};
use foldhash::fast::FixedState;
use holdfast_alloc::buffers::{Buffer, Charge};
use parking_lot::Mutex;

use super::place::{SHARDS, ShardSet};
use super::side::{Inner, Side, Uncounted};
use crate::record::{Record, Table};
use crate::time::ClockMillis;

/// If writers are still ahead after so many rounds, it is cheaper to lock them out.
const ROUNDS_MAX: usize = 4;
/// The keys of so many shards are also summed up, to find the shard of a rank in few steps.
const SHARDS_PER_SUM: usize = 16;

/// What one shard has, or several.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts {
    /// Including expired ones that are still stored.
    pub(super) keys: usize,
    pub(super) table_bytes: usize,
    pub(super) expires: usize,
    pub(super) expiry_sum_ms: i128,
    pub(super) expiring_hashes: usize,
}

impl Counts {
    /// The counts of a shard, from the [`measure`] of its table.
    pub(super) fn new((keys, table_bytes): (usize, usize), inner: &Inner) -> Self {
        let (expires, expiry_sum_ms) = inner.expiry_totals();
        Self { keys, table_bytes, expires, expiry_sum_ms, expiring_hashes: inner.fields.hashes() }
    }

    /// Replaces a part of this sum.
    pub(super) fn replace(&mut self, old: &Self, new: &Self) {
        self.keys = self.keys - old.keys + new.keys;
        self.table_bytes = self.table_bytes - old.table_bytes + new.table_bytes;
        self.expires = self.expires - old.expires + new.expires;
        self.expiry_sum_ms += new.expiry_sum_ms - old.expiry_sum_ms;
        self.expiring_hashes = self.expiring_hashes - old.expiring_hashes + new.expiring_hashes;
    }
}

/// The number of keys in a table, and its bytes: a slot and a tag byte for each bucket.
pub(super) fn measure(table: &Table) -> (usize, usize) {
    match table.buckets() {
        // An empty table has one bucket and no allocation.
        1 => (0, 0),
        buckets => (table.len(), buckets * (size_of::<Record>() + 1)),
    }
}

/// What a database has at some time.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Summary {
    pub(super) counts: Counts,
    /// The keys that have expired, and are still stored.
    pub(super) expired: usize,
    /// Whether the same is true of a field or member.
    pub(super) has_due_fields: bool,
}

impl Summary {
    /// Adds what has expired in a shard.
    pub(super) fn add_due(&mut self, side: &Side, now: ClockMillis) {
        self.expired += side.due_count(now);
        self.has_due_fields |= side.has_due_fields(now);
    }
}

/// The shards of a database.
pub(super) struct Shards<'a> {
    pub(super) map: &'a DashMap<Record, (), FixedState>,
    pub(super) sides: &'a [Side],
    pub(super) uncounted: &'a Uncounted,
}

impl<'a> Shards<'a> {
    fn try_read(&self, shard: usize) -> Option<RwLockReadGuard<'a, Table>> {
        self.map.shards()[shard].try_read()
    }
}

/// What was last counted in a database. It takes memory only after the first question.
#[derive(Default)]
pub(super) struct Census(Mutex<Option<Box<Tally>>>);

pub(super) struct Tally {
    total: Counts,
    shards: [Counts; SHARDS],
    /// The shards that have keys.
    occupied: ShardSet,
    key_sums: [usize; SHARDS / SHARDS_PER_SUM],
    /// When the first key or field of each shard expires, or `i64::MAX`.
    first_expiries_ms: [i64; SHARDS],
    /// None of those is earlier.
    earliest_ms: i64,
    _charge: Charge,
}

impl Census {
    /// Lets `read` see the database as it is. Never waits for a shard: `None` if writers are in the way.
    pub(super) fn take<T>(
        &self,
        shards: &Shards<'_>,
        now: ClockMillis,
        read: impl FnOnce(Summary, &Tally) -> T,
    ) -> Option<T> {
        let mut tally = self.0.lock();
        let tally = tally.get_or_insert_with(|| Box::new(Tally::new()));
        let summary = (0..ROUNDS_MAX).find_map(|_| {
            for shard in shards.uncounted.shards().iter() {
                if let Some(table) = shards.try_read(shard) {
                    tally.count(shard, &table, &shards.sides[shard]);
                }
            }
            let summary = tally.summary(shards, now)?;
            shards.uncounted.shards().is_empty().then_some(summary)
        })?;
        Some(read(summary, tally))
    }
}

impl Tally {
    fn new() -> Self {
        Self {
            total: Counts::default(),
            shards: [Counts::default(); SHARDS],
            occupied: ShardSet::default(),
            key_sums: [0; _],
            first_expiries_ms: [i64::MAX; SHARDS],
            earliest_ms: i64::MAX,
            _charge: Buffer::Marks.charge(size_of::<Self>()),
        }
    }

    fn count(&mut self, shard: usize, table: &Table, side: &Side) {
        let inner = side.inner();
        // After a split, its keys are elsewhere until somebody locks it in the ordinary way.
        if inner.uncut.is_some() {
            return;
        }
        side.note_counted();
        let new = Counts::new(measure(table), &inner);
        let old = std::mem::replace(&mut self.shards[shard], new);
        self.total.replace(&old, &new);
        match new.keys {
            0 => self.occupied.remove(shard),
            _ => self.occupied.insert(shard),
        }
        let key_sum = &mut self.key_sums[shard / SHARDS_PER_SUM];
        *key_sum = *key_sum - old.keys + new.keys;
        let first_ms =
            inner.first_expiries().into_iter().flatten().min().map_or(i64::MAX, |at| at.0);
        self.first_expiries_ms[shard] = first_ms;
        self.earliest_ms = self.earliest_ms.min(first_ms);
    }

    /// `None` if a shard in which something has expired is locked.
    fn summary(&mut self, shards: &Shards<'_>, now: ClockMillis) -> Option<Summary> {
        let mut summary = Summary { counts: self.total, ..Summary::default() };
        if self.earliest_ms <= now.0 {
            self.earliest_ms = self.first_expiries_ms.iter().copied().fold(i64::MAX, i64::min);
            for shard in (0..SHARDS).filter(|shard| self.first_expiries_ms[*shard] <= now.0) {
                let _table = shards.try_read(shard)?;
                summary.add_due(&shards.sides[shard], now);
            }
        }
        Some(summary)
    }

    pub(super) fn occupied(&self) -> ShardSet {
        self.occupied
    }

    /// The shard that has the key with this rank, if the keys are counted shard by shard.
    pub(super) fn shard_of_rank(&self, mut rank: usize) -> Option<usize> {
        let mut has_rank = |keys: usize| {
            let is_here = rank < keys;
            if !is_here {
                rank -= keys;
            }
            is_here
        };
        let first = SHARDS_PER_SUM * self.key_sums.iter().position(|keys| has_rank(*keys))?;
        Some(first + self.shards[first..].iter().position(|counts| has_rank(counts.keys))?)
    }
}
