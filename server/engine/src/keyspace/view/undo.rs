//! Takes back what a script has changed in one Raft group, once it needs a slot that it has not declared.
//! It then runs again across groups. Nothing of the first run has left its locked shards.

use dashmap::SharedValue;

use super::View;
use super::garbage::drop_later;
use crate::effects::{Effects, Straying};
use crate::keyspace::copies::{Before, Copies, Undo};
use crate::keyspace::hooks;
use crate::record::Value;
use crate::time::UnixMillis;
use crate::value::lock::Lock;

impl View<'_> {
    /// Prepares for [`View::undo`], unless that was done before. Nothing may have changed yet.
    pub fn begin_undo(&mut self, copies: Copies, effects: &Effects) {
        // Where every member runs the script, none may have to load its data again.
        let copies = if self.host.log().is_none() { Copies::All } else { copies };
        self.undo.get_or_insert_with(|| Box::new(Undo::new(copies, effects)));
        self.hooks |= hooks::UNDO;
    }

    /// Takes back all changes and effects since [`View::begin_undo`]. If a copy is missing, it spoils the log.
    pub fn undo(&mut self, effects: &mut Effects) {
        let undo = self.undo.take().expect("Invariant: a script that may stray can be undone");
        (self.changes, self.told, self.wrote) = (Default::default(), None, false);
        effects.notices.truncate(undo.effects.0);
        (_, effects.changes, effects.expired_keys) = undo.effects;
        effects.straying = Straying::Happened;
        if undo.before.is_none() {
            self.log().expect("Invariant: only a leader copies less than all").spoil();
        }
        // Backwards, because hashes share marks.
        undo.before.into_iter().flatten().rev().for_each(|before| self.restore(before, effects));
    }

    fn restore(&mut self, Before { db, hash, records, mark }: Before, effects: &mut Effects) {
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
            side.note_fields(hash, None, old.first_field_expiry());
            table.insert(hash, (old, SharedValue::new(())), |(of, _)| keyspace.hash(of.key()));
        }
        side.note_deletion(hash, mark);
    }
}
