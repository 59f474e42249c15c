//! Runs a command, a transaction or a script on the keyspace.
//!
//! [`Engine::run`] determines which shards the command needs, locks them once, runs the handler on
//! the view and returns the reply. The caller delivers the effects. The same call serves clients,
//! the replay of a journal and a replicated log.

mod apply;
mod compact;
mod expire;
pub(crate) mod feeds;
mod jobs;
mod plan;
mod sweep;

use std::sync::OnceLock;

pub use apply::Unappliable;

use crate::command::{Args, Flags, Scope};
use crate::context::Context;
use crate::dump::journal::Act;
use crate::effects::{Effects, EventClass, Notice};
use crate::error::CommandError;
use crate::handler::{Command, CommandTable, Handler, Runner, ScriptError, ScriptHandler};
use crate::host::{Alone, Host};
use crate::keyspace::{Candidate, Keyspace, LONG_STEPS, LockMode, Lookups, Plan, View, hooks};
use crate::record::{Garbage, Record, is_pinned, memory_len};
use crate::reply::{CommandResult, Reply};
use crate::retell;
use crate::script::{self, Sha, Shebang};
use crate::scripts::Scripts;
use crate::time::DbIndex;
use crate::value::stream::feed::History;
use crate::witness::{Cause, Witness};

/// The whole state of a node: its keys and its scripts. Runs commands on them.
#[derive(Debug)]
pub struct Engine {
    table: &'static CommandTable,
    keyspace: Keyspace,
    scripts: Scripts,
    witness: OnceLock<Box<dyn Witness>>,
}

/// The reply of a command, and statistics of its key look-ups.
#[derive(Debug)]
pub struct CommandOutcome {
    /// The reply.
    pub reply: Reply,
    /// What its look-ups found.
    pub lookups: Lookups,
}

impl Runner for Engine {
    fn scripts(&self) -> &Scripts {
        &self.scripts
    }

    fn find(&self, args: Args<'_>) -> Option<&'static Command> {
        // If this is `None`, the server looks for a subcommand of its own, or answers with the
        // error.
        self.table.row_of(args)
    }

    fn plan(&self, row: &Command, args: Args<'_>, db: DbIndex) -> Plan {
        Self::plan(self, row, args, db)
    }

    fn call_in_view(
        &self,
        row: &'static Command,
        args: Args<'_>,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> CommandResult {
        let result = Self::call_in_view(self, row, args, view, effects);
        view.compact_calls(|changes, view| self.compact(changes, view));
        result
    }
}

impl Engine {
    /// An empty engine with `databases` databases, whose scripts can call the commands of `table`.
    /// For `seed` see [`Keyspace::new`].
    #[must_use]
    pub fn new(table: &'static CommandTable, databases: u16, seed: u64) -> Self {
        Self {
            table,
            keyspace: Keyspace::new(databases, seed),
            scripts: Scripts::default(),
            witness: OnceLock::new(),
        }
    }

    /// The commands that it can run.
    #[must_use]
    pub fn table(&self) -> &'static CommandTable {
        self.table
    }

    /// The keys.
    #[must_use]
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// An empty engine into which a snapshot can be loaded while this one serves; see
    /// [`Engine::take_over`].
    #[must_use]
    pub fn stage(&self) -> Self {
        Self {
            table: self.table,
            keyspace: self.keyspace.stage(),
            scripts: Scripts::default(),
            witness: OnceLock::new(),
        }
    }

    /// Replaces all data and scripts by those of `staged`, which [`Engine::stage`] created. A
    /// command sees either the old data or the new data, never a mix.
    ///
    /// # Errors
    /// See [`Keyspace::take_over`].
    pub fn take_over(&self, staged: Self, context: Context) -> Result<Effects, CommandError> {
        let effects = self.keyspace.take_over(&staged.keyspace, context)?;
        self.scripts.take_over(staged.scripts);
        Ok(effects)
    }

    /// The scripts that EVALSHA can run.
    #[must_use]
    pub fn scripts(&self) -> &Scripts {
        &self.scripts
    }

    /// SCRIPT LOAD: stores a script until SCRIPT FLUSH and returns its SHA-1.
    ///
    /// # Errors
    /// `ERR Error compiling script …`, or an error in its first line.
    pub fn load_script(&self, body: &[u8]) -> Result<Sha, CommandError> {
        let sha = Sha::of(body);
        let flags = Shebang::parse(body)?.flags;
        script::compile(self.keyspace.limits(), &sha, body)?;
        self.scripts.load(sha, body, flags);
        Ok(sha)
    }

    /// The SHA-1 under which a script would be stored.
    ///
    /// # Errors
    /// See [`Engine::load_script`].
    pub fn check_script(&self, body: &[u8]) -> Result<Sha, CommandError> {
        let sha = Sha::of(body);
        if !self.scripts.contains(&sha) {
            Shebang::parse(body)?;
            script::compile(self.keyspace.limits(), &sha, body)?;
        }
        Ok(sha)
    }

    /// Stores a script as EVAL does, without running it. One that does not compile is not stored.
    pub fn remember_script(&self, body: &[u8]) {
        if let (Ok(sha), Ok(shebang)) = (self.check_script(body), Shebang::parse(body)) {
            self.scripts.remember(sha, body, shebang.flags);
        }
    }

    /// Loads a script from a snapshot. `loaded` says whether SCRIPT LOAD had stored it.
    ///
    /// # Errors
    /// See [`Engine::load_script`].
    pub fn restore_script(&self, body: &[u8], loaded: bool) -> Result<(), CommandError> {
        if loaded {
            return self.load_script(body).map(drop);
        }
        let flags = Shebang::parse(body)?.flags;
        self.scripts.remember(Sha::of(body), body, flags);
        Ok(())
    }

    /// Runs one command of the engine's table. The caller must have checked its arity.
    pub fn run(
        &self,
        row: &'static Command,
        args: Args<'_>,
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> CommandOutcome {
        self.run_then((row, args), context, host, effects, |reply, lookups, _| CommandOutcome {
            reply: reply.take(),
            lookups,
        })
    }

    /// Does the same as [`Engine::run`], but lends the reply to `then`, after the shards were
    /// released. Moving the reply of a fast command costs more than encoding it.
    #[inline(always)]
    pub fn run_then<T>(
        &self,
        (row, args): (&'static Command, Args<'_>),
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
        then: impl FnOnce(&mut Reply, Lookups, &mut Effects) -> T,
    ) -> T {
        let mut view = View::empty(&self.keyspace, lock_mode(row), context, host);
        let key = row.single_key(args);
        let mut result = if key.is_none()
            && let Some(reply) = row.unlocked.and_then(|reply| reply(&view))
        {
            Ok(reply)
        } else {
            let held = match key {
                Some(key) => view.hold_key(key),
                None => view.hold(&self.plan_by_scope(row, args, context.db)),
            };
            match held {
                Ok(()) if view.hooks() != 0 || view.may_sweep_members() => {
                    self.run_hooked(row, args, &mut view, effects)
                }
                Ok(()) if args.len() >= LONG_STEPS => self.call_long(row, args, &mut view, effects),
                Ok(()) => self.handle(row, args, &mut view, effects),
                Err(error) => Err(error),
            }
        };
        if result.is_err() && view.needs_long_run() {
            result = self.call_long(row, args, &mut view, effects);
        }
        let mut lookups = view.lookups();
        view.release();
        if result.is_err() && view.wants_everything() {
            (result, lookups) = self.run_with_everything(row, args, &view, effects);
        }
        if view.owns_nothing() {
            std::mem::forget(view);
        } else {
            drop(view);
        }
        let mut failure = None;
        let reply = match &mut result {
            Ok(reply) => reply,
            Err(error) => failure.insert(Reply::error(error.clone())),
        };
        let done = then(reply, lookups, effects);
        if reply.owns_nothing() {
            // Saves the calls that would find out the same.
            std::mem::forget((result, failure));
        }
        done
    }

    /// Runs a command if a hook is set: a snapshot, the journal, change feeds or a refusal of changes. Also
    /// if expired members may have to be removed first.
    #[inline(never)]
    fn run_hooked(
        &self,
        row: &'static Command,
        args: Args<'_>,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> CommandResult {
        if view.hooks() & hooks::FEEDS != 0 {
            feeds::hold(row, args, view)?;
        }
        // With all shards, a command may create the first feed.
        let may_add_calls = view.hooks() & (hooks::LOG | hooks::FEEDS) != 0
            || row.scope == Scope::All
            || view.may_sweep_members();
        if may_add_calls && !matches!(row.handler, Handler::Script(_)) {
            let result = self.call_in_view(row, args, view, effects);
            view.finish(effects);
            return result;
        }
        let result = match row.handler {
            Handler::Script(_) => self.call(row, args, view, effects),
            _ => match refusal(row, view) {
                Some(error) => Err(error),
                None => self.call_and_tell(row, args, view, effects),
            },
        };
        view.append_pending(History::Whole, effects);
        if view.hooks() & hooks::JOURNAL != 0 {
            match row.handler {
                Handler::Script(_) => view.journal_calls(),
                _ => view.journal_command(args),
            }
        }
        view.tell_replicas();
        result
    }

    /// Evicts the key of `candidate`, unless it was used since it was drawn. Returns whether it was
    /// removed. `context.db` must be the candidate's database.
    ///
    /// The journal records this as an UNLINK, unless a change feed watches the key.
    pub fn evict(
        &self,
        candidate: &Candidate,
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> bool {
        let key = &candidate.key[..];
        let plan = Plan::One(self.place(context.db, key));
        let Ok(mut view) = View::lock(&self.keyspace, &plan, LockMode::Write, context, host) else {
            return false;
        };
        match view.hold_feeds(|feeds, places| feeds.add_shards(context.db, key, places)) {
            Ok(true) => {}
            Ok(false) => view.ignore_feeds(),
            Err(_) => return false,
        }
        let is_unused =
            |record: &&Record| record.access() == candidate.access && !is_pinned(record);
        let Some(len) = view.look(key).filter(is_unused).map(memory_len) else { return false };
        let refused = view.refusal().is_some();
        if refused || !view.feeding(effects, |view, effects| evict(view, key, effects)) {
            return false;
        }
        self.keyspace.note_evicted(len);
        if view.hooks() & (hooks::LOG | hooks::FEEDS) != 0 {
            view.note_removal(Act::Eviction, key);
            view.finish(effects);
        } else if view.hooks() & hooks::JOURNAL != 0 {
            view.journal_command(&[b"UNLINK", key]);
        }
        view.tell_replicas();
        true
    }

    #[cold]
    fn run_with_everything(
        &self,
        row: &'static Command,
        args: Args<'_>,
        released: &View<'_>,
        effects: &mut Effects,
    ) -> (CommandResult, Lookups) {
        let (context, host) = (*released.context(), released.host());
        let mut view = match View::lock(&self.keyspace, &Plan::All, lock_mode(row), context, host) {
            Ok(view) => view,
            Err(error) => return (Err(error), Lookups::default()),
        };
        let result = self.call_in_view(row, args, &mut view, effects);
        view.finish(effects);
        (result, view.lookups())
    }

    #[inline]
    fn call(
        &self,
        row: &'static Command,
        args: Args<'_>,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> CommandResult {
        if args.len() >= LONG_STEPS && !view.has_time() {
            return self.call_long(row, args, view, effects);
        }
        match self.handle(row, args, view, effects) {
            Err(_) if view.needs_long_run() => self.call_long(row, args, view, effects),
            result => result,
        }
    }

    /// Runs a command, and collects what it changed for change feeds.
    #[inline]
    fn call_and_feed(
        &self,
        row: &'static Command,
        args: Args<'_>,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> CommandResult {
        if view.hooks() & hooks::FEEDS == 0 {
            return self.call_and_tell(row, args, view, effects);
        }
        match feeds::refusal(row, args, view) {
            Some(error) => Err(error),
            None => {
                view.feeding(effects, |view, effects| self.call_and_tell(row, args, view, effects))
            }
        }
    }

    /// Runs a command, and collects what it changed if there are replicas.
    fn call_and_tell(
        &self,
        row: &'static Command,
        args: Args<'_>,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> CommandResult {
        if view.hooks() & (hooks::TELL | hooks::LOG) != 0 {
            retell::remove_expired(row, args, view, effects);
        }
        if view.hooks() & (hooks::TELL | hooks::WITNESS) == 0 {
            return self.call(row, args, view, effects);
        }
        if view.hooks() & hooks::WITNESS != 0 {
            let call =
                |view: &mut View<'_>, effects: &mut Effects| self.call(row, args, view, effects);
            return self.witnessed(Cause::Command(row, args), view, effects, call);
        }
        let repeatable = retell::is_repeatable(row, args, view);
        view.retell_call(
            |view| self.call(row, args, view, effects),
            |view, result, told| retell::retell((row, args), view, result, repeatable, told),
        )
    }

    /// Sets the witness, which takes the place of replicas. Only the first call has an effect.
    pub fn set_witness(&self, witness: Box<dyn Witness>) {
        let _ = self.witness.set(witness);
        self.keyspace.set_hook(hooks::WITNESS, true);
    }

    /// Runs `call`, and shows the witness what it has done, if there is one.
    #[inline(never)]
    fn witnessed<T>(
        &self,
        cause: Cause<'_>,
        view: &mut View<'_>,
        effects: &mut Effects,
        call: impl FnOnce(&mut View<'_>, &mut Effects) -> T,
    ) -> T {
        let Some(witness) = self.witness.get() else { return call(view, effects) };
        // Change feeds may want any class.
        effects.want(EventClass(!EventClass::KEY_MISS.0));
        let known = effects.notices.len();
        let result = call(view, effects);
        witness.called(cause, view, effects.notices.get(known..).unwrap_or_default());
        result
    }

    /// Runs a command that takes long, without delaying the other clients of this thread.
    #[cold]
    fn call_long(
        &self,
        row: &'static Command,
        args: Args<'_>,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> CommandResult {
        let mut result = Ok(Reply::Nil);
        view.run_long(&mut |view| result = self.handle(row, args, view, effects));
        result
    }

    #[inline(always)]
    fn handle(
        &self,
        row: &'static Command,
        args: Args<'_>,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> CommandResult {
        match row.handler {
            Handler::Read(run) => run(view, args),
            Handler::Wait(run) => run(view, args, effects),
            Handler::Write(run) => run(view, args, effects),
            Handler::Script(run) => self.handle_script(run, args, view, effects),
            Handler::Server | Handler::Container => {
                Err(CommandError::unknown_subcommand(row.name, b""))
            }
        }
    }

    #[inline(never)]
    fn handle_script(
        &self,
        run: ScriptHandler,
        args: Args<'_>,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> CommandResult {
        let had_hooks = view.hooks() != 0;
        let result = run(self, view, args, effects).map_err(|error| match error {
            ScriptError::Command(error) => error,
            ScriptError::NeedsEverything => view.want_everything(),
        });
        if !had_hooks {
            // A log may want to know when a script has read. And one without keys finds its hooks only when it
            // locks its first shard.
            view.finish(effects);
        }
        result
    }

    /// Runs one command on a view that already holds its shards: a step of a transaction, or a call
    /// from a script.
    ///
    /// # Errors
    /// The error of the command.
    pub fn call_in_view(
        &self,
        row: &'static Command,
        args: Args<'_>,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> CommandResult {
        if view.may_sweep_members() {
            self.sweep_members(row, args, view, effects);
        }
        view.begin_call(lock_mode(row));
        view.clear_shelf();
        let known = effects.garbage.len();
        let result = if view.hooks() == 0 || matches!(row.handler, Handler::Script(_)) {
            self.call(row, args, view, effects)
        } else if let Some(error) = refusal(row, view) {
            Err(error)
        } else if view.hooks() & hooks::JOURNAL != 0 {
            view.note_call(args, |view| {
                let before = effects.notices.len();
                let result = self.call_and_feed(row, args, view, effects);
                let needs_no_change = |notice: &Notice| match notice {
                    Notice::Event(event) => event.class == EventClass::KEY_MISS,
                    Notice::Flushed(_) => true,
                    _ => false,
                };
                if row.flags.has(Flags::PUBSUB) && result.is_ok()
                    || effects.notices.iter().skip(before).any(needs_no_change)
                {
                    view.note_message();
                }
                result
            })
        } else {
            self.call_and_feed(row, args, view, effects)
        };
        if effects.garbage.len() > known {
            free_own_garbage(view, known, effects);
        }
        assert!(!view.wants_everything(), "Invariant: a view of all shards needs no further shard");
        result
    }

    /// The arguments for running a blocked command again, if they differ from the original ones.
    /// The `$` of XREAD becomes the last id of now, because later it would mean a later id.
    #[must_use]
    pub fn arguments_of_wait(
        &self,
        row: &Command,
        args: Args<'_>,
        context: Context,
    ) -> Option<Vec<Vec<u8>>> {
        let changed = row.waits_with?;
        let plan = self.plan(row, args, context.db);
        let view = View::lock(&self.keyspace, &plan, LockMode::Read, context, &Alone).ok()?;
        changed(&view, args)
    }
}

#[inline]
fn lock_mode(row: &Command) -> LockMode {
    match row.handler {
        Handler::Read(_) | Handler::Wait(_) => LockMode::Read,
        Handler::Script(_) if row.flags.has(Flags::READONLY) => LockMode::Read,
        _ => LockMode::Write,
    }
}

/// The error for a write command while changes are refused.
fn refusal(row: &Command, view: &View<'_>) -> Option<CommandError> {
    if row.flags.has(Flags::WRITE) { view.refusal() } else { None }
}

/// Frees the large values that a script or transaction has both changed and discarded, of which it could pile up
/// any number. The first `known` values stay, and at least one: RENAME with UNLINK must still free lazily.
#[cold]
fn free_own_garbage(view: &View<'_>, known: usize, effects: &mut Effects) {
    let sequence = view.context().sequence;
    let is_own = |garbage: &mut Garbage| match garbage {
        Garbage::Record(record, _) => record.version() == sequence,
        Garbage::Table(_) => false,
    };
    effects.garbage.extract_if(known.max(1).., is_own).for_each(drop);
}

/// Removes a key as evicted. Returns whether it existed.
fn evict(view: &mut View<'_>, key: &[u8], effects: &mut Effects) -> bool {
    if !view.remove(key, effects) {
        return false;
    }
    effects.event(EventClass::EVICTED, "evicted", view.db(), key);
    if view.hooks() & hooks::TELL != 0 {
        view.retell_call(View::note_write, |view, (), told| told.removal(view.db(), key));
    }
    true
}
