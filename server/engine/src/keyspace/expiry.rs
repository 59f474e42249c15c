//! Removes expired keys.
//!
//! Removal changes nothing visible, because a key counts as absent from the millisecond at which it
//! expires. This module only frees the memory. It removes a bounded number of keys per lock, so
//! that a million keys that expire at once stall no client.

use parking_lot::MutexGuard;

use super::databases::Keyspace;
use super::lock::all_places;
use super::place::ShardId;
use super::scan_index::SCAN_INDEX_IDLE_MS;
use super::view::drop_expired;
use crate::effects::Effects;
use crate::record::is_stream;
use crate::time::{ClockMillis, DbIndex};

/// Maximum number of keys removed from one shard per lock, which takes a few microseconds.
pub(crate) const PER_LOCK: usize = 64;

impl Keyspace {
    /// Waits until no other thread sweeps expired keys. A sweep skips busy shards, so a write that needs room would
    /// otherwise pass over the key that is being removed, and evict another one. The holder must wait for no shard.
    pub fn begin_sweep(&self) -> MutexGuard<'_, ()> {
        self.sweeping.lock()
    }

    /// Removes about `limit` keys, at most, that have expired at `now`. Returns whether there are
    /// more, except in shards that a snapshot still needs. Busy shards are skipped.
    pub fn expire_due(&self, now: ClockMillis, limit: usize, effects: &mut Effects) -> bool {
        let mut left = limit;
        let mut more = false;
        for (index, db) in self.dbs.iter().enumerate() {
            let Some(db) = db.get().filter(|db| db.has_any_due(now)) else { continue };
            let db_index = DbIndex(index as u16);
            for (shard, side) in db.map.shards().iter().zip(&db.sides) {
                if !side.is_due(now) {
                    continue;
                }
                if left == 0 {
                    return true;
                }
                let Some(mut table) = shard.try_write() else {
                    more = true;
                    continue;
                };
                let mut inner = side.inner();
                if inner.capture.is_some() {
                    // A running snapshot still needs these records. It will soon be finished.
                    continue;
                }
                let mut removed = 0;
                while let Some((at, hash)) = inner.first_expiry()
                    && at <= now
                {
                    if removed == PER_LOCK {
                        more = true;
                        break;
                    }
                    removed += 1;
                    inner.remove_expiry(at, hash);
                    let expired = table.remove_entry(hash, |(record, _)| {
                        record.expires_at() == Some(at) && self.hash(record.key()) == hash
                    });
                    if let Some((record, _)) = expired {
                        inner.fields.set(hash, None);
                        inner.locks.remove(hash);
                        self.tell_expired(db_index, &record);
                        drop_expired(self, record, db_index, effects);
                    }
                }
                side.note_next(&inner);
                left = left.saturating_sub(removed);
            }
        }
        more
    }

    /// The shards that have keys which have expired at `now`, except busy ones.
    #[must_use]
    pub fn due_shards(&self, now: ClockMillis) -> Vec<ShardId> {
        let mut due = Vec::new();
        for (index, db) in self.dbs.iter().enumerate() {
            let Some(db) = db.get().filter(|db| db.has_any_due(now)) else { continue };
            due.extend(all_places(DbIndex(index as u16)).filter(|place| {
                let shard = usize::from(place.shard);
                db.sides[shard].is_due(now) && db.map.shards()[shard].try_write().is_some()
            }));
        }
        due
    }

    /// Drops the indexes of abandoned scans.
    pub fn drop_idle_scans(&self, now: ClockMillis) {
        for db in self.dbs.iter().filter_map(std::sync::OnceLock::get) {
            for (shard, side) in db.map.shards().iter().zip(&db.sides) {
                if !side.is_scanning() {
                    continue;
                }
                let Some(_table) = shard.try_write() else {
                    continue;
                };
                let mut inner = side.inner();
                let idle = inner
                    .scan
                    .as_ref()
                    .is_some_and(|scan| now.ms_since(scan.last_used) > SCAN_INDEX_IDLE_MS);
                if idle {
                    inner.scan = None;
                    side.set_scanning(false);
                }
            }
        }
    }

    /// Removes one key if it has expired at `now`. Called after a read has found it expired.
    pub fn expire_key(&self, db: DbIndex, key: &[u8], now: ClockMillis, effects: &mut Effects) {
        let hash = self.hash(key);
        let Some(found) = self.existing(db) else {
            return;
        };
        let shard = usize::from(Self::shard_of(hash));
        let Some(mut table) = found.map.shards()[shard].try_write() else {
            return;
        };
        if found.sides[shard].inner().capture.is_some() {
            return;
        }
        let expired =
            table.remove_entry(hash, |(record, _)| record.key() == key && record.is_expired(now));
        if let Some((record, _)) = expired {
            self.tell_expired(db, &record);
            let free = |record| drop_expired(self, record, db, effects);
            found.sides[shard].note_expired(hash, record, free);
        }
    }

    /// The expiry of a key that is still stored, even if it has passed.
    #[must_use]
    pub fn stored_expiry(&self, db: DbIndex, key: &[u8]) -> Option<ClockMillis> {
        let hash = self.hash(key);
        let db = self.dbs.get(db.index())?.get()?;
        let table = db.read(usize::from(Self::shard_of(hash)));
        table.get(hash, |(record, _)| record.key() == key)?.0.expires_at()
    }

    /// The first expiry of a field or member of a key that is still stored, even if it has passed.
    #[must_use]
    pub fn stored_field_expiry(&self, db: DbIndex, key: &[u8]) -> Option<ClockMillis> {
        let hash = self.hash(key);
        let db = self.dbs.get(db.index())?.get()?;
        let table = db.read(usize::from(Self::shard_of(hash)));
        let (record, _) = table.get(hash, |(record, _)| record.key() == key)?;
        record.first_field_expiry().filter(|_| !is_stream(record))
    }

    /// Whether any key that has expired at `now` is not removed yet.
    #[must_use]
    pub fn has_due(&self, now: ClockMillis) -> bool {
        self.dbs
            .iter()
            .filter_map(std::sync::OnceLock::get)
            .any(|db| db.has_any_due(now) && db.sides.iter().any(|side| side.is_due(now)))
    }
}

impl Keyspace {
    /// Whether any field that has expired at `now` is still stored.
    #[must_use]
    pub fn has_due_fields(&self, now: ClockMillis) -> bool {
        self.dbs
            .iter()
            .filter_map(std::sync::OnceLock::get)
            .any(|db| db.has_any_due(now) && db.sides.iter().any(|side| side.has_due_fields(now)))
    }

    /// At most `limit` hashes with fields that have expired at `now` and are still stored. Busy
    /// shards are skipped.
    #[must_use]
    pub fn hashes_to_sweep(&self, now: ClockMillis, limit: usize) -> Vec<(DbIndex, Vec<u8>)> {
        let mut found = Vec::new();
        for (index, db) in self.dbs.iter().enumerate() {
            let Some(db) = db.get().filter(|db| db.has_any_due(now)) else { continue };
            for (shard, side) in db.map.shards().iter().zip(&db.sides) {
                if !side.has_due_fields(now) {
                    continue;
                }
                let Some(table) = shard.try_read() else { continue };
                for hash in side.inner().fields.due(now) {
                    if found.len() == limit {
                        return found;
                    }
                    let record = table.get(hash, |(record, _)| self.hash(record.key()) == hash);
                    if let Some((record, _)) = record.filter(|(record, _)| !record.is_expired(now))
                    {
                        found.push((DbIndex(index as u16), record.key().to_vec()));
                    }
                }
            }
        }
        found
    }
}
