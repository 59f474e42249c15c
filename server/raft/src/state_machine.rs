//! Applies log entries to the engine, in log order and in the same way on every node.
//!
//! Whatever may differ between replicas must not decide anything here. Time, seed and the limit on
//! scripts come with the entry, proposals are counted, and the host reveals nothing about its node.
//! A read-only command is skipped on nodes where nobody waits for its reply.

mod across;
mod prefetch;
mod split;
mod storage;

use std::io;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::command::Args;
use holdfast_engine::context::{Context, Touch};
use holdfast_engine::effects::Effects;
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::keyspace::locks::TOKEN_MAX;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::{DbIndex, UnixMillis};
use holdfast_engine::transaction::Step;
use holdfast_engine::{CommandError, Reply};
use openraft::EntryPayload;

use super::applied::Applied;
use super::batch::{self, Decoder, Header, Proposal, Seen, Sender, Tag};
use super::groups::directory::Directory;
use super::held::Guard;
use super::once::{self, Once};
use super::outcome::Outcome;
use super::shared::{self, Shared};
use super::snapshot::{SnapshotFile, Store};
use super::surroundings::{Replica, Surroundings, TrackedClient};
use super::threads::{LongWork, run_copy};
use super::tickets::{Ticket, Tickets};
use super::types::{Entry, LogId, NodeId, SnapshotMeta, StoredMembership};
use super::versions::OURS;
use prefetch::{PREFETCHED, prefetch};

/// Maximum number of keys removed after an entry that advanced the time. This keeps expired keys
/// from piling up.
const EXPIRE_PER_ENTRY: usize = 64;

/// The replicated state: the node's engine and the position in the log.
pub struct StateMachine {
    pub(super) node: Arc<dyn Surroundings>,
    pub(super) applied: Arc<Applied>,
    snapshots: Arc<Store>,
    /// Stands for the snapshot of a new group until it has one, because openraft needs one to start.
    first_snapshot: Option<(SnapshotMeta, SnapshotFile)>,
    once: Once,
    pub(super) shared: Shared,
    tickets: Arc<Tickets>,
    effects: Effects,
    /// The entries that are being applied in a row.
    work: LongWork,
    /// Asked before each entry. `None` in simulations, where nothing ends the process.
    pub(super) guard: Option<Guard>,
    /// An entry that this state machine has applied, although the cluster skips it.
    pub(super) applied_but_skipped: Option<u64>,
    /// The newest version of entries that it can apply.
    newest: u8,
    /// Where a split puts the new replica, and the id of this node.
    pub(super) directory: Option<(Arc<Directory>, NodeId)>,
}

impl std::fmt::Debug for StateMachine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateMachine").finish_non_exhaustive()
    }
}

/// What the proposals of one entry share while they are applied.
struct Run<'a> {
    node: &'a dyn Surroundings,
    header: Header,
    now: UnixMillis,
    /// Whether somebody waits for the outcome of the current proposal.
    answers: bool,
    /// Whether this node counts the calls of the entry, as the leader that proposed it.
    counts_calls: bool,
    /// When the last proposal ended, which is when the next one begins.
    ended_us: u64,
    /// What the leader saw when it proposed the current proposal.
    seen: Seen,
    /// The ACL rules that limit its scripts.
    rules: Option<&'a [u8]>,
    /// Set if it comes from the server that the cluster replicates.
    source: Option<SourceTime>,
    /// Its client, if that uses tracking and is connected to this node.
    client: Option<Arc<dyn TrackedClient + 'a>>,
    effects: &'a mut Effects,
}

/// What the actions of one of several groups need besides the engine.
struct GroupState<'a> {
    applied: &'a Applied,
    once: &'a mut Once,
    directory: Option<&'a (Arc<Directory>, NodeId)>,
    snapshots: &'a Arc<Store>,
    sender: Option<Sender>,
}

const FIXED_SETTING: CommandError =
    CommandError::known("ERR this setting cannot be changed in a cluster of several Raft groups");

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
    pub fn new(node: Arc<dyn Surroundings>, applied: Arc<Applied>, snapshots: Arc<Store>) -> Self {
        let effects = Effects::new(node.wanted_events());
        let (once, shared) = (Once::default(), Shared::default());
        let (guard, applied_but_skipped) = (None, None);
        let tickets = Arc::default();
        let newest = OURS.newest;
        Self {
            work: LongWork::new(node.monotonic_us()),
            node,
            applied,
            snapshots,
            once,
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
    pub(super) fn speaking(self, newest: u8) -> Self {
        Self { newest, ..self }
    }

    /// The version of an entry, if it is too new for this release.
    pub(super) fn too_new(&self, entry: &Entry) -> Option<u8> {
        let EntryPayload::Normal(batch) = &entry.payload else { return None };
        batch::protocol_of(&batch.0).filter(|version| *version > self.newest)
    }

    /// Tells `tickets` the outcomes of this node's proposals.
    #[must_use]
    pub(super) fn telling(self, tickets: Arc<Tickets>) -> Self {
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
        let (mut sequence, mut next_member) = self.applied.numbers();
        let before = self.applied.now();
        let now = before.max(header.stamp);
        self.effects.want(self.node.wanted_events());
        let ended_us = self.node.monotonic_us();
        let effects = &mut self.effects;
        let seen = Seen::default();
        let (node, rules) = (&*self.node, None);
        let client = None;
        let counts_calls = answers;
        let mut run = Run {
            node,
            header,
            now,
            answers,
            counts_calls,
            ended_us,
            seen,
            rules,
            source: None,
            client,
            effects,
        };
        let mut group = Group::default();
        self.applied.is_proposer.store(answers, Relaxed);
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
            run.client = decoder.sender.and_then(|sender| node.tracked_client(sender));
            if run.client.is_some() {
                // These are not the client's changes.
                node.deliver(run.effects);
            }
            let context = run.context(decoder.db, decoder.touch, sequence);
            if keyspace.is_partial() {
                self.once.is_partial = true;
                bounced = bounced.or_else(|| run.bounce(&self.applied, &item, &decoder.args));
            }
            let outcome = match item {
                Proposal::Command | Proposal::Once(_) | Proposal::Transaction { .. }
                    if bounced.is_some() =>
                {
                    bounced.map(Outcome::Bounced)
                }
                Proposal::Across { action, steps, watches } => {
                    let (applied, once, directory) =
                        (&*self.applied, &mut self.once, self.directory.as_ref());
                    let (snapshots, sender) = (&self.snapshots, decoder.sender);
                    let state = GroupState { applied, once, directory, snapshots, sender };
                    Some(run.across(state, action, (&steps, &watches), context)?)
                }
                Proposal::Settings if run.fixes_any(&decoder.args) => Some(FIXED_SETTING.into()),
                Proposal::Command => run.command(&decoder.args, context),
                Proposal::Once((client, number)) => {
                    Some(run.once(&mut self.once, (client, number), &decoder.args, context))
                }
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
                    let changed = run.node.change_settings(&decoder.args);
                    match &changed {
                        Ok(()) => self.shared.note_settings(&decoder.args, |one, other| {
                            node.is_same_setting(one, other)
                        }),
                        Err(error) => shared::warn_of_setting(decoder.args[0], error),
                    }
                    Some(reply(changed.map_or_else(Reply::error, |()| Reply::Ok)))
                }
                Proposal::User => {
                    let changed = run.node.change_user(&decoder.args);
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
                    Some(reply(Reply::Ok))
                }
            };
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
            place.sequence = sequence;
            place.next_member = next_member;
            place.protocol = place.protocol.max(header.protocol);
            place.last = Some(id);
        });
        if now > before && !self.node.has_source() {
            // A prepared transaction runs at the time of its prepare, and needs the keys of then.
            let now = if keyspace.is_partial() { self.applied.ledger().earliest(now) } else { now };
            if keyspace.has_due(now) {
                keyspace.expire_due(now, EXPIRE_PER_ENTRY, &mut self.effects);
            }
        }
        self.node.deliver(&mut self.effects);
        Ok(outcomes)
    }
}

impl StateMachine {
    /// Applies an entry. Returns the outcomes of its proposals only if `answers` is set.
    pub(super) fn apply_entry(&mut self, entry: Entry, answers: bool) -> io::Result<Vec<Outcome>> {
        let id = entry.log_id;
        match entry.payload {
            EntryPayload::Normal(batch) => {
                let len = batch.0.len();
                return run_copy(len, || self.apply_batch(&batch.0, id, answers));
            }
            EntryPayload::Blank => {
                self.applied.move_on(self.node.monotonic_us(), |place| place.last = Some(id));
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

fn reply(reply: Reply) -> Outcome {
    Outcome::Reply { reply, hits: 0, misses: 0, took_us: 0 }
}

impl<'a> Run<'a> {
    /// The row that runs these arguments. A command that came with a later version of the protocol
    /// than the entry has does not exist here, as it does not on members of the last release.
    fn row_of(&self, args: Args<'_>) -> Option<&'static Command> {
        let row = self.node.engine().table().row_of(args)?;
        (row.accepts(args.len()) && row.protocol <= self.header.protocol).then_some(row)
    }

    fn context(&self, db: DbIndex, touch: Touch, sequence: u64) -> Context {
        let mut seed = self.header.seed ^ sequence.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        seed = (seed ^ (seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let (seed, protocol) = (seed ^ (seed >> 27), self.header.protocol);
        Context { db, now: self.now, seed, sequence, touch, protocol }
    }

    /// The context in which these commands run: that of the entry, unless they are the source's.
    fn context_for(&self, steps: &[Step<'_>], context: Context) -> Context {
        let Some(source) = self.source else { return context };
        Context { now: self.node.engine().time_for(steps, source, context), ..context }
    }

    fn host(&self, counts_receivers: bool) -> Replica<'a> {
        let instruction_limit = self.header.instruction_limit;
        let (node, seen, rules, counts_calls) =
            (self.node, self.seen, self.rules, self.counts_calls);
        Replica {
            node,
            instruction_limit,
            offered_at: AtomicU64::new(0),
            counts_receivers,
            counts_calls,
            seen,
            rules,
            client: self.client.clone(),
        }
    }

    /// Microseconds since a proposal began. Reads the clock only if somebody waits for the outcome.
    fn took_since(&mut self, began_us: u64) -> u64 {
        if self.answers {
            self.ended_us = self.node.monotonic_us();
        }
        self.ended_us.saturating_sub(began_us)
    }

    fn command(&mut self, args: Args<'_>, context: Context) -> Option<Outcome> {
        let Some(row) = self.row_of(args) else {
            return Some(reply(Reply::error(CommandError::new(format!(
                "ERR not every member of the cluster knows the command '{}': upgrade all to one \
                 release",
                String::from_utf8_lossy(args[0])
            )))));
        };
        if matches!(row.handler, Handler::Read(_)) && !self.answers {
            return None;
        }
        if usize::from(context.db.0) >= usize::from(self.node.engine().keyspace().databases()) {
            return Some(reply(Reply::error(CommandError::DB_OUT_OF_RANGE)));
        }
        if let Some(client) = &self.client {
            client.runs(args);
        }
        let host = self.host(!matches!(row.handler, Handler::Script(_)));
        let began_us = self.ended_us;
        let context = self.context_for(&[Step { row, args, db: context.db }], context);
        let outcome = self.node.engine().run(row, args, context, &host, self.effects);
        let took_us = self.took_since(began_us);
        if let Some(wait) = self.effects.wait.take() {
            return Some(Outcome::Wait(wait));
        }
        let (hits, misses) = (outcome.lookups.hits, outcome.lookups.misses);
        Some(Outcome::Reply { reply: outcome.reply, hits, misses, took_us })
    }

    /// Runs a command of RAFT.ONCE, unless it ran before.
    fn once(
        &mut self,
        once: &mut Once,
        (client, number): Tag<'_>,
        args: Args<'_>,
        context: Context,
    ) -> Outcome {
        let used = (context.sequence, context.now);
        if let once::Seen::Answered(told) = once.look(client, number, used.0, used.1) {
            return reply(told);
        }
        let answers = std::mem::replace(&mut self.answers, true);
        let outcome = self.command(args, context);
        self.answers = answers;
        let outcome = match outcome {
            Some(done @ Outcome::Reply { .. }) => done,
            _ => reply(Reply::Nil),
        };
        if let Outcome::Reply { reply, .. } = &outcome {
            once.note(client, number, reply, used);
        }
        outcome
    }

    fn transaction(
        &mut self,
        steps: &[(DbIndex, Vec<&[u8]>)],
        watches: &[holdfast_engine::transaction::Watch],
        context: Context,
    ) -> Outcome {
        let rows: Option<Vec<Step<'_>>> = steps
            .iter()
            .map(|(db, args)| Some(Step { row: self.row_of(args)?, args, db: *db }))
            .collect();
        let Some(rows) = rows else {
            return reply(Reply::error(CommandError::known(
                "ERR not every member of the cluster knows all commands of the transaction: upgrade \
                 all to one release",
            )));
        };
        if let Some(client) = &self.client {
            steps.iter().for_each(|(_, args)| client.runs(args));
        }
        let host = self.host(false);
        let began_us = self.ended_us;
        let context = self.context_for(&rows, context);
        let done = self.node.engine().transaction(&rows, watches, context, &host, self.effects);
        self.effects.wait = None;
        let took_us = self.took_since(began_us);
        match done {
            Ok(outcomes) => Outcome::Transaction(
                outcomes.map(|outcomes| (outcomes.into_iter().collect(), took_us)),
            ),
            Err(error) => reply(Reply::error(error)),
        }
    }
}

#[cfg(test)]
mod tests;
