//! The transactions across groups in which a group takes part. It is replicated state.
//!
//! A prepared transaction locks slots, not keys. So the lock also covers what a command reaches
//! without naming it: the same key in another database, or a script's keys with the same hash tag.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_engine::command::Args;
use holdfast_engine::handler::Command;
use holdfast_engine::keyspace::Keyspace;
use holdfast_engine::slots::{Colocation, SlotRange};
use holdfast_engine::time::ClockMillis;
use holdfast_raft::types::GroupId;
use holdfast_raft::wire::{Malformed, Reader};
use smallvec::SmallVec;

use super::programs::Programs;
use crate::entry::action::{Attempt, Commit};
use crate::entry::codec::{Wire, wire_struct};
use crate::entry::outcome::RetryReason;

/// Maximum length of a piece of a [`Commit`].
const PIECE_LEN: usize = 4 << 20;

/// After an action on all slots has found some locked, no transaction locks others for this long.
/// Otherwise a busy group would never have all of them free.
const RESERVED_MS: i64 = 100;

/// The slots that a proposal or a read needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Needs {
    /// The slots of its keys, in any order and possibly more than once.
    pub(crate) slots: SmallVec<u16, 8>,
    /// Whether it needs all slots.
    pub(crate) all: bool,
}

impl Needs {
    pub(crate) fn add_command(&mut self, row: &Command, args: Args<'_>, colocation: &Colocation) {
        self.all |= row.needs_all_slots(args);
        row.each_named_key(args, |key| self.add_key(key, colocation));
    }

    pub(crate) fn add_key(&mut self, key: &[u8], colocation: &Colocation) {
        self.slots.push(colocation.slot_of(key));
    }

    /// Whether all its keys are in these slots.
    pub(crate) fn are_within(&self, slots: SlotRange) -> bool {
        self.slots.iter().all(|slot| slots.contains(*slot))
    }
}

/// A part of a transaction that waits for the decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Prepared {
    pub(crate) attempt: Attempt,
    /// The time at which it was checked, and at which it will run.
    pub(crate) at: ClockMillis,
    pub(crate) locks: Needs,
    /// Its steps, as the proposal of a transaction.
    pub(crate) proposal: Bytes,
    /// The pieces of the commit that have arrived.
    pub(crate) pieces: Vec<Commit>,
}

/// A committed transaction, in its coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Decided {
    pub(crate) token: u64,
    /// The encoded keys that each prepared group gets back, and their checksum.
    pub(crate) returns: BTreeMap<GroupId, (Bytes, u32)>,
}

impl Decided {
    /// The commit for a group, with the piece that begins at `offset`.
    pub(crate) fn commit(&self, group: GroupId, offset: u64) -> Commit {
        let (all, sum) = self.returns.get(&group).cloned().unwrap_or_default();
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(all.len());
        let piece = all.slice(from..all.len().min(from + PIECE_LEN));
        Commit { token: self.token, len: all.len() as u64, sum, offset, piece }
    }
}

/// What a group knows of splits, merges, colocation, and where its keys come from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    /// How often a merge has shifted a boundary of its slots.
    pub(crate) shifts: u32,
    pub(crate) prefixes: Vec<Bytes>,
    /// The groups that were split from it. After a merge, a late copy of such a split would fit again.
    pub(crate) children: BTreeSet<GroupId>,
    /// In group 0: the groups that were merged into others, and are gone.
    pub(crate) retired: BTreeSet<GroupId>,
    /// Whether it has got keys from a server that the cluster may still replicate.
    pub(crate) has_source: bool,
    /// `raft-spread-keys` as of the first split.
    pub(crate) spread: Vec<Bytes>,
}

impl Layout {
    pub(crate) fn colocation(&self) -> Colocation {
        Colocation::of(&self.prefixes, &self.spread)
    }

    /// Makes a keyspace own these slots, by these rules.
    pub(crate) fn impose(&self, slots: SlotRange, keyspace: &Keyspace) {
        keyspace.set_colocation(self.colocation());
        keyspace.set_shifted_slots(self.shifts, slots);
    }
}

/// The transactions of a group.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Ledger {
    pub(crate) prepared: BTreeMap<u64, Prepared>,
    /// Kept until no group is prepared for them any more.
    pub(crate) decided: BTreeMap<u64, Decided>,
    /// Attempts of earlier epochs cannot commit. This replaces a record of each aborted attempt,
    /// which could never be dropped.
    pub(crate) epoch: u64,
    /// In group 0: the id of the newest group.
    pub(crate) last_group: GroupId,
    locked: BTreeSet<u16>,
    are_all_locked: bool,
    reserved_until_ms: i64,
    pub(crate) programs: Programs,
    pub(crate) layout: Layout,
}

impl Ledger {
    /// Whether a transaction has locked a slot of one of the keys, or all slots.
    pub(crate) fn holds_up(&self, needs: &Needs) -> bool {
        self.are_all_locked
            || needs.slots.iter().any(|slot| self.locked.contains(slot))
            || self.programs.hold.as_ref().is_some_and(|hold| hold.has_any(&needs.slots))
    }

    /// Whether nothing has locked any slot.
    pub(crate) fn is_idle(&self) -> bool {
        self.prepared.is_empty() && self.programs.hold.is_none()
    }

    /// Whether a merge that is not over has added to exactly these slots.
    pub(crate) fn has_grown_from(&self, slots: SlotRange) -> bool {
        !slots.is_empty() && self.programs.hold.as_ref().is_some_and(|hold| hold.former == slots)
    }

    /// Checks that the running program can have these slots too.
    pub(crate) fn claim_for_step(
        &mut self,
        needs: &Needs,
        now: ClockMillis,
    ) -> Result<(), RetryReason> {
        let hold = self.programs.hold.take();
        // Otherwise a split would wait for ever while one program follows the other.
        let yields = hold.is_none() && !needs.all && self.is_reserved(now);
        let claimed = if yields { Err(RetryReason::Locked) } else { self.claim(needs, now) };
        self.programs.hold = hold;
        claimed
    }

    /// The ledger of a group that is split from this one.
    pub(crate) fn of_half(&self) -> Self {
        let programs = Programs { ended: self.programs.ended, ..Programs::default() };
        let layout = Layout {
            prefixes: self.layout.prefixes.clone(),
            spread: self.layout.spread.clone(),
            ..Layout::default()
        };
        Self { programs, layout, ..Self::default() }
    }

    /// Checks that an action can have its slots to itself.
    pub(crate) fn claim(&mut self, needs: &Needs, now: ClockMillis) -> Result<(), RetryReason> {
        let is_free = if needs.all { self.is_idle() } else { !self.holds_up(needs) };
        if needs.all {
            self.reserved_until_ms = if is_free { 0 } else { now.0.saturating_add(RESERVED_MS) };
        }
        if is_free { Ok(()) } else { Err(RetryReason::Locked) }
    }

    /// Whether an action on all slots waits for the prepared transactions to end.
    pub(crate) fn is_reserved(&self, now: ClockMillis) -> bool {
        now.0 < self.reserved_until_ms
    }

    pub(crate) fn lock(&mut self, prepared: Prepared) {
        self.locked.extend(&prepared.locks.slots);
        self.are_all_locked |= prepared.locks.all;
        self.prepared.insert(prepared.attempt.id, prepared);
    }

    pub(crate) fn unlock(&mut self, id: u64) {
        let Some(Prepared { locks, .. }) = self.prepared.remove(&id) else { return };
        locks.slots.iter().for_each(|slot| _ = self.locked.remove(slot));
        self.are_all_locked &= !locks.all;
    }

    /// The decision on an attempt. Invariant: after `None`, the attempt never commits.
    pub(crate) fn ask(&mut self, attempt: Attempt) -> Option<&Decided> {
        let decided = self.decided.get(&attempt.id);
        if decided.is_none() {
            self.epoch = self.epoch.max(attempt.epoch.saturating_add(1));
        }
        decided
    }

    /// The earliest time at which anything may still run, if the log's time is `now`.
    pub(crate) fn earliest(&self, now: ClockMillis) -> ClockMillis {
        let now = self.programs.hold.as_ref().map_or(now, |hold| now.min(hold.since));
        self.prepared.values().fold(now, |earliest, prepared| earliest.min(prepared.at))
    }
}

/// What a snapshot of one of several groups holds besides the data.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Saved {
    slots: SlotRange,
    /// The engine's limits. Only group 0 gets them from the shared settings.
    limits: Vec<(String, i64)>,
    ledger: Ledger,
}

impl Saved {
    /// `None` in a cluster that has never begun a split.
    pub(crate) fn of(keyspace: &Keyspace, ledger: &Ledger) -> Option<Self> {
        let (slots, mut limits) = (keyspace.slots(), Vec::new());
        if slots.first > 0 {
            keyspace.limits().each(|name, value| limits.push((name.to_owned(), value)));
        }
        let is_needed = keyspace.is_partial() || *ledger != Ledger::default();
        is_needed.then(|| Self { slots, limits, ledger: ledger.clone() })
    }

    pub(crate) fn has_slot_0(&self) -> bool {
        self.slots.contains(0)
    }

    /// Gives a keyspace its slots and limits. Returns the ledger.
    pub(crate) fn restore(self, keyspace: &Keyspace) -> Ledger {
        self.ledger.layout.impose(self.slots, keyspace);
        for (name, value) in &self.limits {
            keyspace.limits().set(name, *value);
        }
        self.ledger
    }
}

wire_struct!(Needs: slots, all);
wire_struct!(Prepared: attempt, at, locks, proposal, pieces);
wire_struct!(Decided: token, returns);
wire_struct!(Saved: slots, limits, ledger);

/// Nothing follows a layout. One of protocol 2 ends before its prefixes to spread, and spreads all keys.
impl Wire for Layout {
    fn put(&self, out: &mut Vec<u8>) {
        self.shifts.put(out);
        self.prefixes.put(out);
        self.children.put(out);
        self.retired.put(out);
        self.has_source.put(out);
        self.spread.put(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            shifts: Wire::read(from)?,
            prefixes: Wire::read(from)?,
            children: Wire::read(from)?,
            retired: Wire::read(from)?,
            has_source: Wire::read(from)?,
            spread: if from.is_empty() { Vec::new() } else { Wire::read(from)? },
        })
    }
}

/// Nothing follows a ledger. Old snapshots may end before its programs, or before its layout.
impl Wire for Ledger {
    fn put(&self, out: &mut Vec<u8>) {
        self.prepared.put(out);
        self.decided.put(out);
        (self.epoch, self.last_group).put(out);
        self.locked.put(out);
        (self.are_all_locked, self.reserved_until_ms).put(out);
        self.programs.put(out);
        self.layout.put(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            prepared: Wire::read(from)?,
            decided: Wire::read(from)?,
            epoch: Wire::read(from)?,
            last_group: Wire::read(from)?,
            locked: Wire::read(from)?,
            are_all_locked: Wire::read(from)?,
            reserved_until_ms: Wire::read(from)?,
            programs: if from.is_empty() { Programs::default() } else { Wire::read(from)? },
            layout: if from.is_empty() { Layout::default() } else { Wire::read(from)? },
        })
    }
}
