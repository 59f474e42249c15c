//! The engine's host: what the engine can ask and report while one command runs.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use holdfast_engine::effects::Audience;
use holdfast_engine::handler::LeaseUse;
use holdfast_engine::host::{
    CallEnd, Grant, GrantKind, Host, LeasedKeys, LockHolder, LockPoll, LockWaiter, RunningFunction,
    ScriptKind, ScriptProgress,
};
use holdfast_engine::keyspace::Lookups;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::{CommandError, CommandResult};
use holdfast_raft::runtime::threads::run_long;
use parking_lot::Mutex;

use super::table::{Runner, table};
use super::track::track_reads;
use super::{from_script, reload, rights, stale, tally};
use crate::acl::User;
use crate::node::{Node, lost_locks, scripts, steady_us, tokens};
use crate::session::tracking::{Reads, Tracked};
use crate::session::{Caller, Sender};

/// The engine's host for one command. Each command gets a new one, so no state survives a command,
/// however it ends.
#[derive(Debug)]
pub struct Live<'a> {
    node: &'a Arc<Node>,
    /// The user whose permissions limit what a script may call, and its client; `None` if the user
    /// may do everything.
    caller: Option<Caller>,
    /// The tracking client whose command this is.
    tracked: Option<&'a Tracked>,
    /// Who sent the command.
    sender: Sender,
    /// What TIME answers, in microseconds; `None` for a reading of the clock.
    fixed_us: Option<i64>,
    /// The command is at the head of the queue for its lock, so it need not wait behind others.
    is_next: bool,
    /// If every member of a cluster runs the command, nothing of this node may decide an answer.
    runner: Runner,
    /// Then this limits what a script may call: the user whose rules came with the command.
    bound_user: Option<&'a User>,
    /// The script that the command runs.
    script: Mutex<Option<scripts::Current>>,
    /// The journal's position after the command's own record; 0 without one.
    recorded: AtomicU64,
    /// Whether the script began while this replica must not show its data. Only its beginning counts, so that a link
    /// that breaks does not stop it half done.
    is_stale: AtomicBool,
}

impl<'a> Live<'a> {
    /// The host of a command that the server itself runs.
    #[inline]
    #[must_use]
    pub const fn new(node: &'a Arc<Node>) -> Self {
        Self {
            node,
            caller: None,
            tracked: None,
            sender: Sender::Client,
            fixed_us: None,
            is_next: false,
            runner: Runner::ThisNode,
            bound_user: None,
            script: Mutex::new(None),
            recorded: AtomicU64::new(0),
            is_stale: AtomicBool::new(false),
        }
    }

    /// The journal's position after all that the command has changed or, by `lookups`, has seen.
    #[inline]
    pub(super) fn last_record(&self, lookups: &Lookups) -> u64 {
        self.recorded.load(Relaxed).max(lookups.last_record)
    }

    fn user(&self) -> Option<&User> {
        self.bound_user.or(self.caller.as_ref().map(|(user, _)| &**user))
    }

    /// Limits what scripts may call to what this caller may.
    #[inline]
    #[must_use]
    pub fn by(mut self, caller: Option<Caller>) -> Self {
        self.caller = caller;
        self
    }

    /// Attributes reads and changes to a tracking client.
    #[inline]
    #[must_use]
    pub fn tracked(mut self, tracked: Option<&'a Tracked>) -> Self {
        self.tracked = tracked;
        self
    }

    /// Sets who sent the command. Only the source of a replica may write to it.
    #[inline]
    #[must_use]
    pub fn sent_by(mut self, sender: Sender) -> Self {
        self.sender = sender;
        self
    }

    /// Fixes what TIME answers.
    #[inline]
    #[must_use]
    pub fn at(mut self, fixed_us: Option<i64>) -> Self {
        self.fixed_us = fixed_us;
        self
    }

    /// Every member runs the command, for a user that may do everything or for this one.
    #[must_use]
    pub fn on_every_member(self, bound_user: Option<&'a User>) -> Self {
        Self { runner: Runner::EveryMember, bound_user, ..self }
    }

    /// The command is the next one in the queue for its lock.
    #[must_use]
    pub fn next_in_queue(mut self) -> Self {
        self.is_next = true;
        self
    }
}

impl Host for Live<'_> {
    fn time_us(&self) -> Option<i64> {
        self.fixed_us.or_else(|| match self.node.mode().raft() {
            Some(raft) => raft.clock_us(),
            None => Some(self.node.clock.now_us() as i64),
        })
    }

    fn time_of_saved_uses(&self) -> Option<ClockMillis> {
        self.node.settings.eviction_policy().is_by_use().then(|| self.node.now())
    }

    fn replay_journal(&self) -> Option<Box<dyn Any>> {
        tracing::warn!("a script needs too much memory: to undo it, the journal is loaded again");
        let staged = run_long(|| reload::replay_journal(self.node));
        let staged =
            staged.inspect_err(|error| tracing::error!("the script's writes stay: {error}"));
        Some(Box::new(staged.ok()?))
    }

    fn receivers(&self, audience: Audience, channel: &[u8]) -> i64 {
        let here = self.node.pubsub.receivers(audience, channel) as u64;
        let elsewhere = match self.runner {
            Runner::ThisNode => self.node.pubsub.elsewhere().receivers(audience, channel),
            Runner::EveryMember => 0,
        };
        i64::try_from(here.saturating_add(elsewhere)).unwrap_or(i64::MAX)
    }

    #[inline]
    fn has_blocked_clients(&self) -> bool {
        self.node.replica.blocked.any()
    }

    fn has_lock_waiters(&self) -> bool {
        !self.node.replica.blocked.locks().is_empty()
    }

    fn is_lock_awaited(&self, db: DbIndex, key: &[u8]) -> bool {
        !self.is_next && self.node.replica.blocked.locks().is_awaited(db, key)
    }

    fn note_lock_poll(&self, db: DbIndex, key: &[u8], poll: LockPoll) {
        self.node.replica.blocked.locks().note_poll(db, key, poll);
    }

    fn pollers_turn_ms(&self, db: DbIndex, key: &[u8]) -> Option<i64> {
        self.node.replica.blocked.locks().pollers_turn_ms(db, key)
    }

    fn lock_waiters(&self, db: DbIndex, key: &[u8]) -> Vec<LockWaiter> {
        self.node.replica.blocked.locks().waiters(db, key)
    }

    fn lock_holder(&self, db: DbIndex, key: &[u8], token: u64) -> Option<LockHolder> {
        self.node.holders.find(db, key, token)
    }

    fn may_grant(&self, grant: Grant<'_>) -> Result<(), CommandError> {
        if grant.kind == GrantKind::Plain && !self.node.settings.lock_quarantine_all() {
            return Ok(());
        }
        // A replica must take the keys of its source.
        if grant.kind == GrantKind::Native || !self.node.source.is_set() {
            lost_locks::check(self.node)?;
        }
        let locks = self.node.replica.engine.keyspace().locks();
        let last = locks.token();
        if grant.token > last + 1 && grant.token > tokens::fence_max(self.node.clock.date()) {
            return Err(CommandError::known(
                "ERR token is out of range: if another server has granted it, raise lock-token-floor here",
            ));
        }
        // Only a token that is drawn tells the journal and the other members where the counter is.
        if grant.kind == GrantKind::Native && grant.token == last + 1 {
            tokens::rise_to_clock(self.node);
            locks.raise_token(lost_locks::token_floor(self.node));
        }
        if self.node.mode().is_member() {
            // A restart forgets nothing, because the log contains all earlier grants.
            return Ok(());
        }
        let grant = Grant { token: grant.token.max(locks.token()), ..grant };
        self.node.quarantine.may_grant(grant, steady_us)
    }

    fn is_out_of_memory(&self) -> bool {
        self.node.is_exhausted()
    }

    fn feeds_len_max(&self) -> Option<usize> {
        self.node.memory_limit()?.feeds_len_max()
    }

    fn is_origin(&self) -> bool {
        true
    }

    fn is_replica(&self) -> bool {
        false
    }

    fn waiting_for_lock(&self, _: u64) -> Result<(), CommandError> {
        self.node.scripts.waiting_for_lock()
    }

    fn script_progress(&self, progress: ScriptProgress<'_>) -> Result<(), CommandError> {
        self.node.scripts.progress(&mut self.script.lock(), progress)
    }

    fn running_function(&self) -> Option<RunningFunction> {
        self.node.scripts.running_function()
    }

    fn kill_scripts(&self, kind: ScriptKind) -> Result<(), CommandError> {
        self.node.scripts.kill(kind)
    }

    fn journal(&self, write: &mut dyn FnMut(&mut Vec<u8>)) -> u64 {
        let position = self.node.persist.journal.append(write);
        self.recorded.store(position, Relaxed);
        position
    }

    fn refusal(&self) -> Option<CommandError> {
        self.node.refusal(self.sender)
    }

    fn script_log(&self, level: i64, text: &[u8]) {
        let text = String::from_utf8_lossy(text);
        match level {
            0 => tracing::debug!("{text}"),
            1 => tracing::debug!(target: "holdfast::verbose", "{text}"),
            2 => tracing::info!("{text}"),
            _ => tracing::warn!("{text}"),
        }
    }

    fn follows_scripts(&self) -> bool {
        self.node.monitors.any() || self.tracked.is_some()
    }

    fn script_calls(&self, db: DbIndex, args: &[&[u8]]) {
        if let Some(tracked) = self.tracked.filter(|tracked| tracked.reads() == Reads::Tracked)
            && let Ok(entry) = table().resolve(args)
        {
            track_reads(self.node, tracked, entry.row, args);
        }
        if self.node.monitors.any() {
            self.node.monitors.show_script(self.node.date(), db, args);
        }
    }

    fn monotonic_ns(&self) -> u64 {
        self.node.clock.monotonic_ns()
    }

    fn script_called(&self, args: &[&[u8]], end: CallEnd<'_>, took_ns: u64) {
        tally::note_script_call(self.node, args, end, took_ns);
    }

    fn limits_scripts(&self) -> bool {
        let is_stale = self.sender == Sender::Client && stale::is_stale(self.node);
        self.is_stale.store(is_stale, Relaxed);
        self.caller.is_some() || is_stale
    }

    fn script_may_call(&self, args: &[&[u8]]) -> Result<(), CommandError> {
        if self.is_stale.load(Relaxed) {
            stale::check_call(args)?;
        }
        match self.bound_user {
            Some(user) => rights::user_may_call(user, args),
            None => rights::script_may_call(self.node, self.caller.as_ref(), args),
        }
    }

    fn acl_check(&self, args: &[&[u8]]) -> Option<bool> {
        rights::acl_check(self.user(), args)
    }

    fn may_read_key(&self, db: DbIndex, key: &[u8]) -> bool {
        self.user().is_none_or(|user| user.may_read_key(db, key))
    }

    fn may_use_lease(&self, how: LeaseUse, keys: &LeasedKeys) -> Result<(), CommandError> {
        self.user().map_or(Ok(()), |user| rights::may_use_lease(user, how, keys))
    }

    fn server_command(&self, args: &[&[u8]]) -> CommandResult {
        match self.runner {
            Runner::ThisNode => from_script::script_calls_server(self.node, args),
            Runner::EveryMember => from_script::every_member_calls_server(self.node, args),
        }
    }
}
