//! A node's Raft. It runs once the node belongs to a cluster.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_engine::time::UnixMillis;
use holdfast_raft::log::pace::Pace;
use holdfast_raft::log::{LogError, LogStore};
use holdfast_raft::peers::addresses::{Addresses, RoundTrips};
use holdfast_raft::peers::contacts::Contacts;
use holdfast_raft::peers::doubt::Doubt;
use holdfast_raft::peers::pulses::Pulses;
use holdfast_raft::peers::reach::Reach;
use holdfast_raft::peers::versions::Spoken;
use holdfast_raft::transport::acknowledged::Acknowledged;
use holdfast_raft::transport::handshake::Secret;
use holdfast_raft::transport::peer::Network;
use holdfast_raft::transport::socket::Encryption;
use holdfast_raft::transport::transfer::Transfer;
use holdfast_raft::transport::trunks::Trunks;
use holdfast_raft::types::{GroupId, LeaderId, LogId, Member, NodeId};
use holdfast_store::durations::Durations;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::proposer::Submission;
use super::reader::Reading;
use crate::entry::config::TypeConfig;
use crate::entry::outcome::Refusal;
use crate::entry::tickets::Tickets;
use crate::machine::StateMachine;
use crate::machine::held::Hold;
use crate::remote::read_point::Reading as MemberReading;
use crate::remote::{Forwarded, Links};
use crate::state::applied::{Applied, ERA_TERMS};
use crate::state::directory::Directory;
use crate::state::operations::Operations;
use crate::state::role::Role;
use crate::state::snapshot::Store;
use crate::state::surroundings::Surroundings;

/// A node that has not heard of a leader for this long after its start may serve stale data.
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);

/// Delay before a leader without a majority is looked at again.
const QUORUM_RETRY: Duration = Duration::from_millis(10);

/// The operator's settings.
#[derive(Debug, Clone)]
pub struct Options {
    /// The directory of log, snapshots and identity.
    pub dir: PathBuf,
    /// The cluster's secret.
    pub secret: Secret,
    /// Whether members use TLS.
    pub encryption: Encryption,
    /// The port for other members.
    pub raft_port: u16,
    /// The port for clients.
    pub client_port: u16,
    /// The host that this node announces. If empty, the address of the connection is used.
    pub announce: String,
    /// Seed of the keyspace's iteration order.
    pub seed: u64,
    /// A snapshot is made after this many bytes of new log entries.
    pub snapshot_log_len: u64,
    /// The number of databases.
    pub databases: u32,
}

/// Why a node's Raft cannot start.
#[derive(Debug)]
#[non_exhaustive]
pub enum StartError {
    /// An I/O error.
    Io(io::Error),
    /// The log cannot be opened.
    Log(LogError),
    /// Files are damaged or missing, as this text says.
    Damaged(String),
    /// Any other reason, as a text for the operator.
    Refused(String),
}

impl std::fmt::Display for StartError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Io(error) => write!(f, "{error}"),
            Self::Log(error) => write!(f, "{error}"),
            Self::Damaged(text) | Self::Refused(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for StartError {}

impl StartError {
    /// Whether the files are at fault, and not the configuration or the machine.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Io(error) => {
                matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
            }
            Self::Log(error) => !matches!(error, LogError::Io(..)),
            Self::Damaged(_) => true,
            Self::Refused(_) => false,
        }
    }
}

impl From<io::Error> for StartError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<LogError> for StartError {
    fn from(error: LogError) -> Self {
        Self::Log(error)
    }
}

/// Who leads, as this node knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if one is known.
    pub leader: Option<(NodeId, Member)>,
    /// Whether that is this node.
    pub here: bool,
    /// Its term.
    pub term: u64,
}

/// A node's Raft once it belongs to a cluster.
pub struct Running {
    /// The id of this node.
    pub id: NodeId,
    /// The id of the cluster.
    pub cluster: u64,
    pub(crate) raft: openraft::Raft<TypeConfig, StateMachine>,
    pub(crate) metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    pub(crate) log: LogStore,
    pub(crate) network: Network,
    pub(crate) acknowledged: Acknowledged,
    pub(crate) snapshots: Arc<Store>,
    /// Whether this node has stopped applying the log.
    pub(crate) hold: Arc<Hold>,
    pub(crate) receiving: Transfer,
    pub(crate) proposals: mpsc::UnboundedSender<Submission>,
    pub(crate) readings: mpsc::UnboundedSender<Reading>,
    /// Reads of this node's data while another node leads.
    pub(crate) member_readings: mpsc::UnboundedSender<MemberReading>,
}

impl Running {
    /// Records that the process ends on request.
    pub fn end(&self) {
        self.hold.end();
    }

    /// Whether this node has stopped applying the log.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.hold.get().is_some()
    }

    /// Whether Raft has not stopped.
    pub(crate) fn is_running(&self) -> bool {
        self.metrics.borrow_watched().running_state.is_ok()
    }

    pub(crate) fn voter_ids(&self) -> Vec<NodeId> {
        self.metrics.borrow_watched().membership_config.membership().voter_ids().collect()
    }

    /// The index of the last entry in the snapshot; 0 if there is none.
    pub(crate) fn snapshot_index(&self) -> u64 {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().snapshot.as_ref().map_or(0, |id| id.index)
    }
}

/// A node's Raft in one group. If the node holds no replica of the group, Raft does not run, and
/// everything is forwarded to the leader.
pub struct RaftNode {
    pub(crate) group: GroupId,
    /// The node's Raft in group 0, unless this is it.
    pub(crate) home: Option<Arc<RaftNode>>,
    pub(crate) directory: Arc<Directory>,
    /// Shared by all replicas of the node.
    pub operations: Arc<Operations>,
    /// Candidates whose log ends before this entry get no vote, see [`crate::state::directory`].
    pub(crate) floor: RwLock<Option<LogId>>,
    /// Becomes `true` when the replica leaves this node.
    pub(crate) retired: watch::Sender<bool>,
    pub(crate) options: Options,
    pub(crate) surroundings: Arc<dyn Surroundings>,
    pub(crate) applied: Arc<Applied>,
    pub(crate) running: OnceLock<Running>,
    /// Locked while the node founds or joins a cluster.
    pub(crate) founding: tokio::sync::Mutex<()>,
    /// Locked while this node, as leader, changes the members.
    pub(crate) changing: Arc<tokio::sync::Mutex<()>>,
    /// Where the members are now.
    pub(crate) addresses: Addresses,
    /// The version in which this node talks with each of them.
    pub(crate) spoken: Spoken,
    /// How long their answers take.
    pub(crate) round_trips: RoundTrips,
    /// The commands that this node has passed on to a leader.
    pub(crate) forwarded: Forwarded,
    pub(crate) commits: Arc<Durations>,

    /// Whether this node has caught up with what it had before it was restarted.
    pub(crate) recovered: AtomicBool,
    /// Whether this node has been as far as its leader since it was started.
    pub(crate) caught_up: AtomicBool,

    pub(crate) leadership: RwLock<Leadership>,
    /// The last known leader. Clients still see it while another one is being elected.
    pub(crate) last_leader: RwLock<Option<(NodeId, Member)>>,
    /// Publishes the id of the leader at each change.
    pub(crate) changed: watch::Sender<Option<NodeId>>,
    pub(crate) links: Links,
    pub(crate) trunks: Arc<Trunks>,
    pub(crate) reach: Arc<Reach>,
    pub(crate) pulses: Pulses,
    /// Whether this node may have forgotten votes and entries, see [`crate::groups::rollback`].
    pub(crate) doubt: Arc<Doubt>,
    /// If so: the last entry that this replica may have had, once the others have told it.
    pub(crate) vouched: OnceLock<Option<LogId>>,
    pub(crate) contacts: Contacts,
    pub(crate) pace: Pace,
    /// The proposals of this node's clients that are not answered yet.
    pub(crate) tickets: Arc<Tickets>,
    /// The term of the last known leader.
    pub(crate) term: AtomicU64,
    /// When the process started.
    pub(crate) started: Instant,

    /// The latest time that TIME has returned.
    pub(crate) told_ms: AtomicI64,
    /// When the requests to the leader have had the time that their size needs, counted from `started`.
    pub(crate) sent_by_us: AtomicU64,
}

impl std::fmt::Debug for RaftNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftNode").field("leads", &self.leads()).finish_non_exhaustive()
    }
}

impl RaftNode {
    pub(crate) fn lead(&self, now: Leadership) {
        let mut place = self.leadership.write().unwrap_or_else(PoisonError::into_inner);
        if *place == now {
            return;
        }
        let lost = place.here && !now.here;
        if now.term / ERA_TERMS > place.term / ERA_TERMS {
            self.applied.forget_answered();
        }
        // Stored before `leads`, because a thread that finds `leads` set then reads the term.
        self.term.store(now.term, Release);
        if place.here != now.here || now.here && place.term != now.term {
            self.pulses.note_use();
            match self.running().filter(|_| now.here) {
                Some(running) => {
                    self.applied.role.elect(LeaderId { term: now.term, node_id: running.id })
                }
                None => self.applied.role.depose(),
            }
            let word = if now.here { "leads" } else { "follows" };
            match self.group {
                0 => tracing::info!("this node {word} now"),
                group => tracing::info!("this node {word} in group {group} now"),
            }
        }
        let leader = now.leader.as_ref().map(|(id, _)| *id);
        if now.leader.is_some() {
            let mut last = self.last_leader.write().unwrap_or_else(PoisonError::into_inner);
            last.clone_from(&now.leader);
        }
        *place = now;
        drop(place);
        if lost {
            self.surroundings.lost_leadership();
        }
        self.changed.send_replace(leader);
        self.directory.announce();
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

    /// The cluster's secret.
    #[must_use]
    pub fn secret(&self) -> &Secret {
        &self.options.secret
    }

    /// The operator's settings.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Whether this node believes that it leads. Reads and writes verify it.
    #[inline]
    #[must_use]
    pub fn leads(&self) -> bool {
        self.applied.role.get() != Role::Follower
    }

    /// Whether this node believes that it leads in this term.
    #[must_use]
    pub fn leads_in(&self, term: u64) -> bool {
        self.applied.role.in_term(term).is_some()
    }

    /// The term of the leader that this node knows, or knew last.
    pub(crate) fn term(&self) -> u64 {
        self.term.load(Acquire)
    }

    /// Whether a majority has recently answered this node, if it leads.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        !self.applied.role.is_cut_off()
    }

    /// Whether this node has caught up and applies the log, so that its own data may be read.
    #[must_use]
    pub fn has_recovered(&self) -> bool {
        self.recovered.load(Acquire) && self.role() != Role::Held
    }

    /// Whether this node has been about as far as its leader since it was started. Only then may
    /// the next member be restarted: its loss would leave no majority that has everything.
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        self.caught_up.load(Acquire) && self.has_recovered() && self.role() != Role::Reloading
    }

    /// Whether this node may answer clients that accept stale data with what it has. After a
    /// restart it first catches up with the leader. It waits some seconds for that, not for ever,
    /// because the majority may be lost for good.
    #[must_use]
    pub fn may_read_stale(&self) -> bool {
        if self.leads() {
            return !self.has_quorum() && self.held().is_none();
        }
        let is_cut_off = || self.contacts.leader_silent_for(self.started) > CUT_OFF_AFTER;
        self.has_recovered() || self.held().is_none() && is_cut_off()
    }

    /// The error for clients if this node has stopped applying the log. Then it serves no data,
    /// even if another node leads.
    pub(crate) fn held(&self) -> Option<Refusal> {
        self.running()?.hold.refusal()
    }

    /// The error for clients while the disk has no room for the log.
    pub(crate) fn full_disk(&self) -> Option<Refusal> {
        let error = self.running()?.log.waits_for_room()?;
        Some(Refusal::Failed(format!(
            "the Raft log cannot be written: {error}. This node goes on by itself once its disk has \
             room"
        )))
    }

    /// Why Raft has stopped on this node, if it has.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let metrics = self.running()?.raft.metrics();
        let failure =
            metrics.borrow_watched().running_state.as_ref().err().map(ToString::to_string);
        failure.filter(|_| !*self.retired.borrow())
    }

    /// How long syncs of the log took, once this node belongs to a cluster.
    #[must_use]
    pub fn log_syncs(&self) -> Option<&Durations> {
        self.running().map(|running| running.log.syncs())
    }

    /// How long the entries that this replica has proposed took until their outcomes.
    #[must_use]
    pub fn commits(&self) -> &Durations {
        &self.commits
    }

    /// How long snapshots of Raft have held up changes, once this node belongs to a cluster.
    #[must_use]
    pub fn snapshot_pauses(&self) -> Option<&Durations> {
        self.running().map(|running| &running.snapshots.pauses)
    }

    /// Who leads, as far as this node knows.
    #[must_use]
    pub fn leadership(&self) -> Leadership {
        self.leadership.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// For how long this node has led.
    pub(crate) fn led_for(&self) -> Duration {
        self.applied.role.led_for()
    }

    /// How long answers of members take: those of all members if this node leads, else the
    /// leader's.
    #[must_use]
    pub fn round_trips(&self) -> &RoundTrips {
        &self.round_trips
    }

    /// The commands that this node has passed on to a leader.
    #[must_use]
    pub fn forwarded(&self) -> &Forwarded {
        &self.forwarded
    }

    /// When members last answered.
    #[must_use]
    pub fn contacts(&self) -> &Contacts {
        &self.contacts
    }

    /// The leader, or the last known one while there is none.
    #[must_use]
    pub fn last_leader(&self) -> Option<(NodeId, Member)> {
        self.last_leader.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until a leader is known, or until `patience` is over.
    pub async fn wait_for_leader(&self, patience: Duration) -> Leadership {
        let mut changed = self.changed.subscribe();
        let known = async {
            loop {
                let leadership = self.leadership();
                if leadership.leader.is_some() {
                    return leadership;
                }
                if changed.changed().await.is_err() {
                    return leadership;
                }
            }
        };
        tokio::time::timeout(patience, known).await.unwrap_or_default()
    }

    /// A channel with the id of the leader, updated at each change.
    #[must_use]
    pub fn follow_leader(&self) -> watch::Receiver<Option<NodeId>> {
        self.changed.subscribe()
    }

    /// The connections for requests on behalf of clients.
    pub(crate) fn links(&self) -> &Links {
        &self.links
    }

    /// Waits until a read of this node's data is linearizable. Returns the time at which to read.
    ///
    /// # Errors
    /// When this node does not lead, or reaches no majority within `raft-wait-timeout`.
    pub fn read_barrier<'a>(&'a self) -> BoxFuture<'a, Result<UnixMillis, Refusal>> {
        Box::pin(self.read_barrier_since(Instant::now()))
    }

    /// As [`Self::read_barrier`], for a read that has waited since then.
    pub(crate) async fn read_barrier_since(&self, since: Instant) -> Result<UnixMillis, Refusal> {
        loop {
            match self.confirm_leadership().await {
                // A round that expires keys may have proposed an entry.
                Err(Refusal::NoQuorum | Refusal::Unknown)
                    if self.running().is_some() && !self.wait_left(since).is_zero() =>
                {
                    tokio::time::sleep(QUORUM_RETRY).await;
                }
                Err(Refusal::Unknown) => return Err(Refusal::NoQuorum),
                end => return end,
            }
        }
    }

    /// One attempt of [`Self::read_barrier`].
    pub(crate) async fn confirm_leadership(&self) -> Result<UnixMillis, Refusal> {
        let running = self.running().ok_or(Refusal::NoQuorum)?;
        if !self.leads() {
            return Err(Refusal::NotLeader);
        }
        if let Some(refusal) = self.held() {
            return Err(refusal);
        }
        if !self.has_quorum() {
            return Err(Refusal::NoQuorum);
        }
        let (tell, told) = oneshot::channel();
        running.readings.send(tell).map_err(|_| Refusal::NoQuorum)?;
        told.await.unwrap_or(Err(Refusal::NoQuorum))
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
}

pub(crate) fn refused(text: impl Into<String>) -> String {
    format!("ERR {}", text.into())
}
