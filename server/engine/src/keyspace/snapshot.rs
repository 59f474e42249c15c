//! Snapshots: every key as it was at one moment, read while commands continue.
//!
//! At the cut all shards are locked together for some microseconds, so every command is entirely
//! before or entirely after it. Each shard with keys then gets a [`Capture`]. A walk visits the
//! shards and takes a few keys per lock. A command that is about to change a key not yet visited
//! first saves the old record in the shard's capture: a small record as bytes, a large one as an
//! image that shares its elements. FLUSHALL hands over whole tables; SWAPDB moves the captures with the databases.
//!
//! Invariant: each key of the cut is emitted exactly once: by the walk, by its first change, or
//! with the table of a flushed shard.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_alloc::buffers::{Buffer, Charge};

use super::capture::{Capture, Copied, Orphan, each_of_hash, is_large};
use super::databases::Keyspace;
use super::hooks;
use super::libraries::Libraries;
use super::lock::HeldShard;
use super::place::{LockMode, Plan, SHARDS, ShardId};
use crate::access::Uses;
use crate::dump::Sink;
use crate::dump::record::{Chunk, Detail};
use crate::error::CommandError;
use crate::host::{Alone, Host};
use crate::record::{FlushedTable, Table, iterate};
use crate::time::{DateOffset, DbIndex};

/// Maximum number of keys and of bytes written per lock of a shard: about 10 µs.
const KEYS_PER_LOCK: usize = 128;
const BYTES_PER_LOCK: usize = 16 * 1024;

/// Saves the old records with this hash. The shard must be locked for writing.
#[cold]
pub(super) fn save_before_change(keyspace: &Keyspace, held: &HeldShard<'_>, hash: u64) {
    let (side, table) = (&held.db.sides[usize::from(held.place.shard)], held.guard.table());
    let save = |capture: &mut Box<Capture>| {
        let has_large = capture.save(&|key| keyspace.hash(key), table, hash);
        has_large.then(|| capture.saved.date_offset())
    };
    let offset_for_large = side.inner().capture.as_mut().and_then(save);
    if let Some(offset) = offset_for_large {
        let copies = copy_large(keyspace, table, hash, offset);
        if let Some(capture) = &mut side.inner().capture {
            capture.large.extend(copies);
        }
    }
}

/// Copies the large records with this hash. The shard's `Side` must not be locked meanwhile, because
/// nobody expects to wait for that.
fn copy_large(keyspace: &Keyspace, table: &Table, hash: u64, offset: DateOffset) -> Vec<Copied> {
    /// A value of fewer allocations is copied within a millisecond or so.
    const LONG_EFFORT: usize = 1024;
    let mut copies = Vec::new();
    each_of_hash(&|key| keyspace.hash(key), table, hash, |record| {
        let copy = || Copied::of(record, offset);
        if record.free_effort() >= LONG_EFFORT {
            copies.push(keyspace.stalls().run(copy));
        } else if is_large(record) {
            copies.push(copy());
        }
    });
    copies
}

/// The number of keys in a database at the cut, and how many of them expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizeAtCut {
    /// The database.
    pub db: DbIndex,
    /// Number of keys.
    pub keys: usize,
    /// Number of keys with an expiry.
    pub expires: usize,
}

/// The marks of deleted keys in one shard, for replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Marks {
    /// The database.
    pub db: DbIndex,
    /// The shard.
    pub shard: u16,
    /// The marks; see `Side`.
    pub marks: Vec<u64>,
}

/// Why a snapshot could not begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotError {
    /// Another snapshot is being taken.
    InProgress,
    /// The shards could not be locked.
    Busy(CommandError),
}

/// The keys of one moment. The snapshot ends when this is dropped.
pub struct Snapshot<'k> {
    keyspace: &'k Keyspace,
    detail: Detail,
    sizes: Vec<SizeAtCut>,
    marks: Vec<Marks>,
    /// The token counter and the leases; see `Locks::save`.
    locks: Vec<u8>,
    unconfirmed: Vec<u8>,
    job_deadlines: Vec<u8>,
    libraries: Arc<Libraries>,
    /// Number of captures that are not emitted yet.
    left: usize,
    next: ShardId,
    large: Vec<(DbIndex, Copied)>,
    chunk: Chunk,
    /// For `chunk`.
    charge: Charge,
}

/// Some small keys of one database, or a large one. No shard is locked while it is written.
pub struct KeyRun<'s> {
    chunk: &'s mut Chunk,
    large: Option<Copied>,
}

impl KeyRun<'_> {
    /// The database of its keys.
    #[must_use]
    pub fn db(&self) -> DbIndex {
        self.chunk.db
    }

    /// The number of its keys.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.chunk.len() + usize::from(self.large.is_some())
    }

    /// Gives `put` the keys in RDB's format, piece by piece.
    ///
    /// # Errors
    /// The first error of `put`, which gets nothing after that.
    pub fn write<E>(self, mut put: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        // Compressing a long element takes a buffer of its length.
        let _growing = self.chunk.is_compressed().then(|| Buffer::Snapshot.growing());
        let mut result = Ok(());
        let put = &mut |piece: &[u8]| {
            if result.is_ok() {
                result = put(piece);
            }
        };
        match self.large {
            Some(large) => large.image.stream(self.chunk, put),
            None => self.chunk.stream(put, |_| {}),
        }
        result
    }
}

impl Keyspace {
    /// Begins a snapshot of this moment. `at_cut` is called while no command runs.
    ///
    /// # Errors
    /// If another snapshot is being taken, or a script holds shards for too long.
    pub fn begin_snapshot(
        &self,
        detail: Detail,
        sink: Sink,
        host: &dyn Host,
        at_cut: impl FnOnce(),
    ) -> Result<Snapshot<'_>, SnapshotError> {
        if self.snapshotting.swap(true, Ordering::AcqRel) {
            return Err(SnapshotError::InProgress);
        }
        // Readers continue: they change nothing, and the captures have their own mutex.
        let held = self.lock(&Plan::All, LockMode::Read, host).map_err(|error| {
            self.snapshotting.store(false, Ordering::Release);
            SnapshotError::Busy(error)
        })?;
        let offset = self.date_offset();
        let uses = host.time_of_saved_uses().map(|now| Uses::at(self.limits(), now));
        let (mut sizes, mut marks, mut left): (Vec<SizeAtCut>, Vec<Marks>, usize) =
            (Vec::new(), Vec::new(), 0);
        for shard in held.shards.iter() {
            let ShardId { db, shard: number } = shard.place;
            let side = &shard.db.sides[usize::from(number)];
            let keys = shard.guard.table().len();
            if detail == Detail::Replica
                && let Some(found) = side.marks()
            {
                marks.push(Marks { db, shard: number, marks: found });
            }
            if keys == 0 {
                continue;
            }
            let (expires, _) = side.inner().expiry_totals();
            match sizes.last_mut() {
                Some(size) if size.db == db => {
                    size.keys += keys;
                    size.expires += expires;
                }
                _ => sizes.push(SizeAtCut { db, keys, expires }),
            }
            side.inner().capture = Some(Capture::new(db, detail, offset, uses));
            left += 1;
        }
        let locks = self.locks.save(offset);
        let job_deadlines = self.unconfirmed().save_deadlines(offset);
        let unconfirmed = self.unconfirmed().save();
        let libraries = self.libraries();
        at_cut();
        self.hooks.fetch_or(hooks::CAPTURE, Ordering::Release);
        drop(held);
        let db = DbIndex(0);
        let mut chunk = Chunk::new(db, detail, sink.with_dates(offset));
        chunk.uses = uses;
        let next = ShardId { db, shard: 0 };
        let large = Vec::new();
        Ok(Snapshot {
            keyspace: self,
            detail,
            sizes,
            marks,
            locks,
            unconfirmed,
            job_deadlines,
            libraries,
            left,
            next,
            large,
            chunk,
            charge: Charge::default(),
        })
    }

    /// Whether a snapshot is being taken. Another one cannot begin until then.
    #[must_use]
    pub fn is_being_saved(&self) -> bool {
        self.snapshotting.load(Ordering::Acquire)
    }

    /// Receives the table of a flushed shard that a snapshot still needs.
    pub(super) fn adopt(&self, capture: Box<Capture>, flushed: Arc<FlushedTable>) {
        self.orphans.lock().push(Orphan { capture, flushed });
    }
}

impl Snapshot<'_> {
    /// Whether any run so far has a hash in the type of Redis 7.4.
    #[must_use]
    pub fn has_field_expiries(&self) -> bool {
        self.chunk.has_field_expiries()
    }

    /// The offset at the cut, by which all its times are written as dates.
    #[must_use]
    pub fn date_offset(&self) -> DateOffset {
        self.chunk.date_offset()
    }

    /// The databases with keys, ascending.
    #[must_use]
    pub fn sizes(&self) -> &[SizeAtCut] {
        &self.sizes
    }

    /// The marks of deleted keys. Only snapshots for replicas have them.
    #[must_use]
    pub fn marks(&self) -> &[Marks] {
        &self.marks
    }

    /// The token counter and the leases, for `Locks::restore`.
    #[must_use]
    pub fn locks(&self) -> &[u8] {
        &self.locks
    }

    /// The unconfirmed jobs, for `Unconfirmed::restore`. Empty if there have never been any.
    #[must_use]
    pub fn unconfirmed(&self) -> &[u8] {
        &self.unconfirmed
    }

    /// Their deadlines, for `Unconfirmed::restore_deadlines`. Empty if none has one.
    #[must_use]
    pub fn job_deadlines(&self) -> &[u8] {
        &self.job_deadlines
    }

    /// The libraries of functions.
    #[must_use]
    pub fn libraries(&self) -> &Libraries {
        &self.libraries
    }

    /// Whether the snapshot contains the versions of keys.
    #[must_use]
    pub fn detail(&self) -> Detail {
        self.detail
    }

    /// The next run of keys; `None` after the last.
    pub fn next_run(&mut self) -> Option<KeyRun<'_>> {
        loop {
            if let Some((db, copied)) = self.large.pop() {
                self.chunk.clear(db);
                return Some(KeyRun { chunk: &mut self.chunk, large: Some(copied) });
            }
            if self.left == 0 {
                return None;
            }
            let orphan = self.keyspace.orphans.lock().pop();
            match orphan {
                Some(orphan) => self.emit_orphan(orphan),
                None => self.visit(),
            }
            if !self.chunk.is_empty() {
                self.charge.set(Buffer::Snapshot, self.chunk.memory_len());
                return Some(KeyRun { chunk: &mut self.chunk, large: None });
            }
        }
    }

    /// Visits some keys of the next shard that has any left.
    fn visit(&mut self) {
        self.chunk.clear(self.next.db);
        let place = self.next;
        if self.keyspace.existing(place.db).is_none() {
            self.next = self.place_after(ShardId { shard: SHARDS as u16 - 1, ..place });
            return;
        }
        let Ok(held) = self.keyspace.lock(&Plan::One(place), LockMode::Read, &Alone) else {
            return;
        };
        let [shard] = &held.shards[..] else { return };
        let (keyspace, table) = (self.keyspace, shard.guard.table());
        let mut inner = shard.db.sides[usize::from(place.shard)].inner();
        let Some(capture) = &mut inner.capture else {
            self.next = self.place_after(place);
            return;
        };
        self.chunk.clear(capture.origin);
        let Some(left) = &mut capture.left else {
            capture.seen.reserve(table.len());
            capture.left = Some(iterate(table).map(|record| keyspace.hash(record.key())).collect());
            return;
        };
        while let Some(hash) = left.pop() {
            if capture.seen.insert(hash, ()).is_some() {
                continue;
            }
            let mut large = false;
            each_of_hash(&|key| keyspace.hash(key), table, hash, |record| {
                if is_large(record) {
                    large = true;
                } else {
                    self.chunk.push(record);
                }
            });
            if large {
                let origin = capture.origin;
                drop(inner);
                let copies = copy_large(keyspace, table, hash, self.date_offset());
                return self.large.extend(copies.into_iter().map(|copy| (origin, copy)));
            }
            if self.chunk.len() >= KEYS_PER_LOCK || self.chunk.len_bytes() >= BYTES_PER_LOCK {
                return;
            }
        }
        if let Some(capture) = inner.capture.take() {
            drop(inner);
            drop(held);
            self.next = self.place_after(place);
            self.finish(*capture);
        }
    }

    /// Emits the records that commands have saved in a shard whose walk is finished.
    fn finish(&mut self, capture: Capture) {
        self.left -= 1;
        self.chunk.append(&capture.saved);
        self.large.extend(capture.large.into_iter().map(|record| (capture.origin, record)));
    }

    fn emit_orphan(&mut self, Orphan { capture, flushed }: Orphan) {
        self.chunk.clear(capture.origin);
        for record in iterate(&flushed.table) {
            if capture.seen.contains_key(&self.keyspace.hash(record.key())) {
                continue;
            }
            if is_large(record) {
                self.large.push((capture.origin, Copied::of(record, self.date_offset())));
            } else {
                self.chunk.push(record);
            }
        }
        self.finish(*capture);
    }

    /// The next place. After the last comes the first again, because SWAPDB may have moved captures
    /// to places that were already visited.
    fn place_after(&self, place: ShardId) -> ShardId {
        if usize::from(place.shard) + 1 < SHARDS {
            return ShardId { shard: place.shard + 1, ..place };
        }
        let db = (place.db.0 + 1) % self.keyspace.databases();
        ShardId { db: DbIndex(db), shard: 0 }
    }
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        let keyspace = self.keyspace;
        keyspace.hooks.fetch_and(!hooks::CAPTURE, Ordering::Release);
        if self.left > 0 {
            for db in keyspace.dbs.iter().filter_map(std::sync::OnceLock::get) {
                for side in &db.sides {
                    side.inner().capture = None;
                }
            }
        }
        keyspace.orphans.lock().clear();
        keyspace.snapshotting.store(false, Ordering::Release);
    }
}

impl std::fmt::Debug for Snapshot<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshot").field("left", &self.left).finish_non_exhaustive()
    }
}
