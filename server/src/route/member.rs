//! This node as its Raft state machine and other members see it.

use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_cluster::entry::batch::Sender;
use holdfast_cluster::entry::first_release::INSTRUCTION_LIMIT_MAX;
use holdfast_cluster::groups::Cluster;
use holdfast_cluster::remote::turns::Turns;
use holdfast_cluster::remote::{Park, Publication, Request, Response};
use holdfast_cluster::state::operations::Autopilot;
use holdfast_cluster::state::surroundings::Changes;
use holdfast_cluster::{RaftNode, Surroundings, TrackedClient};
use holdfast_commands::hash::expire::HSWEEP;
use holdfast_engine::effects::{Audience, Effects, EventClass, Notice};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::Command;
use holdfast_engine::host::{CallEnd, Host};
use holdfast_engine::keyspace::Candidate;
use holdfast_engine::time::DbIndex;
use holdfast_engine::{CommandError, CommandResult};
use holdfast_raft::runtime::threads::hold_thread;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::live::Live;
use super::table::{Runner, table};
use super::track::{each_use, track_reads};
use super::{deliver, forwarded, from_script, memory, rights, shared};
use crate::acl::{User, Users};
use crate::node::{CHANGES, Node, steady_us};
use crate::observe::Counter;
use crate::session::tracking::{Reads, Tracked};

/// While a member applies a long script, it sometimes sleeps this long, so that another thread
/// takes over the other tasks of its worker.
const OFFER: Duration = Duration::from_micros(500);

/// This node, as the state machine sees it.
pub struct Member {
    pub(super) node: Arc<Node>,
    users: BoundUsers,
}

/// Cache of users whose rules came with proposals. The rules are the key.
#[derive(Default)]
struct BoundUsers(Mutex<HashMap<Box<[u8]>, Arc<User>>>);

impl BoundUsers {
    /// Returns the user with these rules. If they cannot be parsed, the user may do nothing.
    fn get(&self, rules: &[u8], users: &Users) -> Arc<User> {
        /// Limit on the users in the cache.
        const KEPT_MAX: usize = 256;
        let mut known = self.0.lock();
        if let Some(user) = known.get(rules) {
            return Arc::clone(user);
        }
        let user = User::from_rules(rules, users.catalogue());
        let user = Arc::new(user.unwrap_or_else(|| User::new(b"unknown", &users.reading())));
        if known.len() >= KEPT_MAX {
            known.clear();
        }
        known.insert(rules.into(), Arc::clone(&user));
        user
    }
}

impl Member {
    /// Wraps the node before its Raft is started.
    #[must_use]
    pub fn new(node: Arc<Node>) -> Self {
        Self { node, users: BoundUsers::default() }
    }

    /// The user with the rules that came with a request.
    pub(super) fn user_of(&self, rules: &[u8]) -> Arc<User> {
        self.users.get(rules, &self.node.acl)
    }

    fn live(&self) -> Live<'_> {
        Live::new(&self.node)
    }

    /// The cluster and this replica, if a node without a replica needs its changes.
    fn recorded(&self) -> Option<(&Cluster, &RaftNode)> {
        let (cluster, raft) = (self.node.groups.get()?, self.node.replica.raft()?);
        cluster.records_changes(raft).then_some((cluster, raft))
    }

    /// Counts and sends the effects of an entry. `by` is the client that proposed them, if it is a
    /// tracking client of this node. `changes` names it if it is one of another node.
    fn deliver_by(&self, effects: &mut Effects, by: Option<&Tracked>, changes: Changes) {
        if let Some((cluster, raft)) = self.recorded()
            && let Some(changes) = deliver::with_changed_keys(&effects.notices, changes)
        {
            cluster.keep_changes(raft, changes);
        }
        self.node.changes.fetch_add(std::mem::take(&mut effects.changes), Relaxed);
        let expired = std::mem::take(&mut effects.expired_keys);
        if expired > 0 {
            self.node.observe.stats.add(Counter::ExpiredKeys, expired);
        }
        if !effects.is_quiet() {
            deliver::deliver(&self.node, effects, by);
        }
    }
}

/// A tracking client of this node, while its proposal is applied.
struct Proposer<'a> {
    member: &'a Member,
    tracked: Tracked,
}

impl TrackedClient for Proposer<'_> {
    fn runs(&self, args: &[&[u8]]) {
        if self.tracked.reads() == Reads::Tracked
            && let Ok(entry) = table().resolve(args)
        {
            track_reads(&self.member.node, &self.tracked, entry.row, args);
        }
    }

    fn deliver(&self, effects: &mut Effects) {
        self.member.deliver_by(effects, Some(&self.tracked), Changes::default());
    }
}

/// A tracking client of another node, which may lack a replica, while its proposal is applied.
struct RemoteProposer<'a> {
    member: &'a Member,
    sender: Sender,
    used: Mutex<Vec<(Bytes, bool)>>,
}

impl TrackedClient for RemoteProposer<'_> {
    fn runs(&self, args: &[&[u8]]) {
        if self.sender.reads_tracked
            && let Ok(entry) = table().resolve(args)
        {
            each_use(entry.row, args, |(key, is_read)| {
                self.used.lock().push((Bytes::copy_from_slice(key), is_read));
            });
        }
    }

    fn deliver(&self, effects: &mut Effects) {
        let client = Some((self.sender.node, self.sender.client));
        let used = std::mem::take(&mut *self.used.lock());
        self.member.deliver_by(effects, None, Changes { client, used, ..Changes::default() });
    }
}

/// The member that a Raft belongs to.
pub(super) fn member_of(raft: &RaftNode) -> &Member {
    let surroundings: &dyn Any = raft.surroundings();
    surroundings
        .downcast_ref()
        .expect("Invariant: a server's Raft has a member as its surroundings")
}

impl Surroundings for Member {
    fn receivers(&self, audience: Audience, channel: &[u8]) -> i64 {
        self.node.pubsub.receivers(audience, channel) as i64
    }

    fn has_blocked_clients(&self) -> bool {
        self.live().has_blocked_clients()
    }

    fn has_lock_waiters(&self) -> bool {
        self.live().has_lock_waiters()
    }

    fn queued_for_locks(&self) -> usize {
        let queued = |member: &Self| member.node.replica.blocked.locks().len();
        match self.node.groups.get() {
            Some(groups) => groups.replicas().iter().map(|raft| queued(member_of(raft))).sum(),
            None => queued(self),
        }
    }

    fn follows_scripts(&self) -> bool {
        self.node.monitors.any()
    }

    fn script_calls(&self, db: DbIndex, args: &[&[u8]]) {
        self.node.monitors.show_script(self.node.now(), db, args);
    }

    fn monotonic_ns(&self) -> u64 {
        self.node.clock.monotonic_ns()
    }

    fn script_called(&self, args: &[&[u8]], end: CallEnd<'_>, took_ns: u64) {
        self.live().script_called(args, end, took_ns);
    }

    fn server_command(&self, args: &[&[u8]]) -> CommandResult {
        if let Some(answer) = table().find(args[0]).and_then(|entry| entry.in_script)
            && let Some(reply) = answer(&self.node, args, Runner::EveryMember)
        {
            return Ok(reply);
        }
        // Server commands may answer differently on each node, and a script could write the answer
        // into the data. Errors are the same on all nodes.
        from_script::callable_by_script(args)?;
        Err(CommandError::known("ERR This Redis command is not allowed from script"))
    }

    fn script_log(&self, level: i64, text: &[u8]) {
        self.live().script_log(level, text);
    }

    fn engine(&self) -> &Engine {
        &self.node.replica.engine
    }

    fn field_sweep(&self) -> &'static Command {
        &HSWEEP
    }

    fn is_paused(&self) -> bool {
        self.node.pause.stops_expiry(self.node.clock.monotonic_us())
    }

    fn has_source(&self) -> bool {
        // The setting is that of group 0, which may be replaying entries from before a split.
        !self.engine().keyspace().is_partial() && !self.node.settings.replicaof_state().is_empty()
    }

    fn wanted_events(&self) -> EventClass {
        let wanted = deliver::wanted_events(&self.node);
        if self.recorded().is_some() { wanted.with(CHANGES) } else { wanted }
    }

    fn deliver(&self, effects: &mut Effects) {
        self.deliver_by(effects, None, Changes::default());
    }

    fn wake(&self, effects: &mut Effects) -> Option<oneshot::Receiver<()>> {
        let (blocked, mut ready) = (&self.node.replica.blocked, Vec::new());
        for notice in effects.notices.drain(..) {
            match notice {
                Notice::Ready(db, key) => ready.push((db, key.to_vec())),
                Notice::ReadyDb(db) => ready.extend(blocked.keys_of(db)),
                _ => unreachable!("Invariant: other notices wait for their commit"),
            }
        }
        self.deliver(effects);
        if ready.is_empty() { None } else { blocked.serve_through_log(&self.node, ready) }
    }

    fn tracked_client(&self, sender: Sender) -> Option<Arc<dyn TrackedClient + '_>> {
        let this = self.node.replica.raft()?.running()?.id;
        if sender.node != this {
            self.recorded()?;
            return Some(Arc::new(RemoteProposer { member: self, sender, used: Mutex::default() }));
        }
        let reads = if sender.reads_tracked { Reads::Tracked } else { Reads::Untracked };
        Some(Arc::new(Proposer { member: self, tracked: Tracked::in_log(sender.client, reads) }))
    }

    fn hand_over(&self) {
        hold_thread(OFFER);
    }

    fn monotonic_us(&self) -> u64 {
        steady_us()
    }

    fn wall_ms(&self) -> i64 {
        // Not the server's clock, which takes hours to follow a wall clock that was set.
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        since.as_millis() as i64
    }

    fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.node.settings.raft_election_timeout_ms())
    }

    fn wait_timeout(&self) -> Duration {
        Duration::from_millis(self.node.settings.raft_wait_timeout_ms())
    }

    fn compare_interval(&self) -> Duration {
        Duration::from_secs(self.node.settings.raft_compare_interval_s())
    }

    fn autopilot(&self) -> Option<Autopilot> {
        let settings = &self.node.settings;
        (!settings.raft_peers().is_empty()).then(|| Autopilot {
            expect: settings.raft_expect(),
            replace_after: Some(Duration::from_secs(settings.raft_replace_after_s()))
                .filter(|time| !time.is_zero()),
            split_len: settings.raft_split_size(),
            is_paused: settings.raft_autopilot_paused(),
        })
    }

    fn zone(&self) -> String {
        self.node.settings.zone()
    }

    fn backup_hold(&self) -> Duration {
        /// Enough for an election and a few retries of the store.
        const SPARE_S: u64 = 25;
        let settings = &self.node.settings;
        Duration::from_secs(if settings.backup_url().is_empty() {
            0
        } else {
            settings.backup_lag_s() + SPARE_S
        })
    }

    fn with_host(&self, work: &mut dyn FnMut(&dyn Host)) {
        work(&self.live());
    }

    fn is_full(&self) -> bool {
        self.node.is_full()
    }

    fn make_room(&self, evict: &mut dyn FnMut(&Candidate) -> bool) -> bool {
        memory::make_room_by(&self.node, evict)
    }

    fn evict_keys(&self, count: u32, evict: &mut dyn FnMut(&Candidate) -> bool) -> u32 {
        memory::evict_keys(&self.node, count, evict)
    }

    fn instruction_limit(&self) -> u64 {
        match self.node.settings.lua_instruction_limit() {
            0 => INSTRUCTION_LIMIT_MAX,
            limit => limit.min(INSTRUCTION_LIMIT_MAX),
        }
    }

    fn lost_leadership(&self) {
        self.node.replica.blocked.move_away();
    }

    fn rules_admit(&self, rules: &[u8], args: &[&[u8]]) -> Result<(), CommandError> {
        rights::user_may_call(&self.users.get(rules, &self.node.acl), args)
    }

    fn rules_check(&self, rules: Option<&[u8]>, args: &[&[u8]]) -> Option<bool> {
        let user = rules.map(|rules| self.users.get(rules, &self.node.acl));
        rights::user_may(user.as_deref(), args)
    }

    fn rules_allow_key(&self, rules: &[u8], db: DbIndex, key: &[u8]) -> bool {
        self.users.get(rules, &self.node.acl).may_read_key(db, key)
    }

    fn change_settings(&self, pairs: &[&[u8]]) -> Result<(), CommandError> {
        shared::change_settings(&self.node, pairs)
    }

    fn decides_entries(&self, setting: &[u8]) -> bool {
        use holdfast_config::table::{find, rows};
        find(setting).is_some_and(|index| rows()[index].decides_results)
    }

    fn is_same_setting(&self, one: &[u8], other: &[u8]) -> bool {
        use holdfast_config::table::{find, rows};
        find(one).is_some_and(|index| rows()[index].is_named(other))
    }

    fn publish(&self, message: &Publication) {
        forwarded::publish(&self.node, std::slice::from_ref(message));
    }

    fn has_tracking_clients(&self) -> bool {
        self.node.tracking.any()
    }

    fn invalidate(&self, changes: Changes) {
        super::track::replay(&self.node, changes);
    }

    fn missed_messages(&self, ago: Duration) {
        deliver::end_subscribers(&self.node, ago);
    }

    fn change_user(&self, name_and_rules: &[&[u8]]) -> Result<(), CommandError> {
        shared::change_user(&self.node, name_and_rules)
    }

    fn serve(self: Arc<Self>, request: Request) -> BoxFuture<'static, Response> {
        Box::pin(async move { forwarded::serve(&self.node, request).await })
    }

    fn park(self: Arc<Self>, park: Park, turns: Turns) -> BoxFuture<'static, ()> {
        Box::pin(async move { forwarded::park(&self.node, park, turns).await })
    }
}
