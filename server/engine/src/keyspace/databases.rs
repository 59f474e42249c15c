//! The databases of a node, each a table of many shards.

use std::cell::Cell;
use std::hash::Hasher;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU64};
use std::sync::{Arc, OnceLock};

use dashmap::{DashMap, RwLockReadGuard};
use foldhash::SharedSeed;
use foldhash::fast::{FixedState, FoldHasher};
use holdfast_alloc::buffers::{Buffer, Charge};
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::capture::Orphan;
use super::census::{Census, Counts, Shards, Summary, Tally, measure};
use super::feeds::Feeds;
use super::hooks;
use super::libraries::Libraries;
use super::listing_state::Listings;
use super::locks::Locks;
use super::place::{SHARD_BITS, SHARDS, ShardId};
use super::priority::PriorityFlag;
use super::recent_pops::RecentPops;
use super::side::{Earliest, MARKS_BYTES, Side, Uncounted};
use super::stalls::{self, Stalls};
use super::told::ReplicaSink;
use super::turns::Turns;
use super::unconfirmed::Unconfirmed;
use crate::limits::Limits;
use crate::record::{Lines, Record, Table};
use crate::slots::{Colocation, SLOTS};
use crate::time::{ClockMillis, DbIndex};
use crate::value::search::SearchStep;
use crate::value::stream::StreamId;
use crate::value::stream::feed::Rule;

/// All databases of a node.
pub struct Keyspace {
    pub(super) limits: Limits,
    pub(super) locks: Locks,
    unconfirmed: Unconfirmed,
    pub(crate) recent_pops: RecentPops,
    pub(super) dbs: Box<[OnceLock<Db>]>,
    pub(super) seed: u64,
    /// The hasher's constants, made from `seed`. With the default constants of the library, anyone
    /// can choose keys that collide under every seed.
    pub(super) shared: SharedSeed,
    /// Locked while a database is created, and by every command that holds all shards, so that no
    /// new database with unlocked shards appears.
    pub(super) creating: Mutex<()>,
    /// See [`Keyspace::begin_sweep`].
    pub(super) sweeping: Mutex<()>,
    pub(super) turns: Turns,
    stalls: Stalls,
    pub(super) priority: PriorityFlag,
    /// See [`hooks`]. 0 if there is nothing to do, so that commands need only one check.
    pub(super) hooks: AtomicU16,
    /// See [`Keyspace::date_offset`].
    pub(super) date_offset_ms: AtomicI64,
    pub(super) highest_date_offset_ms: AtomicI64,
    pub(super) snapshotting: AtomicBool,
    pub(super) orphans: Mutex<Vec<Orphan>>,
    pub(super) listings: Mutex<Listings>,
    /// See [`Keyspace::evicted_bytes`].
    pub(super) evicted_bytes: AtomicU64,
    /// See [`Keyspace::last_unmarked_record`].
    pub(super) last_unmarked: AtomicU64,
    pub(super) libraries: RwLock<Arc<Libraries>>,
    feeds: RwLock<Arc<Feeds>>,
    last_dropped_id: Mutex<StreamId>,
    /// Where changes are told while replicas are fed.
    pub(super) replicas: OnceLock<Arc<dyn ReplicaSink>>,
    /// The number of shifts, the first slot that it owns, and their end: 32, 16 and 16 bits.
    pub(super) slots: AtomicU64,
    pub(super) colocation: RwLock<Colocation>,
}

/// One database.
pub(crate) struct Db {
    pub(super) map: DashMap<Record, (), FixedState>,
    pub(super) sides: Box<[Side]>,
    earliest: Arc<Earliest>,
    uncounted: Arc<Uncounted>,
    census: Census,
    _marks: Charge,
}

impl Db {
    fn new() -> Self {
        let earliest = Arc::default();
        let uncounted = Arc::default();
        Self {
            // The map's hasher is not used, because only the raw shards are accessed, with hashes
            // from `Keyspace::hash`.
            map: DashMap::with_hasher_and_shard_amount(FixedState::default(), SHARDS),
            sides: (0..SHARDS as u16)
                .map(|shard| Side::new(shard, &earliest, &uncounted))
                .collect(),
            earliest,
            uncounted,
            census: Census::default(),
            _marks: Buffer::Marks.charge(SHARDS * MARKS_BYTES),
        }
    }

    /// Whether a key or a field has expired at `now` and is still stored.
    pub(super) fn has_any_due(&self, now: ClockMillis) -> bool {
        self.earliest.has_come(&self.sides, now)
    }

    /// Waits for a shard, for work outside of a command.
    pub(super) fn read(&self, shard: usize) -> RwLockReadGuard<'_, Table> {
        let (lock, side) = (&self.map.shards()[shard], &self.sides[shard]);
        loop {
            // An ordinary command leaves the shard within these attempts.
            let table =
                (0..200).find_map(|_| lock.try_read().ok_or_else(std::hint::spin_loop).ok());
            let table = table.unwrap_or_else(|| stalls::run_long(|| lock.read()));
            if !side.is_uncut(&table) {
                return table;
            }
            drop(table);
            side.cut(&mut lock.write());
        }
    }

    /// The number of keys in a shard, and the bytes of its table.
    fn measure(&self, shard: usize) -> (usize, usize) {
        // This thread may hold the shard, or another one that its holder waits for.
        while Keyspace::is_held_by_caller() {
            let side = &self.sides[shard];
            if let Some(size) = side.inner().shown.last() {
                return *size;
            }
            match self.map.shards()[shard].try_read() {
                Some(table) if side.is_uncut(&table) => break,
                Some(table) => return measure(&table),
                // The length of the wait changes neither stored data nor replies.
                #[allow(clippy::disallowed_methods)]
                None => std::thread::sleep(std::time::Duration::from_micros(100)),
            }
        }
        measure(&self.read(shard))
    }

    /// See [`Census::take`].
    pub(super) fn take_census<T>(
        &self,
        now: ClockMillis,
        read: impl FnOnce(Summary, &Tally) -> T,
    ) -> Option<T> {
        let shards = Shards { map: &self.map, sides: &self.sides, uncounted: &self.uncounted };
        self.census.take(&shards, now, read)
    }

    /// For the reader of a census: whether the database has gained or lost no key since, and no expiry has changed.
    pub(super) fn is_as_counted(&self) -> bool {
        self.uncounted.shards().is_empty()
    }

    /// Counts one shard after the other, and waits for those that are locked.
    fn count_each_shard(&self, now: ClockMillis) -> Summary {
        let mut summary = Summary::default();
        for (shard, side) in self.sides.iter().enumerate() {
            let size = self.measure(shard);
            summary.counts.replace(&Counts::default(), &Counts::new(size, &side.inner()));
            summary.add_due(side, now);
        }
        summary
    }

    /// Reads one shard after the other.
    pub(super) fn tables(&self) -> impl Iterator<Item = RwLockReadGuard<'_, Table>> {
        (0..SHARDS).map(|shard| self.read(shard))
    }

    /// Calls `found` with each of these hashes and its likeliest record. Skips locked shards.
    #[inline]
    fn each_candidate(&self, hashes: &[u64], mut found: impl FnMut(u64, Option<&Record>)) {
        for &hash in hashes {
            if let Some(table) = self.map.shards()[usize::from(Keyspace::shard_of(hash))].try_read()
            {
                // The first record whose tag fits is nearly always the right one.
                found(hash, table.get(hash, |_| true).map(|(record, _)| record));
            }
        }
    }
}

thread_local! {
    pub(super) static HOLDS_SHARDS: Cell<bool> = const { Cell::new(false) };
}

/// The size of a database, for INFO keyspace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DbSize {
    /// Number of keys, including expired ones that are still stored.
    pub keys: usize,
    /// Number of keys with an expiry.
    pub expires: usize,
    /// Number of hashes with a field that expires.
    pub expiring_hashes: usize,
    /// Mean remaining time of the keys with an expiry, in ms.
    pub avg_ttl_ms: i64,
    /// Number of expired keys that are still stored.
    pub expired: usize,
    /// Bytes of the hash tables, without the keys themselves.
    pub table_bytes: usize,
    /// Bytes of the index of expiries.
    pub expiry_bytes: usize,
}

impl Keyspace {
    /// An empty keyspace with `databases` databases. `seed` decides the order of iteration. It must
    /// be secret, because clients that know it can choose keys that collide.
    #[must_use]
    pub fn new(databases: u16, seed: u64) -> Self {
        Self {
            limits: Limits::default(),
            locks: Locks::default(),
            unconfirmed: Unconfirmed::default(),
            recent_pops: RecentPops::default(),
            dbs: (0..databases.max(1)).map(|_| OnceLock::new()).collect(),
            seed,
            shared: SharedSeed::from_u64(seed),
            creating: Mutex::new(()),
            sweeping: Mutex::new(()),
            turns: Turns::default(),
            stalls: Stalls::default(),
            priority: PriorityFlag::default(),
            hooks: AtomicU16::new(0),
            date_offset_ms: AtomicI64::new(0),
            highest_date_offset_ms: AtomicI64::new(0),
            snapshotting: AtomicBool::new(false),
            orphans: Mutex::default(),
            listings: Mutex::default(),
            evicted_bytes: AtomicU64::new(0),
            last_unmarked: AtomicU64::new(0),
            libraries: RwLock::default(),
            feeds: RwLock::default(),
            last_dropped_id: Mutex::default(),
            replicas: OnceLock::new(),
            slots: AtomicU64::new(SLOTS.into()),
            colocation: RwLock::default(),
        }
    }

    /// The popped jobs whose delivery is not confirmed yet.
    #[must_use]
    pub fn unconfirmed(&self) -> &Unconfirmed {
        &self.unconfirmed
    }

    /// Thresholds of encodings and sizes.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The token counter and the leases.
    #[must_use]
    pub fn locks(&self) -> &Locks {
        &self.locks
    }

    /// The threads that wait long for its shards.
    #[inline]
    #[must_use]
    pub fn stalls(&self) -> &Stalls {
        &self.stalls
    }

    /// Number of databases.
    #[must_use]
    pub fn databases(&self) -> u16 {
        self.dbs.len() as u16
    }

    /// The hash of a key.
    #[inline]
    #[must_use]
    pub fn hash(&self, key: &[u8]) -> u64 {
        let mut hasher = FoldHasher::with_seed(self.seed, &self.shared);
        hasher.write(key);
        hasher.finish()
    }

    /// The shard of a hash: the bits directly below the highest seven, which the table uses as
    /// tags.
    #[inline]
    pub(crate) fn shard_of(hash: u64) -> u16 {
        ((hash << 7) >> (64 - SHARD_BITS)) as u16
    }

    pub(super) fn guard_creation(&self) -> MutexGuard<'_, ()> {
        self.creating.lock()
    }

    /// `guard_creation` without waiting; `None` if it is locked.
    pub(super) fn try_guard_creation(&self) -> Option<MutexGuard<'_, ()>> {
        self.creating.try_lock()
    }

    /// The database, created if this is its first use. Must not be called while shards are locked.
    #[inline]
    pub(super) fn db(&self, db: DbIndex) -> &Db {
        match self.dbs[db.index()].get() {
            Some(db) => db,
            None => {
                let _creating = self.guard_creation();
                self.create(db)
            }
        }
    }

    #[cold]
    pub(super) fn create(&self, db: DbIndex) -> &Db {
        self.dbs[db.index()].get_or_init(Db::new)
    }

    #[inline]
    pub(super) fn existing(&self, db: DbIndex) -> Option<&Db> {
        self.dbs[db.index()].get()
    }

    /// Whether a database has so many keys that most of them are in no cache of the processor. Only a hint.
    #[must_use]
    pub fn is_large(&self, db: DbIndex) -> bool {
        /// Its shards fill evenly, so this is about 4,000 keys in all.
        const SHARD_LEN_MIN: usize = 8;
        let table = self.existing(db).and_then(|db| db.map.shards()[0].try_read());
        table.is_none_or(|table| table.len() >= SHARD_LEN_MIN)
    }

    /// Prefetches the memory that look-ups of up to 64 hashes will read: first the table slots of all,
    /// then the records of all, so that the cache misses overlap. Skips locked shards.
    #[inline]
    pub fn prefetch(&self, db: DbIndex, hashes: &[u64]) {
        let Some(db) = self.existing(db) else { return };
        let shards = db.map.shards();
        let shard = |hash| &shards[usize::from(Self::shard_of(hash))];
        // A lock that another processor took last is a miss, too, and locking waits for it.
        hashes.iter().for_each(|hash| Lines::load_now(shard(*hash)));
        if self.hooks.load(Relaxed) & hooks::NUMBERED != 0 {
            let side = |hash| &db.sides[usize::from(Self::shard_of(hash))];
            hashes.iter().for_each(|hash| side(*hash).recent.prefetch());
        }
        let mut lines = Lines::default();
        for &hash in hashes {
            if let Some(table) = shard(hash).try_read() {
                lines.add_slots(&table, hash);
            }
        }
        lines.load_lines();
        db.each_candidate(hashes, |hash, record| match record {
            Some(record) => lines.add_record(record),
            // The key may be about to be created.
            None => lines.add_flag(db.sides[usize::from(Self::shard_of(hash))].scanning_flag()),
        });
        lines.load_records();
    }

    /// After [`Keyspace::prefetch`]: also prefetches the small collections at these hashes.
    pub fn prefetch_values(&self, db: DbIndex, hashes: &[u64]) {
        if let Some(db) = self.existing(db) {
            let mut lines = Lines::default();
            db.each_candidate(hashes, |_, record| {
                record.into_iter().for_each(|it| lines.add_value(it))
            });
            lines.load_lines();
        }
    }

    /// Prefetches up to 64 fields or members of the large collection at `key`, unless it is locked
    /// for long. The lock is not held while the memory is loaded, because other workers wait for it.
    pub fn prefetch_elements(&self, db: DbIndex, key: &[u8], elements: &[&[u8]]) {
        /// Enough for a gap between two commands of another worker.
        const ATTEMPTS: usize = 64;
        let (Some(db), hash) = (self.existing(db), self.hash(key)) else { return };
        let shard = &db.map.shards()[usize::from(Self::shard_of(hash))];
        let attempt = |_| shard.try_read().ok_or_else(std::hint::spin_loop).ok();
        let (mut lines, mut next) = (Lines::default(), Some(SearchStep::Slots));
        while let Some(step) = next {
            next = (0..ATTEMPTS).find_map(attempt).and_then(|table| {
                lines.add_elements(&table.get(hash, |_| true)?.0, elements, step)
            });
            lines.load_lines();
        }
    }

    /// Sizes of the databases that have keys.
    #[must_use]
    pub fn sizes(&self, now: ClockMillis) -> Vec<(DbIndex, DbSize)> {
        let mut sizes = Vec::new();
        for (index, db) in self.dbs.iter().enumerate() {
            let Some(db) = db.get() else { continue };
            let Summary { counts, expired, .. } = db
                .take_census(now, |summary, _| summary)
                .unwrap_or_else(|| db.count_each_shard(now));
            let Counts { keys, table_bytes, expires, expiry_sum_ms, expiring_hashes } = counts;
            if keys > 0 {
                let remaining_ms = expiry_sum_ms - i128::from(now.0) * expires as i128;
                let size = DbSize {
                    keys,
                    expires,
                    expiring_hashes,
                    avg_ttl_ms: (remaining_ms / expires.max(1) as i128).max(0) as i64,
                    expired,
                    table_bytes: table_bytes + SHARDS * size_of::<Side>(),
                    expiry_bytes: expires * size_of::<(ClockMillis, u64)>(),
                };
                sizes.push((DbIndex(index as u16), size));
            }
        }
        sizes
    }

    /// Ends one watch of the absent key with this hash. It waits for no shard.
    pub(crate) fn unwatch(&self, db: DbIndex, hash: u64) {
        self.db(db).sides[usize::from(Self::shard_of(hash))].deletions.unwatch(hash);
    }

    /// Shrinks the tables that have become much too large for their content.
    pub fn shrink(&self) {
        /// Tables up to this number of slots are never shrunk: it would save too little.
        const SMALL: usize = 64;
        for db in self.dbs.iter().filter_map(OnceLock::get) {
            for (shard, side) in db.map.shards().iter().zip(&db.sides) {
                let oversized =
                    |table: &Table| table.buckets() > SMALL && table.len() < table.buckets() / 8;
                if shard.try_read().is_some_and(|table| oversized(&table))
                    && let Some(mut table) = shard.try_write()
                    && oversized(&table)
                {
                    let room = table.len() * 2;
                    table.shrink_to(room, |(record, _)| self.hash(record.key()));
                    side.note_uncounted();
                }
            }
        }
    }
}

impl Keyspace {
    /// Whether this thread runs a command of the server for a script. It must then wait for no shard.
    #[must_use]
    pub fn is_held_by_caller() -> bool {
        HOLDS_SHARDS.get()
    }

    /// Whether there is any change feed.
    #[inline]
    #[must_use]
    pub fn has_feeds(&self) -> bool {
        self.hooks.load(Acquire) & hooks::FEEDS != 0
    }

    /// The change feeds.
    #[must_use]
    pub fn feeds(&self) -> Arc<Feeds> {
        Arc::clone(&self.feeds.read())
    }

    /// The greatest id of the feeds that were dropped here.
    pub(super) fn last_dropped_id(&self) -> MutexGuard<'_, StreamId> {
        self.last_dropped_id.lock()
    }

    /// Replaces the index of the feeds. All shards must be locked, or no client served yet.
    pub(crate) fn set_feeds(&self, feeds: Feeds) {
        match feeds.iter().len() {
            0 => self.hooks.fetch_and(!hooks::FEEDS, Release),
            _ => self.hooks.fetch_or(hooks::FEEDS, Release),
        };
        *self.feeds.write() = Arc::new(feeds);
    }

    /// Notes in that index that a key now has this rule, or none.
    pub(crate) fn list_feed(&self, db: DbIndex, key: &[u8], rule: Option<&Rule>) {
        let place = ShardId { db, shard: Self::shard_of(self.hash(key)) };
        self.set_feeds(self.feeds().with(place, key, rule));
    }

    /// The current libraries.
    #[must_use]
    pub fn libraries(&self) -> Arc<Libraries> {
        Arc::clone(&self.libraries.read())
    }

    /// Replaces all libraries. All shards must be locked, or no client served yet.
    pub fn set_libraries(&self, libraries: Libraries) {
        *self.libraries.write() = Arc::new(libraries);
    }
}

impl std::fmt::Debug for Keyspace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keyspace").field("databases", &self.dbs.len()).finish_non_exhaustive()
    }
}
