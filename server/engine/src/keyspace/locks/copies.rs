//! Leases in several Raft groups. The group of slot 0 has the original, with the ranges of slots that have a copy.
//!
//! Invariant: another group ties a key to a lease only within those ranges, and never renews a copy whose
//! keys have expired. So a renewal of the original, after one of all copies, has prolonged every key.

use std::collections::BTreeSet;

use super::lost::Lost;
use super::{Lease, LeasedKey, Leases, Locks};
use crate::slots::{Colocation, SlotRange};
use crate::time::ClockMillis;

/// Allows for a renewal that is on its way, and for the time that the clock of the original loses meanwhile.
const GRACE_MS: i64 = 60_000;

/// A lease without its keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Terms {
    /// Lifetime from each renewal.
    pub ttl_ms: i64,
    /// When it ends.
    pub expires_at: ClockMillis,
    /// The slots whose groups have a copy.
    pub ranges: Vec<SlotRange>,
    /// When they were read, by the same clock.
    pub at: ClockMillis,
}

/// A key that comes from another group to a lease which is here already.
pub(crate) struct Joining {
    pub(crate) key: LeasedKey,
    pub(crate) lease: u64,
    /// The expiry of the lease there.
    pub(crate) before: ClockMillis,
    /// Its expiry here.
    pub(crate) after: ClockMillis,
}

impl Lease {
    fn add_range(&mut self, new: SlotRange) {
        if !self.ranges.iter().any(|old| old.first <= new.first && new.end <= old.end) {
            self.ranges.push(new);
        }
    }
}

impl Leases {
    /// Removes expired copies, and notes those with keys as lost.
    ///
    /// Only for steps in which group 0 takes part. Its clock runs then, so an original has at most its TTL left.
    fn remove_expired_copies(&mut self, now: ClockMillis) {
        self.lost.forget(now);
        while let Some((id, copy)) = self.pop_expired(now) {
            if !copy.keys.is_empty() {
                let until = now.0.saturating_add(copy.ttl_ms).saturating_add(GRACE_MS);
                self.lost.insert(id, ClockMillis(until));
            }
        }
    }
}

impl Locks {
    /// The terms of a lease that has not expired at `now`.
    #[must_use]
    pub fn terms(&self, id: u64, now: ClockMillis) -> Option<Terms> {
        let leases = self.leases();
        let lease = leases.by_id.get(&id).filter(|lease| lease.expires_at > now)?;
        Some(Terms {
            ttl_ms: lease.ttl_ms,
            expires_at: lease.expires_at,
            ranges: lease.ranges.clone(),
            at: now,
        })
    }

    /// Notes that a new lease has no copies.
    pub fn clear_ranges(&self, id: u64) {
        self.leases().by_id.entry(id).and_modify(|lease| lease.ranges.clear());
    }

    /// Notes that the owner of these slots gets a copy.
    pub fn add_range(&self, id: u64, slots: SlotRange) {
        self.leases().by_id.entry(id).and_modify(|lease| lease.add_range(slots));
    }

    /// Makes sure that there is a copy with these ranges. Returns `false` if it has expired.
    #[must_use]
    pub fn copy(&self, id: u64, terms: &Terms, now: ClockMillis) -> bool {
        let mut leases = self.leases();
        if leases.lost.ids().contains(&id) {
            return false;
        }
        if let Some(lease) = leases.by_id.get_mut(&id) {
            terms.ranges.iter().for_each(|slots| lease.add_range(*slots));
            return lease.expires_at > now;
        }
        let Terms { ttl_ms, expires_at, ranges, at } = terms.clone();
        // This group's clock may be ahead, and nothing tells that from the time on the way.
        let expires_at = ClockMillis(expires_at.0.saturating_add(now.ms_since(at).max(0)));
        leases.insert(id, Lease { ttl_ms, expires_at, keys: BTreeSet::new(), ranges });
        leases.remove_expired_copies(now);
        expires_at > now
    }

    /// The keys that any lease lists.
    pub fn leased_keys(&self) -> std::collections::BTreeSet<LeasedKey> {
        self.leases().by_id.values().flat_map(|lease| lease.keys.iter().cloned()).collect()
    }

    /// Whether a lease that has not expired lists one of these keys.
    pub(crate) fn ties_any(&self, now: ClockMillis, is_one: impl Fn(&LeasedKey) -> bool) -> bool {
        self.leases()
            .by_id
            .values()
            .any(|lease| lease.expires_at > now && lease.keys.iter().any(&is_one))
    }

    /// Before a split: gives the leaving slots a copy of each lease that has a key there.
    pub(crate) fn cover(&self, leaving: SlotRange, colocation: &Colocation) {
        for lease in self.leases().by_id.values_mut() {
            let is_bare =
                |slot| leaving.contains(slot) && !lease.ranges.iter().any(|of| of.contains(slot));
            if lease.keys.iter().any(|(_, key)| is_bare(colocation.slot_of(key))) {
                lease.add_range(leaving);
            }
        }
    }

    /// Drops the keys and the copies that the owner of these slots does not have.
    pub(crate) fn narrow(&self, slots: SlotRange, colocation: &Colocation) {
        let leases = &mut *self.leases();
        leases.by_id.retain(|_, lease| {
            lease.keys.retain(|(_, key)| slots.contains(colocation.slot_of(key)));
            slots.contains(0) || lease.ranges.iter().any(|of| of.overlaps(slots))
        });
        leases.by_end.retain(|(_, id)| leases.by_id.contains_key(id));
        if slots.is_empty() {
            leases.lost = Lost::default();
        }
    }

    /// Drops the copies that have no key at `now`.
    pub(crate) fn drop_keyless(&self, now: ClockMillis) {
        let leases = &mut *self.leases();
        leases.remove_expired_copies(now);
        leases.by_id.retain(|_, lease| !lease.keys.is_empty());
        leases.by_end.retain(|(_, id)| leases.by_id.contains_key(id));
    }

    /// Takes over the token counter and the leases that come with keys of another group. Returns the keys whose
    /// lease was here, and the leases that were not.
    pub(crate) fn absorb(
        &self,
        other: &Self,
        has_originals: bool,
        now: ClockMillis,
    ) -> (Vec<Joining>, Vec<u64>) {
        self.raise_token(other.token());
        let mut arriving = std::mem::take(&mut *other.leases());
        arriving.remove_expired_copies(now);
        let (mut leases, mut changed, mut new) = (self.leases(), Vec::new(), Vec::new());
        if has_originals {
            leases.remove_expired(now);
            arriving.lost.ids().iter().for_each(|id| leases.remove(*id));
        } else {
            leases.remove_expired_copies(now);
            leases.lost.absorb(arriving.lost);
        }
        for (id, lease) in arriving.by_id {
            match leases.by_id.get_mut(&id) {
                Some(own) => {
                    let (before, after) = (lease.expires_at, own.expires_at);
                    changed.extend(lease.keys.iter().cloned().map(|key| Joining {
                        key,
                        lease: id,
                        before,
                        after,
                    }));
                    own.keys.extend(lease.keys);
                    lease.ranges.into_iter().for_each(|slots| own.add_range(slots));
                }
                None => {
                    leases.insert(id, lease);
                    new.push(id);
                }
            }
        }
        (changed, new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::DateOffset;
    use crate::time::DbIndex;

    #[test]
    fn the_bytes_of_a_lease_with_ranges_are_frozen() {
        let locks = Locks::default();
        assert!(locks.add_lease(7, 5, ClockMillis(1)));
        let lease = b"\0\0\0\0\0\0\0\0\x01\0\0\0\x07\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\0\0\0\0";
        let assert_read = |parts: &[&[u8]]| {
            let read = Locks::default();
            assert_eq!(read.restore(&parts.concat(), DateOffset::NONE), Some(()));
            assert_eq!(read.lease(7, ClockMillis(1)), locks.lease(7, ClockMillis(1)));
        };
        assert_read(&[b"\x01", lease]);
        locks.clear_ranges(7);
        locks.add_range(7, SlotRange { first: 3, end: 258 });
        let ranges = b"\x01\0\0\0\x03\0\x02\x01";
        assert_read(&[b"\x02", lease, ranges]);
        let current: [&[u8]; 4] = [b"\x03", lease, ranges, b"\0\0\0\0"];
        assert_read(&current);
        assert_eq!(locks.save(DateOffset::NONE), current.concat());
    }

    fn copy(locks: &Locks, id: u64, now_ms: i64) -> bool {
        let (at, expires_at) = (ClockMillis(now_ms), ClockMillis(now_ms + 5));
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
        assert!(locks.leases().lost.ids().is_empty());
    }

    #[test]
    fn the_bytes_of_a_lost_lease_are_frozen() {
        let bytes = b"\x03\0\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\x07\0\0\0\0\0\0\0\x70\xea\0\0\0\0\0\0";
        assert_eq!(with_one_lost().save(DateOffset::NONE), bytes);
        let read = Locks::default();
        assert!(
            (0..bytes.len()).all(|len| read.restore(&bytes[..len], DateOffset::NONE).is_none())
        );
        assert_eq!(read.restore(bytes, DateOffset::NONE), Some(()));
        assert!(!copy(&read, 7, 12));
    }
}
