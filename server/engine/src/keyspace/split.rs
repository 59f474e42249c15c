//! The slots that a keyspace owns, and cutting it in two when its Raft group is split.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use dashmap::SharedValue;

use super::databases::Keyspace;
use super::hooks;
use super::libraries::Libraries;
use super::lock::HeldShard;
use super::place::{LockMode, Plan};
use super::scan_index::{ScanCursor, position};
use super::snapshot::save_before_change;
use crate::error::CommandError;
use crate::host::Host;
use crate::record::{Record, extract, iterate};
use crate::slots::{SlotRange, slot_of};

impl Keyspace {
    /// The slots that it owns.
    #[inline]
    #[must_use]
    pub fn slots(&self) -> SlotRange {
        let word = self.slots.load(SeqCst);
        SlotRange { first: (word >> 16) as u16, end: word as u16 }
    }

    /// Whether other Raft groups own some of the slots.
    #[inline]
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.slots() != SlotRange::ALL
    }

    /// Sets the slots that it owns.
    ///
    /// Invariant: a slot is given up before its keys are removed. So a read is valid if the slots
    /// are the same before and after it.
    pub fn set_slots(&self, slots: SlotRange) {
        self.slots.store(u32::from(slots.first) << 16 | u32::from(slots.end), SeqCst);
    }

    /// The position of a key in the order of SCAN. It is the same in all Raft groups.
    #[must_use]
    pub fn cursor_of(&self, key: &[u8]) -> ScanCursor {
        ScanCursor(position(self.hash(key)))
    }

    /// Moves the slots from `at` on to `upper`, which [`Keyspace::stage`] created. Keys keep their
    /// versions and both halves have all deletion marks, so a WATCH stays valid. Both halves have
    /// the token counter, the leases and the libraries. O(N) in all keys.
    ///
    /// # Errors
    /// `BUSY …` if the shards could not be locked. Nothing has changed then.
    pub fn split_off(&self, at: u16, upper: &Self, host: &dyn Host) -> Result<(), CommandError> {
        let mut held = self.lock(&Plan::All, LockMode::Write, host)?;
        upper.set_slots(SlotRange { first: at, ..self.slots() });
        self.set_slots(SlotRange { end: at, ..self.slots() });
        for shard in &mut held.shards {
            self.split_shard(shard, at, upper);
        }
        upper.set_libraries(Libraries::clone(&self.libraries()));
        // Cannot fail: these bytes were made by the same code.
        let _ = upper.locks.restore(&self.locks.save());
        upper.locks.keep_keys(|key| slot_of(key) >= at);
        self.locks.keep_keys(|key| slot_of(key) < at);
        if let Some(feed) = self.feed.get() {
            self.tell_changes(false);
            feed.replaced();
        }
        Ok(())
    }

    fn split_shard(&self, shard: &mut HeldShard<'_>, at: u16, upper: &Self) {
        let (number, to) = (usize::from(shard.place.shard), upper.db(shard.place.db));
        let (side, to_side) = (&shard.db.sides[number], &to.sides[number]);
        if let Some(marks) = side.marks() {
            to_side.set_marks(&marks);
        }
        let leaves = |record: &Record| slot_of(record.key()) >= at;
        if self.hooks.load(Relaxed) & hooks::CAPTURE != 0 {
            let leaving = iterate(shard.guard.table()).filter(|record| leaves(record));
            for hash in leaving.map(|record| self.hash(record.key())).collect::<Vec<_>>() {
                save_before_change(self, shard, hash);
            }
        }
        let mut left = Vec::with_capacity(shard.guard.table().len());
        extract(shard.guard.table_mut(), leaves, |record| left.push(record));
        let mut table = to.map.shards()[number].write();
        table.reserve(left.len(), |(record, _)| self.hash(record.key()));
        for record in left {
            let hash = self.hash(record.key());
            side.note_removed(hash, &record);
            to_side.move_expiry(hash, None, record.expires_at());
            to_side.note_fields(hash, None, record.first_field_expiry());
            table.insert(hash, (record, SharedValue::new(())), |(record, _)| {
                self.hash(record.key())
            });
        }
    }
}
