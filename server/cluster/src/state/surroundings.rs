//! What the state machine needs from its node: the engine, clocks, and delivery to clients.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_engine::effects::{Audience, Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::Command;
use holdfast_engine::host::{
    Alone, CallEnd, Grant, Host, LockHolder, LockWaiter, Log, RunningFunction, ScriptKind,
    ScriptProgress,
};
use holdfast_engine::keyspace::Candidate;
use holdfast_engine::time::{DbIndex, UnixMillis};
use holdfast_engine::{CommandError, CommandResult};
use holdfast_raft::types::NodeId;
use tokio::sync::oneshot;

use super::tenure::Tenure;
use crate::entry::batch::{Seen, Sender};
use crate::entry::first_release;
use crate::remote::turns::Turns;
use crate::remote::{Park, Publication, Request, Response};
use crate::state::operations::Autopilot;

/// A tracking client of this node, while its proposal is applied.
pub trait TrackedClient: Send + Sync {
    /// Records the keys of a command that the client, or its script, is about to run.
    fn runs(&self, args: &[&[u8]]);

    /// Sends the effects of the client's own proposal to the clients of this node, and empties
    /// `effects`.
    fn deliver(&self, effects: &mut Effects);
}

/// What one proposal of a tracking client has done, or any number of other proposals.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    /// The node and the id of that client.
    pub client: Option<(NodeId, u64)>,
    /// The keys of its commands in order, each with whether the command only reads.
    pub used: Vec<(Bytes, bool)>,
    /// The changed keys, each with whether it has expired.
    pub changed: Vec<(Bytes, bool)>,
    /// Whether any other key may have changed, too.
    pub is_flush: bool,
}

/// The node, as the state machine sees it.
pub trait Surroundings: Any + Send + Sync {
    /// The data.
    fn engine(&self) -> &Engine;

    /// The command that removes the expired fields of a hash, whose key is its only argument.
    fn field_sweep(&self) -> &'static Command;

    /// Whether the cluster replicates another server, as of the entries applied so far. Then only
    /// that server's commands remove what has expired.
    fn has_source(&self) -> bool;

    /// Whether CLIENT PAUSE forbids any change of the data.
    fn is_paused(&self) -> bool {
        false
    }

    /// The classes of keyspace events that clients of this node may receive.
    fn wanted_events(&self) -> EventClass;

    /// Sends the effects of an entry to the clients of this node, and empties `effects`.
    fn deliver(&self, effects: &mut Effects);

    /// As [`Self::deliver`], for effects that only make keys ready. The channel, if there is one, ends once
    /// the clients that wait for them are served.
    fn wake(&self, effects: &mut Effects) -> Option<oneshot::Receiver<()>> {
        self.deliver(effects);
        None
    }

    /// The sender of a proposal, if it is a client of this node.
    fn tracked_client(&self, sender: Sender) -> Option<Arc<dyn TrackedClient + '_>>;

    /// Lets other threads take over this thread's tasks, because a script has run for long.
    fn hand_over(&self);

    /// Microseconds of a monotonic clock with any origin.
    fn monotonic_us(&self) -> u64;

    /// Milliseconds since 1970.
    fn wall_ms(&self) -> i64;

    /// Lends `work` the host that one server gives a command.
    fn with_host(&self, work: &mut dyn FnMut(&dyn Host)) {
        work(&Alone);
    }

    /// Whether more memory is in use than `maxmemory` allows.
    fn is_full(&self) -> bool {
        false
    }

    /// Lets `evict` remove keys for a limited time. Returns whether a command that needs memory may run.
    fn make_room(&self, _evict: &mut dyn FnMut(&Candidate) -> bool) -> bool {
        true
    }

    /// Lets `evict` remove up to `count` keys, whether or not this node is full. Returns how many it has.
    fn evict_keys(&self, _count: u32, _evict: &mut dyn FnMut(&Candidate) -> bool) -> u32 {
        0
    }

    /// Maximum number of instructions for a script that every member runs.
    fn instruction_limit(&self) -> u64;

    /// `raft-election-timeout`, from which the timers of this node follow.
    fn election_timeout(&self) -> Duration {
        Duration::from_millis(150)
    }

    /// `raft-wait-timeout`: how long a client's command may wait for the cluster.
    fn wait_timeout(&self) -> Duration {
        Duration::from_secs(5)
    }

    /// `raft-compare-interval`: the least time from one comparison of all data to the next; 0 for none.
    fn compare_interval(&self) -> Duration {
        Duration::from_secs(2)
    }

    /// The settings of the autopilot; `None` without `raft-peers`.
    fn autopilot(&self) -> Option<Autopilot> {
        None
    }

    /// `availability-zone`
    fn zone(&self) -> String {
        String::new()
    }

    /// How long entries that Raft no longer needs stay readable for the backup.
    fn backup_hold(&self) -> Duration {
        Duration::ZERO
    }

    /// Called when this node has lost leadership.
    fn lost_leadership(&self);

    /// How many clients of this node a message to `channel` reaches.
    fn receivers(&self, audience: Audience, channel: &[u8]) -> i64;

    /// Whether clients of this node are blocked on keys. Decides only whether it looks for them.
    fn has_blocked_clients(&self) -> bool;

    /// Whether clients of this node wait for locks. Decides only whether it looks for them.
    fn has_lock_waiters(&self) -> bool;

    /// How many clients wait in the lock queues of this node, in all its groups. Only for statistics.
    fn queued_for_locks(&self) -> usize {
        0
    }

    /// A script's `redis.log`; `level` is 0 (debug) to 3 (warning).
    fn script_log(&self, level: i64, text: &[u8]);

    /// Whether a client of this node monitors the commands that scripts call.
    fn follows_scripts(&self) -> bool;

    /// Called before a script runs a command, if a client monitors scripts.
    fn script_calls(&self, db: DbIndex, args: &[&[u8]]);

    /// Nanoseconds of a monotonic clock. Only for statistics.
    fn monotonic_ns(&self) -> u64;

    /// Called after a command that a script ran, which took `took_ns`. Only for statistics.
    fn script_called(&self, args: &[&[u8]], end: CallEnd<'_>, took_ns: u64);

    /// Runs a command of the server for a script. The reply must be the same on every member.
    ///
    /// # Errors
    /// Why the command did not run.
    fn server_command(&self, args: &[&[u8]]) -> CommandResult;

    /// Whether a user with these rules may run what its script calls. Only rules and arguments
    /// decide, so that every member decides alike.
    ///
    /// # Errors
    /// `ERR ACL failure in script: …`
    fn rules_admit(&self, rules: &[u8], args: &[&[u8]]) -> Result<(), CommandError>;

    /// Whether a user with these rules may run a command; `None` if there is no such command.
    /// Without rules everything is allowed.
    fn rules_check(&self, rules: Option<&[u8]>, args: &[&[u8]]) -> Option<bool>;

    /// Whether a user with these rules may read a key. A node without users allows it.
    fn rules_allow_key(&self, _rules: &[u8], _db: DbIndex, _key: &[u8]) -> bool {
        true
    }

    /// Changes settings that all members share. `pairs` alternates names and values.
    ///
    /// # Errors
    /// When a value cannot be applied.
    fn change_settings(&self, pairs: &[&[u8]]) -> Result<(), CommandError>;

    /// Whether a shared setting decides what entries do.
    fn decides_entries(&self, _setting: &[u8]) -> bool {
        false
    }

    /// Whether two names are those of one setting.
    fn is_same_setting(&self, one: &[u8], other: &[u8]) -> bool {
        one == other
    }

    /// Sends a message to the subscribers of this node.
    fn publish(&self, _message: &Publication) {}

    /// Whether a client of this node uses CLIENT TRACKING.
    fn has_tracking_clients(&self) -> bool {
        false
    }

    /// Tells those clients of changes in a group that this node lacks.
    fn invalidate(&self, _changes: Changes) {}

    /// Disconnects the subscribers that were connected `ago`, because they may have missed a message
    /// that was published until then.
    fn missed_messages(&self, _ago: Duration) {}

    /// Replaces a user by one with these rules. Without rules the user is removed.
    ///
    /// # Errors
    /// When this version does not know a rule.
    fn change_user(&self, name_and_rules: &[&[u8]]) -> Result<(), CommandError>;

    /// Answers a request that another member sends on behalf of its clients.
    fn serve(self: Arc<Self>, request: Request) -> BoxFuture<'static, Response>;

    /// Queues a blocking command of another member's client, until its wait is over.
    fn park(self: Arc<Self>, park: Park, turns: Turns) -> BoxFuture<'static, ()>;
}

/// What a command has that runs at the leader alone.
#[derive(Clone, Copy)]
pub(crate) struct Leading<'a> {
    /// The host that it would have on one server.
    pub(crate) server: &'a dyn Host,
    pub(crate) log: &'a dyn Log,
    pub(crate) tenure: &'a Tenure,
}

/// The host of a replica's commands. Where every member runs them, its answers must not make replicas
/// diverge.
pub(crate) struct Replica<'a> {
    pub(crate) node: &'a dyn Surroundings,
    /// Maximum number of instructions for a script; 0 for no limit.
    pub(crate) instruction_limit: u64,
    /// How many instructions had run when the thread's tasks were last offered to other threads.
    pub(crate) offered_at: AtomicU64,
    /// Whether PUBLISH replies with the number of receivers. Not inside scripts and transactions,
    /// because the number differs between nodes, and a script could write it.
    pub(crate) counts_receivers: bool,
    /// Whether this node counts the commands that scripts call. Every member runs scripts, so only
    /// the node that must reply counts them.
    pub(crate) counts_calls: bool,
    /// What the leader saw when it proposed.
    pub(crate) seen: Seen,
    /// The ACL rules that limit what scripts may call.
    pub(crate) rules: Option<&'a [u8]>,
    /// The client, if it uses tracking and is connected to this node.
    pub(crate) client: Option<Arc<dyn TrackedClient + 'a>>,
    /// `None` if every member runs them.
    pub(crate) leading: Option<Leading<'a>>,
    /// See [`Host::lease_floor`].
    pub(crate) lease_floor: Option<UnixMillis>,
}

impl Replica<'_> {
    fn server(&self) -> Option<&dyn Host> {
        self.leading.map(|leading| leading.server)
    }
}

impl Host for Replica<'_> {
    fn receivers(&self, audience: Audience, channel: &[u8]) -> i64 {
        match self.server() {
            Some(server) => server.receivers(audience, channel),
            None if self.counts_receivers => self.node.receivers(audience, channel),
            None => 0,
        }
    }

    fn has_blocked_clients(&self) -> bool {
        // Decides only whether this node looks for waiting clients.
        self.node.has_blocked_clients()
    }

    fn has_lock_waiters(&self) -> bool {
        // As above.
        self.node.has_lock_waiters()
    }

    fn lease_floor(&self) -> Option<UnixMillis> {
        self.lease_floor
    }

    fn is_lock_awaited(&self, _db: DbIndex, _key: &[u8]) -> bool {
        self.seen.must_queue
    }

    fn is_out_of_memory(&self) -> bool {
        self.seen.is_full || self.server().is_some_and(Host::is_out_of_memory)
    }

    fn lock_waiters(&self, db: DbIndex, key: &[u8]) -> Vec<LockWaiter> {
        self.server().map(|server| server.lock_waiters(db, key)).unwrap_or_default()
    }

    fn lock_holder(&self, db: DbIndex, key: &[u8], token: u64) -> Option<LockHolder> {
        self.server()?.lock_holder(db, key, token)
    }

    fn may_grant(&self, _grant: Grant<'_>) -> Result<(), CommandError> {
        // Never in quarantine: the log contains all earlier grants.
        Ok(())
    }

    fn clock(&self) -> Option<UnixMillis> {
        // Entries have their own time.
        None
    }

    fn waiting_for_lock(&self, waited_us: u64) -> Result<(), CommandError> {
        // An entry must be applied, even if a reading script holds the keys for long.
        self.server().map_or(Ok(()), |server| server.waiting_for_lock(waited_us))
    }

    fn running_function(&self) -> Option<RunningFunction> {
        self.server()?.running_function()
    }

    fn kill_scripts(&self, kind: ScriptKind) -> Result<(), CommandError> {
        self.server().ok_or(CommandError::NOT_BUSY)?.kill_scripts(kind)
    }

    fn log(&self) -> Option<&dyn Log> {
        self.leading.map(|leading| leading.log)
    }

    fn journal(&self, _write: &mut dyn FnMut(&mut Vec<u8>)) {
        // The Raft log already has the change.
    }

    fn refusal(&self) -> Option<CommandError> {
        None
    }

    fn limits_script_garbage(&self) -> bool {
        self.is_replica() && !first_release::has_written(self.instruction_limit)
    }

    fn is_replica(&self) -> bool {
        self.leading.is_none()
    }

    fn script_progress(&self, progress: ScriptProgress) -> Result<(), CommandError> {
        /// About ten milliseconds of work.
        const LONG: u64 = 1_000_000;
        if let Some(Leading { server, tenure, .. }) = self.leading {
            if tenure.is_closed() && matches!(progress, ScriptProgress::Running { .. }) {
                // Nothing of it may be committed. It runs again at the next leader.
                tenure.spoil();
                return Err(CommandError::known("ERR this node no longer leads"));
            }
            return server.script_progress(progress);
        }
        if let ScriptProgress::Running { instructions, .. } = progress {
            let limit = self.instruction_limit;
            if limit > 0 && instructions > limit {
                return Err(CommandError::new(format!(
                    "ERR script exceeded lua-instruction-limit ({limit} instructions)"
                )));
            }
            if instructions >= self.offered_at.load(Relaxed) + LONG {
                self.offered_at.store(instructions, Relaxed);
                self.node.hand_over();
            }
        }
        Ok(())
    }

    fn script_log(&self, level: i64, text: &[u8]) {
        self.node.script_log(level, text);
    }

    fn follows_scripts(&self) -> bool {
        self.client.is_some() || self.node.follows_scripts()
    }

    fn script_calls(&self, db: DbIndex, args: &[&[u8]]) {
        if let Some(client) = &self.client {
            client.runs(args);
        }
        if self.node.follows_scripts() {
            self.node.script_calls(db, args);
        }
    }

    fn limits_scripts(&self) -> bool {
        self.rules.is_some() || first_release::has_written(self.instruction_limit)
    }

    fn script_may_call(&self, args: &[&[u8]]) -> Result<(), CommandError> {
        if first_release::has_written(self.instruction_limit) {
            first_release::admit(args)?;
        }
        self.rules.map_or(Ok(()), |rules| self.node.rules_admit(rules, args))
    }

    fn acl_check(&self, args: &[&[u8]]) -> Option<bool> {
        self.node.rules_check(self.rules, args)
    }

    fn may_read_key(&self, db: DbIndex, key: &[u8]) -> bool {
        self.rules.is_none_or(|rules| self.node.rules_allow_key(rules, db, key))
    }

    fn server_command(&self, args: &[&[u8]]) -> CommandResult {
        match self.server() {
            Some(server) => server.server_command(args),
            None => self.node.server_command(args),
        }
    }

    fn monotonic_ns(&self) -> u64 {
        if self.counts_calls { self.node.monotonic_ns() } else { 0 }
    }

    fn script_called(&self, args: &[&[u8]], end: CallEnd<'_>, took_ns: u64) {
        if self.counts_calls {
            self.node.script_called(args, end, took_ns);
        }
    }
}
