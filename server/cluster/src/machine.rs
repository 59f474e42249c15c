//! Applies log entries to the engine, in log order and in the same way on every node.
//!
//! Most entries hold records, which the leader has made (`leader::execute`) and the other members apply
//! (`records`). An entry of proposals is run by every member (`run`). Whatever may differ between
//! replicas must not decide anything then: time, seed and the limit on scripts come with the entry, and
//! the host reveals nothing about its node.

mod actions;
pub(crate) mod answers;
pub(crate) mod command_host;
pub mod digest;
pub(crate) mod held;
mod limits;
mod multi;
pub(crate) mod prefetch;
mod proposals;
pub(crate) mod readers;
mod records;
mod reload;
pub(crate) mod run;
mod storage;
pub(crate) mod survey;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::effects::Effects;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::log::LogStore;
use holdfast_raft::peers::versions::OURS;
use holdfast_raft::runtime::threads::{LongWork, run_copy};
use holdfast_raft::snapshot::SnapshotFile;
use holdfast_raft::types::{Entry, LogId, NodeId, SnapshotMeta, StoredMembership};
use openraft::EntryPayload;

use self::held::Guard;
use self::limits::LimitChanges;
use self::proposals::ProposalApplier;
use self::records::RecordApplier;
use self::run::Run;
use crate::entry::batch::{self, Decoder, Header};
use crate::entry::outcome::Outcome;
use crate::entry::record::Records;
use crate::entry::tickets::Tickets;
use crate::host::Environment;
use crate::state::applied::Applied;
use crate::state::multi::directory::Directory;
use crate::state::shared::Shared;
use crate::state::snapshot::{Builder, Store};
use crate::state::tenure::Tenure;

/// Maximum number of keys that a member removes by itself after an entry.
const EXPIRE_PER_ENTRY: usize = 64;

/// The position that the entry being applied leads to. Readers do not see it yet.
struct NextPosition {
    id: LogId,
    header: Header,
    now: ClockMillis,
    /// No later record has an earlier time.
    floor: ClockMillis,
    sequence: u64,
    records: u64,
    next_member: u64,
}

/// The replicated state: the node's engine and the position in the log.
pub(crate) struct StateMachine {
    pub(crate) node: Arc<Environment>,
    pub(crate) applied: Arc<Applied>,
    snapshots: Arc<Store>,
    /// Stands for the snapshot of a new group until it has one, because openraft needs one to start.
    first_snapshot: Option<(SnapshotMeta, SnapshotFile)>,
    /// What openraft is told to be applied at a restart, before it is.
    survey: Option<survey::Survey>,
    /// A snapshot that was begun while no command ran ahead, until openraft asks for it.
    prepared: Option<Builder>,
    /// From where the data is loaded again. `None` if this replica never runs ahead.
    pub(crate) log: Option<LogStore>,
    limit_changes: LimitChanges,
    /// Set if this only repeats entries that were applied before, with the limits that they have set.
    replay: Option<LimitChanges>,
    pub(crate) shared: Shared,
    tickets: Arc<Tickets>,
    effects: Effects,
    /// Leaders of earlier protocols have removed the keys that expired by this time without a record.
    unrecorded_until: Option<ClockMillis>,
    /// The entries that are being applied in a row.
    work: LongWork,
    /// Asked before each entry. `None` in simulations, where nothing ends the process.
    pub(crate) guard: Option<Guard>,
    /// An entry that this state machine has applied, although the cluster skips it.
    pub(crate) applied_but_skipped: Option<u64>,
    /// The newest version of entries that it can apply.
    newest: u8,
    /// Where a split puts the new replica, and the id of this node.
    pub(crate) directory: Option<(Arc<Directory>, NodeId)>,
}

impl std::fmt::Debug for StateMachine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateMachine").finish_non_exhaustive()
    }
}

impl StateMachine {
    /// Creates a state machine over the node's engine, whose position in the log is `applied`.
    #[must_use]
    pub(crate) fn new(
        node: Arc<Environment>,
        applied: Arc<Applied>,
        snapshots: Arc<Store>,
    ) -> Self {
        let effects = Effects::new(node.wanted_events());
        let shared = Shared::default();
        let (guard, applied_but_skipped) = (None, None);
        let tickets = Arc::default();
        let newest = OURS.newest;
        Self {
            work: LongWork::new(node.stopwatch_us()),
            node,
            applied,
            snapshots,
            survey: None,
            prepared: None,
            unrecorded_until: None,
            log: None,
            limit_changes: LimitChanges::new(),
            replay: None,
            shared,
            tickets,
            effects,
            guard,
            applied_but_skipped,
            newest,
            directory: None,
            first_snapshot: None,
        }
    }

    /// As a release that speaks this version of the protocol.
    #[cfg(test)]
    #[must_use]
    pub(crate) fn speaking(self, newest: u8) -> Self {
        Self { newest, ..self }
    }

    /// The version of an entry, if it is too new for this release.
    pub(crate) fn too_new(&self, entry: &Entry) -> Option<u8> {
        let EntryPayload::Normal(batch) = &entry.payload else { return None };
        batch::protocol_of(&batch.0).filter(|version| *version > self.newest)
    }

    /// Tells `tickets` the outcomes of this node's proposals.
    #[must_use]
    pub(crate) fn telling(self, tickets: Arc<Tickets>) -> Self {
        Self { tickets, ..self }
    }

    /// Tells the node that the members or the slots of this group may have changed.
    fn announce(&self) {
        if let Some((directory, _)) = &self.directory {
            directory.announce();
        }
    }

    /// Adds a guard, which is asked before each entry.
    #[must_use]
    pub(crate) fn guarded(self, guard: Guard) -> Self {
        Self { guard: Some(guard), ..self }
    }

    /// Passes an entry without applying it. Later records of its term stay valid.
    pub(crate) fn leave_out(&mut self, entry: &Entry) {
        let count = || {
            let EntryPayload::Normal(batch) = &entry.payload else { return None };
            let mark = Records::open(Decoder::new(&batch.0).ok()?.1.records().ok()??).ok()?.mark;
            let is_valid =
                mark.term == entry.log_id.leader_id.term && mark.first == self.applied.records();
            is_valid.then_some(u64::from(mark.count))
        };
        let count = count().unwrap_or(0);
        self.applied.move_on(self.node.monotonic_us(), |place| {
            (place.last, place.records) = (Some(entry.log_id), place.records + count);
        });
    }

    /// Applies an entry. Returns the outcomes of its proposals only if `answers` is set.
    pub(crate) fn apply_entry(&mut self, entry: Entry, answers: bool) -> io::Result<Vec<Outcome>> {
        let id = entry.log_id;
        match entry.payload {
            EntryPayload::Normal(batch) => {
                let len = batch.0.len();
                return run_copy(len, || self.apply_batch(&batch.0, id, answers));
            }
            EntryPayload::Blank => {
                self.applied.move_on(self.node.monotonic_us(), |place| place.last = Some(id));
                if !self.effects.is_quiet() {
                    self.node.deliver(&mut self.effects);
                }
            }
            EntryPayload::Membership(membership) => {
                self.applied.move_on(self.node.monotonic_us(), |place| {
                    place.last = Some(id);
                    place.membership = StoredMembership::new(Some(id), membership);
                });
                self.announce();
            }
        }
        Ok(Vec::new())
    }

    /// Applies the records of an entry, then its proposals, and only then publishes the new position.
    fn apply_batch(&mut self, bytes: &[u8], id: LogId, answers: bool) -> io::Result<Vec<Outcome>> {
        let (header, mut decoder) = Decoder::new(bytes)?;
        if header.protocol > self.newest {
            // `take` holds the node before it comes to this.
            return Err(io::Error::other(format!(
                "entry {} has version {} of the protocol between members, which this release does \
                 not speak: install a newer one",
                id.index, header.protocol
            )));
        }
        let now = self.applied.now().max(header.stamp);
        self.applied.begin_entry(now);
        self.effects.want(self.node.wanted_events());
        let tenure = self.applied.access.tenure();
        let (sequence, next_member) = self.applied.numbers();
        let records = self.applied.records();
        let mut next = NextPosition { id, header, now, floor: now, sequence, records, next_member };
        let began_us = self.node.stopwatch_us();
        if let Some(bytes) = decoder.records()? {
            self.apply_records(bytes, tenure.as_deref(), &mut next)?;
        }
        let outcomes = self.apply_proposals(decoder, answers, &mut next)?;
        self.applied
            .replay_us
            .fetch_add(self.node.stopwatch_us().saturating_sub(began_us), Relaxed);
        self.publish(&next, tenure.as_deref());
        Ok(outcomes)
    }

    fn apply_records(
        &mut self,
        bytes: &[u8],
        tenure: Option<&Tenure>,
        next: &mut NextPosition,
    ) -> io::Result<()> {
        next.floor = self.applied.floor();
        let mut applier = RecordApplier {
            node: &self.node,
            applied: &self.applied,
            snapshots: &self.snapshots,
            tickets: &self.tickets,
            effects: &mut self.effects,
            work: &mut self.work,
            is_replay: self.replay.is_some(),
        };
        if let Some(reached) = applier.apply_records((next.id, next.header), bytes, tenure)? {
            next.records = reached.records;
            next.sequence = next.sequence.max(reached.sequence);
            next.floor = next.floor.max(reached.floor);
        }
        Ok(())
    }

    fn apply_proposals<'a>(
        &'a mut self,
        mut decoder: Decoder<'a>,
        answers: bool,
        next: &'a mut NextPosition,
    ) -> io::Result<Vec<Outcome>> {
        let mut run = Run::new(&self.node, next.header, &mut self.effects);
        run.now = next.now;
        run.answers = answers;
        run.counts_calls = answers;
        run.ended_us = self.node.stopwatch_us();
        run.is_silent = self.replay.is_some();
        let mut applier = ProposalApplier {
            run,
            id: next.id,
            answers,
            sequence: &mut next.sequence,
            next_member: &mut next.next_member,
            applied: &self.applied,
            snapshots: &self.snapshots,
            tickets: &self.tickets,
            guard: self.guard.as_ref(),
            directory: self.directory.as_ref(),
            replay: self.replay.as_ref(),
            limit_changes: &mut self.limit_changes,
            shared: &mut self.shared,
            work: &mut self.work,
            applied_but_skipped: &mut self.applied_but_skipped,
        };
        applier.apply_all(&mut decoder)
    }

    /// Shows the entry to readers, and releases the messages and replies that have waited for it. This comes last, so
    /// that a read at the new position sees the whole entry.
    fn publish(&mut self, next: &NextPosition, tenure: Option<&Tenure>) {
        let &NextPosition { id, header, now, floor, sequence, records, next_member } = next;
        self.applied.move_on(self.node.monotonic_us(), |place| {
            place.now_ms = now.0;
            place.lag_ms = header.lag_ms.unwrap_or(place.lag_ms);
            place.sequence = sequence;
            place.records = records;
            place.next_member = next_member;
            place.protocol = place.protocol.max(header.protocol);
            place.last = Some(id);
        });
        self.applied.raise_floor(floor);
        if !header.rules().expiries_are_recorded {
            self.unrecorded_until = Some(floor);
        }
        if tenure.is_none() {
            self.expire_unrecorded();
        }
        if self.replay.is_some() {
            self.effects.notices.clear();
            self.effects.garbage.clear();
            return;
        }
        self.node.deliver(&mut self.effects);
        if let Some(tenure) = tenure {
            tenure.pass_sequence(sequence);
            tenure.commit(records);
        }
    }

    /// Removes some of the keys that a leader of an earlier protocol has expired without a record.
    fn expire_unrecorded(&mut self) {
        let Some(until) = self.unrecorded_until else { return };
        let keyspace = self.node.engine().keyspace();
        // A change feed must get each expiry, so beside one the keys wait for their records.
        if keyspace.has_due(until) && !keyspace.has_feeds() && !self.applied.has_source(&self.node)
        {
            // A prepared transaction runs at the time of its prepare, and needs the keys of then.
            let until = self.applied.ledger().earliest(until);
            keyspace.expire_due(until, EXPIRE_PER_ENTRY, &mut self.effects);
        }
    }
}

#[cfg(test)]
mod tests;
