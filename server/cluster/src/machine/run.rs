//! Runs one proposal on the engine: ahead of the log at the leader, or on every member at its commit.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use holdfast_engine::command::Args;
use holdfast_engine::context::{Context, Touch};
use holdfast_engine::effects::{Effects, Straying};
use holdfast_engine::engine::CommandOutcome;
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::host::{Host, Log};
use holdfast_engine::keyspace::Lookups;
use holdfast_engine::popped::is_pop;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::transaction::Step;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::types::NodeId;
use parking_lot::Mutex;

use super::command_host::{CommandHost, Leading};

use crate::entry::batch::{Header, Seen, Sender, Tag};
use crate::entry::outcome::{Outcome, RetryReason};
use crate::entry::record::Tracked;
use crate::entry::{delivery, first_release};
use crate::host::{Environment, Runner, TrackedClient};
use crate::state::applied::Applied;
use crate::state::multi::directory::Directory;
use crate::state::once::{self, First, Once};
use crate::state::snapshot::Store;
use crate::state::tenure::Tenure;

pub(crate) const UNKNOWN: CommandError = CommandError::known(
    "ERR not every member of the cluster knows all parts of the transaction: upgrade all to one \
     release",
);

/// Stands in for a tracking client at the leader. Its node learns from the record what it has read.
struct Collector(Mutex<Tracked>);

impl TrackedClient for Collector {
    fn runs(&self, args: &[&[u8]]) {
        let mut tracked = self.0.lock();
        if tracked.reads_tracked {
            tracked.commands.push(args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect());
        }
    }

    fn deliver(&self, _: &mut Effects) {}
}

/// What proposals share while they run.
pub(crate) struct Run<'a> {
    pub(crate) node: &'a Environment,
    pub(crate) header: Header,
    pub(crate) now: ClockMillis,
    /// Whether somebody waits for the outcome of the current proposal.
    pub(crate) answers: bool,
    /// Whether this node counts the calls of the entry, as the leader that proposed it.
    pub(crate) counts_calls: bool,
    /// When the last proposal ended, which is when the next one begins.
    pub(crate) ended_us: u64,
    /// What the leader saw when it proposed the current proposal.
    pub(crate) seen: Seen,
    /// The ACL rules that limit its scripts.
    pub(crate) rules: Option<&'a [u8]>,
    /// Set if it comes from the server that the cluster replicates.
    pub(crate) source: Option<SourceTime>,
    /// Its client, if that uses tracking and is connected to this node.
    pub(crate) client: Option<Arc<dyn TrackedClient + 'a>>,
    pub(crate) effects: &'a mut Effects,
    /// Set at a leader that runs it ahead of the log.
    tenure: Option<&'a Tenure>,
    /// Takes its changes there, unless every member runs it.
    pub(crate) log: Option<&'a dyn Log>,
    collector: Option<Arc<Collector>>,
    /// Whether its effects have been delivered before.
    pub(crate) is_silent: bool,
    /// Whether a command has met something that is due, or has checked a token while the leader may have a lease.
    /// It then gets a record even if it has changed nothing, and so a majority confirms it.
    pub(crate) is_overdue: bool,
    /// The last record that its commands may have seen.
    pub(crate) last_record: u64,
    /// Later proposals must have greater sequence numbers than this.
    pub(crate) last_sequence: u64,
    /// Whether the last end of a program has found it over already.
    pub(crate) is_end_repeated: bool,
}

/// What the actions of one of several groups need besides the engine.
pub(crate) struct GroupState<'a> {
    pub(crate) applied: &'a Applied,
    pub(crate) once: &'a mut Once,
    pub(crate) directory: Option<&'a (Arc<Directory>, NodeId)>,
    pub(crate) snapshots: &'a Arc<Store>,
    pub(crate) sender: Option<Sender>,
}

impl GroupState<'_> {
    /// Tells the node that its map may have changed.
    pub(crate) fn announce(&self) {
        self.directory.inspect(|(directory, _)| directory.announce());
    }
}

pub(crate) fn reply(reply: Reply) -> Outcome {
    Outcome::Reply { reply, hits: 0, misses: 0, took_us: 0 }
}

impl<'a> Run<'a> {
    /// For a member that applies an entry with this header. Nobody waits for the outcomes.
    pub(crate) fn new(node: &'a Environment, header: Header, effects: &'a mut Effects) -> Self {
        Self {
            node,
            header,
            now: header.stamp,
            answers: false,
            counts_calls: false,
            ended_us: 0,
            seen: Seen::default(),
            rules: None,
            source: None,
            client: None,
            effects,
            tenure: None,
            log: None,
            collector: None,
            is_silent: false,
            is_overdue: false,
            last_record: 0,
            last_sequence: 0,
            is_end_repeated: false,
        }
    }

    /// For a leader that runs proposals ahead of its log.
    pub(crate) fn ahead(
        node: &'a Environment,
        header: Header,
        (tenure, log): (&'a Tenure, &'a dyn Log),
        effects: &'a mut Effects,
    ) -> Self {
        let (tenure, log) = (Some(tenure), Some(log));
        Self { tenure, log, answers: true, counts_calls: true, ..Self::new(node, header, effects) }
    }

    /// Sets whose proposal comes next, if its client uses tracking.
    pub(crate) fn note_sender(&mut self, sender: Option<Sender>) {
        (self.client, self.collector) = (None, None);
        let Some(sender) = sender.filter(|_| !self.is_silent) else { return };
        if self.tenure.is_some() {
            let Sender { node, client, reads_tracked } = sender;
            let tracked = Tracked { node, client, reads_tracked, commands: Vec::new() };
            let collector = Arc::new(Collector(Mutex::new(tracked)));
            (self.client, self.collector) = (Some(Arc::clone(&collector) as _), Some(collector));
        } else if let Some(client) = self.node.tracked_client(sender) {
            // These are not the client's changes.
            self.node.deliver(self.effects);
            self.client = Some(client);
        }
    }

    /// The tracking client of the proposal that has run ahead, with what it has read.
    pub(crate) fn take_tracked(&mut self) -> Option<Tracked> {
        let collector = self.collector.take()?;
        Some(collector.0.lock().clone())
    }

    /// Lets `work` run commands with the host that fits the place where they run.
    pub(crate) fn with_host<T>(
        &mut self,
        counts_receivers: bool,
        work: impl FnOnce(&dyn Host, &mut Effects) -> T,
    ) -> T {
        let host = self.host(counts_receivers);
        let (Some(tenure), Some(log)) = (self.tenure, self.log) else {
            return work(&host, self.effects);
        };
        self.node.ask(Runner::ThisNode, |server| {
            let leading = Some(Leading { server, log, tenure });
            work(&CommandHost { leading, ..host }, self.effects)
        })
    }

    /// The row that runs these arguments. A command that came with a later version of the protocol
    /// than the entry has does not exist here, as it does not on members of the last release.
    pub(crate) fn row_of(&self, args: Args<'_>) -> Option<&'static Command> {
        self.node.engine().table().row_of(args).filter(|row| self.can_run(row, args))
    }

    pub(crate) fn can_run(&self, row: &Command, args: Args<'_>) -> bool {
        row.accepts(args.len()) && row.exists_in(self.header.protocol)
    }

    /// Bounces an action that was planned before a split or a merge.
    pub(crate) fn check_slots(&self, slots: SlotRange) -> Result<(), Outcome> {
        let is_current = !slots.is_empty() && slots == self.node.engine().keyspace().slots();
        if is_current { Ok(()) } else { Err(Outcome::NotExecuted(RetryReason::Moved)) }
    }

    /// Only an altered backup names a database that does not exist.
    pub(crate) fn check_databases(
        &self,
        mut named: impl Iterator<Item = DbIndex>,
    ) -> Result<(), CommandError> {
        let count = self.node.engine().keyspace().databases();
        if named.all(|db| db.0 < count) { Ok(()) } else { Err(UNKNOWN) }
    }

    /// Fails for a command that the release which wrote the entry has refused.
    fn admit(&self, args: Args<'_>) -> Result<(), CommandError> {
        if first_release::has_written(self.header.instruction_limit) {
            first_release::admit(args)
        } else {
            Ok(())
        }
    }

    pub(crate) fn context(&self, db: DbIndex, touch: Touch, sequence: u64) -> Context {
        let mut seed = self.header.seed ^ sequence.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        seed = (seed ^ (seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let (seed, protocol) = (seed ^ (seed >> 27), self.header.protocol);
        Context { db, now: self.now, seed, sequence, touch, protocol }
    }

    /// The context in which these commands run: that of the entry, unless they are the source's.
    pub(crate) fn context_for(&self, steps: &[Step<'_>], context: Context) -> Context {
        let Some(source) = self.source else { return context };
        Context { now: self.node.engine().time_for(steps, source, context), ..context }
    }

    pub(crate) fn host(&self, counts_receivers: bool) -> CommandHost<'a> {
        let instruction_limit = self.header.instruction_limit;
        let (node, seen, rules, counts_calls) =
            (self.node, self.seen, self.rules, self.counts_calls);
        CommandHost {
            node,
            instruction_limit,
            offered_at: AtomicU64::new(0),
            counts_receivers,
            counts_calls,
            seen,
            rules,
            client: self.client.clone(),
            leading: None,
            lease_floor: None,
        }
    }

    /// Microseconds since a proposal began. Reads the clock only if somebody waits for the outcome.
    pub(crate) fn took_since(&mut self, began_us: u64) -> u64 {
        if self.answers {
            self.ended_us = self.node.stopwatch_us();
        }
        self.ended_us.saturating_sub(began_us)
    }

    /// Lets `work` run these steps. `None` if a script among them strays: then nothing is logged.
    fn confined<T>(&mut self, steps: &[Step<'_>], work: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let engine = self.node.engine();
        if !engine.keyspace().is_partial() || !self.header.rules().commands_reach_other_groups {
            return Some(work(self));
        }
        if self.log.is_some() && steps.iter().any(|of| engine.has_strayed(of.row, of.args)) {
            return None;
        }
        self.effects.straying = Straying::Allowed;
        let done = work(self);
        (std::mem::take(&mut self.effects.straying) != Straying::Happened).then_some(done)
    }

    /// The outcome of steps that [`Self::confined`] has stopped.
    fn undone(&self, steps: &[Step<'_>]) -> Outcome {
        let has_strayed = steps.iter().any(|of| self.node.engine().has_strayed(of.row, of.args));
        Outcome::NotExecuted(if has_strayed { RetryReason::Strayed } else { RetryReason::Lacks })
    }

    pub(crate) fn command(&mut self, args: Args<'_>, context: Context) -> Option<Outcome> {
        self.command_of(self.row_of(args), args, context)
    }

    /// As [`Self::command`], with the result of [`Self::row_of`].
    pub(crate) fn command_of(
        &mut self,
        row: Option<&'static Command>,
        args: Args<'_>,
        context: Context,
    ) -> Option<Outcome> {
        let Some(row) = row else {
            return Some(reply(Reply::error(CommandError::new(format!(
                "ERR not every member of the cluster knows the command '{}': upgrade all to one \
                 release",
                String::from_utf8_lossy(args[0])
            )))));
        };
        if let Err(error) = self.admit(args) {
            return Some(error.into());
        }
        if matches!(row.handler, Handler::Read(_)) && !self.answers {
            return None;
        }
        if usize::from(context.db.0) >= usize::from(self.node.engine().keyspace().databases()) {
            return Some(reply(Reply::error(CommandError::DB_OUT_OF_RANGE)));
        }
        if let Some(client) = &self.client {
            client.runs(args);
        }
        let began_us = self.ended_us;
        let context = self.context_for(&[Step { row, args, db: context.db }], context);
        let (engine, is_script) = (self.node.engine(), matches!(row.handler, Handler::Script(_)));
        let outcome = self.confined(&[Step { row, args, db: context.db }], |run| {
            run.with_host(!is_script, |host, effects| engine.run(row, args, context, host, effects))
        });
        let Some(outcome) = outcome else {
            return Some(self.undone(&[Step { row, args, db: context.db }]));
        };
        Some(self.conclude(outcome, began_us))
    }

    /// As [`Self::command_of`], for a plain command at the leader. Keeps what it pops from `redeliver-keys`.
    #[inline]
    pub(crate) fn plain_command(
        &mut self,
        row: Option<&'static Command>,
        args: Args<'_>,
        context: Context,
    ) -> Option<Outcome> {
        let engine = self.node.engine();
        if let Some(row) = row.filter(|row| is_pop(row.name))
            && let job_keys = self.node.settings.redeliver_keys()
            && job_keys.may_cover(args)
            && engine.keyspace().group_rules().redelivers_jobs
            && context.db.0 < engine.keyspace().databases()
        {
            if let Some(client) = &self.client {
                client.runs(args);
            }
            let (mut outcome, id) = self.with_host(true, |host, effects| {
                engine.pop_jobs((row, args), &job_keys, context, host, effects)
            });
            if let Some(id) = id {
                outcome.reply = delivery::attach(id, outcome.reply);
            }
            return Some(self.conclude(outcome, self.ended_us));
        }
        self.command_of(row, args, context)
    }

    #[inline(always)]
    fn conclude(&mut self, outcome: CommandOutcome, began_us: u64) -> Outcome {
        self.note_lookups(outcome.lookups);
        let took_us = self.took_since(began_us);
        if let Some(wait) = self.effects.wait.take() {
            return Outcome::Wait(wait);
        }
        let (hits, misses) = (outcome.lookups.hits, outcome.lookups.misses);
        Outcome::Reply { reply: outcome.reply, hits, misses, took_us }
    }

    fn note_lookups(&mut self, lookups: Lookups) {
        self.is_overdue |=
            lookups.overdue || lookups.checks_token && self.node.settings.lease_reads();
        self.last_record = self.last_record.max(lookups.last_record);
    }

    /// Whether the leader of the only group runs a command of `request::give_back`.
    fn gives_back(&self, client: &[u8]) -> bool {
        client.starts_with(once::GIVE_BACK_USER)
            && self.log.is_some()
            && self.node.engine().keyspace().group_rules().redelivers_jobs
    }

    /// Runs a command of RAFT.ONCE, unless it ran before.
    pub(crate) fn once(
        &mut self,
        once: &mut Once,
        (client, number): Tag<'_>,
        args: Args<'_>,
        context: Context,
    ) -> Outcome {
        let used = (context.sequence, context.now);
        if let once::Seen::Answered(told) = once.look(First::of(self.node), client, number, used) {
            return reply(told);
        }
        let answers = std::mem::replace(&mut self.answers, true);
        let outcome = match self.row_of(args).filter(|_| self.gives_back(client)) {
            Some(row) => {
                let engine = self.node.engine();
                let outcome = self.with_host(true, |host, effects| {
                    engine.give_back((row, args), context, host, effects)
                });
                Some(self.conclude(outcome, self.ended_us))
            }
            None => self.command(args, context),
        };
        self.answers = answers;
        let outcome = match outcome {
            Some(done @ (Outcome::Reply { .. } | Outcome::NotExecuted(_))) => done,
            _ => reply(Reply::Nil),
        };
        if let Outcome::Reply { reply, .. } = &outcome {
            once.note(client, number, reply, used);
        }
        outcome
    }

    pub(crate) fn transaction(
        &mut self,
        steps: &[(DbIndex, Vec<&[u8]>)],
        watches: &[holdfast_engine::transaction::Watch],
        context: Context,
    ) -> Outcome {
        let rows: Option<Vec<Step<'_>>> = steps
            .iter()
            // Nobody waits for the replies of such an entry any more.
            .filter(|(_, args)| self.admit(args).is_ok())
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
        let began_us = self.ended_us;
        let context = self.context_for(&rows, context);
        let engine = self.node.engine();
        let done = self.confined(&rows, |run| {
            run.with_host(false, |host, effects| {
                engine.transaction_with_lookups(&rows, watches, context, host, effects)
            })
        });
        let Some((done, lookups)) = done else { return self.undone(&rows) };
        self.note_lookups(lookups);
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
