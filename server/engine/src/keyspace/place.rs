//! The shard of a key, and the shards that a command locks.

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
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShardId {
    /// The database.
    pub db: DbIndex,
    /// The shard in it.
    pub shard: u16,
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
