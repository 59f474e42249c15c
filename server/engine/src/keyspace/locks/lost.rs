//! The leases whose copy in this group has expired with keys.
//!
//! Elections and outages lengthen each group's part of a lease by another amount, so the original may live on.
//! Its renewal must not make a new, empty copy and succeed.

use std::collections::BTreeSet;

use super::{Leases, take};
use crate::time::UnixMillis;

/// Allows for a renewal that is on its way, and for the time that the clock of the original loses meanwhile.
const GRACE_MS: i64 = 60_000;

/// Their ids, each until its original must have ended.
#[derive(Debug, Default)]
pub(super) struct Lost {
    ids: BTreeSet<u64>,
    by_end: BTreeSet<(UnixMillis, u64)>,
}

impl Lost {
    pub(super) fn ids(&self) -> &BTreeSet<u64> {
        &self.ids
    }

    fn insert(&mut self, id: u64, until: UnixMillis) {
        if self.ids.insert(id) {
            self.by_end.insert((until, id));
        }
    }

    fn forget(&mut self, now: UnixMillis) {
        while let Some((_, id)) = self.by_end.first().filter(|(until, _)| *until <= now) {
            self.ids.remove(id);
            self.by_end.pop_first();
        }
    }

    pub(super) fn absorb(&mut self, other: Self) {
        other.by_end.into_iter().for_each(|(until, id)| self.insert(id, until));
    }

    pub(super) fn lengthen(&mut self, by_ms: i64) {
        let later =
            |(until, id): &(UnixMillis, u64)| (UnixMillis(until.0.saturating_add(by_ms)), *id);
        self.by_end = self.by_end.iter().map(later).collect();
    }

    pub(super) fn save(&self, out: &mut Vec<u8>) {
        out.extend((self.by_end.len() as u32).to_le_bytes());
        for (until, id) in &self.by_end {
            out.extend(id.to_le_bytes());
            out.extend(until.0.to_le_bytes());
        }
    }

    pub(super) fn restore(rest: &mut &[u8]) -> Option<Self> {
        let mut lost = Self::default();
        for _ in 0..u32::from_le_bytes(take(rest)?) {
            let id = u64::from_le_bytes(take(rest)?);
            lost.insert(id, UnixMillis(i64::from_le_bytes(take(rest)?)));
        }
        Some(lost)
    }
}

impl Leases {
    /// Removes expired copies, and notes those with keys as lost.
    ///
    /// Only for steps in which group 0 takes part. Its clock runs then, so an original has at most its TTL left.
    pub(super) fn remove_expired_copies(&mut self, now: UnixMillis) {
        self.lost.forget(now);
        while let Some((id, copy)) = self.pop_expired(now) {
            if !copy.keys.is_empty() {
                let until = now.0.saturating_add(copy.ttl_ms).saturating_add(GRACE_MS);
                self.lost.insert(id, UnixMillis(until));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Locks, Terms};
    use super::*;
    use crate::slots::SlotRange;
    use crate::time::DbIndex;

    fn copy(locks: &Locks, id: u64, now_ms: i64) -> bool {
        let (at, expires_at) = (UnixMillis(now_ms), UnixMillis(now_ms + 5));
        locks.copy(id, &Terms { ttl_ms: 5, expires_at, ranges: vec![SlotRange::ALL], at }, at)
    }

    /// Lease 7 was found lost at 11 ms. Lease 8 had no key.
    fn with_one_lost() -> Locks {
        let locks = Locks::default();
        assert!(copy(&locks, 7, 1) && locks.tie(7, DbIndex(0), b"key") && copy(&locks, 8, 1));
        assert!(copy(&locks, 9, 11));
        locks.remove_lease(9);
        locks
    }

    #[test]
    fn a_lost_lease_takes_memory_only_while_its_original_may_live() {
        let locks = with_one_lost();
        assert!(copy(&locks, 8, 15 + GRACE_MS));
        assert!(!copy(&locks, 7, 15 + GRACE_MS));
        assert!(copy(&locks, 9, 16 + GRACE_MS));
        assert_eq!(locks.save()[0], 1);
    }

    #[test]
    fn the_bytes_of_a_lost_lease_are_frozen() {
        let bytes = b"\x03\0\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\x07\0\0\0\0\0\0\0\x70\xea\0\0\0\0\0\0";
        assert_eq!(with_one_lost().save(), bytes);
        let read = Locks::default();
        assert!((0..bytes.len()).all(|len| read.restore(&bytes[..len]).is_none()));
        assert_eq!(read.restore(bytes), Some(()));
        assert!(!copy(&read, 7, 12));
    }
}
