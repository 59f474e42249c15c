//! Changes to one key. Every change sets the record's version and updates the shard's `Side`.
//!
//! As in Redis, look-ups for a change count neither as hits nor as misses of the keyspace.

use dashmap::SharedValue;

use super::garbage::{drop_expired, drop_later};
use super::{Edit, View};
use crate::context::{Context, Touch};
use crate::dump::journal::Act;
use crate::effects::{Effects, EventClass};
use crate::keyspace::fields::Due;
use crate::keyspace::hooks;
use crate::record::digest::small_value_digest;
use crate::record::{Record, StringValue, Value, grow_if_full, is_lock, is_stream};
use crate::time::ClockMillis;
use crate::value::{Object, equal};

impl View<'_> {
    /// The record of a live key, for a change that [`View::set_expiry`] completes. An expired key is
    /// removed first.
    #[inline]
    pub(crate) fn get_mut(&mut self, key: &[u8], effects: &mut Effects) -> Option<&mut Record> {
        let hash = self.hash(key);
        if self.remove_if_expired(key, hash, effects) {
            return None;
        }
        let (context, uses) = (self.context, self.uses());
        let place = self.place(hash);
        let index = self.position(place)?;
        let table = self.held.shards[index].guard.table_mut();
        let (record, _) = table.get_mut(hash, |(record, _)| equal(record.key(), key))?;
        if context.touch == Touch::Counts {
            record.touch(uses.after(record.access()));
        }
        Some(record)
    }

    /// Changes a live key's record in place with a single look-up, for the most frequent writes
    /// (INCR). `None` if there is no such key. `work` must not change the expiry: use
    /// [`View::set_expiry`].
    #[inline]
    pub fn edit<T>(
        &mut self,
        key: &[u8],
        effects: &mut Effects,
        work: impl FnOnce(&mut Record) -> Edit<T>,
    ) -> Option<T> {
        let hash = self.hash(key);
        let (context, uses) = (self.context, self.uses());
        let is_logged = self.hooks & hooks::LOG != 0;
        let table = self.shard_mut(hash).guard.table_mut();
        let (record, _) = table.get_mut(hash, |(record, _)| equal(record.key(), key))?;
        if record.is_expired(context.now) {
            self.remove_expired(key, hash, effects);
            return None;
        }
        if context.touch == Touch::Counts {
            record.touch(uses.after(record.access()));
        }
        let digest = |record: &Record| {
            (cfg!(debug_assertions) && is_logged).then(|| small_value_digest(record, context.now))
        };
        let before = digest(record);
        Some(match work(record) {
            Edit::Made(result) => {
                record.set_version(context.sequence);
                self.wrote = true;
                result
            }
            Edit::Bookkeeping(result) => {
                self.wrote = true;
                result
            }
            Edit::Declined(result) => {
                assert!(digest(record) == before, "Invariant: a value changes only with a record");
                if is_logged && record.has_due_part(context.now) {
                    self.overdue.set(true);
                }
                result
            }
        })
    }

    /// Updates when the server must look into the value at `key`, after it was changed in place.
    pub fn note_due(&mut self, key: &[u8]) {
        let hash = self.hash(key);
        let shard = self.shard_mut(hash);
        let found = shard.guard.table_mut().get_mut(hash, |(record, _)| equal(record.key(), key));
        let due = found.and_then(|(record, _)| Due::of(record));
        shard.db.sides[usize::from(shard.place.shard)].set_fields(hash, due);
    }

    /// Makes the server look into the stream or lock at `key` at this time, whatever is due in it before.
    pub fn defer_due(&mut self, key: &[u8], until: ClockMillis) {
        let hash = self.hash(key);
        let shard = self.shard_mut(hash);
        shard.db.sides[usize::from(shard.place.shard)]
            .set_fields(hash, Some(Due { at: until, is_hash: false }));
    }

    /// Removes the key if it has expired, and reports that. Returns whether it did.
    #[inline]
    pub(super) fn remove_if_expired(
        &mut self,
        key: &[u8],
        hash: u64,
        effects: &mut Effects,
    ) -> bool {
        let now = self.context.now;
        let table = self.shard_mut(hash).guard.table_mut();
        let expired = table
            .get(hash, |(record, _)| equal(record.key(), key))
            .is_some_and(|(record, _)| record.is_expired(now));
        if expired {
            self.remove_expired(key, hash, effects);
        }
        expired
    }

    #[cold]
    pub(super) fn remove_expired(&mut self, key: &[u8], hash: u64, effects: &mut Effects) {
        let (db, keyspace) = (self.context.db, self.keyspace);
        let shard = self.shard_mut(hash);
        let removed =
            shard.guard.table_mut().remove_entry(hash, |(record, _)| equal(record.key(), key));
        if let Some((record, _)) = removed {
            let side = &shard.db.sides[usize::from(shard.place.shard)];
            self.tell_expired(&record);
            if effects.is_feeding() {
                self.note_old_value(&record);
            }
            side.note_expired(hash, record, |record| drop_expired(keyspace, record, db, effects));
            self.note_removal(Act::Expiry, key);
        }
    }

    /// Sets a key to a string with this expiry, whatever it was before. It must not be a lock.
    pub fn set_string(
        &mut self,
        key: &[u8],
        value: StringValue<'_>,
        expires_at: Option<ClockMillis>,
        effects: &mut Effects,
    ) {
        let set = self.try_set_string(key, value, expires_at, effects);
        debug_assert!(set, "Invariant: callers check that the key is not a lock");
    }

    /// [`View::set_string`] for any key: a lock is not changed. Returns whether the string was set.
    pub fn try_set_string(
        &mut self,
        key: &[u8],
        value: StringValue<'_>,
        expires_at: Option<ClockMillis>,
        effects: &mut Effects,
    ) -> bool {
        let hash = self.hash(key);
        let (context, uses) = (self.context, self.uses());
        self.wrote = true;
        let shard = self.shard_mut(hash);
        if let Some((record, _)) =
            shard.guard.table_mut().get_mut(hash, |(record, _)| equal(record.key(), key))
        {
            let before = record.expires_at();
            let simple = before.is_none() || before.is_some_and(|at| at > context.now);
            if simple {
                if before != expires_at || !record.overwrite(value) {
                    if is_lock(record) {
                        return false;
                    }
                    let mut next = Record::string(key, value, expires_at);
                    next.touch(uses.after(record.access()));
                    std::mem::swap(record, &mut next);
                    record.set_version(context.sequence);
                    let side = &shard.db.sides[usize::from(shard.place.shard)];
                    side.set_expiry(hash, (before, expires_at), context.sequence);
                    side.note_fields(hash, Due::of(&next), None);
                    if is_stream(&next) && self.host.has_blocked_clients() {
                        effects.ready(context.db, key);
                    }
                    drop_later(next, effects);
                } else {
                    record.set_version(context.sequence);
                    record.touch(uses.after(record.access()));
                }
                return true;
            }
            self.remove_expired(key, hash, effects);
        }
        self.insert_new(hash, Record::string(key, value, expires_at), effects);
        true
    }

    /// Sets a key to an object, whatever it was before.
    pub fn set_object(
        &mut self,
        key: &[u8],
        object: Object,
        expires_at: Option<ClockMillis>,
        effects: &mut Effects,
    ) {
        self.put_at(self.hash(key), Record::object(key, object, expires_at), effects);
    }

    /// Stores a record, whatever its key was before.
    pub fn put(&mut self, record: Record, effects: &mut Effects) {
        self.put_at(self.keyspace.hash(record.key()), record, effects);
    }

    fn put_at(&mut self, hash: u64, mut record: Record, effects: &mut Effects) {
        let (context, uses) = (self.context, self.uses());
        self.wrote = true;
        let shard = self.shard_mut(hash);
        let table = shard.guard.table_mut();
        if let Some((place, _)) = table.get_mut(hash, |(old, _)| old.key() == record.key()) {
            if place.is_expired(context.now) {
                self.remove_expired(record.key(), hash, effects);
                return self.insert_new(hash, record, effects);
            }
            record.set_version(context.sequence);
            record.touch(uses.after(place.access()));
            let (before, after) = (place.expires_at(), record.expires_at());
            let fields = (Due::of(place), Due::of(&record));
            let concerns_readers = is_stream(place) || is_stream(&record);
            let old = std::mem::replace(place, record);
            let side = &shard.db.sides[usize::from(shard.place.shard)];
            side.remove_if_lock(hash, &old);
            side.add_if_lock(hash, place);
            side.set_expiry(hash, (before, after), context.sequence);
            side.note_fields(hash, fields.0, fields.1);
            if concerns_readers && self.host.has_blocked_clients() {
                effects.ready(context.db, old.key());
            }
            drop_later(old, effects);
            return;
        }
        self.insert_new(hash, record, effects);
    }

    pub(super) fn insert_new(&mut self, hash: u64, mut record: Record, effects: &mut Effects) {
        let (context, uses) = (self.context, self.uses());
        let keyspace = self.keyspace;
        record.set_version(context.sequence);
        record.touch(uses.of_new());
        effects.event(EventClass::NEW, "new", context.db, record.key());
        // Blocked clients wait for the key to appear, because no list or sorted set is ever empty.
        if matches!(record.value(), Value::Object(_)) && self.host.has_blocked_clients() {
            effects.ready(context.db, record.key());
        }
        let shard = self.shard_mut(hash);
        let side = &shard.db.sides[usize::from(shard.place.shard)];
        side.set_expiry(hash, (None, record.expires_at()), context.sequence);
        side.note_fields(hash, None, Due::of(&record));
        side.add_if_lock(hash, &record);
        if side.is_scanning()
            && let Some(scan) = &mut side.inner().scan
        {
            scan.insert(hash);
        }
        let (table, hash_of) = (shard.guard.table_mut(), |of: &Record| keyspace.hash(of.key()));
        grow_if_full(table, hash_of);
        table.insert(hash, (record, SharedValue::new(())), |(record, _)| hash_of(record));
    }

    /// Removes a live key and returns its record.
    pub fn take(&mut self, key: &[u8], effects: &mut Effects) -> Option<Record> {
        let hash = self.hash(key);
        let Context { now, sequence, .. } = self.context;
        let shard = self.shard_mut(hash);
        let mut has_expired = false;
        let removed = shard.guard.table_mut().remove_entry(hash, |(record, _)| {
            let is_it = equal(record.key(), key);
            has_expired |= is_it && record.is_expired(now);
            is_it && !has_expired
        });
        if has_expired {
            self.remove_expired(key, hash, effects);
            return None;
        }
        let (record, _) = removed?;
        let side = &shard.db.sides[usize::from(shard.place.shard)];
        side.note_removed(hash, &record);
        side.deletions.note(hash, sequence);
        self.wrote = true;
        if effects.is_feeding() {
            self.note_old_value(&record);
        }
        let is_awaited = self.host.has_lock_waiters()
            // Blocked XREADGROUP clients are answered when the stream is deleted.
            || is_stream(&record) && self.host.has_blocked_clients();
        if is_awaited {
            effects.ready(self.context.db, key);
        }
        Some(record)
    }

    /// Removes a live key. Returns whether it existed.
    pub fn remove(&mut self, key: &[u8], effects: &mut Effects) -> bool {
        match self.take(key, effects) {
            Some(record) => {
                drop_later(record, effects);
                true
            }
            None => false,
        }
    }

    /// Sets or clears the key's own expiry. Returns whether the key exists. If all fields of a hash
    /// expire, its record may expire earlier.
    pub fn set_expiry(
        &mut self,
        key: &[u8],
        expires_at: Option<ClockMillis>,
        effects: &mut Effects,
    ) -> bool {
        let hash = self.hash(key);
        let Context { now, sequence, .. } = self.context;
        let shard = self.shard_mut(hash);
        let table = shard.guard.table_mut();
        let Some((record, _)) = table.get_mut(hash, |(record, _)| equal(record.key(), key)) else {
            return false;
        };
        if record.is_expired(now) {
            self.remove_expired(key, hash, effects);
            return false;
        }
        let before = record.expires_at();
        let side = &shard.db.sides[usize::from(shard.place.shard)];
        let due = Due::of(record);
        let expires_at = match record.object_mut() {
            Some(Object::Hash(fields)) => {
                side.set_fields(hash, due);
                fields.settle_expiry(expires_at)
            }
            Some(Object::Lock(_)) => {
                side.set_fields(hash, due);
                expires_at
            }
            _ => expires_at,
        };
        record.set_expiry(expires_at);
        record.set_version(sequence);
        side.set_expiry(hash, (before, expires_at), sequence);
        self.wrote = true;
        true
    }
}
