//! KEYS: lists the keys that a database had at one moment, while other commands go on changing it.
//!
//! A listing begins with all shards locked, as a snapshot does, and then visits one after the other. A command
//! that changes a shard before that visit first saves the names that it is about to change.

use std::sync::atomic::Ordering::Release;

use super::capture::each_of_hash;
use super::databases::{Db, Keyspace};
use super::hooks;
use super::listing_state::Changed;
use super::lock::HeldShard;
use super::place::{LockMode, Plan};
use super::side::Side;
use super::view::View;
use crate::collections::FixedMap;
use crate::error::CommandError;
use crate::record::{Record, Table, iterate, iterate_keys};
use crate::time::ClockMillis;

/// This many keys take about as long to list as all shards take to lock, so they are listed at once.
const LISTED_AT_ONCE: usize = 1024;

/// Saves the names with this hash, one of which is about to change, for the listings that need them.
pub(super) fn save_before_change(keyspace: &Keyspace, held: &HeldShard<'_>, hash: u64) {
    let side = &held.db.sides[usize::from(held.place.shard)];
    for changed in &mut side.inner().listings {
        if changed.hashes.insert(hash, ()).is_none() {
            each_of_hash(&|key| keyspace.hash(key), held.guard.table(), hash, |record| {
                if is_listed(record, changed.now) {
                    changed.keys.push(record.key().into());
                }
            });
        }
    }
}

fn is_listed(record: &Record, now: ClockMillis) -> bool {
    !record.is_expired(now) && !record.is_emptied(now)
}

/// A running listing. Commands save names for it until it is dropped.
struct Listing<'k> {
    keyspace: &'k Keyspace,
    db: &'k Db,
    id: u64,
    now: ClockMillis,
}

impl<'k> Listing<'k> {
    /// All shards of `db` must be locked.
    fn begin(keyspace: &'k Keyspace, db: &'k Db, now: ClockMillis) -> Self {
        let mut listings = keyspace.listings.lock();
        listings.running += 1;
        listings.last_id += 1;
        let id = listings.last_id;
        keyspace.hooks.fetch_or(hooks::LISTING, Release);
        drop(listings);
        for side in &db.sides {
            let changed =
                Changed { listing: id, now, hashes: FixedMap::default(), keys: Vec::new() };
            side.inner().listings.push(changed);
        }
        Self { keyspace, db, id, now }
    }

    fn take_changed(&self, side: &Side) -> Option<Changed> {
        let mut inner = side.inner();
        let index = inner.listings.iter().position(|changed| changed.listing == self.id)?;
        Some(inner.listings.swap_remove(index))
    }

    /// Calls `found` with the keys that a shard had at the beginning. Returns whether they are still known.
    fn visit(&self, table: &Table, side: &Side, found: &mut impl FnMut(&[u8])) -> bool {
        let Some(Changed { hashes, keys, .. }) = self.take_changed(side) else { return false };
        let is_unchanged =
            |key| hashes.is_empty() || !hashes.contains_key(&self.keyspace.hash(key));
        for record in iterate_keys(table) {
            if is_listed(record, self.now) && is_unchanged(record.key()) {
                found(record.key());
            }
        }
        keys.iter().for_each(|key| found(key));
        true
    }
}

impl Drop for Listing<'_> {
    fn drop(&mut self) {
        self.db.sides.iter().for_each(|side| drop(self.take_changed(side)));
        let mut listings = self.keyspace.listings.lock();
        listings.running -= 1;
        if listings.running == 0 {
            self.keyspace.hooks.fetch_and(!hooks::LISTING, Release);
        }
    }
}

impl View<'_> {
    /// Lets `add` collect the live keys that the current database had at one moment. The view must hold
    /// either all its shards, or no shard at all.
    ///
    /// # Errors
    /// `BUSY …` if a script holds a shard for too long, and see [`View::expects`].
    pub fn list_keys<T: Default>(
        &self,
        mut add: impl FnMut(&mut T, &[u8]),
    ) -> Result<T, CommandError> {
        let (keyspace, mut list) = (self.keyspace(), T::default());
        let db = keyspace.existing(self.db()).filter(|_| self.holds_nothing());
        let Some(db) = db else {
            self.expects(self.key_count())?;
            let shown = self.records().filter(|record| !self.is_hidden(record));
            shown.for_each(|record| add(&mut list, record.key()));
            return Ok(list);
        };
        if let Some(list) = self.list_few(db, &mut add) {
            return Ok(list);
        }
        let lock_all = || keyspace.lock(&Plan::Db(self.db()), LockMode::Read, self.host());
        let mut held = lock_all()?;
        // What is due now may be removed before its shard is visited.
        db.sides.iter().for_each(|side| self.note_whole_shard(side));
        let count: usize = held.shards.iter().map(|shard| shard.guard.table().len()).sum();
        self.expects(count)?;
        if count > LISTED_AT_ONCE {
            let listing = Listing::begin(keyspace, db, self.now());
            drop(held);
            if self.walk(&listing, &mut |key| add(&mut list, key))? {
                return Ok(list);
            }
            // The database was flushed or swapped. The second walk keeps all shards, so that it is the last.
            list = T::default();
            held = lock_all()?;
            db.sides.iter().for_each(|side| self.note_whole_shard(side));
        }
        let records = held.shards.iter().flat_map(|shard| iterate(shard.guard.table()));
        for record in records.filter(|record| is_listed(record, self.now())) {
            add(&mut list, record.key());
        }
        Ok(list)
    }

    /// Visits only the shards that have keys. `None` if there are many keys, or if they change meanwhile.
    fn list_few<T: Default>(&self, db: &Db, add: &mut impl FnMut(&mut T, &[u8])) -> Option<T> {
        self.take_census(|_, stored, tally| {
            if stored > LISTED_AT_ONCE {
                return None;
            }
            let mut list = T::default();
            for shard in tally.occupied().iter() {
                let table = db.map.shards()[shard].try_read()?;
                for record in iterate(&table).filter(|record| is_listed(record, self.now())) {
                    add(&mut list, record.key());
                }
            }
            db.is_as_counted().then_some(list)
        })?
    }

    /// Visits one shard after the other. Returns whether the listing is complete.
    fn walk(
        &self,
        listing: &Listing<'_>,
        found: &mut impl FnMut(&[u8]),
    ) -> Result<bool, CommandError> {
        for shard in Self::all_shards() {
            if !self.with_shard(shard, |_, table, side| listing.visit(table, side, found))? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
