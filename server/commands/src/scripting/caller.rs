//! Runs the commands that a script calls, and answers the interpreter's other questions.

use std::cell::OnceCell;

use holdfast_engine::command::{Args, Flags, Group, Reach};
use holdfast_engine::context::rules::Rules;
use holdfast_engine::effects::{Effects, Straying};
use holdfast_engine::engine::Engine;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::{Command, Handler, Runner};
use holdfast_engine::host::{CallEnd, ScriptProgress};
use holdfast_engine::keyspace::{Copies, Plan, Priority, View};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::script::{Caller, Interrupt, RespVersion};
use holdfast_engine::time::DbIndex;
use holdfast_engine::value::integer_text;

use super::request::{Mode, OTHER_SLOT, Run, split};
use crate::keys::object::tells_use;

/// As the host answers for a command that no table has.
const UNKNOWN: CommandError = CommandError::known("ERR Unknown Redis command called from script");
/// No client sees this.
const STARTS_AGAIN: CommandError = CommandError::known("ERR the script starts again");
/// An entry of the Raft log holds 1 GiB, which must include the script's reply and text.
const CHANGES_LEN_MAX: usize = 1020 << 20;
const TOO_MANY_CHANGES: CommandError = CommandError::known(
    "ERR the writes of one script may have up to 1020 MiB of arguments: divide the work among several scripts",
);
const TOO_MUCH_MEMORY: CommandError = CommandError::known(
    "ERR not enough memory: a script that has written may exceed lua-memory-limit by 256 MiB. Raise that limit, or divide the work",
);
const WRONG_ARITY: CommandError =
    CommandError::known("ERR Wrong number of args calling Redis command from script");

/// Runs the commands that a script calls.
pub(super) struct ScriptCaller<'a, 'k> {
    engine: &'a dyn Runner,
    view: &'a mut View<'k>,
    effects: &'a mut Effects,
    /// The whole EVAL or FCALL command.
    args: Args<'a>,
    reach: &'a Reach,
    read_only: bool,
    may_exceed_memory: bool,
    /// Whether to report each call to the host before it runs.
    followed: bool,
    /// Whether the user's ACL rules restrict which commands the script may call.
    limited: bool,
    /// Whether the script has published a message.
    published: bool,
    priority: Option<Priority<'k>>,
    /// Whether a command has returned data whose order may differ on other nodes.
    unordered: bool,
    /// Whether the script must start again. Its further calls are ignored.
    pub(super) starts_again: bool,
    /// Whether that is across Raft groups, and not here with every shard locked.
    pub(super) has_strayed: bool,
    /// Whether it has written, and runs here alone. Then no limit may stop it half done.
    must_end_whole: bool,
    /// Whether its writes are taken back. Its further calls are refused.
    is_abandoned: bool,
    /// Whether it is being ended for its memory, although it has written. Its further calls are refused.
    pub(super) must_be_taken_back: bool,
    /// The instructions at its last report. Before the first report it cannot be killed.
    instructions: Option<u64>,
    /// The slots of the declared keys, sorted. Filled on first use.
    slots: Vec<u16>,
}

/// Whether a script is about to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Writes {
    Now,
    NotNow,
}

/// What runs a command that a script called.
enum Callee<'a> {
    /// The caller itself, because the script has its own selected database.
    Select(&'a [u8]),
    /// The engine, on the script's view.
    Engine(&'static Command),
    /// The server.
    Server,
}

impl<'r, 'k> ScriptCaller<'r, 'k> {
    pub(super) fn new(
        run: &Run<'r>,
        engine: &'r dyn Runner,
        view: &'r mut View<'k>,
        effects: &'r mut Effects,
        mode: Mode,
    ) -> Self {
        let host = view.host();
        Self {
            engine,
            view,
            effects,
            args: run.args,
            reach: run.reach,
            read_only: mode == Mode::ReadOnly || run.flags.is_some_and(|flags| flags.no_writes),
            may_exceed_memory: run.flags.is_some_and(|flags| flags.allow_oom),
            followed: host.follows_scripts(),
            limited: host.limits_scripts(),
            published: false,
            priority: None,
            unordered: false,
            starts_again: false,
            has_strayed: false,
            must_end_whole: false,
            is_abandoned: false,
            must_be_taken_back: false,
            instructions: None,
            slots: Vec::new(),
        }
    }

    /// Takes back the writes of a script that was stopped half done, if a log or a journal has the data from before.
    /// Returns its error.
    #[cold]
    pub(super) fn take_back(&mut self) -> CommandError {
        let host = self.view.host();
        if let Some(log) = host.log() {
            log.abandon(&TOO_MUCH_MEMORY);
            return TOO_MUCH_MEMORY;
        }
        let staged = OnceCell::new();
        let replay = || {
            let engine = staged.get_or_init(|| host.replay_journal()).as_deref()?;
            engine.downcast_ref::<Engine>().map(Engine::keyspace)
        };
        let outcome = match self.view.take_back(replay, self.effects) {
            true => "nothing was done",
            false => "without a journal, its earlier writes stay",
        };
        CommandError::new(format!("{TOO_MUCH_MEMORY}; {outcome}"))
    }

    /// Runs a command if the script may call it now. Reports the call to the host's statistics.
    fn execute(&mut self, args: Args<'_>) -> Reply {
        let host = self.view.host();
        let began_ns = host.monotonic_ns();
        let changes = self.effects.changes;
        let ran = self.admit(args).and_then(|callee| match callee {
            Callee::Select(index) => Ok(self.select(index).into()),
            Callee::Engine(row) => Ok(self.run(row, args)),
            Callee::Server => self.view.showing_sizes(|| host.server_command(args)),
        });
        let took_ns = host.monotonic_ns().saturating_sub(began_ns);
        if self.effects.changes > changes {
            self.effects.replay_ns += took_ns;
        }
        match ran {
            // The script will run again, and the call is counted then.
            Err(error) if self.starts_again => Reply::error(error),
            Err(error) => {
                host.script_called(args, CallEnd::Rejected(&error), took_ns);
                Reply::error(error.counted())
            }
            Ok(Reply::Error(error)) => {
                host.script_called(args, CallEnd::Failed(&error), took_ns);
                Reply::error(error.counted())
            }
            Ok(reply) => {
                host.script_called(args, CallEnd::Done, took_ns);
                reply
            }
        }
    }

    /// Finds what runs a command. Checks that the script may call it now, and locks the shards of
    /// its keys.
    fn admit<'a>(&mut self, args: Args<'a>) -> Result<Callee<'a>, CommandError> {
        if self.limited {
            self.view.host().script_may_call(args)?;
        }
        if args[0].eq_ignore_ascii_case(b"select") {
            return match args {
                [_, index] => Ok(Callee::Select(index)),
                _ => Err(WRONG_ARITY),
            };
        }
        let Some(row) = self.engine.find(args) else { return Ok(Callee::Server) };
        if !row.exists_in(self.view.context().protocol) {
            return Err(UNKNOWN);
        }
        if !row.accepts(args.len()) {
            return Err(WRONG_ARITY);
        }
        if row.flags.has(Flags::NOSCRIPT) {
            return Err(CommandError::known("ERR This Redis command is not allowed from script"));
        }
        // A script that every member runs must replay as it first ran, when BLOCK was refused.
        if row.flags.has(Flags::BLOCKING)
            && row.group == Group::Stream
            && crate::stream::read::would_wait(args)
            && !self.view.host().is_origin()
        {
            let name = String::from_utf8_lossy(args[0]);
            return Err(CommandError::new(format!(
                "ERR {name} command is not allowed with BLOCK option from scripts"
            )));
        }
        if row.is_write() && self.read_only {
            return Err(CommandError::known(
                "ERR Write commands are not allowed from read-only scripts.",
            ));
        }
        if row.is_write()
            && self.unordered
            && self.view.host().is_replica()
            && !self.engine.is_across_groups()
        {
            return Err(CommandError::known(
                "ERR Write commands are not allowed in a cluster after a command whose reply has \
                 no order (KEYS, SCAN, RANDOMKEY, ...)",
            ));
        }
        if row.flags.has(Flags::DENYOOM)
            && !self.may_exceed_memory
            && !self.view.wrote()
            && self.view.host().is_out_of_memory()
        {
            return Err(CommandError::OUT_OF_MEMORY);
        }
        if self.view.keyspace().is_partial() {
            self.check_slots(row, args)?;
        }
        self.hold_what_it_needs(row, args)?;
        if matches!(row.handler, Handler::Write(_)) || row.flags.has(Flags::PUBSUB) {
            self.check_record_len(args)?;
            self.prepare_change(row, args)?;
        }
        if matches!(row.handler, Handler::Write(_)) && !self.view.wrote() {
            self.report(Writes::Now)?;
        }
        Ok(Callee::Engine(row))
    }

    /// Tells the host how far the script is, if it has run long enough for the host to know of it.
    ///
    /// # Errors
    /// If it must end.
    fn report(&self, writes: Writes) -> Result<(), CommandError> {
        let Some(instructions) = self.instructions else { return Ok(()) };
        let wrote = writes == Writes::Now || self.view.wrote();
        let progress = ScriptProgress::Running { instructions, wrote, args: self.args };
        self.view.host().script_progress(progress)
    }

    /// Ends a script whose record would be too large for the log. A leader takes its writes back, because no other
    /// member has them yet. One server cannot, so there it runs on.
    fn check_record_len(&mut self, args: Args<'_>) -> Result<(), CommandError> {
        let len = || args.iter().map(|arg| arg.len()).sum::<usize>();
        if self.view.recorded_len().is_none_or(|before| before + len() <= CHANGES_LEN_MAX) {
            return Ok(());
        }
        if self.must_end_whole {
            let Some(log) = self.view.host().log() else { return Ok(()) };
            log.abandon(&TOO_MANY_CHANGES);
            self.is_abandoned = true;
        }
        Err(TOO_MANY_CHANGES)
    }

    /// Refuses a command on other slots than those of the script's declared keys. Only these are
    /// known to belong to this Raft group, and to be locked by no transaction across groups.
    #[cold]
    fn check_slots(&mut self, row: &'static Command, args: Args<'_>) -> Result<(), CommandError> {
        let (declared, _) = split(self.args, CommandError::NOT_AN_INTEGER)?;
        let colocation = self.view.keyspace().colocation();
        if self.slots.is_empty() {
            self.slots = declared.iter().map(|key| colocation.slot_of(key)).collect();
            self.slots.sort_unstable();
        }
        let mut is_allowed = !row.needs_all_slots(args);
        row.each_named_key(args, |key| {
            is_allowed &= self.slots.binary_search(&colocation.slot_of(key)).is_ok()
        });
        let may_stray = self.effects.straying == Straying::Allowed;
        if may_stray && is_allowed && row.may_bury(args) {
            self.hold_what_it_needs(row, args)?;
            is_allowed = self.view.far_dead_letters(row, args).is_empty();
        }
        if may_stray && !is_allowed {
            self.reach.note_strayed(&colocation);
        }
        // This says nothing about its next run, which finds the copy of the lease.
        is_allowed &= !(may_stray && self.view.keyspace().lacks_lease(row, args, self.view.now()));
        self.has_strayed = !is_allowed && may_stray;
        self.starts_again = self.has_strayed;
        if is_allowed { Ok(()) } else { Err(OTHER_SLOT) }
    }

    fn run(&mut self, row: &'static Command, args: Args<'_>) -> Reply {
        self.unordered |= row.flags.has(Flags::UNORDERED)
            || tells_use(row) && self.view.context().rules().access_times_bar_writes;
        self.published |= row.flags.has(Flags::PUBSUB);
        if self.followed {
            self.view.host().script_calls(self.view.db(), args);
        }
        let repeated_len = self.view.repeated_len();
        let result = self.engine.call_in_view(row, args, self.view, self.effects);
        // The reply goes to the script's heap, which has its own limit.
        self.view.set_repeated_len(repeated_len);
        // Inside a script, a blocking command does not wait.
        self.effects.wait = None;
        if matches!(row.handler, Handler::Write(_)) && !self.must_end_whole {
            if self.view.wrote() {
                self.must_end_whole =
                    self.view.host().is_origin() && !self.engine.is_across_groups();
            } else {
                // Nothing has changed, so it can be killed again. An error comes again with the next report.
                let _ = self.report(Writes::NotNow);
            }
        }
        result.into()
    }

    fn select(&mut self, index: &[u8]) -> CommandResult {
        let index = integer_text(index).ok_or(CommandError::known("ERR invalid DB index"))?;
        let index = u16::try_from(index).ok().filter(|index| *index < self.view.databases());
        self.view.select(DbIndex(index.ok_or(CommandError::DB_OUT_OF_RANGE)?));
        Ok(Reply::Ok)
    }

    /// Locks the shards that a command needs, unless the view holds them already.
    fn hold_what_it_needs(
        &mut self,
        row: &'static Command,
        args: Args<'_>,
    ) -> Result<(), CommandError> {
        if self.view.covers_all() {
            return Ok(());
        }
        let plan = match self.engine.plan(row, args, self.view.db()) {
            Plan::Nothing if row.flags.has(Flags::UNORDERED) => Plan::All,
            Plan::Db(_) | Plan::All if !self.must_finish() => {
                // That always gets all shards.
                self.reach.note_undeclared();
                return Err(self.start_again());
            }
            plan => plan,
        };
        self.hold(&plan)?;
        self.view.plan_of_feeds(row, args).map_or(Ok(()), |plan| self.hold(&plan))
    }

    fn hold(&mut self, plan: &Plan) -> Result<(), CommandError> {
        if self.view.widen(plan) {
            return Ok(());
        }
        self.reach.note_undeclared();
        if !self.must_finish() {
            return Err(self.start_again());
        }
        self.view.wait_to_widen(plan);
        Ok(())
    }

    /// Whether it has done something that cannot be taken back.
    fn must_finish(&self) -> bool {
        self.priority.is_some() && (self.view.wrote() || self.published)
    }

    fn start_again(&mut self) -> CommandError {
        self.starts_again = true;
        STARTS_AGAIN
    }

    /// Makes sure that the script can be finished or undone after this command, whose shards are locked.
    fn prepare_change(
        &mut self,
        row: &'static Command,
        args: Args<'_>,
    ) -> Result<(), CommandError> {
        /// Enough for an ordinary script to end, which costs less than locking every shard.
        const ATTEMPTS: usize = 256;
        if self.priority.is_some() || self.view.covers_all() {
            return Ok(());
        }
        let mut priority = self.view.try_priority();
        if priority.is_none() {
            let plan = self.engine.plan(row, args, self.view.db());
            // Tokens and leases belong to no key.
            let mut is_cheap = row.group != Group::Lock && !matches!(plan, Plan::Db(_) | Plan::All);
            if !row.flags.has(Flags::PUBSUB) {
                row.each_named_key(args, |key| {
                    is_cheap = is_cheap && self.view.is_cheap_to_undo(key)
                });
            }
            if is_cheap {
                self.view.begin_undo(Copies::All, self.effects);
                return Ok(());
            }
            priority = (0..ATTEMPTS).find_map(|_| {
                std::thread::yield_now();
                self.view.try_priority()
            });
        }
        self.priority = Some(priority.ok_or_else(|| self.start_again())?);
        if self.effects.straying != Straying::Allowed {
            self.view.end_undo();
        }
        Ok(())
    }
}

impl Caller for ScriptCaller<'_, '_> {
    fn call(&mut self, args: &[&[u8]]) -> Reply {
        if self.starts_again {
            return Reply::error(STARTS_AGAIN);
        }
        if self.is_abandoned {
            return Reply::error(TOO_MANY_CHANGES);
        }
        if self.must_be_taken_back {
            return Reply::error(TOO_MUCH_MEMORY);
        }
        self.execute(args)
    }

    fn log(&mut self, level: i64, text: &[u8]) {
        self.view.host().script_log(level, text);
    }

    fn seed(&self) -> u64 {
        if self.rules().scripts_have_own_seeds {
            self.view.random()
        } else {
            self.view.context().seed
        }
    }

    fn rules(&self) -> Rules {
        self.view.context().rules()
    }

    fn clock_ns(&self) -> u64 {
        self.view.host().monotonic_ns()
    }

    fn interrupt(&mut self, instructions: u64) -> Interrupt {
        if self.starts_again {
            return Interrupt::Kill(STARTS_AGAIN);
        }
        if self.is_abandoned {
            return Interrupt::Kill(TOO_MANY_CHANGES);
        }
        if let Some(error) = self.engine.failure() {
            return Interrupt::Kill(error);
        }
        self.instructions = Some(instructions);
        match self.report(Writes::NotNow) {
            Err(error) if !self.must_end_whole => Interrupt::Kill(error),
            _ => Interrupt::Continue,
        }
    }

    fn must_end_whole(&self) -> bool {
        self.must_end_whole
    }

    fn note_memory_exceeded(&mut self) {
        self.must_be_taken_back = self.must_end_whole && !self.starts_again;
    }

    fn set_resp(&mut self, _version: RespVersion) {}

    fn acl_check(&mut self, args: &[&[u8]]) -> Option<bool> {
        self.view.host().acl_check(args)
    }
}
