//! Keeps the unconfirmed jobs, and the notes of recent pops, in step with their keys.
//!
//! Invariant: only a leader ends a delivery, and its record says so. Followers derive nothing but deadlines.

use super::View;
use crate::command::Args;
use crate::context::Context;
use crate::keyspace::hooks;
use crate::keyspace::unconfirmed::{DeliveryId, EXPIRED, Jobs};
use crate::popped::Popped;
use crate::time::ClockMillis;

impl View<'_> {
    /// Keeps what a pop has just taken until its delivery is settled. Returns the id of that. `deadline` is the expiry
    /// that the key had before the pop.
    pub(crate) fn keep_jobs(
        &mut self,
        popped: Popped,
        deadline: Option<ClockMillis>,
    ) -> DeliveryId {
        let Context { db, sequence, .. } = self.context;
        if self.hooks & hooks::LOG != 0 {
            self.changes.push_keeping(db, popped.key());
        }
        self.keyspace.unconfirmed().keep(sequence, Jobs { db, popped: popped.into(), deadline });
        sequence
    }

    /// Notes the expiry of the key from which a blocking pop is about to take, in case its client never gets the reply.
    pub fn note_blocking_pop(&self, keys: Args<'_>) {
        if let Some((key, record)) = keys.iter().find_map(|key| Some((key, self.peek(key)?))) {
            self.keyspace.recent_pops.note(self.context.db, self.hash(key), record.own_expiry());
        }
    }

    /// Forgets these deliveries, of whose jobs `returned` are back in their keys.
    pub(crate) fn settle_jobs(&mut self, ids: &[DeliveryId], returned: u64) {
        if self.hooks & hooks::LOG != 0 {
            self.changes.push_settlement(ids, returned);
        }
        self.keyspace.unconfirmed().settle(ids, returned);
    }

    /// Drops the unconfirmed jobs of a key that a client deletes, even if their pop has emptied it. That happens only
    /// when the record is written, because a script may still be undone.
    #[inline]
    pub fn drop_jobs(&mut self, key: &[u8]) {
        let Context { db, now, .. } = self.context;
        self.keyspace.recent_pops.retime(db, self.hash(key), Some(EXPIRED), now);
        if self.hooks & hooks::LOG != 0 {
            self.dropped_jobs.extend(self.keyspace.unconfirmed().ids_of(db, key));
        }
    }

    #[inline]
    pub(super) fn settle_dropped_jobs(&mut self) {
        if !self.dropped_jobs.is_empty() {
            let ids = std::mem::take(&mut self.dropped_jobs);
            self.settle_jobs(&ids, 0);
        }
    }

    /// Gives the unconfirmed jobs of a key the expiry that a client has just given the key.
    #[inline]
    pub fn retime_jobs(&self, key: &[u8], deadline: Option<ClockMillis>) {
        let Context { db, now, .. } = self.context;
        self.keyspace.recent_pops.retime(db, self.hash(key), deadline, now);
        self.keyspace.unconfirmed().retime(db, key, deadline, now);
    }
}
