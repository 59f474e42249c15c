//! Goes through all keys after a snapshot for replicas, and tells what its format cannot hold.

use super::databases::Keyspace;
use super::newer::Newer;
use super::told::Told;
use crate::record::iterate;
use crate::time::{ClockMillis, DbIndex};

/// How far [`Keyspace::tell_newer`] has come. The default is the beginning.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Walk {
    db: usize,
    shard: usize,
}

impl Keyspace {
    /// Tells the feed what a snapshot for replicas lacks of the keys of one shard that live at `now`.
    /// Returns where to go on; `None` after the last shard.
    #[must_use]
    pub fn tell_newer(&self, Walk { db: index, shard }: Walk, now: ClockMillis) -> Option<Walk> {
        let db = self.dbs.get(index)?.get();
        let Some(db) = db.filter(|db| shard < db.sides.len()) else {
            return Some(Walk { db: index + 1, shard: 0 });
        };
        let table = db.read(shard);
        for record in iterate(&table).filter(|record| !record.is_expired(now)) {
            let mut told = Told::default();
            told.newer(DbIndex(index as u16), &Newer::of(record, self.date_offset()));
            if !told.is_empty() {
                self.tell(&told);
            }
        }
        Some(Walk { db: index, shard: shard + 1 })
    }
}
