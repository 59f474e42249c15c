//! The slots that a keyspace owns, and cutting it in two when its Raft group is split.
//!
//! A split only takes the table out of each shard, and gives both keyspaces a share in it. The first
//! one to lock the shard sorts the keys into two tables. So the split takes no longer for many keys
//! than for few, and a command waits at most for the keys of its own shards.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, OnceLock};

use dashmap::SharedValue;
use parking_lot::Mutex;

use super::databases::Keyspace;
use super::hooks;
use super::libraries::Libraries;
use super::lock::HeldShard;
use super::place::{LockMode, Plan};
use super::scan_index::{ScanCursor, position};
use super::side::{Inner, Uncut};
use super::snapshot::save_before_change;
use crate::context::group_rules::GroupRules;
use crate::error::CommandError;
use crate::host::Host;
use crate::record::{Record, Table, extract, iterate};
use crate::slots::{Colocation, SlotRange};
use crate::time::ClockMillis;

impl Keyspace {
    /// The slots that it owns.
    #[inline]
    #[must_use]
    pub fn slots(&self) -> SlotRange {
        self.shifted_slots().1
    }

    /// How often a merge has shifted a boundary of its slots, and the slots since then.
    #[inline]
    #[must_use]
    pub fn shifted_slots(&self) -> (u32, SlotRange) {
        let word = self.slots.load(SeqCst);
        ((word >> 32) as u32, SlotRange { first: (word >> 16) as u16, end: word as u16 })
    }

    /// Whether other Raft groups own some of the slots, or once have.
    #[inline]
    #[must_use]
    pub fn was_divided(&self) -> bool {
        self.shifted_slots() != (0, SlotRange::ALL)
    }

    /// The rules by which its keys have their slots.
    #[must_use]
    pub fn colocation(&self) -> Colocation {
        self.colocation.read().clone()
    }

    /// Replaces those rules.
    pub fn set_colocation(&self, colocation: Colocation) {
        *self.colocation.write() = colocation;
    }

    /// Whether it owns the slot of a key.
    #[must_use]
    pub fn owns(&self, key: &[u8]) -> bool {
        !self.is_partial() || self.slots().contains(self.colocation().slot_of(key))
    }

    /// Whether other Raft groups own some of the slots.
    #[inline]
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.slots() != SlotRange::ALL
    }

    /// The rules for its slots at this moment.
    #[inline]
    #[must_use]
    pub fn group_rules(&self) -> GroupRules {
        GroupRules::of(self.is_partial())
    }

    /// Sets the slots that it owns.
    ///
    /// Invariant: a slot is given up before its keys are removed. So a read is valid if the slots
    /// are the same before and after it.
    pub fn set_slots(&self, slots: SlotRange) {
        self.set_shifted_slots(self.shifted_slots().0, slots);
    }

    /// As [`Keyspace::set_slots`], with the number of shifts.
    pub fn set_shifted_slots(&self, shifts: u32, slots: SlotRange) {
        self.slots.store(
            u64::from(shifts) << 32 | u64::from(slots.first) << 16 | u64::from(slots.end),
            SeqCst,
        );
    }

    /// The position of a key in the order of SCAN. It is the same in all Raft groups.
    #[must_use]
    pub fn cursor_of(&self, key: &[u8]) -> ScanCursor {
        ScanCursor(position(self.hash(key)))
    }

    /// Moves the slots from `at` on to `upper`, which [`Keyspace::stage`] created. Keys keep their
    /// versions and both halves have the shared deletion marks, for WATCH. Both halves have
    /// the token counter, the leases and the libraries. [`Keyspace::finish_split`] should follow on both.
    /// O(N) in all keys only while a snapshot is being taken.
    ///
    /// # Errors
    /// `BUSY …` if the shards could not be locked. Nothing has changed then.
    pub fn split_off(&self, at: u16, upper: &Self, host: &dyn Host) -> Result<(), CommandError> {
        let mut held = self.lock(&Plan::All, LockMode::Write, host)?;
        upper.set_slots(SlotRange { first: at, ..self.slots() });
        self.set_slots(SlotRange { end: at, ..self.slots() });
        let (hasher, colocation) = (Arc::new(Self::new(1, self.seed)), self.colocation());
        hasher.set_colocation(colocation.clone());
        upper.set_colocation(colocation.clone());
        for shard in held.shards.iter_mut() {
            self.split_shard(shard, at, upper, &hasher);
        }
        upper.set_libraries(Libraries::clone(&self.libraries()));
        upper.set_feeds(self.feeds().filtered(|feed| upper.owns(&feed.key)));
        self.set_feeds(self.feeds().filtered(|feed| self.owns(&feed.key)));
        self.locks.cover(upper.slots(), &colocation);
        upper.locks.copy_from(&self.locks);
        upper.locks.narrow(upper.slots(), &colocation);
        self.locks.narrow(self.slots(), &colocation);
        self.restart_replicas();
        Ok(())
    }

    /// Sorts the keys of the shards that no command has used since a split. Commands go on meanwhile.
    pub fn finish_split(&self) {
        self.dbs.iter().filter_map(OnceLock::get).for_each(|db| db.tables().for_each(drop));
    }

    fn split_shard(&self, shard: &mut HeldShard<'_>, at: u16, upper: &Self, hasher: &Arc<Self>) {
        let (number, to) = (usize::from(shard.place.shard), upper.db(shard.place.db));
        let (side, to_side) = (&shard.db.sides[number], &to.sides[number]);
        side.deletions.drop_own_marks();
        if let Some(marks) = side.marks() {
            to_side.set_marks(&marks);
        }
        if shard.guard.table().is_empty() {
            return;
        }
        if self.hooks.load(Relaxed) & hooks::CAPTURE != 0 {
            let colocation = self.colocation();
            let leaving = iterate(shard.guard.table())
                .filter(|record| colocation.slot_of(record.key()) >= at);
            for hash in leaving.map(|record| self.hash(record.key())).collect::<Vec<_>>() {
                save_before_change(self, shard, hash);
            }
        }
        let mut whole = (std::mem::take(shard.guard.table_mut()), Inner::default());
        whole.1.swap_expiries(&mut side.inner());
        let first_expiries = whole.1.first_expiries();
        let (halves, hasher) = ([whole, Default::default()], Arc::clone(hasher));
        let both = Arc::new(Mutex::new(Halves { halves, at: Some(at), hasher }));
        for (half, side) in [side, to_side].into_iter().enumerate() {
            let mut inner = side.inner();
            inner.uncut = Some(Box::new(Share { both: Arc::clone(&both), half, first_expiries }));
            side.note_next(&inner);
        }
    }
}

/// The keys of one shard with the index of their expiries: of the lower slots, and of the upper ones.
struct Halves {
    halves: [(Table, Inner); 2],
    /// The first upper slot, while all keys are still in the lower half.
    at: Option<u16>,
    /// An empty keyspace with the same seed and colocation.
    hasher: Arc<Keyspace>,
}

impl Halves {
    fn sort(&mut self) {
        let Some(at) = self.at.take() else { return };
        let [(lower, lower_index), (upper, upper_index)] = &mut self.halves;
        let rehash = |(record, _): &(Record, _)| self.hasher.hash(record.key());
        let (mut leaving, colocation) = (Vec::with_capacity(lower.len()), self.hasher.colocation());
        extract(
            lower,
            |record| colocation.slot_of(record.key()) >= at,
            |record| leaving.push(record),
        );
        upper.reserve(leaving.len(), rehash);
        for record in leaving {
            let hash = self.hasher.hash(record.key());
            if let Some(at) = record.expires_at() {
                lower_index.remove_expiry(at, hash);
            }
            if record.first_field_expiry().is_some() {
                lower_index.fields.set(hash, None);
            }
            lower_index.locks.remove(hash);
            upper_index.add_record(hash, &record);
            upper.insert(hash, (record, SharedValue::new(())), rehash);
        }
    }
}

/// One keyspace's claim to its half.
struct Share {
    both: Arc<Mutex<Halves>>,
    half: usize,
    first_expiries: [Option<ClockMillis>; 2],
}

impl std::fmt::Debug for Share {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Share").field("half", &self.half).finish_non_exhaustive()
    }
}

impl Uncut for Share {
    fn first_expiries(&self) -> [Option<ClockMillis>; 2] {
        self.first_expiries
    }

    fn cut(self: Box<Self>) -> (Table, Inner) {
        let mut both = self.both.lock();
        both.sort();
        std::mem::take(&mut both.halves[self.half])
    }
}
