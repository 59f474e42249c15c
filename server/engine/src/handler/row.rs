//! A row of the command table: a command and the function that runs it.

use super::arguments::{
    Channels, KeyUse, LeaseUse, Passwords, Pinned, ReadsUnnamed, Retold, ScriptName, Spread,
    Stepwise, UseOfKey, Waits,
};
use super::options::ExpiryForm;
use crate::command::Flags;
use crate::command::{Args, Group};
use crate::command::{KeySpec, Scope, legacy_triple};
use crate::context::rules;
use crate::effects::Effects;
use crate::error::CommandError;
use crate::keyspace::{Plan, View};
use crate::reply::{CommandResult, Reply};
use crate::scripts::Scripts;
use crate::time::DbIndex;

/// The parts of the engine that a script needs to call other commands.
pub trait Runner {
    /// The cached scripts.
    fn scripts(&self) -> &Scripts;

    /// Finds the row of a command; `None` if the engine does not have it.
    fn find(&self, args: Args<'_>) -> Option<&'static Command>;

    /// Determines which shards a command needs.
    fn plan(&self, row: &Command, args: Args<'_>, db: DbIndex) -> Plan;

    /// Runs a command on a view that holds the shards it needs.
    ///
    /// # Errors
    /// The error of the command.
    fn call_in_view(
        &self,
        row: &'static Command,
        args: Args<'_>,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> CommandResult;

    /// Whether each call runs in the Raft group of its keys, which keeps its reply. The view is empty then.
    fn is_across_groups(&self) -> bool {
        false
    }

    /// The error that ends the script, if no further call can run.
    fn failure(&self) -> Option<CommandError> {
        None
    }
}

/// Why a script ended without a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScriptError {
    /// It failed with this error.
    Command(CommandError),
    /// It needs a shard that it does not hold, and has changed nothing yet: it must run again with
    /// every shard locked.
    NeedsEverything,
}

impl From<CommandError> for ScriptError {
    fn from(error: CommandError) -> Self {
        Self::Command(error)
    }
}

/// A handler that only reads.
pub type ReadHandler = fn(&View<'_>, Args<'_>) -> CommandResult;

/// A handler that may change keys. It records events and wake-ups in the effects.
pub type WriteHandler = fn(&mut View<'_>, Args<'_>, &mut Effects) -> CommandResult;

/// A handler that only reads. If it must block, it records that in the effects.
pub type WaitHandler = fn(&View<'_>, Args<'_>, &mut Effects) -> CommandResult;

/// A handler that needs the engine itself to run other commands.
pub type ScriptHandler =
    fn(&dyn Runner, &mut View<'_>, Args<'_>, &mut Effects) -> Result<Reply, ScriptError>;

/// The function that runs a command. Its type is the class of the command.
#[derive(Debug, Clone, Copy)]
pub enum Handler {
    /// Reads keys.
    Read(ReadHandler),
    /// Reads keys and may block until they exist or change.
    Wait(WaitHandler),
    /// Reads and changes keys. In a cluster it becomes a log entry.
    Write(WriteHandler),
    /// Runs a script, which reads and changes keys by calling other commands.
    Script(ScriptHandler),
    /// Runs in the server (sessions, administration). The server's own table has the function.
    Server,
    /// A container: only its subcommands run.
    Container,
}

/// The databases that a command names in its arguments, for permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NamedDatabases {
    /// None: it uses the selected one at most.
    None,
    /// These.
    These([Option<i64>; 2]),
    /// It uses every database.
    All,
}

/// One row of the command table.
#[derive(Debug)]
pub struct Command {
    /// Name in lower case. A subcommand has only its own name here.
    pub name: &'static str,
    /// The name of the container, for a subcommand.
    pub parent: Option<&'static str>,
    /// Number of arguments including the name. A negative number means "at least".
    pub arity: i32,
    /// The function that runs it.
    pub handler: Handler,
    /// Its group.
    pub group: Group,
    /// COMMAND INFO's flags.
    pub flags: Flags,
    /// Which arguments are keys.
    pub keys: &'static [KeySpec],
    /// Which shards it locks.
    pub scope: Scope,
    /// Gives the reply without those shards, if it can. Not for calls of a script or transaction, which hold them.
    pub unlocked: Option<fn(&View<'_>) -> Option<Reply>>,
    /// How it names the script that it runs.
    pub script: ScriptName,
    /// Which arguments are channels.
    pub channels: Channels,
    /// Which arguments are passwords. MONITOR and SLOWLOG hide them.
    pub passwords: Passwords,
    /// What it does with a key whose access is [`Access::UpdateVaries`](crate::command::Access).
    pub use_of_key: UseOfKey,
    /// Returns the error for users who may not read every key, if it reads keys that it does not
    /// name.
    pub reads_unnamed: ReadsUnnamed,
    /// Returns the place of the argument that is a prefix, if its user must be allowed to read all keys with it.
    pub reads_prefix: fn(Args<'_>) -> Option<usize>,
    /// Whether it may run on a change feed although it writes, because it leaves the entries alone.
    pub is_for_feeds: bool,
    /// The databases that it names.
    pub databases: fn(Args<'_>) -> NamedDatabases,
    /// Returns the arguments with which it runs again after it was blocked, if they change.
    pub waits_with: Option<Waits>,
    /// How replicas that speak Redis's protocol learn what it has changed.
    pub retold: Retold,
    /// The form of the argument after its key, if that is an expiry as a point in time.
    pub deadline: Option<ExpiryForm>,
    /// How it runs in a cluster of several Raft groups.
    pub spread: Spread,
    /// Runs it if several of those groups own its keys.
    pub stepwise: Option<Stepwise>,
    /// Set if the time or the seed decides which elements it changes.
    pub pinned: Option<Pinned>,
    /// Whether a call may take locks in several groups, so that each TTL must count by its own group's clock.
    pub counts_durations: fn(Args<'_>) -> bool,
    /// What it does with a lease.
    pub lease: Option<LeaseUse>,
    /// The version of Redis (or `holdfast 0.1`) that introduced it.
    pub since: &'static str,
    /// The version of the protocol between members in which it exists, see
    /// [`PROTOCOL`](crate::context::PROTOCOL).
    pub protocol: u8,
    /// Its complexity, as documented.
    pub complexity: &'static str,
    /// One line that says what it does.
    pub summary: &'static str,
    /// Its arguments in the notation of Redis's documentation, without the name.
    pub syntax: &'static str,
    /// The difference from Redis for the command reference; empty if there is none.
    pub difference: &'static str,
    /// The subcommands of a container.
    pub subcommands: &'static [Command],
}

impl Command {
    const fn new(name: &'static str, arity: i32, group: Group, handler: Handler) -> Self {
        Self {
            name,
            parent: None,
            arity,
            handler,
            group,
            flags: Flags::NONE,
            keys: &[],
            scope: Scope::Keys,
            unlocked: None,
            script: ScriptName::Text,
            channels: Channels::None,
            passwords: |_, _| {},
            use_of_key: |_| KeyUse { reads: true, writes: true },
            reads_unnamed: |_| None,
            reads_prefix: |_| None,
            is_for_feeds: false,
            databases: |_| NamedDatabases::None,
            waits_with: None,
            retold: Retold::Values,
            deadline: None,
            spread: Spread::Together,
            stepwise: None,
            pinned: None,
            counts_durations: |_| false,
            lease: None,
            since: "1.0.0",
            protocol: rules::FIRST,
            complexity: "O(1)",
            summary: "",
            syntax: "",
            difference: "",
            subcommands: &[],
        }
    }

    /// A command that only reads.
    #[must_use]
    pub const fn read(name: &'static str, arity: i32, group: Group, run: ReadHandler) -> Self {
        Self::new(name, arity, group, Handler::Read(run)).flags(Flags::READONLY)
    }

    /// A command that reads and may block.
    #[must_use]
    pub const fn wait(name: &'static str, arity: i32, group: Group, run: WaitHandler) -> Self {
        let flags = Flags::READONLY.with(Flags::BLOCKING);
        Self::new(name, arity, group, Handler::Wait(run)).flags(flags)
    }

    /// A command that writes.
    #[must_use]
    pub const fn write(name: &'static str, arity: i32, group: Group, run: WriteHandler) -> Self {
        Self::new(name, arity, group, Handler::Write(run)).flags(Flags::WRITE)
    }

    /// A command that runs a script.
    #[must_use]
    pub const fn script(name: &'static str, arity: i32, run: ScriptHandler) -> Self {
        Self::new(name, arity, Group::Scripting, Handler::Script(run))
    }

    /// A command that runs in the server.
    #[must_use]
    pub const fn server(name: &'static str, arity: i32, group: Group) -> Self {
        Self::new(name, arity, group, Handler::Server)
    }

    /// A container of subcommands. Every call has at least two words, so the arity is -2.
    #[must_use]
    pub const fn container(name: &'static str, group: Group, rows: &'static [Self]) -> Self {
        let mut row = Self::new(name, -2, group, Handler::Container);
        row.subcommands = rows;
        row
    }

    /// Sets the arity of a container that also runs by itself.
    #[must_use]
    pub const fn any_arity(mut self, arity: i32) -> Self {
        self.arity = arity;
        self
    }

    /// Sets the container of a subcommand.
    #[must_use]
    pub const fn of(mut self, parent: &'static str) -> Self {
        self.parent = Some(parent);
        self
    }

    /// Clears the flags, also the one that follows from the handler's type: PING reads no key, and
    /// PUBLISH writes none.
    #[must_use]
    pub const fn without_key_flags(mut self) -> Self {
        self.flags = Flags::NONE;
        self
    }

    /// Adds flags.
    #[must_use]
    pub const fn flags(mut self, flags: Flags) -> Self {
        self.flags = self.flags.with(flags);
        self
    }

    /// Sets which arguments are keys.
    #[must_use]
    pub const fn keys(mut self, keys: &'static [KeySpec]) -> Self {
        self.keys = keys;
        self
    }

    /// Sets which shards to lock, if not those of the keys.
    #[must_use]
    pub const fn scope(mut self, scope: Scope) -> Self {
        self.scope = scope;
        self
    }

    /// Sets what is tried before the shards of its scope are locked.
    #[must_use]
    pub const fn unlocked(mut self, reply: fn(&View<'_>) -> Option<Reply>) -> Self {
        self.unlocked = Some(reply);
        self
    }

    /// Sets how it names the script that it runs, if not by its text.
    #[must_use]
    pub const fn script_named(mut self, by: ScriptName) -> Self {
        self.script = by;
        self
    }

    /// Sets which arguments are channels.
    #[must_use]
    pub const fn channels(mut self, channels: Channels) -> Self {
        self.channels = channels;
        self
    }

    /// Sets which arguments are passwords.
    #[must_use]
    pub const fn passwords(mut self, passwords: Passwords) -> Self {
        self.passwords = passwords;
        self
    }

    /// Sets what it does with its key, if that depends on its options.
    #[must_use]
    pub const fn use_of_key(mut self, use_of_key: UseOfKey) -> Self {
        self.use_of_key = use_of_key;
        self
    }

    /// Sets whether it reads keys that are not among its arguments.
    #[must_use]
    pub const fn reads_unnamed(mut self, reads_unnamed: ReadsUnnamed) -> Self {
        self.reads_unnamed = reads_unnamed;
        self
    }

    /// Sets which argument is a prefix of keys that it reads.
    #[must_use]
    pub const fn reads_prefix(mut self, place: fn(Args<'_>) -> Option<usize>) -> Self {
        self.reads_prefix = place;
        self
    }

    /// Lets it run on a change feed.
    #[must_use]
    pub const fn for_feeds(mut self) -> Self {
        self.is_for_feeds = true;
        self
    }

    /// Sets which databases it names.
    #[must_use]
    pub const fn databases(mut self, databases: fn(Args<'_>) -> NamedDatabases) -> Self {
        self.databases = databases;
        self
    }

    /// Sets the arguments with which it runs again after it was blocked, if they change.
    #[must_use]
    pub const fn waits_with(mut self, waits_with: Waits) -> Self {
        self.waits_with = Some(waits_with);
        self
    }

    /// Sets how replicas that speak Redis's protocol learn what it has changed.
    #[must_use]
    pub const fn retold(mut self, retold: Retold) -> Self {
        self.retold = retold;
        self
    }

    /// Says that the argument after its key is an expiry as a point in time.
    #[must_use]
    pub const fn deadline(mut self, form: ExpiryForm) -> Self {
        self.deadline = Some(form);
        self
    }

    /// Sets how it runs in a cluster of several Raft groups.
    #[must_use]
    pub const fn spread(mut self, spread: Spread) -> Self {
        self.spread = spread;
        self
    }

    /// Sets which calls count each TTL by its own group's clock. They must neither name nor copy a date.
    #[must_use]
    pub const fn counts_durations(mut self, counts: fn(Args<'_>) -> bool) -> Self {
        self.counts_durations = counts;
        self
    }

    /// Sets how a call is repeated with the choices that it has made.
    #[must_use]
    pub const fn pinned(mut self, pinned: Pinned) -> Self {
        self.pinned = Some(pinned);
        self
    }

    /// Sets what runs it if several Raft groups own its keys.
    #[must_use]
    pub const fn stepwise(mut self, run: Stepwise) -> Self {
        self.stepwise = Some(run);
        self
    }

    /// Sets what it does with a lease.
    #[must_use]
    pub const fn lease(mut self, lease: LeaseUse) -> Self {
        self.lease = Some(lease);
        self
    }

    /// Sets the documentation: since, complexity, arguments and summary.
    #[must_use]
    pub const fn doc(
        mut self,
        since: &'static str,
        complexity: &'static str,
        syntax: &'static str,
        summary: &'static str,
    ) -> Self {
        self.since = since;
        self.complexity = complexity;
        self.syntax = syntax;
        self.summary = summary;
        self
    }

    /// Sets the version of the protocol between members in which it exists. A command that changes
    /// keys needs this if the last release lacks it.
    #[must_use]
    pub const fn since_protocol(mut self, version: u8) -> Self {
        self.protocol = version;
        self
    }

    /// Whether an entry of this version of the protocol can run it.
    #[inline]
    #[must_use]
    pub fn exists_in(&self, protocol: u8) -> bool {
        self.protocol <= protocol
    }

    /// Documents a difference from Redis.
    #[must_use]
    pub const fn differs(mut self, difference: &'static str) -> Self {
        self.difference = difference;
        self
    }

    /// Whether it is the same command as `other`.
    #[inline]
    #[must_use]
    pub fn is(&self, other: &Self) -> bool {
        self.name == other.name && self.parent == other.parent
    }

    /// Whether `count` arguments, including the name, match the arity.
    #[inline]
    #[must_use]
    pub fn accepts(&self, count: usize) -> bool {
        if self.arity >= 0 {
            count == self.arity as usize
        } else {
            count >= self.arity.unsigned_abs() as usize
        }
    }

    /// `name`, or `container|name` for a subcommand, as in COMMAND and in errors.
    #[must_use]
    pub fn full_name(&self) -> String {
        match self.parent {
            Some(parent) => format!("{parent}|{}", self.name),
            None => self.name.to_owned(),
        }
    }

    /// Whether it may change keys.
    #[inline]
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self.handler {
            Handler::Write(_) => true,
            Handler::Script(_) => !self.flags.has(Flags::READONLY),
            Handler::Read(_) | Handler::Wait(_) | Handler::Server | Handler::Container => false,
        }
    }

    /// First key, last key and step, as the legacy triple of COMMAND INFO.
    #[must_use]
    pub fn legacy_keys(&self) -> (i64, i64, i64) {
        legacy_triple(self.keys)
    }
}
