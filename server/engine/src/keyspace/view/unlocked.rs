//! Questions about a whole database that its census answers, so that its shards need not be locked together.

use super::{ANY_RECORD, View};
use crate::keyspace::census::Tally;
use crate::record::{Record, iterate, record_in};

impl View<'_> {
    /// [`View::live_count`] for a view that holds no shard. `None` if the shards must be locked for it.
    #[must_use]
    pub fn live_count_unlocked(&self) -> Option<usize> {
        self.take_census(|live, _, _| live)
    }

    /// Lends [`View::random_key`] to `read`, in a view that holds no shard. `None` if the shards must be locked for it.
    pub fn random_key_unlocked<T>(&self, read: impl FnOnce(Option<&Record>) -> T) -> Option<T> {
        /// Upkeep leaves at least an eighth of a large table full, so this many draws nearly always find a key.
        const SLOT_DRAWS: usize = 64;
        /// Number of keys that may turn out to have expired.
        const KEY_DRAWS: usize = 4;
        let db = self.keyspace.existing(self.context.db)?;
        for _ in 0..KEY_DRAWS {
            let draw = |live: usize, stored: usize, tally: &Tally| {
                tally.shard_of_rank(self.random_below(stored)).filter(|_| live > 0)
            };
            let Some(shard) = self.take_census(draw)? else { return Some(read(None)) };
            let table = db.map.shards()[shard].try_read()?;
            let record = (0..SLOT_DRAWS)
                .find_map(|_| record_in(&table, self.random_below(table.buckets())))
                .or_else(|| iterate(&table).nth(self.random_below(table.len())))?;
            self.note_whole_shard(&db.sides[shard]);
            if self.shows(record) {
                return Some(read(Some(record)));
            }
        }
        None
    }

    /// Gives `read` the numbers of live and of stored keys. It counts as a look at every shard.
    pub(in crate::keyspace) fn take_census<T>(
        &self,
        read: impl FnOnce(usize, usize, &Tally) -> T,
    ) -> Option<T> {
        self.keyspace.existing(self.context.db)?.take_census(
            self.context.now,
            |summary, tally| {
                // Only a look at such a value tells whether all its members have expired.
                if summary.has_due_fields {
                    return None;
                }
                self.note_seen(ANY_RECORD);
                if summary.expired > 0 {
                    self.overdue.set(true);
                }
                Some(read(summary.counts.keys - summary.expired, summary.counts.keys, tally))
            },
        )?
    }
}
