//! Takes back what a script has changed, so that it can run again: with all shards, or across Raft groups.
//! Nothing of the first run has left its locked shards.

use dashmap::SharedValue;

use super::View;
use super::garbage::drop_later;
use crate::effects::Effects;
use crate::keyspace::copies::{Before, Copies, Undo};
use crate::keyspace::databases::Keyspace;
use crate::keyspace::feeds::Feeds;
use crate::keyspace::fields::Due;
use crate::keyspace::hooks;
use crate::keyspace::libraries::Libraries;
use crate::keyspace::place::Plan;
use crate::keyspace::priority::Priority;
use crate::record::{Value, is_lock, record_at};
use crate::time::{ClockMillis, DbIndex};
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
        self.forget_changes();
        effects.notices.truncate(undo.effects.0);
        (_, effects.changes, effects.expired_keys, effects.expired_fields) = undo.effects;
        if undo.before.is_none() {
            self.log().expect("Invariant: only a leader copies less than all").spoil();
        }
        // Backwards, because hashes share marks.
        undo.before.into_iter().flatten().rev().for_each(|before| self.restore(before, effects));
    }

    /// Takes back all that a script and its transaction have changed on one server, although nothing has prepared for
    /// that. `replay` returns the data that the journal has. Returns `false` if the changes stay.
    pub fn take_back<'s>(
        &mut self,
        replay: impl FnOnce() -> Option<&'s Keyspace>,
        effects: &mut Effects,
    ) -> bool {
        if self.undo.is_some() {
            self.undo(effects);
            return true;
        }
        if !self.is_recorded() {
            return false;
        }
        // A script without copies has the priority, or all shards.
        if !self.covers_all() {
            self.wait_to_widen(&Plan::All);
        }
        let Some(staged) = replay() else { return false };
        self.keyspace.stalls().run(|| {
            self.replace_all(staged, effects);
            self.change_all_versions();
            effects.garbage.clear();
        });
        self.forget_changes();
        effects.notices.clear();
        self.is_taken_back = true;
        true
    }

    /// Whether [`View::take_back`] has loaded the data again. No further step of a transaction may run then.
    pub(crate) fn is_taken_back(&self) -> bool {
        self.is_taken_back
    }

    /// Replaces all keys, libraries, feeds, jobs and leases by those of `staged`. All shards must be locked.
    pub(in crate::keyspace) fn replace_all(&mut self, staged: &Keyspace, effects: &mut Effects) {
        let keyspace = self.keyspace;
        for db in (0..keyspace.databases()).map(DbIndex) {
            self.select(db);
            self.clear_db(effects);
            self.fill_db(staged);
        }
        self.set_libraries(Libraries::clone(&staged.libraries()));
        keyspace.set_feeds(Feeds::clone(&staged.feeds()));
        keyspace.unconfirmed().take_over(staged.unconfirmed());
        keyspace.locks().copy_from(staged.locks());
    }

    /// Makes every WATCH fail, because a replay may give a key a version that it has had before.
    fn change_all_versions(&mut self) {
        let sequence = self.context.sequence;
        for shard in self.held.shards.iter_mut() {
            shard.db.sides[usize::from(shard.place.shard)].deletions.note_many(sequence, |_| true);
            let table = shard.guard.table_mut();
            for slot in 0..table.buckets() {
                if let Some(record) = record_at(table, slot) {
                    record.set_version(sequence);
                }
            }
        }
    }

    fn forget_changes(&mut self) {
        (self.changes, self.told, self.wrote) = (Default::default(), None, false);
        self.pending = None;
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
                let holders = lock.holders(ClockMillis(i64::MAX), ClockMillis(i64::MIN));
                holders
                    .filter_map(|of| of.lease)
                    .for_each(|id| _ = keyspace.locks().tie(id, db, old.key()));
            }
            side.set_expiry(hash, (None, old.expires_at()), 0);
            side.note_fields(hash, None, Due::of(&old));
            side.add_if_lock(hash, &old);
            table.insert(hash, (old, SharedValue::new(())), |(of, _)| keyspace.hash(of.key()));
        }
        side.deletions.restore(hash, marks);
    }
}
