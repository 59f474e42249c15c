//! What is *due*: its time has come, but no command has removed or added it yet.
//!
//! Invariant: a view that treats anything as due says so in [`Lookups::overdue`](super::Lookups). A
//! follower may lack the record that has renewed it, so there such a reply must not be sent.

use super::{ANY_RECORD, View};
use crate::effects::Effects;
use crate::keyspace::locks::Lease;
use crate::keyspace::place::ShardId;
use crate::keyspace::side::Side;
use crate::record::{Record, is_lock};
use crate::time::ClockMillis;

impl View<'_> {
    /// Whether a record has not expired. Notes what is due in it.
    #[inline]
    pub(super) fn is_live(&self, record: &Record) -> bool {
        let is_expired = record.is_expired(self.context.now);
        if is_expired || record.has_due_part(self.context.now) {
            self.overdue.set(true);
        }
        !is_expired
    }

    /// Whether the view holds the shard of a key that has expired, but is still stored.
    pub(crate) fn holds_expired(&self, key: &[u8]) -> bool {
        let hash = self.hash(key);
        let Some(index) = self.position(self.place(hash)) else { return false };
        let table = self.held.shards[index].guard.table();
        let found = table.get(hash, |(record, _)| record.key() == key);
        found.is_some_and(|(record, _)| record.is_expired(self.context.now))
    }

    /// Notes a look at a shard all of whose keys may decide the reply, and what is due in it.
    pub(in crate::keyspace) fn note_whole_shard(&self, side: &Side) {
        self.note_seen(ANY_RECORD);
        if side.is_due(self.context.now) || side.has_due_fields(self.context.now) {
            self.overdue.set(true);
        }
    }

    /// The lease, if it has not expired.
    #[must_use]
    pub fn lease(&self, id: u64) -> Option<Lease> {
        self.lease_times(id).and_then(|_| self.locks().lease(id, self.context.now))
    }

    /// The lifetime and the expiry of a lease that has not expired.
    #[must_use]
    pub fn lease_times(&self, id: u64) -> Option<(i64, ClockMillis)> {
        self.note_seen(ANY_RECORD);
        let times @ (_, expires_at) = self.locks().lease_times(id, ClockMillis(i64::MIN))?;
        if expires_at <= self.context.now {
            self.overdue.set(true);
            return None;
        }
        Some(times)
    }

    /// Notes that the reply has something that changes without a record, such as a consumer's last poll.
    pub fn note_unreplicated(&self) {
        self.unreplicated.set(true);
    }

    /// Tells replicas that speak Redis's protocol that a key has expired: with a log, at the commit. It must not
    /// overtake what a transaction has yet to tell, such as SWAPDB.
    pub(super) fn tell_expired(&mut self, record: &Record) {
        if self.log().is_none() && self.told.is_none() {
            self.keyspace.tell_expired(self.context.db, record);
        } else if self.tells() && !is_lock(record) {
            self.told.get_or_insert_default().removal(self.context.db, record.key());
        }
    }

    /// Removes the key that expires first in a shard of the current database, if it has by `until`.
    /// Returns whether there was one.
    pub(crate) fn expire_next(
        &mut self,
        place: ShardId,
        until: ClockMillis,
        effects: &mut Effects,
    ) -> bool {
        let Some(index) = self.position(place) else { return false };
        let (side, until) = (self.side(index), until.min(self.context.now));
        let Some((at, hash)) = side.inner().first_expiry().filter(|(at, _)| *at <= until) else {
            return false;
        };
        let found = self.held.shards[index].guard.table().get(hash, |(record, _)| {
            record.expires_at() == Some(at) && self.keyspace.hash(record.key()) == hash
        });
        match found.map(|(record, _)| smallvec::SmallVec::<u8, 64>::from(record.key())) {
            Some(key) => self.remove_expired(&key, hash, effects),
            None => side.move_expiry(hash, Some(at), None),
        }
        true
    }
}
