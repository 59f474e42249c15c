//! A node's copy of one group: its log and its state machine. Knows no client, and no other group.

pub mod deletion;
pub(crate) mod disks;
pub(crate) mod known_leader;
pub(crate) mod majority;
mod pacing;
pub(crate) mod proposer;
pub(crate) mod read_index;
mod reads;
pub(crate) mod receipts;
pub(crate) mod rounds;
pub(crate) mod running;
pub(crate) mod start;
pub(crate) mod timers;

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use holdfast_engine::context::group_rules::GroupRules;
use holdfast_engine::engine::Engine;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::{ClockMillis, Date, DateOffset};
use holdfast_raft::peers::contacts::Contacts;
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::peers::pulses::Pulses;
use holdfast_raft::peers::vitals::Reading;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, HOME_GROUP, NodeId};
use holdfast_store::durations::Durations;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use self::disks::Disks;
use self::known_leader::KnownLeader;
use self::running::Running;
use crate::entry::batch::Items;
use crate::entry::outcome::Refusal;
use crate::entry::tickets::Tickets;
use crate::error::OperationError;
use crate::host::Environment;
use crate::peers::Peers;
use crate::peers::links::Target;
use crate::protocol::message::{Request, Response};
use crate::protocol::requests::Replication;
use crate::protocol::rpc::{Rpc, RpcError, RpcReply};
use crate::state::applied::Applied;
use crate::state::role::Role;

/// A node's copy of one group. That of group 0 exists before its Raft runs: until the node founds or joins a cluster.
pub struct Replica {
    group: GroupId,
    dir: PathBuf,
    peers: Arc<Peers>,
    env: Arc<Environment>,
    applied: Arc<Applied>,
    running: OnceLock<Running>,
    known: Arc<KnownLeader>,
    /// The proposals of this node's clients that are not answered yet. The state machine tells their outcomes.
    tickets: Arc<Tickets>,
    pulses: Pulses,
    contacts: Contacts,
    started: Instant,
    /// Set once it has caught up with what it had before it was restarted.
    recovered: OnceLock<()>,
    /// Why its data could not be loaded after Raft had started.
    load_failure: OnceLock<String>,
    /// Becomes `true` when it leaves this node.
    retired: watch::Sender<bool>,
}

impl Replica {
    pub(crate) fn new(
        group: GroupId,
        dir: PathBuf,
        peers: Arc<Peers>,
        env: Arc<Environment>,
        applied: Arc<Applied>,
    ) -> Self {
        let (running, known, tickets, pulses, contacts, recovered, retired) = Default::default();
        Self {
            group,
            dir,
            peers,
            env,
            applied,
            running,
            known,
            tickets,
            pulses,
            contacts,
            started: Instant::now(),
            recovered,
            load_failure: OnceLock::new(),
            retired,
        }
    }

    /// Its group.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Whether it does the node's duties: it tracks the nodes, their addresses, disks and time, and never leaves.
    #[inline]
    #[must_use]
    pub fn is_home(&self) -> bool {
        self.group == HOME_GROUP
    }

    /// Whether its heartbeats may slow down while it is idle. The home's tell which nodes are up, and reach those that join.
    #[inline]
    pub(crate) fn may_rest(&self) -> bool {
        !self.is_home()
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The other nodes.
    #[must_use]
    pub fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    /// What it has of the server.
    #[must_use]
    pub fn env(&self) -> &Arc<Environment> {
        &self.env
    }

    /// Who leads its group.
    #[must_use]
    pub fn known(&self) -> &Arc<KnownLeader> {
        &self.known
    }

    pub(crate) fn tickets(&self) -> &Arc<Tickets> {
        &self.tickets
    }

    pub(crate) fn pulses(&self) -> &Pulses {
        &self.pulses
    }

    pub(crate) fn contacts(&self) -> &Contacts {
        &self.contacts
    }

    /// Its data.
    #[must_use]
    pub fn engine(&self) -> &Engine {
        self.env.engine()
    }

    pub(crate) fn term(&self) -> u64 {
        self.known.term()
    }

    /// Its Raft, once it belongs to a cluster.
    #[must_use]
    pub fn running(&self) -> Option<&Running> {
        self.running.get()
    }

    /// How far this node has applied the log.
    #[must_use]
    pub fn applied(&self) -> &Arc<Applied> {
        &self.applied
    }

    /// What this replica does now. One that is held or reloading may still be elected, see [`Self::leads`].
    #[must_use]
    pub fn role(&self) -> Role {
        if self.running().is_some_and(Running::is_held) {
            Role::Held
        } else if self.applied.is_loading() {
            Role::Reloading
        } else {
            self.applied.role.get()
        }
    }

    /// Whether this node believes that it leads. Reads and writes verify it.
    #[inline]
    #[must_use]
    pub fn leads(&self) -> bool {
        self.applied.role.get() != Role::Follower
    }

    /// Whether this node believes that it leads in this term.
    pub(crate) fn leads_in(&self, term: u64) -> bool {
        self.applied.role.in_term(term).is_some()
    }

    /// Whether a majority has recently answered this node, if it leads.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        !self.applied.role.is_cut_off()
    }

    /// For how long this node has led.
    pub(crate) fn led_for(&self) -> Duration {
        self.applied.role.led_for()
    }

    /// The time since this replica was elected, if it leads in `term`.
    #[must_use]
    pub fn tenure(&self, term: u64) -> Option<Duration> {
        let led_for = self.led_for();
        self.leads_in(term).then_some(led_for)
    }

    /// Whether this node has caught up and applies the log, so that its own data may be read.
    pub(crate) fn has_recovered(&self) -> bool {
        self.recovered.get().is_some() && self.role() != Role::Held
    }

    /// The error for clients if this node has stopped applying the log. Then it serves no data,
    /// even if another node leads.
    pub(crate) fn held(&self) -> Option<Refusal> {
        self.running()?.hold.refusal()
    }

    /// How full the disks of its group are.
    #[must_use]
    pub fn disks(&self) -> Disks<'_> {
        Disks { running: self.running(), peers: &self.peers }
    }

    /// Why Raft has stopped on this node, if it has.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let metrics = self.running()?.raft.metrics();
        let failure =
            metrics.borrow_watched().running_state.as_ref().err().map(ToString::to_string);
        failure.or_else(|| self.load_failure.get().cloned()).filter(|_| !*self.retired.borrow())
    }

    /// How long syncs of the log took, once this node belongs to a cluster.
    #[must_use]
    pub fn log_syncs(&self) -> Option<&Durations> {
        self.running().map(|running| running.log.syncs())
    }

    /// How long snapshots of Raft have held up changes, once this node belongs to a cluster.
    #[must_use]
    pub fn snapshot_pauses(&self) -> Option<&Durations> {
        self.running().map(|running| &running.snapshots.pauses)
    }

    pub(crate) fn leading(&self) -> Result<&Running, OperationError> {
        let running = self.running().ok_or(OperationError::NoCluster)?;
        if !self.leads() {
            return Err(OperationError::NotLeader);
        }
        Ok(running)
    }

    /// Bytes of the log's files and of the snapshot. Reads a directory.
    #[must_use]
    pub fn disk_use(&self) -> Option<(u64, u64)> {
        let running = self.running()?;
        let (files, len) = running.log.segments();
        Some((files * len + running.log.room().retired_bytes(), running.snapshots.current_len()))
    }

    /// The time since the snapshot was written; `None` if there is none.
    #[must_use]
    pub fn snapshot_age(&self) -> Option<Duration> {
        self.running()?.snapshots.current_age()
    }

    /// As the leader: how many members have synced the log up to `index`; 0 means the last applied one.
    pub(crate) fn replication(&self, index: u64) -> Result<Replication, Refusal> {
        let running = self.leading().map_err(|_| Refusal::NotLeader)?;
        let index = if index == 0 { self.applied.next_index().saturating_sub(1) } else { index };
        let seen = running.metrics.borrow_watched();
        let synced = seen.replication.iter().flatten().filter(|(id, at)| {
            at.is_some_and(|at| at.index >= index) && !self.peers.is_in_doubt(**id)
        });
        // Followers can commit an entry before the leader has synced it, so its own copy is not taken for granted.
        Ok(Replication { index, followers: (synced.count() as u64).saturating_sub(1) })
    }

    /// Whether this node has founded a cluster, or has finished joining one.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.running().is_some()
            && Identity::load(&self.dir).ok().flatten().is_some_and(|of| of.member)
    }

    /// The time of this replica's clock. Wall time, until its cluster has one.
    #[must_use]
    pub fn clock(&self) -> ClockMillis {
        self.applied.time(&self.env)
    }

    /// The date of this replica's clock.
    #[must_use]
    pub fn date(&self) -> Date {
        self.date_offset().date(self.clock())
    }

    /// The offset of dates, as far as this replica has applied its log.
    #[must_use]
    pub fn date_offset(&self) -> DateOffset {
        self.engine().keyspace().date_offset()
    }

    /// The time of this replica's clock in microseconds, once its cluster has one.
    #[must_use]
    pub fn clock_us(&self) -> Option<i64> {
        self.applied.clock.now_us(self.env().monotonic_us())
    }

    pub(crate) fn reading(&self) -> Option<Reading> {
        self.applied.clock.reading(self.env().monotonic_us())
    }

    /// Notes the reading of a member that does not lead.
    pub(crate) fn note_hearsay(&self, reading: Option<Reading>) {
        if let Some(reading) = reading {
            self.applied.clock.note_hearsay(reading, self.env().monotonic_us());
        }
    }

    pub(crate) fn knows_time(&self) -> bool {
        self.applied.clock.is_current(self.env().monotonic_us())
    }

    /// Whether this node's data may have changes that are not committed.
    pub(crate) fn runs_ahead(&self) -> bool {
        self.applied.access.has_tenure()
    }

    pub(crate) fn can_reload(&self, running: &Running) -> bool {
        running.snapshot_index() + 1 >= self.applied.access.split_next.load(Relaxed)
            && (self.is_home() || running.snapshots.current_len() > 0)
    }

    /// The slots that this replica owns.
    #[must_use]
    pub fn slots(&self) -> SlotRange {
        self.engine().keyspace().slots()
    }

    /// Whether it lacks some slots.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.slots() != SlotRange::ALL
    }

    /// The rules for its slots at this moment.
    #[inline]
    #[must_use]
    pub fn group_rules(&self) -> GroupRules {
        self.engine().keyspace().group_rules()
    }

    /// The number of transactions across groups that lock slots in this replica, and the number
    /// of decisions and programs that it keeps for other groups.
    #[must_use]
    pub fn open_transactions(&self) -> (usize, usize) {
        let ledger = self.applied.ledger();
        let (holds, queued) = (ledger.programs.hold.is_some(), ledger.programs.queue.len());
        (ledger.prepared.len() + usize::from(holds), ledger.decided.len() + queued)
    }

    /// How many of its first slots are locked because a merge is moving them.
    #[must_use]
    pub fn leaving_slots(&self) -> u16 {
        let end = self.applied.ledger().programs.hold.as_ref().map_or(0, |hold| hold.leaving.end);
        end.saturating_sub(self.slots().first)
    }

    /// Runs a task until it ends or the replica leaves this node.
    pub(crate) fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    fn spawn_boxed(self: &Arc<Self>, task: futures_util::future::BoxFuture<'static, ()>) {
        let raft = Arc::clone(self);
        tasks::spawn(async move { _ = raft.until_retired(task).await });
    }

    /// `None` if the replica leaves this node before the work is done.
    pub(crate) async fn until_retired<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        if self.is_home() {
            return Some(work.await);
        }
        let mut retired = self.retired.subscribe();
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = retired.wait_for(|retired| *retired) => None,
        }
    }

    /// Ends its tasks, because it leaves this node.
    pub(crate) fn retire(&self) {
        self.retired.send_replace(true);
    }

    /// As the leader, begins a newer version of entries once every member speaks it.
    pub(crate) fn look_at_versions(&self) {
        let Some(running) = self.running().filter(|_| self.leads()) else { return };
        let (by_all, has_followers) = {
            let metrics = running.raft.metrics();
            let seen = metrics.borrow_watched();
            let members = seen.membership_config.membership().nodes().map(|(id, _)| *id);
            let mut followers = members.filter(|id| *id != running.id).peekable();
            let has_followers = followers.peek().is_some();
            (self.peers.spoken().by_all(followers), has_followers)
        };
        // Any node may forward to a group, and only group 0 has them all.
        let of_all_nodes = if self.is_home() { u8::MAX } else { self.peers.protocol() };
        let by_all = by_all.map(|version| version.min(of_all_nodes));
        if let Some(version) = by_all.filter(|version| *version > self.applied().protocol()) {
            tracing::info!(
                "all members speak version {version} of their protocol: entries have it now"
            );
            self.applied().raise_protocol(version);
            if has_followers {
                // They learn it from an entry, and the group may be idle.
                drop(running.proposals.propose(Items::default(), None));
            }
        }
    }

    /// Asks every other member that is not down. Returns the replies that arrive in time.
    pub async fn call_others<Q: Rpc>(&self, request: &Q) -> Vec<Q::Reply> {
        let responses = self.exchange_with_others(request.to_request()).await.into_iter();
        responses.filter_map(|response| Q::Reply::from_response(response).ok()).collect()
    }

    fn exchange_with_others(&self, request: Request) -> BoxFuture<'_, Vec<Response>> {
        let members = self.running().map(|running| running.voters().1).unwrap_or_default();
        let (peers, limit) = (&self.peers, self.peers.answer_timeout());
        let others = members.into_keys().filter(|id| *id != peers.id() && !peers.is_down(*id));
        let calls = others.map(|id| {
            let to = Target::Replica(id, self.group);
            let response = timeout(limit, peers.exchange(to, request.clone(), limit));
            async move { response.await.inspect_err(|_| peers.note_silence(to)).ok()?.ok() }
        });
        join_all(calls).map(|responses| responses.into_iter().flatten().collect()).boxed()
    }

    /// Asks one other member, once.
    ///
    /// # Errors
    /// If it is no member, is down, does not answer within `limit`, or refuses.
    pub async fn call<Q: Rpc>(
        &self,
        id: NodeId,
        request: &Q,
        limit: Duration,
    ) -> Result<Q::Reply, RpcError> {
        self.peers
            .addresses()
            .of(id)
            .filter(|_| !self.peers.is_down(id))
            .ok_or(RpcError::NotSent)?;
        let reply =
            timeout(limit, self.peers.call_within(Target::Replica(id, self.group), request, limit));
        reply.await.unwrap_or(Err(RpcError::NoReply))
    }
}
