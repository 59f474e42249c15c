//! MULTI and EXEC: runs the steps of a transaction as one, unless a watched key has changed or a
//! condition does not hold.

use smallvec::SmallVec;

use crate::command::{Args, Flags, ScriptFlags};
use crate::context::Context;
use crate::effects::{Effects, Straying};
use crate::engine::{CommandOutcome, Engine, feeds};
use crate::error::CommandError;
use crate::handler::{Command, Handler};
use crate::host::Host;
use crate::keyspace::{Copies, Feeds, LONG_STEPS, LockMode, Lookups, Plan, ShardId, View};
use crate::reply::{CommandResult, Reply};
use crate::time::DbIndex;

/// One command of a transaction.
#[derive(Debug, Clone, Copy)]
pub struct Step<'a> {
    /// Its row in the command table.
    pub row: &'static Command,
    /// Its arguments, the name first.
    pub args: Args<'a>,
    /// The database that is selected when it runs.
    pub db: DbIndex,
}

/// A watched key, with its version at the time of WATCH.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    /// Its database.
    pub db: DbIndex,
    /// The key.
    pub key: Vec<u8>,
    /// Its version at the time of WATCH; see [`View::version`].
    pub version: u64,
}

impl Watch {
    /// Whether the key did not exist.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        self.version & 1 == 1
    }
}

/// The replies of a transaction's steps, and statistics of all their key look-ups.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Replies {
    /// One reply for each step, in order.
    pub replies: Vec<Reply>,
    /// Number of look-ups that found a key.
    pub hits: u32,
    /// Number of look-ups that found no key.
    pub misses: u32,
}

impl FromIterator<CommandOutcome> for Replies {
    fn from_iter<I: IntoIterator<Item = CommandOutcome>>(outcomes: I) -> Self {
        let outcomes = outcomes.into_iter();
        let mut all =
            Self { replies: Vec::with_capacity(outcomes.size_hint().0), ..Self::default() };
        for outcome in outcomes {
            all.hits += outcome.lookups.hits;
            all.misses += outcome.lookups.misses;
            all.replies.push(outcome.reply);
        }
        all
    }
}

/// The error of a condition of EXEC that does not hold. Its client gets nil instead.
pub const UNMET: CommandError = CommandError::known("UNMET a condition of EXEC does not hold");

/// Runs a step if it is a condition (LOCK.CHECK, or one of EXEC); otherwise returns `None`.
fn run_condition(step: &Step<'_>, view: &View<'_>) -> Option<CommandResult> {
    match step.row.handler {
        Handler::Read(run) if step.row.flags.has(Flags::CONDITION) => Some(run(view, step.args)),
        _ => None,
    }
}

/// Whether the error means that a condition does not hold. Other errors are about its arguments.
#[must_use]
pub fn is_refusal(error: &CommandError) -> bool {
    matches!(error.code(), "FENCED" | "UNMET" | "WRONGTYPE")
}

/// Whether the error of a condition is the reply to the whole transaction.
#[must_use]
pub fn is_abort(error: &CommandError) -> bool {
    error.code() == "EXECABORT"
}

/// Whether every condition of a transaction holds. Checked before any step runs.
fn conditions_hold(steps: &[Step<'_>], view: &mut View<'_>) -> Result<bool, CommandError> {
    for step in steps.iter().filter(|step| step.row.flags.has(Flags::CONDITION)) {
        view.select(step.db);
        match run_condition(step, view) {
            Some(Err(error)) if is_refusal(&error) => return Ok(false),
            Some(Err(error)) if is_abort(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(true)
}

/// Adds the shards of the change feeds that the steps concern.
pub(crate) fn add_feed_shards(all: &Feeds, steps: &[Step<'_>], places: &mut SmallVec<ShardId, 16>) {
    steps.iter().for_each(|step| feeds::add_shards(all, (step.row, step.args), step.db, places));
}

/// Whether no watched key has changed, and every condition holds.
///
/// # Errors
/// `EXECABORT …` if a condition cannot be checked.
pub(crate) fn may_run(
    steps: &[Step<'_>],
    watches: &[Watch],
    view: &mut View<'_>,
) -> Result<bool, CommandError> {
    let is_unchanged = |watch: &Watch| {
        view.select(watch.db);
        view.has_version(&watch.key, watch.version)
    };
    Ok(watches.iter().all(is_unchanged) && conditions_hold(steps, view)?)
}

impl Engine {
    /// Runs the steps of a transaction. Returns `None`, and runs none of them, if a watched key has
    /// changed or a condition does not hold. A step that fails does not stop the others.
    ///
    /// # Errors
    /// `BUSY …` if the shards could not be locked, and `EXECABORT …` if a script needs memory and there is none,
    /// or if a condition cannot be checked.
    pub fn transaction(
        &self,
        steps: &[Step<'_>],
        watches: &[Watch],
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> Result<Option<Vec<CommandOutcome>>, CommandError> {
        self.transaction_with_lookups(steps, watches, context, host, effects).0
    }

    /// As [`Engine::transaction`]. It also returns what all look-ups have met, including those of watches and conditions.
    pub fn transaction_with_lookups(
        &self,
        steps: &[Step<'_>],
        watches: &[Watch],
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> (Result<Option<Vec<CommandOutcome>>, CommandError>, Lookups) {
        let mut lookups = Lookups::default();
        let mut run = || self.run_steps(steps, watches, context, host, effects, &mut lookups);
        let outcomes =
            if steps.len() < LONG_STEPS { run() } else { self.keyspace().stalls().run(run) };
        (outcomes, lookups)
    }

    fn run_steps(
        &self,
        steps: &[Step<'_>],
        watches: &[Watch],
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
        lookups: &mut Lookups,
    ) -> Result<Option<Vec<CommandOutcome>>, CommandError> {
        let plan = self.plan_of_transaction(steps, watches);
        let reads_only = steps
            .iter()
            .all(|step| matches!(step.row.handler, Handler::Read(_) | Handler::Wait(_)));
        let mode = if reads_only { LockMode::Read } else { LockMode::Write };
        let mut view = View::lock(self.keyspace(), &plan, mode, context, host)?;
        view.hold_feeds(|all, places| add_feed_shards(all, steps, places))?;
        let mut scripts = steps.iter().filter(|of| matches!(of.row.handler, Handler::Script(_)));
        let has_scripts = scripts.clone().next().is_some();
        let needs_memory = |step: &Step<'_>| {
            self.promises(step.row, step.args).is_some_and(ScriptFlags::needs_memory)
        };
        // Otherwise only the script would be refused, and the other steps would run without it.
        if has_scripts
            && host.is_origin()
            && host.is_out_of_memory()
            && scripts.clone().any(needs_memory)
        {
            return Err(CommandError::EXEC_OUT_OF_MEMORY);
        }
        if effects.straying == Straying::Allowed && has_scripts {
            let is_trusted = scripts.all(|of| self.trusts(of.row, of.args));
            view.begin_undo(if is_trusted { Copies::Small } else { Copies::All }, effects);
        }
        let outcomes = may_run(steps, watches, &mut view)
            .map(|runs| runs.then(|| self.run_in_view(steps, &mut view, effects)));
        if view.is_taken_back() {
            return Err(CommandError::known(
                "EXECABORT Transaction discarded because a script has exceeded lua-memory-limit; nothing was done",
            ));
        }
        *lookups = view.lookups();
        outcomes
    }

    /// Runs steps whose conditions hold, on a view that holds their shards.
    pub(crate) fn run_in_view(
        &self,
        steps: &[Step<'_>],
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> Vec<CommandOutcome> {
        let mut outcomes = Vec::with_capacity(steps.len());
        for step in steps {
            view.select(step.db);
            if step.row.flags.has(Flags::CONDITION) {
                outcomes.push(outcome_of_condition(step, view));
                continue;
            }
            if view.covers_all() && step.row.is_write() && self.keyspace().has_feeds() {
                // An earlier step may have created the first one.
                view.heed_feeds();
            }
            let before = view.lookups();
            let reply = Reply::from(self.run_step(step, view, effects));
            if effects.straying == Straying::Happened || view.is_taken_back() {
                break;
            }
            let after = view.lookups();
            let (hits, misses) = (after.hits - before.hits, after.misses - before.misses);
            outcomes.push(CommandOutcome { reply, lookups: Lookups { hits, misses, ..after } });
        }
        view.finish(effects);
        outcomes
    }

    /// Runs a step, and notes its time if a replay would run it too. A script does that for each of its calls.
    fn run_step(
        &self,
        step: &Step<'_>,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> CommandResult {
        let is_timed = view.is_recorded() && matches!(step.row.handler, Handler::Write(_));
        let began_ns = is_timed.then(|| view.host().monotonic_ns());
        let changes = effects.changes;
        let result = self.call_in_view(step.row, step.args, view, effects);
        if let Some(began_ns) = began_ns
            && effects.changes > changes
        {
            effects.replay_ns += view.host().monotonic_ns().saturating_sub(began_ns);
        }
        result
    }

    pub(crate) fn plan_of_transaction(&self, steps: &[Step<'_>], watches: &[Watch]) -> Plan {
        let mut places: SmallVec<ShardId, 16> =
            watches.iter().map(|watch| self.place(watch.db, &watch.key)).collect();
        for step in steps {
            match self.plan(step.row, step.args, step.db) {
                // A script that accesses an undeclared key is normally started again with all
                // shards locked. That is impossible after earlier steps have written.
                _ if matches!(step.row.handler, Handler::Script(_)) => return Plan::All,
                // SCAN locks its shards one by one, which is forbidden while others are held.
                Plan::Nothing if step.row.flags.has(Flags::UNORDERED) => return Plan::All,
                Plan::Nothing => {}
                Plan::One(place) => places.push(place),
                Plan::Some(more) => places.extend_from_slice_copy(&more),
                Plan::Db(_) | Plan::All => return Plan::All,
            }
        }
        Plan::of(places)
    }

    /// The versions of keys. All shards are locked together, so the versions are consistent. That of an
    /// absent key outlasts the deletion of others only while it is among some [`WatchedKeys`](crate::watched::WatchedKeys).
    ///
    /// # Errors
    /// `BUSY …` if the shards could not be locked.
    pub fn watch(
        &self,
        keys: &[&[u8]],
        context: Context,
        host: &dyn Host,
    ) -> Result<Vec<Watch>, CommandError> {
        let places = keys.iter().map(|key| self.place(context.db, key)).collect();
        let view = View::lock(self.keyspace(), &Plan::Some(places), LockMode::Read, context, host)?;
        let version =
            |key| view.own_mark(key).map_or_else(|| view.version(key), |own| own.version());
        Ok(keys
            .iter()
            .map(|key| Watch { db: context.db, key: key.to_vec(), version: version(key) })
            .collect())
    }
}

/// The outcome of a condition, which held when the transaction began. If it no longer holds, an
/// earlier step has changed the lock, so the reply is still OK. Other errors are returned.
fn outcome_of_condition(step: &Step<'_>, view: &View<'_>) -> CommandOutcome {
    let reply = match run_condition(step, view) {
        Some(Err(error)) if !is_refusal(&error) => Reply::error(error),
        _ => Reply::Ok,
    };
    CommandOutcome { reply, lookups: Lookups::default() }
}
