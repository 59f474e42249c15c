//! Walks all records for defragmentation, a few per lock. It changes nothing but their addresses.

use holdfast_alloc::defrag::Mover;

use super::databases::Keyspace;
use super::lock::try_shard;
use super::place::{LockMode, SHARDS, ShardId};
use crate::record::record_at;
use crate::time::DbIndex;

/// How far [`Keyspace::defrag`] has come. The default is the beginning.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DefragCursor {
    /// Counts through the shards of all databases.
    shard: usize,
    slot: usize,
    /// How often the shard was busy.
    attempts: u8,
}

impl Keyspace {
    /// Takes one step of `mover`. Returns where to go on; `None` at the end. A table that is resized between
    /// steps, or stays locked, has some of its records missed.
    #[must_use]
    pub fn defrag(&self, cursor: DefragCursor, mover: &mut Mover) -> Option<DefragCursor> {
        let (index, shard) = (cursor.shard / SHARDS, (cursor.shard % SHARDS) as u16);
        let at = |shard| DefragCursor { shard, slot: 0, attempts: 0 };
        let Some(db) = self.dbs.get(index)?.get() else { return Some(at((index + 1) * SHARDS)) };
        let place = ShardId { db: DbIndex(index as u16), shard };
        let held =
            self.turns.admits(place).then(|| try_shard(db, place, LockMode::Write)).flatten();
        let Some(mut held) = held else {
            std::thread::yield_now();
            let again =
                cursor.attempts.checked_add(1).map(|attempts| DefragCursor { attempts, ..cursor });
            return Some(again.unwrap_or(at(cursor.shard + 1)));
        };
        let table = held.guard.table_mut();
        let unfinished = (cursor.slot..table.buckets())
            .find(|slot| record_at(table, *slot).is_some_and(|record| !mover.visit(record)));
        Some(
            unfinished
                .map_or(at(cursor.shard + 1), |slot| DefragCursor { slot, ..at(cursor.shard) }),
        )
    }
}
