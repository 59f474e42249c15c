//! SCAN: visits the keys of a database in the order of their hashes, a few keys per call.
//!
//! The cursor is a position in this order. The position of a key never changes, so the cursor stays
//! valid when tables grow and shrink, and a key that exists from the first call to the last is
//! always visited. The upper bits of a position are the shard. While a scan is in a large shard,
//! the shard has an index of its hashes in scan order, so that a call costs only what it returns.
//! Inserts update the index.

use super::capture::each_of_hash;
use super::databases::Keyspace;
use super::scan_index::{SCAN_CURSOR_BITS, ScanCursor, ScanIndex};
use super::side::Side;
use super::view::View;
use crate::error::CommandError;
use crate::record::{Record, Table, iterate_keys};
use crate::time::ClockMillis;

/// A shard with fewer keys has no index: its hashes are sorted again at every call.
const INDEX_FROM: usize = 64;

/// Visits some records of a shard from a cursor on. Returns the next position; `None` at the shard's end.
type ShardStep = fn(
    &Keyspace,
    &Table,
    &Side,
    (ScanCursor, usize),
    ClockMillis,
    &mut dyn FnMut(&Record),
) -> Option<u64>;

impl View<'_> {
    /// Visits the live keys of the current database from `cursor` on and returns the next cursor; 0
    /// at the end. It stops after at least `count` stored keys, including expired ones. Empty
    /// shards do not count, so a sparse database needs few calls.
    ///
    /// # Errors
    /// `BUSY …` if a script holds a shard for too long.
    pub fn scan(
        &self,
        cursor: ScanCursor,
        count: usize,
        found: impl FnMut(&Record),
    ) -> Result<ScanCursor, CommandError> {
        self.scan_with(scan_shard, cursor, count, found)
    }

    /// As [`Self::scan`], but visits and counts only locks.
    ///
    /// # Errors
    /// `BUSY …` if a script holds a shard for too long.
    pub fn scan_locks(
        &self,
        cursor: ScanCursor,
        count: usize,
        found: impl FnMut(&Record),
    ) -> Result<ScanCursor, CommandError> {
        self.scan_with(scan_shard_locks, cursor, count, found)
    }

    fn scan_with(
        &self,
        step: ShardStep,
        cursor: ScanCursor,
        count: usize,
        mut found: impl FnMut(&Record),
    ) -> Result<ScanCursor, CommandError> {
        let mut cursor = ScanCursor(cursor.0 & ((1 << SCAN_CURSOR_BITS) - 1));
        let mut left = count.max(1);
        let now = self.context().now;
        let mut occupied = None;
        loop {
            let shard = cursor.shard();
            let (next, is_empty) = self.with_shard(shard as u16, |keyspace, table, side| {
                let next = step(keyspace, table, side, (cursor, left), now, &mut |record| {
                    left = left.saturating_sub(1);
                    if self.shows(record) {
                        found(record);
                    }
                });
                (next, table.is_empty())
            })?;
            if is_empty && self.holds_nothing() {
                // A key that is missing at this moment does not exist during the whole scan, so it need not be visited.
                occupied.get_or_insert_with(|| self.take_census(|_, _, tally| tally.occupied()));
            }
            cursor = match (next, &occupied) {
                (Some(position), _) => ScanCursor(position),
                (None, Some(Some(occupied))) => {
                    occupied.first_from(shard + 1).map_or(ScanCursor(0), ScanCursor::at_shard)
                }
                (None, _) => ScanCursor::at_shard(shard + 1),
            };
            if left == 0 || cursor.0 == 0 {
                return Ok(cursor);
            }
        }
    }
}

fn scan_shard_locks(
    keyspace: &Keyspace,
    table: &Table,
    side: &Side,
    (cursor, count): (ScanCursor, usize),
    _: ClockMillis,
    found: &mut dyn FnMut(&Record),
) -> Option<u64> {
    let (hashes, next) = side.inner().locks.step(cursor, count);
    for hash in hashes {
        each_of_hash(&|key| keyspace.hash(key), table, hash, &mut *found);
    }
    next
}

fn scan_shard(
    keyspace: &Keyspace,
    table: &Table,
    side: &Side,
    (cursor, count): (ScanCursor, usize),
    now: ClockMillis,
    found: &mut dyn FnMut(&Record),
) -> Option<u64> {
    if table.is_empty() {
        return None;
    }
    if count >= table.len() && cursor == ScanCursor::at_shard(cursor.shard()) {
        // No cursor will point into this shard, so its order does not matter.
        iterate_keys(table).for_each(found);
        return None;
    }
    let mut visit = |hash: u64| {
        // The comparison always fails, so the search visits every record with this hash.
        let _ = table.find(hash, |(record, _)| {
            if keyspace.hash(record.key()) == hash {
                found(record);
            }
            false
        });
    };
    if table.len() < INDEX_FROM {
        let index = ScanIndex::build(|key| keyspace.hash(key), table, now);
        let (hashes, next) = index.step(cursor, count);
        hashes.iter().for_each(|hash| visit(*hash));
        return next;
    }
    let mut inner = side.inner();
    let index =
        inner.scan.get_or_insert_with(|| ScanIndex::build(|key| keyspace.hash(key), table, now));
    index.last_used = now;
    let (hashes, next) = index.step(cursor, count);
    hashes.iter().for_each(|hash| visit(*hash));
    if next.is_none() {
        inner.scan = None;
    }
    side.set_scanning(inner.scan.is_some());
    next
}
