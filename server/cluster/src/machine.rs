//! Applies log entries to the engine, in log order and in the same way on every node.
//!
//! Most entries hold records, which the leader has made (`ahead`) and the other members apply
//! (`records`). An entry of proposals is run by every member (`run`). Whatever may differ between
//! replicas must not decide anything then: time, seed and the limit on scripts come with the entry, and
//! the host reveals nothing about its node.

mod actions;
pub(crate) mod ahead;
pub(crate) mod answers;
pub(crate) mod command_host;
pub mod digest;
pub mod held;
mod limits;
mod multi;
mod prefetch;
pub(crate) mod readers;
mod records;
mod reload;
mod run;
mod storage;
pub(crate) mod survey;

use std::sync::Arc;
use std::{io, mem};

use holdfast_engine::effects::Effects;
use holdfast_engine::keyspace::locks::TOKEN_MAX;
use holdfast_engine::time::UnixMillis;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::log::LogStore;
use holdfast_raft::peers::versions::{EXPIRY_RECORDS_SINCE, OURS};
use holdfast_raft::runtime::threads::{LongWork, run_copy};
use holdfast_raft::snapshot::SnapshotFile;
use holdfast_raft::types::{Entry, LogId, NodeId, SnapshotMeta, StoredMembership};
use openraft::EntryPayload;

use self::held::Guard;
use self::limits::{Change, LimitChanges, limits_of, set_limits};
use self::prefetch::{PREFETCHED, prefetch};
use self::records::RecordApplier;
use self::run::{GroupState, Run, reply};
use crate::entry::batch::{self, Decoder, Proposal};
use crate::entry::outcome::{Bounce, Outcome};
use crate::entry::record::Records;
use crate::entry::tickets::{Ticket, Tickets};
use crate::host::Environment;
use crate::settings::is_same_setting;
use crate::state::applied::Applied;
use crate::state::directory::Directory;
use crate::state::shared::{self, Shared};
use crate::state::snapshot::{Builder, Store};

/// Maximum number of keys that a member removes by itself after an entry.
const EXPIRE_PER_ENTRY: usize = 64;

/// The replicated state: the node's engine and the position in the log.
pub struct StateMachine {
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
    unrecorded_until: Option<UnixMillis>,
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

const FIXED_SETTING: CommandError = CommandError::known(
    "ERR this setting cannot be changed with several Raft groups until all nodes are upgraded",
);

/// Proposals with one ticket.
#[derive(Default)]
struct Group {
    number: u64,
    /// How many of them have not been applied yet.
    left: usize,
    /// Whether they run in this entry.
    runs: bool,
    /// Whether a client of this node may have lost the leader's answer.
    is_awaited: bool,
    outcomes: Vec<Outcome>,
}

impl Group {
    fn begin(ticket: Ticket, count: usize, id: LogId) -> Self {
        let runs = ticket.term == id.leader_id.term;
        Self { number: ticket.number, left: count, runs, ..Self::default() }
    }
}

impl StateMachine {
    /// Creates a state machine over the node's engine, whose position in the log is `applied`.
    #[must_use]
    pub fn new(node: Arc<Environment>, applied: Arc<Applied>, snapshots: Arc<Store>) -> Self {
        let effects = Effects::new(node.wanted_events());
        let shared = Shared::default();
        let (guard, applied_but_skipped) = (None, None);
        let tickets = Arc::default();
        let newest = OURS.newest;
        Self {
            work: LongWork::new(node.monotonic_us()),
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
    pub fn guarded(self, guard: Guard) -> Self {
        Self { guard: Some(guard), ..self }
    }

    /// Applies the proposals of one entry. Returns their outcomes only if `answers` is set.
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
        let mut outcomes = Vec::new();
        let mut number = 0;
        let before = self.applied.now();
        let now = before.max(header.stamp);
        let is_replay = self.replay.is_some();
        self.effects.want(self.node.wanted_events());
        let tenure = self.applied.access.tenure();
        let (mut sequence, mut next_member) = self.applied.numbers();
        let (mut records, mut floor) = (self.applied.records(), now);
        if let Some(bytes) = decoder.records()? {
            floor = self.applied.floor();
            let mut applier = RecordApplier {
                node: &self.node,
                applied: &self.applied,
                snapshots: &self.snapshots,
                tickets: &self.tickets,
                effects: &mut self.effects,
                work: &mut self.work,
                is_replay,
            };
            if let Some(reached) = applier.apply_records((id, header), bytes, tenure.as_deref())? {
                (records, sequence) = (reached.records, sequence.max(reached.sequence));
                floor = floor.max(reached.floor);
            }
        }
        let node = &*self.node;
        let mut run = Run::new(node, header, &mut self.effects);
        (run.now, run.answers, run.counts_calls) = (now, answers, answers);
        (run.ended_us, run.is_silent) = (node.monotonic_us(), is_replay);
        let mut group = Group::default();
        let keyspace = node.engine().keyspace();
        // Invariant: after a bounced proposal no later one of the same client runs, so that a pipeline
        // keeps its order. Proposals without a ticket may all be of one client.
        let mut bounced = None;
        loop {
            if number % PREFETCHED as u64 == 0 {
                prefetch(keyspace, decoder.rest());
            }
            let Some(item) = decoder.next()? else { break };
            number += 1;
            if let Proposal::Ticket(ticket, count) = item {
                group = Group::begin(ticket, count, id);
                bounced = None;
                group.is_awaited = group.runs && self.tickets.begin(ticket.number, answers);
                continue;
            }
            sequence += 1;
            if group.left > 0 && !group.runs {
                // Without an outcome. The leader refuses such a group, see `proposer`.
                group.left -= 1;
                continue;
            }
            run.answers = answers || group.is_awaited;
            self.work.go_on(if answers { run.ended_us } else { node.monotonic_us() });
            if let Some(guard) = &self.guard {
                guard.begin_item(id.index, number);
            }
            (run.seen, run.rules, run.source) = (decoder.seen, decoder.rules, decoder.source);
            run.note_sender(decoder.sender);
            let context = run.context(decoder.db, decoder.touch, sequence);
            bounced =
                bounced.or_else(|| run.bounce(&self.applied, &item, (decoder.db, &decoder.args)));
            let outcome = match item {
                Proposal::Command | Proposal::Once(_) | Proposal::Transaction { .. }
                    if bounced.is_some() =>
                {
                    bounced.map(Outcome::Bounced)
                }
                Proposal::Across { action, steps, watches } => {
                    let (applied, once, directory) =
                        (&*self.applied, &mut *self.applied.once(), self.directory.as_ref());
                    let (snapshots, sender) = (&self.snapshots, decoder.sender);
                    let state = GroupState { applied, once, directory, snapshots, sender };
                    Some(run.act(state, action, (&steps, &watches), context)?)
                }
                // A second driver of a batch must not set the position in the source back.
                Proposal::Settings if run.is_end_repeated && run.source.is_some() => None,
                Proposal::Settings if is_replay => {
                    let change = self.replay.as_ref().and_then(|of| of.get(&(id.index, number)));
                    if let Some(change) = change {
                        set_limits(keyspace.limits(), &change.after);
                        keyspace.locks().raise_token(change.token);
                    }
                    None
                }
                Proposal::ScriptLoad(_) | Proposal::ScriptFlush | Proposal::User if is_replay => {
                    None
                }
                Proposal::Settings if run.fixes_any(&decoder.args) => Some(FIXED_SETTING.into()),
                Proposal::Command => run.command(&decoder.args, context),
                Proposal::Once((client, number)) => Some(run.once(
                    &mut self.applied.once(),
                    (client, number),
                    &decoder.args,
                    context,
                )),
                Proposal::Transaction { steps, watches } => {
                    Some(run.transaction(&steps, &watches, context))
                }
                Proposal::ScriptLoad(body) => {
                    let loaded = run.node.engine().load_script(body);
                    Some(reply(
                        loaded.map_or_else(Reply::error, |sha| {
                            Reply::bulk(sha.to_string().as_bytes())
                        }),
                    ))
                }
                Proposal::ScriptFlush => {
                    run.node.engine().scripts().flush();
                    Some(reply(Reply::Ok))
                }
                Proposal::Settings => {
                    let (before, token_before) =
                        (limits_of(keyspace.limits()), keyspace.locks().token());
                    let changed = run.node.change_settings(&decoder.args);
                    let (after, token) = (limits_of(keyspace.limits()), keyspace.locks().token());
                    if before != after || token != token_before {
                        self.limit_changes
                            .insert((id.index, number), Change { before, after, token });
                    }
                    match &changed {
                        Ok(()) => self.shared.note_settings(&decoder.args, is_same_setting),
                        Err(error) => shared::warn_of_setting(decoder.args[0], error),
                    }
                    Some(reply(changed.map_or_else(Reply::error, |()| Reply::Ok)))
                }
                Proposal::User => {
                    let changed = self.applied.users.change(id.index, &decoder.args, node);
                    match &changed {
                        Ok(()) => self.shared.note_user(&decoder.args),
                        Err(error) => shared::warn_of_user(decoder.args[0], error),
                    }
                    Some(reply(changed.map_or_else(Reply::error, |()| Reply::Ok)))
                }
                Proposal::NewMember => {
                    // New ids begin with 2, because the founding node has id 1.
                    next_member = next_member.max(2) + 1;
                    Some(reply(Reply::Integer(next_member as i64 - 1)))
                }
                Proposal::Skip(index) => {
                    if !self.shared.was_left_out(index) {
                        self.applied_but_skipped = Some(index);
                    }
                    Some(reply(Reply::Ok))
                }
                // Handled above.
                Proposal::Ticket(..) => None,
                Proposal::RaiseTokens(by) => {
                    let locks = run.node.engine().keyspace().locks();
                    locks.raise_token(locks.token().saturating_add(by).min(TOKEN_MAX));
                    // Only a recovery proposes this, and entries may have been lost before it.
                    let reset = keyspace.reset_feeds(context, &run.host(false), run.effects);
                    reset.map_err(io::Error::other)?;
                    Some(reply(Reply::Ok))
                }
            };
            sequence = sequence.max(run.last_sequence);
            if matches!(outcome, Some(Outcome::Bounced(Bounce::Strayed | Bounce::Lacks))) {
                bounced = Some(Bounce::Moved);
            }
            if let Some(client) = run.client.take() {
                client.deliver(run.effects);
            }
            if run.answers {
                let outcome = outcome.unwrap_or_else(|| reply(Reply::Nil));
                if answers { &mut outcomes } else { &mut group.outcomes }.push(outcome);
            }
            if group.left == 1 {
                bounced = None;
            }
            group.left = group.left.saturating_sub(1);
            if group.left == 0 && group.is_awaited {
                // Before the new position is published, because `find_out` first waits for that and
                // then looks for the outcomes.
                self.tickets.note(group.number, id.index + 1, mem::take(&mut group).outcomes);
            }
        }
        drop(run);
        // Published only now, so that a read at this position sees the whole entry.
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
        if header.protocol < EXPIRY_RECORDS_SINCE {
            self.unrecorded_until = Some(floor);
        }
        if let Some(until) = self.unrecorded_until.filter(|_| tenure.is_none())
            && keyspace.has_due(until)
// A change feed must get each expiry, so beside one the keys wait for their records.
&& !keyspace.has_feeds()
            && !self.applied.has_source(node)
        {
            // A prepared transaction runs at the time of its prepare, and needs the keys of then.
            let until = self.applied.ledger().earliest(until);
            keyspace.expire_due(until, EXPIRE_PER_ENTRY, &mut self.effects);
        }
        if is_replay {
            self.effects.notices.clear();
            self.effects.garbage.clear();
            return Ok(outcomes);
        }
        self.node.deliver(&mut self.effects);
        if let Some(tenure) = tenure {
            tenure.pass_sequence(sequence);
            tenure.commit(records);
        }
        Ok(outcomes)
    }
}

impl StateMachine {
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
}

#[cfg(test)]
mod tests;
