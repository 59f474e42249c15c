//! Members of sets and sorted sets that have expired, and are still stored.
//!
//! A read passes over them. Invariant: a write sees what is stored, because other members and later releases
//! replay it. So the engine removes them before a write, by a call of its own (`engine/sweep`).

use super::View;
use crate::keyspace::LockMode;
use crate::keyspace::capture::each_of_hash;
use crate::keyspace::lock::HeldShard;
use crate::record::Record;
use crate::value::mortal;

impl View<'_> {
    /// Whether the current call must pass over expired members. A script that every member runs must not,
    /// because it replays as it first ran.
    #[must_use]
    pub fn hides_expired_members(&self) -> bool {
        self.call_mode == LockMode::Read && self.host.is_origin()
    }

    /// Whether a key is absent for the current call, because its last member has expired.
    #[inline]
    pub(in crate::keyspace) fn is_hidden(&self, record: &Record) -> bool {
        record.is_emptied(self.context.now) && self.hides_expired_members()
    }

    /// The number of such keys in a shard, without those that have expired themselves.
    pub(super) fn hidden_count(&self, shard: &HeldShard<'_>) -> usize {
        let (side, now) = (&shard.db.sides[usize::from(shard.place.shard)], self.context.now);
        if !side.has_due_fields(now) {
            return 0;
        }
        let mut count = 0;
        for hash in side.inner().fields.due(now) {
            each_of_hash(&|key| self.keyspace.hash(key), shard.guard.table(), hash, |record| {
                count += usize::from(!record.is_expired(now) && self.is_hidden(record));
            });
        }
        count
    }

    /// Whether this view may remove expired members, and its shards may have any.
    #[inline]
    pub(crate) fn may_sweep_members(&self) -> bool {
        mortal::is_used() && self.mode == LockMode::Write && self.has_due_parts()
    }

    #[inline(never)]
    fn has_due_parts(&self) -> bool {
        // A long script must not look at all its shards for each call.
        const LOOKED_AT_MAX: usize = 8;
        let count = self.held.shards.len();
        let is_due = |index| self.side(index).has_due_fields(self.context.now);
        (count > LOOKED_AT_MAX || (0..count).any(is_due)) && self.host.is_origin()
    }
}
