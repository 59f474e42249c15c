//! The shard of a key, and the shards that a command locks.

use std::cmp::Ordering;

use smallvec::SmallVec;

use crate::time::DbIndex;

/// Number of shards per database. With 512, eight threads seldom need the same one, and locking
/// all of them still takes only microseconds.
pub(super) const SHARDS: usize = 512;

pub(super) const SHARD_BITS: u32 = SHARDS.trailing_zeros();

/// Whether a command may change what it locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockMode {
    /// Shared.
    Read,
    /// Exclusive.
    Write,
}

/// One shard of one database. Shards are locked in the order of these fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardId {
    /// The database.
    pub db: DbIndex,
    /// The shard in it.
    pub shard: u16,
}

/// Compares both fields as one number, so that searching and sorting need no branches.
impl Ord for ShardId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |place: &Self| u32::from(place.db.0) << 16 | u32::from(place.shard);
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for ShardId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Some shards of a database, with a bit for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ShardSet(pub(super) [u64; SHARDS / 64]);

impl ShardSet {
    pub(super) fn insert(&mut self, shard: usize) {
        self.0[shard / 64] |= 1 << (shard % 64);
    }

    pub(super) fn remove(&mut self, shard: usize) {
        self.0[shard / 64] &= !(1 << (shard % 64));
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The lowest of them that is not below `from`.
    pub(super) fn first_from(&self, from: usize) -> Option<usize> {
        let mut wanted = u64::MAX << (from % 64);
        (from / 64..self.0.len()).find_map(|nth| {
            let bits = self.0[nth] & std::mem::replace(&mut wanted, u64::MAX);
            (bits != 0).then(|| 64 * nth + bits.trailing_zeros() as usize)
        })
    }

    /// All of them, in ascending order.
    pub(super) fn iter(self) -> impl Iterator<Item = usize> {
        std::iter::successors(self.first_from(0), move |last| self.first_from(last + 1))
    }
}

/// Which shards to lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Plan {
    /// None.
    Nothing,
    /// The shard of one key.
    One(ShardId),
    /// These shards, in any order and possibly more than once.
    Some(SmallVec<ShardId, 16>),
    /// Every shard of one database.
    Db(DbIndex),
    /// Every shard of every database.
    All,
}

impl Plan {
    /// The plan for these shards. Several keys often share one, which is cheaper to hold alone.
    #[inline]
    pub(crate) fn of(places: SmallVec<ShardId, 16>) -> Self {
        match places.split_first() {
            None => Self::Nothing,
            Some((first, rest)) if rest.iter().all(|place| place == first) => Self::One(*first),
            Some(_) => Self::Some(places),
        }
    }
}
