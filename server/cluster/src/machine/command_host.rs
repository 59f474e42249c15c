//! What the engine may ask while a replica runs a command.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_engine::effects::Audience;
use holdfast_engine::handler::LeaseUse;
use holdfast_engine::host::{
    CallEnd, Grant, Host, LeasedKeys, LockHolder, LockPoll, LockWaiter, Log, RunningFunction,
    ScriptKind, ScriptProgress,
};
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::{CommandError, CommandResult};
use holdfast_raft::runtime::threads::hold_thread;

use crate::entry::batch::Seen;
use crate::entry::first_release;
use crate::host::{Environment, Runner, TrackedClient};
use crate::state::tenure::Tenure;

/// While a member applies a long script, it sometimes sleeps this long, so that another thread
/// takes over the other tasks of its worker.
const OFFER: Duration = Duration::from_micros(500);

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
pub(crate) struct CommandHost<'a> {
    pub(crate) node: &'a Environment,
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
    pub(crate) lease_floor: Option<ClockMillis>,
}

impl CommandHost<'_> {
    fn server(&self) -> Option<&dyn Host> {
        self.leading.map(|leading| leading.server)
    }

    /// For what only this node notices: statistics, MONITOR and the log.
    fn ask_node<T>(&self, work: impl FnOnce(&dyn Host) -> T) -> T {
        match self.server() {
            Some(server) => work(server),
            None => self.node.ask(Runner::ThisNode, work),
        }
    }

    /// For what every member must answer alike.
    fn ask_alike<T>(&self, work: impl FnOnce(&dyn Host) -> T) -> T {
        self.node.ask(Runner::EveryMember { rules: self.rules }, work)
    }
}

impl Host for CommandHost<'_> {
    fn receivers(&self, audience: Audience, channel: &[u8]) -> i64 {
        match self.server() {
            Some(server) => server.receivers(audience, channel),
            None if self.counts_receivers => self.node.local_receivers(audience, channel),
            None => 0,
        }
    }

    fn has_blocked_clients(&self) -> bool {
        // Decides only whether this node looks for waiting clients.
        self.node.waiters.any()
    }

    fn has_lock_waiters(&self) -> bool {
        // As above.
        !self.node.waiters.locks().is_empty()
    }

    fn lease_floor(&self) -> Option<ClockMillis> {
        self.lease_floor
    }

    fn is_lock_awaited(&self, db: DbIndex, key: &[u8]) -> bool {
        // An earlier command of the batch may have served the last waiter.
        self.seen.must_queue
            && (self.leading.is_none() || self.node.waiters.locks().is_awaited(db, key))
    }

    fn note_lock_poll(&self, db: DbIndex, key: &[u8], poll: LockPoll) {
        if let Some(server) = self.server() {
            server.note_lock_poll(db, key, poll);
        }
    }

    fn pollers_turn_ms(&self, db: DbIndex, key: &[u8]) -> Option<i64> {
        self.server()?.pollers_turn_ms(db, key)
    }

    fn feeds_len_max(&self) -> Option<usize> {
        self.server()?.feeds_len_max()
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

    fn may_grant(&self, grant: Grant<'_>) -> Result<(), CommandError> {
        self.server().map_or(Ok(()), |server| server.may_grant(grant))
    }

    fn time_us(&self) -> Option<i64> {
        let Leading { server, tenure, .. } = self.leading?;
        let now_us = server.time_us()?;
        // No later command may run at an earlier time than a client has seen.
        tenure.advance(ClockMillis(now_us / 1000));
        Some(now_us)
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

    fn journal(&self, _write: &mut dyn FnMut(&mut Vec<u8>)) -> u64 {
        // The Raft log already has the change.
        0
    }

    fn refusal(&self) -> Option<CommandError> {
        None
    }

    fn limits_script_garbage(&self) -> bool {
        self.is_replica() && !first_release::has_written(self.instruction_limit)
    }

    fn is_origin(&self) -> bool {
        self.leading.is_some()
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
                tenure.mark_diverged();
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
                hold_thread(OFFER);
            }
        }
        Ok(())
    }

    fn script_log(&self, level: i64, text: &[u8]) {
        self.ask_node(|host| host.script_log(level, text));
    }

    fn follows_scripts(&self) -> bool {
        self.client.is_some() || self.ask_node(|host| host.follows_scripts())
    }

    fn script_calls(&self, db: DbIndex, args: &[&[u8]]) {
        if let Some(client) = &self.client {
            client.runs(args);
        }
        self.ask_node(|host| host.script_calls(db, args));
    }

    fn limits_scripts(&self) -> bool {
        self.rules.is_some() || first_release::has_written(self.instruction_limit)
    }

    fn script_may_call(&self, args: &[&[u8]]) -> Result<(), CommandError> {
        if first_release::has_written(self.instruction_limit) {
            first_release::admit(args)?;
        }
        self.ask_alike(|host| host.script_may_call(args))
    }

    fn acl_check(&self, args: &[&[u8]]) -> Option<bool> {
        self.ask_alike(|host| host.acl_check(args))
    }

    fn may_read_key(&self, db: DbIndex, key: &[u8]) -> bool {
        self.rules.is_none() || self.ask_alike(|host| host.may_read_key(db, key))
    }

    fn may_use_lease(&self, how: LeaseUse, keys: &LeasedKeys) -> Result<(), CommandError> {
        // What every member runs must not depend on its release. A leader checks revocations before it logs them.
        if self.is_replica() || self.rules.is_none() {
            return Ok(());
        }
        self.ask_alike(|host| host.may_use_lease(how, keys))
    }

    fn server_command(&self, args: &[&[u8]]) -> CommandResult {
        match self.server() {
            Some(server) => server.server_command(args),
            None => self.ask_alike(|host| host.server_command(args)),
        }
    }

    fn monotonic_ns(&self) -> u64 {
        if self.counts_calls { self.ask_node(|host| host.monotonic_ns()) } else { 0 }
    }

    fn script_called(&self, args: &[&[u8]], end: CallEnd<'_>, took_ns: u64) {
        if self.counts_calls {
            self.ask_node(|host| host.script_called(args, end, took_ns));
        }
    }
}
