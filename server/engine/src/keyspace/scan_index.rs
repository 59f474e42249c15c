//! The order in which SCAN visits the keys of a shard.

use std::collections::BTreeSet;

use super::place::{SHARD_BITS, SHARDS};
use crate::record::{Table, iterate_keys};
use crate::time::ClockMillis;

/// Bits of a cursor. Clients may store cursors as doubles, which are exact up to 2^53.
pub const SCAN_CURSOR_BITS: u32 = 53;

/// The highest bits of a hash do not take part in its position.
const UNUSED_BITS: u32 = 7;

/// Time after which the index of an abandoned scan is dropped, ms.
pub(super) const SCAN_INDEX_IDLE_MS: i64 = 60_000;

/// A position in hash order. 0 is the beginning; as a result it means the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScanCursor(pub u64);

impl ScanCursor {
    pub(super) fn shard(self) -> usize {
        (self.0 >> (SCAN_CURSOR_BITS - SHARD_BITS)) as usize
    }

    pub(super) fn at_shard(shard: usize) -> Self {
        if shard >= SHARDS {
            return Self(0);
        }
        Self((shard as u64) << (SCAN_CURSOR_BITS - SHARD_BITS))
    }
}

/// The position of a hash: the bits that choose the shard, then the bits below them.
pub(super) fn position(hash: u64) -> u64 {
    (hash << UNUSED_BITS) >> (64 - SCAN_CURSOR_BITS)
}

/// The hashes of a shard in scan order.
#[derive(Debug)]
pub(super) struct ScanIndex {
    /// Sorted by position.
    pub(super) hashes: Vec<u64>,
    pub(super) last_used: ClockMillis,
}

impl ScanIndex {
    pub(super) fn build(hash_of: impl Fn(&[u8]) -> u64, table: &Table, now: ClockMillis) -> Self {
        let mut hashes: Vec<u64> =
            iterate_keys(table).map(|record| hash_of(record.key())).collect();
        hashes.sort_unstable_by_key(|hash| position(*hash));
        // Keys with the same hash are found together.
        hashes.dedup();
        Self { hashes, last_used: now }
    }

    /// Adds the hash of an inserted key.
    pub(super) fn insert(&mut self, hash: u64) {
        let at = self.hashes.partition_point(|other| position(*other) < position(hash));
        if !self.hashes[at..]
            .iter()
            .take_while(|other| position(**other) == position(hash))
            .any(|other| *other == hash)
        {
            self.hashes.insert(at, hash);
        }
    }

    /// About `count` hashes from `cursor` on, and the next position (`None` at the end of the
    /// shard). Hashes with the same position are returned together.
    pub(super) fn step(&self, cursor: ScanCursor, count: usize) -> (&[u64], Option<u64>) {
        let from = self.hashes.partition_point(|hash| position(*hash) < cursor.0);
        let rest = &self.hashes[from..];
        if rest.len() <= count {
            return (rest, None);
        }
        let next = position(rest[count]);
        let len = rest[..count].partition_point(|hash| position(*hash) < next);
        if len == 0 {
            // More than `count` keys share one position: return them all.
            let end = rest.partition_point(|hash| position(*hash) <= next);
            return (&rest[..end], rest.get(end).map(|hash| position(*hash)));
        }
        (&rest[..len], Some(next))
    }
}

/// The locks of a shard, so that LOCK.LIST need not visit its other keys. Invariant: it has the hash of
/// every stored lock.
///
/// Each hash is rotated, so that its position comes first.
#[derive(Debug, Default)]
pub(super) struct LockIndex(BTreeSet<u64>);

impl LockIndex {
    pub(super) fn insert(&mut self, hash: u64) {
        self.0.insert(hash.rotate_left(UNUSED_BITS));
    }

    pub(super) fn remove(&mut self, hash: u64) {
        self.0.remove(&hash.rotate_left(UNUSED_BITS));
    }

    /// About `count` hashes from `cursor` on, and the next position (`None` at the end of the
    /// shard). Hashes with the same position are returned together.
    pub(super) fn step(&self, cursor: ScanCursor, count: usize) -> (Vec<u64>, Option<u64>) {
        let mut hashes: Vec<u64> = Vec::new();
        for rotated in self.0.range(cursor.0 << (u64::BITS - SCAN_CURSOR_BITS)..) {
            let hash = rotated.rotate_right(UNUSED_BITS);
            let is_tied = hashes.last().is_some_and(|last| position(*last) == position(hash));
            if hashes.len() >= count && !is_tied {
                return (hashes, Some(position(hash)));
            }
            hashes.push(hash);
        }
        (hashes, None)
    }
}
