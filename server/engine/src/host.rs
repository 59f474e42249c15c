//! The interface through which a running command asks the server about the outside world.
//!
//! At the leader of a cluster a command runs as on one server, and the host has a [`Log`] for what it
//! changes. Where every member runs a command, an answer that affects a write must be the same on all.

use std::any::Any;
use std::collections::BTreeSet;

use crate::command::LeaseUse;
use crate::context::Context;
use crate::effects::Audience;
use crate::error::CommandError;
use crate::reply::Reply;
use crate::time::{ClockMillis, DbIndex};

/// The keys of a lease, each with its database.
pub type LeasedKeys = BTreeSet<(DbIndex, Box<[u8]>)>;

/// Orders the changes of a command that runs at the leader of a cluster. All calls come while the
/// command holds its shards, so the records about a key have the order of its changes.
pub trait Log: Sync {
    /// Gives a command that has just locked its shards its time and its sequence number.
    fn order(&self, context: &mut Context);

    /// Appends the record that `write` encodes. Returns its number.
    fn append(&self, write: &mut dyn FnMut(&mut Vec<u8>)) -> u64;

    /// Notes that any later command may see this record, whatever its [`Lookups`](crate::keyspace::Lookups) say.
    fn note_unmarked(&self, number: u64);

    /// Called instead of [`Log::append`] for a script or transaction that has changed nothing.
    fn note_unchanged(&self) {}

    /// Notes a change that no record has and that cannot be taken back. Nothing may be committed any more.
    fn spoil(&self);

    /// Takes back all that the running command has changed, as [`Log::spoil`] does. It is answered with
    /// `error`, and does not run again.
    fn abandon(&self, _error: &CommandError) {
        self.spoil();
    }

    /// Runs `work` once the last record is committed, and never otherwise.
    fn at_commit(&self, work: Box<dyn FnOnce() + Send>);
}

/// What a client has found that may want a lock, but does not queue for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockPoll {
    /// It can take the key.
    Available,
    /// Others hold the lock, or are next.
    Taken,
}

/// The environment of the engine. [`Alone`] is the trivial one.
pub trait Host: Sync {
    /// Number of clients that a message to `channel` would reach.
    fn receivers(&self, audience: Audience, channel: &[u8]) -> i64;

    /// Whether any client is blocked on keys. The engine asks while it holds the key's shard. A
    /// client first registers and then checks its keys under the same lock, so it misses no change.
    fn has_blocked_clients(&self) -> bool;

    /// Whether any client waits for a lock. The engine asks while it holds the shard, as above.
    fn has_lock_waiters(&self) -> bool;

    /// Whether clients wait for this lock, so that a new client must wait behind them. The answer
    /// decides what is granted. So in a cluster the leader looks before it proposes, and every
    /// replica answers with what the leader saw.
    fn is_lock_awaited(&self, db: DbIndex, key: &[u8]) -> bool;

    /// Notes an attempt at a key by a client that does not queue. The engine holds the key's shard.
    fn note_lock_poll(&self, _db: DbIndex, _key: &[u8], _poll: LockPoll) {}

    /// For how many milliseconds an available lock is kept for such clients; `None` if it is not their turn.
    fn pollers_turn_ms(&self, _db: DbIndex, _key: &[u8]) -> Option<i64> {
        None
    }

    /// The clients that wait for a lock, the next one first.
    fn lock_waiters(&self, db: DbIndex, key: &[u8]) -> Vec<LockWaiter>;

    /// The client that was granted a lock under this token, if the host knows it.
    fn lock_holder(&self, db: DbIndex, key: &[u8], token: u64) -> Option<LockHolder>;

    /// Checks that a lock may be granted now, and first syncs the bounds of lifetimes and tokens
    /// that must survive a crash. The engine asks before it changes anything. In a cluster every
    /// grant is allowed, because the log contains it.
    ///
    /// # Errors
    /// `QUARANTINE <ms left>` while holders may still rely on locks that the last restart has lost.
    fn may_grant(&self, grant: Grant<'_>) -> Result<(), CommandError>;

    /// The earliest expiry that a renewal may give a lease, if that is the copy of one with another clock.
    fn lease_floor(&self) -> Option<ClockMillis> {
        None
    }

    /// Whether commands that may grow memory are refused now (`maxmemory`).
    fn is_out_of_memory(&self) -> bool;

    /// The bytes that all change feeds of the node may keep; `None` unless memory is short.
    fn feeds_len_max(&self) -> Option<usize> {
        None
    }

    /// Whether other nodes run the same commands and must reach the same state. Then nothing that
    /// differs between nodes may affect what is written.
    fn is_replica(&self) -> bool;

    /// Whether a client's command runs for the first time and here alone, so that only its record tells others.
    fn is_origin(&self) -> bool {
        false
    }

    /// Whether the limit on a script's memory counts all that it allocates, and so does not depend on when
    /// garbage is collected.
    fn limits_script_garbage(&self) -> bool {
        self.is_replica()
    }

    /// The clock in microseconds at this moment, for TIME. `None` if the command may be replayed, and so must
    /// keep to the time of its context.
    fn time_us(&self) -> Option<i64> {
        None
    }

    /// The present time, if keys are evicted by their use, so that a snapshot must have it.
    fn time_of_saved_uses(&self) -> Option<ClockMillis> {
        None
    }

    /// Replays the journal into a new [`Engine`](crate::engine::Engine), a type that this layer cannot name. The caller
    /// holds all shards. `None` if there is no journal, or it cannot be read whole.
    fn replay_journal(&self) -> Option<Box<dyn Any>> {
        None
    }

    /// Called repeatedly while a command waits for a shard. An error ends the wait.
    ///
    /// # Errors
    /// `BUSY …` if a script has been running for too long.
    /// `waited_us` is 0 until the wait has first slept.
    fn waiting_for_lock(&self, waited_us: u64) -> Result<(), CommandError>;

    /// Called when a script begins, every few thousand instructions, and when it ends. An error
    /// stops the script.
    ///
    /// # Errors
    /// The error with which SCRIPT KILL or a limit stops the script.
    fn script_progress(&self, progress: ScriptProgress<'_>) -> Result<(), CommandError>;

    /// The function that has been running for the longest time, unless it has only just begun.
    fn running_function(&self) -> Option<RunningFunction>;

    /// Stops the scripts of this kind, except those that have only just begun or have written.
    ///
    /// # Errors
    /// `NOTBUSY …` if none runs, `UNKILLABLE …` if all that run have written.
    fn kill_scripts(&self, kind: ScriptKind) -> Result<(), CommandError>;

    /// Logs a message of a script (`redis.log`). `level` is 0 (debug) to 3 (warning).
    fn script_log(&self, level: i64, text: &[u8]);

    /// Appends a change to the journal; `write` encodes the record. The engine calls this while it
    /// holds the shards of the change, so the records of a shard are in the order of its changes.
    /// Returns the record's number, which grows, but may leave gaps.
    fn journal(&self, write: &mut dyn FnMut(&mut Vec<u8>)) -> u64;

    /// The log that takes the command's changes in place of the journal. The engine asks only after
    /// [`Keyspace::use_log`](crate::keyspace::Keyspace::use_log).
    fn log(&self) -> Option<&dyn Log> {
        None
    }

    /// The error for write commands while [`Keyspace::refuse_changes`] is in force.
    ///
    /// [`Keyspace::refuse_changes`]: crate::keyspace::Keyspace::refuse_changes
    fn refusal(&self) -> Option<CommandError>;

    /// Whether the host needs to know what scripts call (MONITOR, client tracking). The engine asks
    /// when a script begins.
    fn follows_scripts(&self) -> bool;

    /// Called before a script runs a command, if the host follows scripts.
    fn script_calls(&self, db: DbIndex, args: &[&[u8]]);

    /// Nanoseconds of a monotonic clock. Used only for statistics and `os.clock`.
    fn monotonic_ns(&self) -> u64;

    /// Called after a script's call of a command has ended, for statistics.
    fn script_called(&self, args: &[&[u8]], end: CallEnd<'_>, took_ns: u64);

    /// Whether ACL rules limit what the caller's scripts may call. The engine asks when a script
    /// begins.
    fn limits_scripts(&self) -> bool;

    /// Checks that the caller may run a command that its script calls. Called only if ACL rules
    /// limit the caller. The command may be unknown or lack arguments: later checks report that.
    ///
    /// # Errors
    /// `ERR ACL failure in script: …`
    fn script_may_call(&self, args: &[&[u8]]) -> Result<(), CommandError>;

    /// Whether the caller of a script may run a command; `None` if there is no such command.
    fn acl_check(&self, args: &[&[u8]]) -> Option<bool>;

    /// Whether the caller may read a key. Only scripts and commands with
    /// [`Flags::FILTERS_KEYS`](crate::command::Flags::FILTERS_KEYS) have a caller.
    fn may_read_key(&self, db: DbIndex, key: &[u8]) -> bool;

    /// Checks that the caller may use a lease that has these keys. Must not lock a shard or the leases.
    ///
    /// # Errors
    /// `NOPERM …`
    fn may_use_lease(&self, how: LeaseUse, keys: &LeasedKeys) -> Result<(), CommandError>;

    /// Runs a command of the server's own table that a script called (INFO, COMMAND, …).
    ///
    /// # Errors
    /// If there is no such command, or scripts may not call it.
    fn server_command(&self, args: &[&[u8]]) -> Result<Reply, CommandError>;
}

/// A host with trivial default answers, for replay and for tests. A host that serves clients
/// implements [`Host`] itself, so that the compiler reports a missing answer.
pub trait SimpleHost: Sync {
    /// See [`Host::log`].
    fn log(&self) -> Option<&dyn Log> {
        None
    }

    /// See [`Host::receivers`].
    fn receivers(&self, audience: Audience, channel: &[u8]) -> i64 {
        let _ = (audience, channel);
        0
    }

    /// See [`Host::has_blocked_clients`].
    fn has_blocked_clients(&self) -> bool {
        false
    }

    /// See [`Host::has_lock_waiters`].
    fn has_lock_waiters(&self) -> bool {
        false
    }

    /// See [`Host::is_lock_awaited`].
    fn is_lock_awaited(&self, db: DbIndex, key: &[u8]) -> bool {
        let _ = (db, key);
        false
    }

    /// See [`Host::lock_waiters`].
    fn lock_waiters(&self, db: DbIndex, key: &[u8]) -> Vec<LockWaiter> {
        let _ = (db, key);
        Vec::new()
    }

    /// See [`Host::lock_holder`].
    fn lock_holder(&self, db: DbIndex, key: &[u8], token: u64) -> Option<LockHolder> {
        let _ = (db, key, token);
        None
    }

    /// See [`Host::may_grant`].
    fn may_grant(&self, grant: Grant<'_>) -> Result<(), CommandError> {
        let _ = grant;
        Ok(())
    }

    /// See [`Host::is_out_of_memory`].
    fn is_out_of_memory(&self) -> bool {
        false
    }

    /// See [`Host::is_replica`].
    fn is_replica(&self) -> bool {
        false
    }

    /// See [`Host::waiting_for_lock`].
    fn waiting_for_lock(&self, waited_us: u64) -> Result<(), CommandError> {
        let _ = waited_us;
        Ok(())
    }

    /// See [`Host::script_progress`].
    fn script_progress(&self, progress: ScriptProgress<'_>) -> Result<(), CommandError> {
        let _ = progress;
        Ok(())
    }

    /// See [`Host::running_function`].
    fn running_function(&self) -> Option<RunningFunction> {
        None
    }

    /// See [`Host::kill_scripts`].
    fn kill_scripts(&self, kind: ScriptKind) -> Result<(), CommandError> {
        let _ = kind;
        Err(CommandError::NOT_BUSY)
    }

    /// See [`Host::script_log`].
    fn script_log(&self, level: i64, text: &[u8]) {
        let _ = (level, text);
    }

    /// See [`Host::journal`].
    fn journal(&self, write: &mut dyn FnMut(&mut Vec<u8>)) -> u64 {
        let _ = write;
        0
    }

    /// See [`Host::refusal`].
    fn refusal(&self) -> Option<CommandError> {
        None
    }

    /// See [`Host::follows_scripts`].
    fn follows_scripts(&self) -> bool {
        false
    }

    /// See [`Host::script_calls`].
    fn script_calls(&self, db: DbIndex, args: &[&[u8]]) {
        let _ = (db, args);
    }

    /// See [`Host::monotonic_ns`].
    fn monotonic_ns(&self) -> u64 {
        0
    }

    /// See [`Host::script_called`].
    fn script_called(&self, args: &[&[u8]], end: CallEnd<'_>, took_ns: u64) {
        let _ = (args, end, took_ns);
    }

    /// See [`Host::limits_scripts`].
    fn limits_scripts(&self) -> bool {
        false
    }

    /// See [`Host::script_may_call`].
    fn script_may_call(&self, args: &[&[u8]]) -> Result<(), CommandError> {
        let _ = args;
        Ok(())
    }

    /// See [`Host::acl_check`].
    fn acl_check(&self, args: &[&[u8]]) -> Option<bool> {
        let _ = args;
        Some(true)
    }

    /// See [`Host::server_command`].
    fn server_command(&self, args: &[&[u8]]) -> Result<Reply, CommandError> {
        let _ = args;
        Err(CommandError::known("ERR Unknown Redis command called from script"))
    }
}

impl<T: SimpleHost> Host for T {
    fn log(&self) -> Option<&dyn Log> {
        SimpleHost::log(self)
    }

    fn receivers(&self, audience: Audience, channel: &[u8]) -> i64 {
        SimpleHost::receivers(self, audience, channel)
    }

    fn has_blocked_clients(&self) -> bool {
        SimpleHost::has_blocked_clients(self)
    }

    fn has_lock_waiters(&self) -> bool {
        SimpleHost::has_lock_waiters(self)
    }

    fn is_lock_awaited(&self, db: DbIndex, key: &[u8]) -> bool {
        SimpleHost::is_lock_awaited(self, db, key)
    }

    fn lock_waiters(&self, db: DbIndex, key: &[u8]) -> Vec<LockWaiter> {
        SimpleHost::lock_waiters(self, db, key)
    }

    fn lock_holder(&self, db: DbIndex, key: &[u8], token: u64) -> Option<LockHolder> {
        SimpleHost::lock_holder(self, db, key, token)
    }

    fn may_grant(&self, grant: Grant<'_>) -> Result<(), CommandError> {
        SimpleHost::may_grant(self, grant)
    }

    fn is_out_of_memory(&self) -> bool {
        SimpleHost::is_out_of_memory(self)
    }

    fn is_replica(&self) -> bool {
        SimpleHost::is_replica(self)
    }

    fn waiting_for_lock(&self, waited_us: u64) -> Result<(), CommandError> {
        SimpleHost::waiting_for_lock(self, waited_us)
    }

    fn script_progress(&self, progress: ScriptProgress<'_>) -> Result<(), CommandError> {
        SimpleHost::script_progress(self, progress)
    }

    fn running_function(&self) -> Option<RunningFunction> {
        SimpleHost::running_function(self)
    }

    fn kill_scripts(&self, kind: ScriptKind) -> Result<(), CommandError> {
        SimpleHost::kill_scripts(self, kind)
    }

    fn script_log(&self, level: i64, text: &[u8]) {
        SimpleHost::script_log(self, level, text)
    }

    fn journal(&self, write: &mut dyn FnMut(&mut Vec<u8>)) -> u64 {
        SimpleHost::journal(self, write)
    }

    fn refusal(&self) -> Option<CommandError> {
        SimpleHost::refusal(self)
    }

    fn follows_scripts(&self) -> bool {
        SimpleHost::follows_scripts(self)
    }

    fn script_calls(&self, db: DbIndex, args: &[&[u8]]) {
        SimpleHost::script_calls(self, db, args)
    }

    fn monotonic_ns(&self) -> u64 {
        SimpleHost::monotonic_ns(self)
    }

    fn script_called(&self, args: &[&[u8]], end: CallEnd<'_>, took_ns: u64) {
        SimpleHost::script_called(self, args, end, took_ns)
    }

    fn limits_scripts(&self) -> bool {
        SimpleHost::limits_scripts(self)
    }

    fn script_may_call(&self, args: &[&[u8]]) -> Result<(), CommandError> {
        SimpleHost::script_may_call(self, args)
    }

    fn acl_check(&self, args: &[&[u8]]) -> Option<bool> {
        SimpleHost::acl_check(self, args)
    }

    fn may_read_key(&self, _db: DbIndex, _key: &[u8]) -> bool {
        true
    }

    fn may_use_lease(&self, _how: LeaseUse, _keys: &LeasedKeys) -> Result<(), CommandError> {
        Ok(())
    }

    fn server_command(&self, args: &[&[u8]]) -> Result<Reply, CommandError> {
        SimpleHost::server_command(self, args)
    }
}

/// How a command that a script called has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallEnd<'a> {
    /// With a reply.
    Done,
    /// The command ran and returned this error.
    Failed(&'a CommandError),
    /// It was refused before it ran.
    Rejected(&'a CommandError),
}

/// A client that waits for a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockWaiter {
    /// The unique bytes that the client sent with LOCK.ACQUIRE.
    pub owner: Vec<u8>,
    /// The client's id.
    pub client_id: u64,
    /// How long it has waited, in ms, including the AGE that it sent.
    pub waited_ms: u64,
}

/// The client that holds a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockHolder {
    /// Its address.
    pub addr: String,
    /// The name that it has given itself (CLIENT SETNAME); may be empty.
    pub name: Vec<u8>,
    /// When it got the lock.
    pub since: ClockMillis,
}

/// A lock that is about to be granted or renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant<'a> {
    /// What is granted.
    pub kind: GrantKind,
    /// Which lock or lease it is.
    pub target: GrantTarget<'a>,
    /// Lifetime in ms if it is not renewed, including the lock-delay.
    pub lifetime_ms: i64,
    /// Upper bound of the token that this grant will use. Concurrent grants may use greater ones.
    pub token: u64,
}

/// The name of what is granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantTarget<'a> {
    /// The lock with this key.
    Key(&'a [u8]),
    /// The lease with this id.
    Lease(u64),
}

/// The kind of a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantKind {
    /// A lock or lease of Holdfast's own commands (LOCK.*, LEASE.*).
    Native,
    /// A string that is set only if absent and that expires: the usual lock in Redis (SET NX PX).
    Plain,
}

/// The kind of a running script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScriptKind {
    /// A script of EVAL; SCRIPT KILL ends it.
    Script,
    /// A function of FCALL; FUNCTION KILL ends it.
    Function,
}

/// The progress of a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScriptProgress<'a> {
    /// It begins.
    Begin(ScriptKind),
    /// It runs. Reported every few thousand instructions.
    Running {
        /// Virtual machine instructions so far.
        instructions: u64,
        /// Whether it has changed anything. If so, it can no longer be killed.
        wrote: bool,
        /// The command that started it.
        args: &'a [&'a [u8]],
    },
    /// It has ended.
    End,
}

/// A running function, as FUNCTION STATS shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningFunction {
    /// The command that started it, truncated.
    pub command: Vec<Vec<u8>>,
    /// How long it has run.
    pub duration_ms: u64,
}

/// A host without clients.
#[derive(Debug, Clone, Copy, Default)]
pub struct Alone;

impl SimpleHost for Alone {}
