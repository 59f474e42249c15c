//! Digests, by which two copies of the data are compared.

use std::hash::{BuildHasher, Hasher};

use foldhash::fast::FixedState;

use super::{Keyspace, ShardId, View};
use crate::error::CommandError;
use crate::record::digest::{feed_value, size_of_value, value_digest};
use crate::record::{Record, iterate};
use crate::time::ClockMillis;

/// Of a value with more elements, or as many hundred bytes, members compare only the length, because
/// its shard is locked meanwhile.
const COMPARED_COUNT_MAX: usize = 10_000;

impl Keyspace {
    /// A digest of every key, value, expiry and version, and of tokens, leases, libraries and unconfirmed jobs. It is
    /// equal for two engines with equal state. The digests of the records are added, so their order
    /// does not matter. Expired keys are left out, because no client can see whether they are still
    /// stored.
    #[must_use]
    pub fn digest(&self, now: ClockMillis) -> u64 {
        let jobs = self.unconfirmed().save();
        let of_jobs = if jobs.is_empty() { 0 } else { FixedState::with_seed(0).hash_one(jobs) };
        of_jobs
            ^ self.sum_up(now, |db, record| {
                let mut hasher = FixedState::with_seed(db).build_hasher();
                hasher.write_u64(record.version());
                hasher.write_u64(content_digest(db, record));
                hasher.finish()
            })
    }

    /// [`Keyspace::digest`] without the versions, so that it covers only what clients can see.
    #[must_use]
    pub fn content_digest(&self, now: ClockMillis) -> u64 {
        self.sum_up(now, content_digest)
    }

    fn sum_up(&self, now: ClockMillis, digest: impl Fn(u64, &Record) -> u64) -> u64 {
        let mut hasher = FixedState::with_seed(0).build_hasher();
        self.locks.digest(now, &mut hasher);
        for library in self.libraries().iter() {
            hasher.write(&library.code);
        }
        let mut sum = hasher.finish();
        for (index, db) in self.dbs.iter().enumerate() {
            let Some(db) = db.get() else { continue };
            for table in db.tables() {
                for record in iterate(&table).filter(|record| !record.is_expired(now)) {
                    sum = sum.wrapping_add(digest(index as u64, record));
                }
            }
        }
        sum
    }

    /// The shards of the databases that have been used, in their order.
    pub fn used_shards(&self) -> impl Iterator<Item = ShardId> {
        let used = (0..self.databases())
            .map(crate::time::DbIndex)
            .filter(|db| self.existing(*db).is_some());
        used.flat_map(|db| View::all_shards().map(move |shard| ShardId { db, shard }))
    }
}

impl View<'_> {
    /// A digest of the live keys of a shard of the current database, with their values and expiries. It
    /// can be compared only between keyspaces of one [`Keyspace::placement`].
    ///
    /// # Errors
    /// As [`View::visit_shard`].
    pub fn shard_digest(&self, shard: u16) -> Result<u64, CommandError> {
        let mut sum = 0u64;
        self.visit_shard(shard, |record| {
            let mut hasher = FixedState::with_seed(0).build_hasher();
            hasher.write(record.key());
            hasher.write_i64(record.expires_at().map_or(-1, |at| at.0));
            match size_of_value(record, self.now()) {
                (len, weight) if weight > COMPARED_COUNT_MAX => hasher.write_usize(len),
                _ => feed_value(record, &mut hasher),
            }
            sum = sum.wrapping_add(hasher.finish());
        })?;
        Ok(sum)
    }
}

fn content_digest(db: u64, record: &Record) -> u64 {
    let mut hasher = FixedState::with_seed(db).build_hasher();
    hasher.write(record.key());
    hasher.write_i64(record.expires_at().map_or(-1, |at| at.0));
    hasher.write_u64(value_digest(record));
    hasher.finish()
}
