//! Changing whole databases: FLUSHDB and SWAPDB.

use std::sync::Arc;

use super::{ANY_RECORD, View};
use crate::context::Context;
use crate::effects::{Effects, Notice};
use crate::keyspace::databases::Keyspace;
use crate::keyspace::lock::HeldShard;
use crate::keyspace::place::SHARDS;
use crate::keyspace::side::{MARKS, Side};
use crate::record::{FlushedTable, Garbage, GarbageTable, Table, iterate_keys};
use crate::time::{ClockMillis, DbIndex};

impl View<'_> {
    /// Removes all keys of the current database. All its shards must be locked. Returns the number
    /// of live keys, because the number of expired keys that are still stored differs between
    /// nodes.
    pub fn clear_db(&mut self, effects: &mut Effects) -> usize {
        let Context { db, sequence, now, .. } = self.context;
        let keyspace = self.keyspace;
        self.note_seen(ANY_RECORD);
        self.written.add_all_keys();
        let mut removed = 0;
        let positions = self.positions(db);
        for shard in &mut self.held.shards[positions] {
            let table = shard.guard.table_mut();
            if table.is_empty() {
                continue;
            }
            let side = &shard.db.sides[usize::from(shard.place.shard)];
            let live = table.len() - side.due_count(now);
            removed += live;
            note_gone(keyspace, (table, live), &[side], (now, sequence));
            let mut inner = side.inner();
            let flushed = FlushedTable::new(std::mem::take(table));
            if let Some(capture) = inner.capture.take() {
                keyspace.adopt(capture, Arc::clone(&flushed));
            }
            effects.garbage.push(Garbage::Table(GarbageTable(flushed)));
            inner.clear_expiries();
            inner.scan = None;
            side.note_next(&inner);
            side.set_scanning(false);
        }
        keyspace.recent_pops.flush(db);
        self.wrote |= keyspace.unconfirmed().flush(db) || removed > 0;
        removed
    }

    /// Moves the content of the current database from `staged` to this keyspace, where the database
    /// must be empty. All shards must be locked here, and nothing else may use `staged`.
    pub fn fill_db(&mut self, staged: &Keyspace) {
        let db = self.context.db;
        self.keyspace.recent_pops.clear();
        let staged = staged.existing(db);
        if staged.is_some() {
            self.hold_new_db();
        }
        let positions = self.positions(db);
        for shard in &mut self.held.shards[positions] {
            let at = usize::from(shard.place.shard);
            let side = &shard.db.sides[at];
            let Some(from) = staged else {
                side.set_marks(&[0; MARKS]);
                continue;
            };
            std::mem::swap(shard.guard.table_mut(), &mut *from.map.shards()[at].write());
            side.set_marks(&from.sides[at].marks().unwrap_or(vec![0; MARKS]));
            let mut inner = side.inner();
            inner.swap_expiries(&mut from.sides[at].inner());
            side.note_next(&inner);
        }
        self.wrote = true;
    }

    /// Exchanges the content of two databases. All shards must be locked.
    pub fn swap_dbs(&mut self, a: DbIndex, b: DbIndex, effects: &mut Effects) {
        let selected = self.context.db;
        for db in [a, b] {
            if self.host.has_blocked_clients() {
                effects.notices.push(Notice::ReadyDb(db));
            }
            self.context.db = db;
            self.hold_new_db();
        }
        self.context.db = selected;
        self.wrote = true;
        self.written.add_all_keys();
        let (low, high) = (a.min(b), a.max(b));
        if low == high {
            return;
        }
        self.keyspace.unconfirmed().swap(a, b);
        let (low_start, high_start) = (self.positions(low).start, self.positions(high).start);
        let (keyspace, at) = (self.keyspace, (self.context.now, self.context.sequence));
        let (left, right) = self.held.shards.split_at_mut(high_start);
        for (one, other) in left[low_start..].iter_mut().zip(right).take(SHARDS) {
            debug_assert_eq!(one.place.shard, other.place.shard);
            swap_shards(keyspace, one, other, at);
        }
    }
}

/// Updates the deletion marks in `sides` for the `live` keys of a table that is removed or exchanged, so that a
/// WATCH on a key that was absent before notices the change. For a large table it updates all
/// shared marks of the shard.
fn note_gone(
    keyspace: &Keyspace,
    (table, live): (&Table, usize),
    sides: &[&Side],
    (now, sequence): (ClockMillis, u64),
) {
    /// With more keys than this, nearly every mark would be updated anyway.
    const EXACT_UP_TO: usize = 64;
    // Expired keys are left out, because which of them are still stored differs between nodes.
    if live > EXACT_UP_TO {
        let is_live = |hash| {
            let found = table.get(hash, |(record, _)| keyspace.hash(record.key()) == hash);
            found.is_some_and(|(record, _)| !record.is_expired(now))
        };
        return sides.iter().for_each(|side| side.deletions.note_many(sequence, is_live));
    }
    for record in iterate_keys(table).filter(|record| !record.is_expired(now)) {
        let hash = keyspace.hash(record.key());
        sides.iter().for_each(|side| side.deletions.note(hash, sequence));
    }
}

fn swap_shards(
    keyspace: &Keyspace,
    one: &mut HeldShard<'_>,
    other: &mut HeldShard<'_>,
    at: (ClockMillis, u64),
) {
    let shard = usize::from(one.place.shard);
    let (one_side, other_side) = (&one.db.sides[shard], &other.db.sides[shard]);
    for (table, side) in [(one.guard.table(), one_side), (other.guard.table(), other_side)] {
        let live = table.len() - side.due_count(at.0);
        note_gone(keyspace, (table, live), &[one_side, other_side], at);
        side.note_swap(at.1);
    }
    std::mem::swap(one.guard.table_mut(), other.guard.table_mut());
    let (mut one_inner, mut other_inner) = (one_side.inner(), other_side.inner());
    one_inner.swap_expiries(&mut other_inner);
    let inners = (&mut *one_inner, &mut *other_inner);
    std::mem::swap(&mut inners.0.capture, &mut inners.1.capture);
    for (side, inner) in [(one_side, &mut one_inner), (other_side, &mut other_inner)] {
        inner.scan = None;
        side.set_scanning(false);
        side.note_next(inner);
    }
}
