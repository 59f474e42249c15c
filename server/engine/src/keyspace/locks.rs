//! State of locks that belongs to no single key: the token counter, leases and statistics.
//!
//! All keys share one token counter, which only grows. So no key ever sees a token twice, even
//! after it was deleted, flushed or moved. A lease ties keys of any shards together. A thread that
//! holds the mutex of the leases must not lock a shard. Counter and leases are part of the
//! state: snapshots contain them ([`Locks::save`]), and so does the digest of the keyspace.

mod copies;
mod lost;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use crate::host::LeasedKeys;
use crate::slots::SlotRange;
use crate::time::{ClockMillis, Date, DateOffset, DbIndex};

pub(crate) use copies::Joining;
pub use copies::Terms;
use lost::Lost;
use parking_lot::{Mutex, MutexGuard};

/// Only grants take the counter beyond this, one by one. So tokens stay below 2^53, up to which the
/// doubles of JavaScript and Lua are exact.
pub const TOKEN_MAX: u64 = 1 << 52;
/// Maximum number of keys of a lease.
pub const LEASE_KEYS_MAX: usize = 65_536;
/// Maximum number of leases.
pub const LEASES_MAX: usize = 1 << 20;

/// A key with its database.
pub type LeasedKey = (DbIndex, Box<[u8]>);

/// Keys that live as long as somebody renews the lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// Lifetime from each renewal, ms.
    pub ttl_ms: i64,
    /// When it ends.
    pub expires_at: ClockMillis,
    /// The keys that end with the lease. Keys that have since left it may still be here: strings
    /// with another expiry, and locks without a holder that depends on this lease.
    pub keys: BTreeSet<LeasedKey>,
    /// The slots whose Raft groups have a copy of it.
    pub ranges: Vec<SlotRange>,
}

/// The leases by id and by expiry.
#[derive(Debug, Default)]
struct Leases {
    by_id: BTreeMap<u64, Lease>,
    by_end: BTreeSet<(ClockMillis, u64)>,
    lost: Lost,
}

impl Leases {
    fn pop_expired(&mut self, now: ClockMillis) -> Option<(u64, Lease)> {
        self.by_end.first().filter(|(end, _)| *end <= now)?;
        self.by_id.remove_entry(&self.by_end.pop_first()?.1)
    }

    fn remove_expired(&mut self, now: ClockMillis) {
        while self.pop_expired(now).is_some() {}
    }

    fn remove(&mut self, id: u64) {
        if let Some(lease) = self.by_id.remove(&id) {
            self.by_end.remove(&(lease.expires_at, id));
        }
    }

    fn insert(&mut self, id: u64, lease: Lease) {
        self.by_end.insert((lease.expires_at, id));
        self.by_id.insert(id, lease);
    }
}

/// Statistics for INFO locks. They are not part of the state.
#[derive(Debug, Default)]
pub struct LockCounts {
    /// Holds granted.
    pub granted: AtomicU64,
    /// Holds released by their owners.
    pub released: AtomicU64,
    /// Holds that expired.
    pub expired: AtomicU64,
    /// Locks removed by DEL.
    pub broken: AtomicU64,
    /// Requests without BLOCK that found the lock taken.
    pub refused: AtomicU64,
}

/// The token counter, the leases and the statistics.
#[derive(Debug, Default)]
pub struct Locks {
    tokens: AtomicU64,
    /// The token of the journal record that is being replayed; 0 if none.
    recorded: AtomicU64,
    leases: Mutex<Leases>,
    /// Whether the host has raised the counter to its clock since it started or began to lead. Not part of the state.
    pub has_risen: AtomicBool,
    /// Statistics for INFO locks.
    pub counts: LockCounts,
}

/// Adds `n` to a statistic.
pub fn count(counter: &AtomicU64, n: usize) {
    counter.fetch_add(n as u64, Relaxed);
}

impl Locks {
    fn leases(&self) -> MutexGuard<'_, Leases> {
        self.leases.lock()
    }

    /// The highest token issued.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.tokens.load(Relaxed)
    }

    /// A token greater than all before, or the one that is being replayed.
    pub(crate) fn next_token(&self) -> u64 {
        if self.recorded.load(Relaxed) != 0 {
            let token = self.recorded.swap(0, Relaxed);
            self.raise_token(token);
            return token;
        }
        self.tokens.fetch_add(1, Relaxed) + 1
    }

    /// Sets the next token to this one. A replay needs it, because the journal may contain records
    /// of different shards in another order than that of their tokens. Nothing else may run
    /// meanwhile.
    pub fn replay_token(&self, token: Option<u64>) {
        self.recorded.store(token.unwrap_or(0), Relaxed);
    }

    /// Makes every later token greater than `token`. Used by FENCE, by replays and by
    /// `lock-token-floor` after a backup was restored.
    pub fn raise_token(&self, token: u64) {
        self.tokens.fetch_max(token, Relaxed);
    }

    /// Counts tokens from the beginning again. Only for a replica that is about to load all its data: it
    /// may have drawn tokens that were never committed, and its log must draw the same ones as before.
    pub fn reset_tokens(&self) {
        self.tokens.store(0, Relaxed);
    }

    /// Adds a lease; `false` if there are too many. Expired leases are removed first.
    pub fn add_lease(&self, id: u64, ttl_ms: i64, now: ClockMillis) -> bool {
        let mut leases = self.leases();
        leases.remove_expired(now);
        if leases.by_id.len() >= LEASES_MAX {
            return false;
        }
        let expires_at = ClockMillis(now.0.saturating_add(ttl_ms));
        leases.insert(
            id,
            Lease { ttl_ms, expires_at, keys: BTreeSet::new(), ranges: vec![SlotRange::ALL] },
        );
        true
    }

    /// The lease, if it has not expired at `now`.
    #[must_use]
    pub fn lease(&self, id: u64, now: ClockMillis) -> Option<Lease> {
        self.leases().by_id.get(&id).filter(|lease| lease.expires_at > now).cloned()
    }

    /// Lifetime from each renewal, and expiry, of a lease that has not expired at `now`.
    pub fn lease_times(&self, id: u64, now: ClockMillis) -> Option<(i64, ClockMillis)> {
        let leases = self.leases();
        let lease = leases.by_id.get(&id).filter(|lease| lease.expires_at > now)?;
        Some((lease.ttl_ms, lease.expires_at))
    }

    /// Lets `check` judge the keys of a lease, without a copy of them. A lease that does not exist passes.
    ///
    /// # Errors
    /// That of `check`.
    pub fn check_keys<E>(
        &self,
        id: u64,
        check: impl FnOnce(&LeasedKeys) -> Result<(), E>,
    ) -> Result<(), E> {
        self.leases().by_id.get(&id).map_or(Ok(()), |lease| check(&lease.keys))
    }

    /// Adds a key to a lease; `false` if the lease does not exist or has too many keys.
    pub fn tie(&self, id: u64, db: DbIndex, key: &[u8]) -> bool {
        let mut leases = self.leases();
        let Some(lease) = leases.by_id.get_mut(&id) else { return false };
        let key = (db, key.into());
        if lease.keys.len() >= LEASE_KEYS_MAX && !lease.keys.contains(&key) {
            return false;
        }
        lease.keys.insert(key);
        true
    }

    /// Removes a key from a lease.
    pub fn untie(&self, id: u64, db: DbIndex, key: &[u8]) {
        if let Some(lease) = self.leases().by_id.get_mut(&id) {
            lease.keys.remove(&(db, key.into()));
        }
    }

    /// Sets a later expiry of a lease and replaces its keys.
    pub fn renew_lease(&self, id: u64, expires_at: ClockMillis, keys: BTreeSet<LeasedKey>) {
        let mut leases = self.leases();
        let Some(lease) = leases.by_id.get_mut(&id) else { return };
        let before = std::mem::replace(&mut lease.expires_at, expires_at);
        lease.keys = keys;
        leases.by_end.remove(&(before, id));
        leases.by_end.insert((expires_at, id));
    }

    /// Lets all leases end later. Returns their keys, each with the expiry that its lease had.
    pub(crate) fn lengthen_leases(&self, by_ms: i64) -> Vec<(LeasedKey, ClockMillis)> {
        let (mut leases, mut keys) = (self.leases(), Vec::new());
        for lease in leases.by_id.values_mut() {
            keys.extend(lease.keys.iter().map(|key| (key.clone(), lease.expires_at)));
            lease.expires_at.0 = lease.expires_at.0.saturating_add(by_ms);
        }
        leases.by_end = leases.by_id.iter().map(|(id, lease)| (lease.expires_at, *id)).collect();
        leases.lost.lengthen(by_ms);
        keys
    }

    /// Removes a lease.
    pub fn remove_lease(&self, id: u64) {
        self.leases().remove(id);
    }

    /// Number of leases, including expired ones.
    #[must_use]
    pub fn lease_count(&self) -> usize {
        self.leases().by_id.len()
    }

    /// Feeds the counter, the lost leases and those that have not expired at `now` to `hasher`.
    pub(super) fn digest(&self, now: ClockMillis, hasher: &mut impl Hasher) {
        hasher.write_u64(self.token());
        self.leases().lost.ids().iter().for_each(|id| hasher.write_u64(*id));
        for (id, lease) in self.leases().by_id.iter().filter(|(_, lease)| lease.expires_at > now) {
            hasher.write_u64(*id);
            hasher.write_i64(lease.ttl_ms);
            hasher.write_i64(lease.expires_at.0);
            for (db, key) in &lease.keys {
                hasher.write_u16(db.0);
                hasher.write(key);
            }
        }
    }
}

/// Version of the format of [`Locks::save`]. The format is persisted: a change needs a new version.
const VERSION: u8 = 3;
/// Is only read. It lacks the lost leases.
const WITHOUT_LOST: u8 = 2;
/// Is only read. It also lacks the ranges, so each lease has a copy in every Raft group.
const WITHOUT_RANGES: u8 = 1;

impl Locks {
    /// Encodes the counter and the leases for a snapshot: `version u8 | token u64 | count u32 |
    /// lease* | count u32 | lost*`. Numbers are little-endian.
    ///
    /// Lease: `id u64 | ttl_ms i64 | expires_at i64 | count u32 | key* | count u32 | (first u16 | end u16)*`.
    /// Key: `db u16 | length u32 | bytes`. Lost: `id u64 | until i64`.
    #[must_use]
    pub fn save(&self, offset: DateOffset) -> Vec<u8> {
        let leases = self.leases();
        let mut out = vec![VERSION];
        out.extend_from_slice(&self.token().to_le_bytes());
        out.extend_from_slice(&(leases.by_id.len() as u32).to_le_bytes());
        for (id, lease) in &leases.by_id {
            out.extend_from_slice(&id.to_le_bytes());
            out.extend_from_slice(&lease.ttl_ms.to_le_bytes());
            out.extend_from_slice(&offset.date(lease.expires_at).0.to_le_bytes());
            out.extend_from_slice(&(lease.keys.len() as u32).to_le_bytes());
            for (db, key) in &lease.keys {
                out.extend_from_slice(&db.0.to_le_bytes());
                out.extend_from_slice(&(key.len() as u32).to_le_bytes());
                out.extend_from_slice(key);
            }
            out.extend_from_slice(&(lease.ranges.len() as u32).to_le_bytes());
            let slots = lease.ranges.iter().flat_map(|range| [range.first, range.end]);
            out.extend(slots.flat_map(u16::to_le_bytes));
        }
        out.extend((leases.lost.by_end().len() as u32).to_le_bytes());
        for (until, id) in leases.lost.by_end() {
            out.extend(id.to_le_bytes());
            out.extend(offset.date(*until).0.to_le_bytes());
        }
        out
    }

    /// Replaces its leases by those of `other`, and raises its counter to that one's.
    pub(crate) fn copy_from(&self, other: &Self) {
        // Cannot fail: these bytes were made by the same code.
        let _ = self.restore(&other.save(DateOffset::NONE), DateOffset::NONE);
    }

    /// Loads the result of [`Locks::save`]. Its leases replace the present ones; the counter
    /// becomes the greater of both. Returns `None` and changes nothing if the bytes are invalid.
    pub fn restore(&self, bytes: &[u8], offset: DateOffset) -> Option<()> {
        let (version @ &(WITHOUT_RANGES | WITHOUT_LOST | VERSION), mut rest) =
            bytes.split_first()?
        else {
            return None;
        };
        let token = u64::from_le_bytes(take(&mut rest)?);
        let mut restored = Leases::default();
        for _ in 0..u32::from_le_bytes(take(&mut rest)?) {
            let id = u64::from_le_bytes(take(&mut rest)?);
            let ttl_ms = i64::from_le_bytes(take(&mut rest)?);
            let expires_at = offset.time(Date(i64::from_le_bytes(take(&mut rest)?)));
            let mut keys = BTreeSet::new();
            for _ in 0..u32::from_le_bytes(take(&mut rest)?) {
                let db = DbIndex(u16::from_le_bytes(take(&mut rest)?));
                let len = u32::from_le_bytes(take(&mut rest)?) as usize;
                let (key, tail) = rest.split_at_checked(len)?;
                rest = tail;
                keys.insert((db, key.into()));
            }
            let mut ranges = vec![SlotRange::ALL];
            if *version != WITHOUT_RANGES {
                let count = u32::from_le_bytes(take(&mut rest)?);
                let mut slot = || take(&mut rest).map(u16::from_le_bytes);
                ranges = (0..count)
                    .map(|_| Some(SlotRange { first: slot()?, end: slot()? }))
                    .collect::<Option<_>>()?;
            }
            restored.insert(id, Lease { ttl_ms, expires_at, keys, ranges });
        }
        if *version == VERSION {
            for _ in 0..u32::from_le_bytes(take(&mut rest)?) {
                let id = u64::from_le_bytes(take(&mut rest)?);
                restored.lost.insert(id, offset.time(Date(i64::from_le_bytes(take(&mut rest)?))));
            }
        }
        if !rest.is_empty() {
            return None;
        }
        self.raise_token(token);
        *self.leases() = restored;
        Some(())
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (head, tail) = rest.split_first_chunk::<N>()?;
    *rest = tail;
    Some(*head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_saved_is_restored_and_the_counter_never_falls() {
        let now = ClockMillis(1_000);
        let locks = Locks::default();
        let id = locks.next_token();
        assert!(locks.add_lease(id, 50, now) && locks.tie(id, DbIndex(3), b"key"));
        let bytes = locks.save(DateOffset::NONE);
        let other = Locks::default();
        other.raise_token(9);
        other.restore(&bytes, DateOffset::NONE).unwrap();
        assert_eq!((other.token(), other.next_token()), (9, 10));
        assert_eq!(other.lease(id, now), locks.lease(id, now));
        assert_eq!(other.lease(id, ClockMillis(1_050)), None);
        for len in 0..bytes.len() {
            assert!(other.restore(&bytes[..len], DateOffset::NONE).is_none());
        }
        // This format is frozen, because existing snapshots have it.
        assert_eq!(bytes[..13], [3, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0]);
    }

    #[test]
    fn leases_that_are_over_make_room() {
        let locks = Locks::default();
        assert!(locks.add_lease(1, 10, ClockMillis(0)));
        assert!(locks.add_lease(2, 10, ClockMillis(10)));
        assert_eq!(locks.lease_count(), 1);
        locks.remove_lease(2);
        assert_eq!(locks.lease_count(), 0);
    }
}
