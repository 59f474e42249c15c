//! Which records of a leader or a journal a command may have seen. If it changes nothing, its reply waits only for those.
//!
//! Invariant: each look at a key, stored or absent, raises [`Lookups::last_record`](super::Lookups) to the key's last
//! change. A look at a whole shard or at a lease counts as one at every record.
//! Invariant: before its shards are released, a record is noted for each key that it may have changed, or for all keys.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use super::View;
use crate::keyspace::databases::Keyspace;
use crate::keyspace::hooks;
use crate::keyspace::lock::HeldShard;

impl View<'_> {
    /// Notes that the reply may show what the record with this number has changed.
    #[inline]
    pub fn note_seen(&self, record: u64) {
        self.last_record.set(self.last_record.get().max(record));
    }

    /// Notes a look at the key with this hash.
    #[inline(always)]
    pub(super) fn note_look(&self, shard: &HeldShard<'_>, hash: u64) {
        // A view that only reads has no hooks of its own.
        if self.keyspace.hooks.load(Relaxed) & hooks::NUMBERED != 0 {
            self.note_logged_look(shard, hash);
        }
    }

    #[inline(never)]
    fn note_logged_look(&self, shard: &HeldShard<'_>, hash: u64) {
        self.note_seen(shard.db.sides[usize::from(shard.place.shard)].recent.last_record(hash));
    }

    /// Lets later looks at what this view has changed find the record that it has just appended.
    pub(super) fn note_record(&mut self, number: u64) {
        if std::mem::take(&mut self.written.has_all_keys) {
            match self.log() {
                Some(log) => log.note_unmarked(number),
                None => _ = self.keyspace.last_unmarked.fetch_max(number, Release),
            }
        }
        for &(db, hash) in &self.written.keys {
            let side = &self.keyspace.db(db).sides[usize::from(Keyspace::shard_of(hash))];
            side.recent.note(hash, number);
        }
        self.written.keys.clear();
    }
}

impl Keyspace {
    /// The last record of the journal that any command may see, whatever its [`Lookups`](super::Lookups) say.
    #[inline]
    #[must_use]
    pub fn last_unmarked_record(&self) -> u64 {
        self.last_unmarked.load(Acquire)
    }
}
