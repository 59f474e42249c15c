//! Runs a batch at the leader, ahead of the log, and queues a record for each change.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use holdfast_blocking::Key;
use holdfast_commands::hash::expire::HSWEEP;
use holdfast_engine::command::Args;
use holdfast_engine::context::{Context, Touch};
use holdfast_engine::effects::{Effects, Notice};
use holdfast_engine::handler::{Command, Handler, ScriptName};
use holdfast_engine::host::{Host, Log};
use holdfast_engine::keyspace::{ANY_RECORD, Candidate};
use holdfast_engine::script::Sha;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::ENTRY_LEN_MAX;
use holdfast_raft::runtime::threads::{LongWork, run_copy};
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use crate::entry::action::{Action, Answer};
use crate::entry::batch::{self, DecodedBatch, Header, Item, Items, Proposal};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Outcome, REPLIES_LEN_MAX, Refusal, RetryReason};
use crate::entry::record::{Kind, Notes, Record, Tagged};
use crate::host::{Environment, EvictionGoal, Memory, Runner};
use crate::leader::multi::revocation;
use crate::machine::answers;
use crate::machine::prefetch::{PREFETCHED, prefetch_items};
use crate::machine::run::{GroupState, Run};
use crate::state::applied::Applied;
use crate::state::multi::ledger::Needs;
use crate::state::snapshot::Store;
use crate::state::tenure::{DeferredEffects, Running, Tenure};

const TOO_LARGE: CommandError = CommandError::known(
    "ERR the command changes more than an entry of the Raft log may hold (1 GiB); nothing was done",
);
const CRASHED: CommandError = CommandError::known(
    "ERR the command has met a bug at the leader, see its log; nothing was done",
);

/// Serves the waiters of keys that a command has made ready. Returns the keys that it leaves for later.
pub(crate) type Serve<'a> = &'a (dyn Fn(Vec<Key>) -> Vec<Key> + Sync);

/// A batch that has run. Nothing of it may leave this node yet.
#[derive(Debug, Default)]
pub(crate) struct SpeculativeResult {
    /// The outcomes of its first proposals. The others have not run.
    pub(crate) outcomes: Vec<Outcome>,
    /// The numbers of its records, each with the number of outcomes that are true if it is committed.
    pub(crate) records: SmallVec<(u64, usize), 2>,
    /// The bytes of its replies, with those of its sequence so far.
    pub(crate) replies_len: usize,
    /// The time of its calls that have changed data, which a restart would run again.
    pub(crate) replay_ns: u64,
    /// The last record that it may have seen, or that an earlier batch of its sequence waits for.
    pub(crate) seen: u64,
    /// The last record of any batch when it ended. The commit of a later one proves that this node has led after that.
    pub(crate) last: u64,
    /// A proposal whose change cannot be logged, and its error.
    pub(crate) fatal: Option<Box<(usize, CommandError)>>,
    /// The keys that it has made ready, and whose waiters are not served yet.
    pub(crate) ready: Vec<Key>,
}

/// The record of the running command, which has its place but not yet its notes.
#[derive(Default)]
struct Pending {
    sequence: u64,
    /// Whether the command needs a record for what it has read, which no later write may overtake.
    is_tracked: bool,
    record: Option<(u64, Vec<u8>)>,
    work: Vec<Box<dyn FnOnce() + Send>>,
    /// The reply of a command that is taken back.
    abandoned: Option<CommandError>,
}

/// The engine's log for one batch.
struct Recorder<'a> {
    applied: &'a Applied,
    tenure: &'a Tenure,
    batch: Running,
    pending: Mutex<Pending>,
}

impl Recorder<'_> {
    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock()
    }

    fn reserve(&self, kind: Kind, write: impl FnOnce(&mut Vec<u8>)) -> u64 {
        let mut pending = self.pending();
        let record = Record::encode(kind, pending.sequence, write);
        let number = self.tenure.reserve(self.batch);
        let earlier = pending.record.replace((number, record));
        assert!(earlier.is_none(), "Invariant: a command appends once each time it has locked");
        number
    }

    /// Completes the pending record. Returns its number, and `None` if it fits into no entry.
    fn fill(&self, notes: &Notes, mut held: Option<Box<DeferredEffects>>) -> Option<u64> {
        let mut pending = self.pending();
        let (number, mut record) = pending.record.take()?;
        if !notes.is_empty() {
            notes.put(&mut record);
        }
        if record.len() > ENTRY_LEN_MAX - 1024 {
            return None;
        }
        if !pending.work.is_empty() {
            held.get_or_insert_default().work = std::mem::take(&mut pending.work);
        }
        if let Some(tracked) = &notes.tracked {
            held.get_or_insert_default().tracked = Some(tracked.clone());
        }
        if self.tenure.fill(number, record, held) {
            self.applied.access.filled.notify_one();
        }
        Some(number)
    }

    fn has_record(&self) -> bool {
        self.pending().record.is_some()
    }
}

impl Log for Recorder<'_> {
    fn order(&self, context: &mut Context) {
        // A script that starts again may have removed expired keys.
        if self.has_record() {
            self.fill(&Notes::default(), None);
        }
        (context.now, context.sequence) = (self.tenure.now(), self.tenure.next_sequence());
        self.pending().sequence = context.sequence;
    }

    fn append(&self, write: &mut dyn FnMut(&mut Vec<u8>)) -> u64 {
        self.reserve(Kind::Calls, write)
    }

    fn note_unmarked(&self, number: u64) {
        self.tenure.note_unmarked(number);
    }

    fn note_unchanged(&self) {
        let is_tracked = self.pending().is_tracked;
        if is_tracked && !self.has_record() {
            self.reserve(Kind::Calls, |_| {});
        }
    }

    fn spoil(&self) {
        tracing::warn!(
            "a script has changed a large value, and then needed a key that it had not declared: this node \
             ends its term and loads its data again, and the script runs across groups. Declare all keys in \
             KEYS to avoid that"
        );
        self.tenure.mark_diverged();
    }

    fn abandon(&self, error: &CommandError) {
        // If the term has ended anyway, the command may run again at the next leader.
        if !self.tenure.is_closed() {
            tracing::warn!(
                "a script has exceeded a limit ({error}): to undo it, this node \
                 ends its term and loads its data again"
            );
            let reply = CommandError::new(format!("{error}; nothing was done"));
            self.pending().abandoned = Some(reply);
        }
        self.tenure.mark_diverged();
    }

    fn at_commit(&self, work: Box<dyn FnOnce() + Send>) {
        self.pending().work.push(work);
    }
}

/// A batch while it runs.
pub(crate) struct SpeculativeExecution<'a> {
    node: &'a Environment,
    snapshots: &'a Arc<Store>,
    log: Recorder<'a>,
    /// The ticket by which another node looks for the outcomes in the log.
    ticket: Option<u64>,
    effects: Effects,
    ran: SpeculativeResult,
    /// How many outcomes are in records.
    answered: usize,
    /// Whether it is the command of a waiter, and runs within another batch.
    is_waiter: bool,
}

impl<'a> SpeculativeExecution<'a> {
    pub(crate) fn new(
        (node, applied, snapshots): (&'a Environment, &'a Applied, &'a Arc<Store>),
        (tenure, batch): (&'a Tenure, Running),
        ticket: Option<u64>,
    ) -> Self {
        let log = Recorder { applied, tenure, batch, pending: Mutex::default() };
        let effects = Effects::new(node.wanted_events());
        Self {
            node,
            snapshots,
            log,
            ticket,
            effects,
            ran: SpeculativeResult::default(),
            answered: 0,
            is_waiter: false,
        }
    }

    /// Runs the command of a waiter.
    pub(crate) fn run_waiter(&mut self, batch: &DecodedBatch<'_>) {
        self.is_waiter = true;
        self.run(batch, &[], &|ready| ready);
    }

    /// Runs proposals in order, up to the first one that must be sent again. After each, `serve` gets its ready keys.
    ///
    /// Those at the places in `rejected` get their errors here, so that the log has them for a node that loses the reply.
    pub(crate) fn run(
        &mut self,
        batch: &DecodedBatch<'_>,
        rejected: &[(usize, CommandError)],
        serve: Serve<'_>,
    ) {
        self.ran.outcomes = Vec::with_capacity(batch.items.len());
        let ran = catch_unwind(AssertUnwindSafe(|| {
            run_copy(batch.len_bytes, || self.run_all(batch, rejected, serve));
        }));
        if ran.is_err() {
            tracing::error!(
                "a command has panicked: this node ends its term, and loads its data again"
            );
            self.give_up(CRASHED);
        }
    }

    /// Notes that the current proposal has changed data in a way that no record tells.
    fn give_up(&mut self, error: CommandError) {
        self.log.tenure.mark_diverged();
        let last = self.ran.records.last().map_or(0, |(_, outcomes)| *outcomes);
        self.ran.fatal = Some(Box::new((self.ran.outcomes.len().max(last), error)));
    }

    fn run_all(
        &mut self,
        batch: &DecodedBatch<'_>,
        rejected: &[(usize, CommandError)],
        serve: Serve<'_>,
    ) {
        let (node, applied, tenure) = (self.node, self.log.applied, self.log.tenure);
        let mut now_us = node.stopwatch_us();
        let seed = tenure.seed;
        let protocol = self.log.batch.protocol;
        let mut work = LongWork::new(now_us);
        let mut ticked_us = now_us;
        let mut rejected = rejected.iter().peekable();
        self.ran.replies_len = batch.sequence.as_ref().map_or(0, |state| state.replies_len);
        self.ran.seen = batch.sequence.as_ref().map_or(0, |state| state.seen);
        for (nth, item) in batch.items.iter().enumerate() {
            if nth.is_multiple_of(PREFETCHED) {
                prefetch_items(node.engine().keyspace(), &batch.items[nth..]);
            }
            work.go_on(now_us);
            if now_us > ticked_us + 1000 {
                ticked_us = now_us;
                applied.clock.now(node.monotonic_us()).map(|now| tenure.advance(now));
            }
            let instruction_limit = node.settings.instruction_limit();
            let header =
                Header { protocol, stamp: tenure.now(), lag_ms: None, seed, instruction_limit };
            // A client may have begun to track, and read a key that this proposal changes.
            self.effects.want(node.wanted_events());
            let mut notes = Notes::default();
            let row = item.row(node.engine().table());
            let rejection = rejected.next_if(|(place, _)| *place == nth);
            let refusal = rejection.map(|(_, error)| error.clone().into());
            let refusal = refusal.or_else(|| self.refusal(item, row));
            let changes = self.effects.changes;
            let outcome = refusal
                .unwrap_or_else(|| self.run_one(item, row, (header, &mut now_us), &mut notes));
            self.ran.replay_ns += std::mem::take(&mut self.effects.replay_ns);
            if let Outcome::Reply { took_us, .. } = &outcome
                && self.effects.changes > changes
                && row.is_some_and(|row| matches!(row.handler, Handler::Write(_)))
            {
                self.ran.replay_ns += took_us * 1000;
            }
            if tenure.has_diverged() {
                let abandoned = self.log.pending().abandoned.take();
                if let Some(error) = abandoned {
                    return self.give_up(error);
                }
            }
            self.ran.replies_len += outcome.weight();
            let is_last = matches!(outcome, Outcome::NotExecuted(_)) || tenure.is_closed();
            let ready = self.take_ready_keys();
            if !self.complete(outcome, &mut notes, batch) {
                return self.give_up(TOO_LARGE);
            }
            node.free_garbage(&mut self.effects);
            if !ready.is_empty() {
                self.ran.ready.extend(serve(ready));
                now_us = node.stopwatch_us();
            }
            if is_last {
                let last = self.ran.outcomes.last().cloned();
                if let Some(declined @ Outcome::NotExecuted(_)) = last {
                    // The later commands must not run either, so that a pipeline keeps its order.
                    self.ran.outcomes.resize(batch.items.len(), declined);
                }
                return;
            }
        }
    }

    /// The keys that the last command has made ready. With several groups they wait for the end of the batch.
    fn take_ready_keys(&mut self) -> Vec<Key> {
        let (mut ready, waiters) = (Vec::new(), &self.node.waiters);
        if waiters.any() && !self.node.engine().keyspace().group_rules().waiters_take_turns {
            self.effects.notices.retain(|notice| {
                waiters.add_ready_keys(notice, &mut ready);
                !matches!(notice, Notice::Ready(..) | Notice::ReadyDb(_))
            });
        }
        ready
    }

    /// The outcome of a proposal that must not run: it lacks its script, memory, or room for its reply.
    fn refusal(&mut self, item: &Item<'_>, row: Option<&Command>) -> Option<Outcome> {
        let engine = self.node.engine();
        if self.ran.replies_len > REPLIES_LEN_MAX
            && engine.keyspace().group_rules().limits_replies_len
        {
            return Some(Outcome::NotExecuted(RetryReason::NotRun));
        }
        // Admission could not know whether eviction would make room. Every member runs a phase, whatever its memory.
        if self.node.is_full()
            && !self.make_room(item.bytes.len())
            && !matches!(item.proposal, Proposal::Across { .. })
            && let Some(error) = item.out_of_memory(engine.table())
        {
            return Some(error.into());
        }
        (!engine.scripts().contains(&item.script_hash(row)?))
            .then_some(Outcome::NotExecuted(RetryReason::NeedsScript))
    }

    /// While memory is full, removes what has expired, trims feeds, and then evicts keys.
    /// Returns whether a command of `request_len` bytes that needs memory may run.
    pub(crate) fn make_room(&mut self, request_len: usize) -> bool {
        /// Keys or values that are swept between two looks at the memory.
        const STEP: usize = 16;
        let node = self.node;
        while node.is_full() && self.expire(STEP) + self.sweep(STEP) + self.trim_feeds() > 0 {
            self.effects.garbage.clear();
        }
        node.evict(EvictionGoal::Room { request_len }, &mut |candidate| self.evict(candidate))
    }

    /// Removes about `limit` expired keys at most, by records. Returns their number.
    pub(crate) fn expire(&mut self, limit: usize) -> usize {
        let (engine, applied) = (self.node.engine(), self.log.applied);
        if self.node.pause.is_active() || applied.has_source(self.node) {
            return 0;
        }
        // A prepared transaction runs at the time of its prepare, and needs the keys of then.
        let until = applied.ledger().earliest(self.now());
        let _sweep = engine.keyspace().begin_sweep();
        let mut count = 0;
        for place in engine.keyspace().due_shards(until) {
            while count < limit
                && let removed @ 1.. =
                    engine.expire_shard(place, until, &self.log, &mut self.effects)
            {
                count += removed;
                let held = self.held();
                self.log.fill(&Notes::default(), held);
            }
        }
        count
    }

    /// Removes the expired fields and members of up to `limit` values. Returns how many had any.
    fn sweep(&mut self, limit: usize) -> usize {
        let (engine, row) = (self.node.engine(), &HSWEEP);
        if self.node.pause.is_active() || self.log.applied.has_source(self.node) {
            return 0;
        }
        let due = engine.keyspace().hashes_to_sweep(self.now(), limit);
        let has_swept = |(db, key): &&(DbIndex, Vec<u8>)| {
            self.free_memory(*db, key, |context, host, effects| {
                let swept = engine.run(row, &[row.name.as_bytes(), key], context, host, effects);
                matches!(swept.reply, Reply::Integer(1..))
            })
        };
        due.iter().filter(has_swept).count()
    }

    /// Removes some entries of each oversized feed. Returns how many feeds have shrunk.
    fn trim_feeds(&mut self) -> usize {
        let keyspace = self.node.engine().keyspace();
        if self.node.pause.is_active() || !keyspace.has_feeds() {
            return 0;
        }
        let feeds =
            self.node.ask(Runner::ThisNode, |host| keyspace.oversized_feeds(host.feeds_len_max()));
        let trimmed = feeds.iter().filter(|feed| {
            self.free_memory(feed.place.db, &feed.key, |context, host, effects| {
                keyspace.trim_feed(feed, context, host, effects)
            })
        });
        trimmed.count()
    }

    pub(crate) fn evict(&mut self, candidate: &Candidate) -> bool {
        let engine = self.node.engine();
        self.free_memory(candidate.db, &candidate.key, |context, host, effects| {
            engine.evict(candidate, context, host, effects)
        })
    }

    /// Lets `remove` change a key by a record, unless a transaction has locked it. Returns whether it has.
    fn free_memory(
        &mut self,
        db: DbIndex,
        key: &[u8],
        remove: impl FnOnce(Context, &dyn Host, &mut Effects) -> bool,
    ) -> bool {
        let engine = self.node.engine();
        let mut needs = Needs::default();
        needs.add_key(key, &engine.keyspace().colocation());
        if self.log.applied.ledger().holds_up(&needs) {
            return false;
        }
        let is_removed = self.change(db, remove);
        // The memory is freed at once, because more keys would be evicted meanwhile.
        self.effects.garbage.clear();
        is_removed
    }

    /// Lets `work` make one record for which no client has asked.
    pub(super) fn change<T>(
        &mut self,
        db: DbIndex,
        work: impl FnOnce(Context, &dyn Host, &mut Effects) -> T,
    ) -> T {
        let tenure = self.log.tenure;
        let protocol = self.log.batch.protocol;
        let context = Context { touch: Touch::No, protocol, ..Context::in_db(db, tenure.now()) };
        let (header, log) = (Header::at(context.now), (tenure, &self.log as _));
        let result = Run::ahead(self.node, header, log, &mut self.effects)
            .with_host(false, |host, effects| work(context, host, effects));
        let held = self.held();
        self.log.fill(&Notes::default(), held);
        result
    }

    fn run_one(
        &mut self,
        item: &Item<'_>,
        row: Option<&'static Command>,
        (header, now_us): (Header, &mut u64),
        notes: &mut Notes,
    ) -> Outcome {
        let (node, log, args) = (self.node, &self.log, &item.args[..]);
        let (applied, tenure, engine) = (log.applied, log.tenure, node.engine());
        let mut run = Run::ahead(node, header, (tenure, log), &mut self.effects);
        (run.seen, run.rules, run.ended_us) = (item.seen, item.rules, *now_us);
        run.note_sender(item.sender);
        if let Some(reason) = run.bounce(applied, &item.proposal, (item.db, args)) {
            return Outcome::NotExecuted(reason);
        }
        if let Proposal::Across { action, steps, .. } = &item.proposal
            && let Err(error) = revocation::check(&run, action, steps)
        {
            return Answer::Stepped { kept: Reply::error(error).into() }.into();
        }
        let context = run.context(item.db, item.touch, tenure.next_sequence());
        let row = row.filter(|row| run.can_run(row, args));
        let new_script = |row: &Command, args: Args<'_>| {
            let has_text =
                matches!((row.handler, row.script), (Handler::Script(_), ScriptName::Text));
            let sha = Sha::of(args.get(1).filter(|_| has_text)?);
            (!engine.scripts().contains(&sha)).then(|| (sha, Bytes::copy_from_slice(args[1])))
        };
        let script = match &item.proposal {
            Proposal::Transaction { steps, .. } => {
                steps.iter().find_map(|of| new_script(engine.table().row_of(&of.1)?, &of.1))
            }
            Proposal::Command | Proposal::Once(_) => row.and_then(|row| new_script(row, args)),
            _ => None,
        };

        let token = engine.keyspace().locks().token();
        let is_phase = matches!(item.proposal, Proposal::Across { .. });
        let is_tracked = item.sender.is_some_and(|sender| sender.reads_tracked);
        if is_tracked {
            log.pending().is_tracked = true;
        }
        let outcome = match &item.proposal {
            Proposal::Command => run.plain_command(row, args, context),
            Proposal::Transaction { steps, watches } => {
                Some(run.transaction(steps, watches, context))
            }
            &Proposal::Once((client, number)) => {
                // DeferredEffects until the record has its place, so that all members see tags in one order.
                let mut once = applied
                    .try_once()
                    .unwrap_or_else(|| engine.keyspace().stalls().wait(|| applied.once()));
                let outcome = run.once(&mut once, (client, number), args, context);
                if let Outcome::Reply { reply, .. } = &outcome {
                    let (client, reply) = (Bytes::copy_from_slice(client), reply.clone());
                    let used = (context.sequence, context.now);
                    notes.once = Some(Tagged { client, number, used, reply });
                }
                if !log.has_record() && notes.once.is_some() {
                    log.pending().sequence = context.sequence;
                    log.reserve(Kind::Calls, |_| {});
                }
                Some(outcome)
            }
            Proposal::Across { action, steps, watches } => {
                log.pending().sequence = context.sequence;
                let mut items = Items::default();
                items.append(item.bytes, item.seen);
                let phase = batch::encode(header, std::iter::once(&items));
                tenure.note_unmarked(log.reserve(Kind::Phase, |out| out.extend(&phase)));
                // Every member runs it, and must get the same answers from its host.
                run.log = None;
                let (once, snapshots) = (&mut *applied.once(), self.snapshots);
                let (directory, sender) = (None, item.sender);
                let state = GroupState { applied, once, directory, snapshots, sender };
                run.act(state, action, (steps, watches), context).ok()
            }
            _ => Some(Outcome::NotExecuted(RetryReason::NotRun)),
        };
        *now_us = run.ended_us;
        if is_tracked {
            log.pending().is_tracked = false;
        }
        if let Some(Outcome::NotExecuted(why @ (RetryReason::Strayed | RetryReason::Lacks))) =
            outcome
            && !is_phase
        {
            // The tokens that it has drawn are not taken back, so the other members must pass them too.
            if let Some(token) = Some(engine.keyspace().locks().token()).filter(|now| *now > token)
            {
                log.fill(&Notes::default(), None);
                let items = Action::Adjust { limits: Vec::new(), token }.items();
                let phase = batch::encode(header, std::iter::once(&items));
                log.reserve(Kind::Phase, |out| out.extend(&phase));
            }
            return Outcome::NotExecuted(why);
        }
        self.ran.seen = self.ran.seen.max(run.last_record);
        notes.tracked = run.take_tracked();
        let script = script.and_then(|(sha, body)| Some((engine.scripts().find(&sha)?, body)));
        let has_reads = notes.tracked.as_ref().is_some_and(|of| !of.commands.is_empty());
        // What a reply has treated as expired must be expired for the next leader, too.
        if !log.has_record() && (has_reads || run.is_overdue || script.is_some()) {
            log.reserve(Kind::Calls, |_| {});
            applied.count_unchanged_waits(1);
        }
        if let Some((script, body)) = script {
            script.record.store(tenure.appended(), Relaxed);
            notes.script = Some(body);
        }
        outcome.unwrap_or_else(|| CommandError::from(Refusal::Unknown).into())
    }

    /// Takes what must wait for the commit out of the effects. Clients that wait for keys are woken at
    /// once: their own replies wait like any other.
    fn held(&mut self) -> Option<Box<DeferredEffects>> {
        if self.effects.notices.is_empty() {
            return None;
        }
        let wakes = |of: &Notice| matches!(of, Notice::Ready(..) | Notice::ReadyDb(_));
        let notices: Vec<_> =
            self.effects.notices.extract_if(.., |notice| !wakes(notice)).collect();
        (!notices.is_empty())
            .then(|| Box::new(DeferredEffects { notices, ..DeferredEffects::default() }))
    }

    /// Keeps an outcome, and completes its record if it has one. Returns whether that fits into the log.
    fn complete(&mut self, outcome: Outcome, notes: &mut Notes, batch: &DecodedBatch<'_>) -> bool {
        self.ran.outcomes.push(outcome);
        if !self.log.has_record() {
            return true;
        }
        let (outcomes, logged) = (&self.ran.outcomes, self.answered);
        // A lone command that waits keeps its ticket for its reply. It may simply run again.
        let is_first = batch.sequence.as_ref().is_none_or(|state| state.position == 0);
        let waits_on = is_first && matches!(outcomes[..], [Outcome::Wait(_)]);
        notes.answers = self
            .ticket
            .filter(|_| !waits_on)
            .map(|ticket| answers::of_record(ticket, batch, outcomes, logged));
        self.answered = self.ran.outcomes.len();
        let held = self.held();
        let Some(number) = self.log.fill(notes, held) else {
            self.ran.outcomes.pop();
            return false;
        };
        self.ran.records.push((number, self.answered));
        true
    }

    /// Appends a record that `write` encodes. To be called while the shards that it is about are locked.
    pub(crate) fn append(&self, kind: Kind, write: impl FnOnce(&mut Vec<u8>)) {
        self.log.reserve(kind, write);
        self.log.fill(&Notes::default(), None);
    }

    /// The time of commands.
    pub(crate) fn now(&self) -> ClockMillis {
        self.log.tenure.now()
    }

    /// Whether the batch has changed nothing, and its replies show only what its commands have looked at.
    fn has_only_looked(&self) -> bool {
        self.ran.records.is_empty()
            && self.ran.fatal.is_none()
            && self.ran.outcomes.iter().all(Outcome::is_over)
            // A refusal for lack of memory may be due to any record.
            && self.node.memory() < Memory::Exhausted
    }

    /// Ends the batch.
    pub(crate) fn end(&mut self) -> SpeculativeResult {
        let Recorder { applied, tenure, batch, .. } = self.log;
        self.ran.seen =
            tenure.seen_by(if self.has_only_looked() { self.ran.seen } else { ANY_RECORD });
        self.ran.last = tenure.appended();
        tenure.note_replay(self.ran.replay_ns);
        let has_records = tenure.finish(batch);
        // A waiter's record shares the entry of the batch that has served it.
        if !self.is_waiter && has_records {
            applied.access.filled.notify_one();
        }
        for notice in &self.effects.notices {
            if matches!(notice, Notice::Ready(..) | Notice::ReadyDb(_)) {
                self.node.waiters.add_ready_keys(notice, &mut self.ran.ready);
            }
        }
        self.effects.notices.clear();
        self.node.deliver(&mut self.effects);
        std::mem::take(&mut self.ran)
    }
}
