//! Takes back what a script has changed, so that it can run again: with all shards, or across Raft groups.
//! Nothing of the first run has left its locked shards.

use dashmap::SharedValue;

use super::View;
use super::garbage::drop_later;
use crate::effects::Effects;
use crate::keyspace::copies::{Before, Copies, Undo};
use crate::keyspace::fields::Due;
use crate::keyspace::hooks;
use crate::keyspace::priority::Priority;
use crate::record::{Value, is_lock};
use crate::time::UnixMillis;
use crate::value::lock::Lock;

impl<'k> View<'k> {
    /// Takes the right to wait for further shards, unless another script has it.
    #[must_use]
    pub fn try_priority(&self) -> Option<Priority<'k>> {
        self.keyspace.priority.try_take()
    }

    /// Whether a change of this key can be undone from a copy that costs about as much as a command.
    #[must_use]
    pub fn is_cheap_to_undo(&self, key: &[u8]) -> bool {
        const STEPS_MAX: usize = 16;
        const BYTES_MAX: usize = 16 << 10;
        self.peek(key).is_none_or(|record| match record.value() {
            Value::Object(object) => {
                !is_lock(record)
                    && object.free_effort() <= STEPS_MAX
                    && object.memory_len() <= BYTES_MAX
            }
            Value::Integer(_) | Value::String(_) => true,
        })
    }

    /// Drops the copies, and makes no more.
    pub fn end_undo(&mut self) {
        self.undo = None;
        self.hooks &= !hooks::UNDO;
    }

    /// Prepares for [`View::undo`], unless that was done before. Nothing may have changed yet.
    pub fn begin_undo(&mut self, copies: Copies, effects: &Effects) {
        // Where every member runs the script, none may have to load its data again.
        let copies = if self.host.log().is_none() { Copies::All } else { copies };
        self.undo.get_or_insert_with(|| Box::new(Undo::new(copies, effects)));
        self.hooks |= hooks::UNDO;
    }

    /// Takes back all changes and effects since [`View::begin_undo`]. If a copy is missing, it spoils the log.
    pub fn undo(&mut self, effects: &mut Effects) {
        self.dropped_jobs.clear();
        let Some(undo) = self.undo.take() else {
            return assert!(!self.wrote, "Invariant: a script that starts again can be undone");
        };
        (self.changes, self.told, self.wrote) = (Default::default(), None, false);
        self.pending = None;
        effects.notices.truncate(undo.effects.0);
        (_, effects.changes, effects.expired_keys, effects.expired_fields) = undo.effects;
        if undo.before.is_none() {
            self.log().expect("Invariant: only a leader copies less than all").spoil();
        }
        // Backwards, because hashes share marks.
        undo.before.into_iter().flatten().rev().for_each(|before| self.restore(before, effects));
    }

    fn restore(&mut self, Before { db, hash, records, marks }: Before, effects: &mut Effects) {
        self.select(db);
        let keyspace = self.keyspace;
        let shard = self.shard_mut(hash);
        let (side, table) =
            (&shard.db.sides[usize::from(shard.place.shard)], shard.guard.table_mut());
        while let Some((new, _)) =
            table.remove_entry(hash, |(of, _)| keyspace.hash(of.key()) == hash)
        {
            side.note_removed(hash, &new);
            drop_later(new, effects);
        }
        for old in records {
            if let Value::Object(object) = old.value()
                && let Some(lock) = Lock::of(object)
            {
                // A release has taken the key out of its lease.
                let holders = lock.holders(UnixMillis(i64::MAX), UnixMillis(i64::MIN));
                holders
                    .filter_map(|of| of.lease)
                    .for_each(|id| _ = keyspace.locks().tie(id, db, old.key()));
            }
            side.set_expiry(hash, (None, old.expires_at()), 0);
            side.note_fields(hash, None, Due::of(&old));
            table.insert(hash, (old, SharedValue::new(())), |(of, _)| keyspace.hash(of.key()));
        }
        side.deletions.restore(hash, marks);
    }
}
