//! Starting a member's Raft, and the tasks that run with it.

use std::sync::atomic::Ordering::Release;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, OnceLock, RwLock};

use futures_util::future::BoxFuture;
use holdfast_raft::log::LogStore;
use holdfast_raft::log::pace::Pace;
use holdfast_raft::peers::addresses::{Addresses, RoundTrips};
use holdfast_raft::peers::contacts::Contacts;
use holdfast_raft::peers::doubt::Doubt;
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::peers::pulses::Pulses;
use holdfast_raft::peers::reach::Reach;
use holdfast_raft::runtime::tasks;
use holdfast_raft::transport::appends::ACK_DEADLINE;
use holdfast_raft::transport::peer::Network;
use holdfast_raft::transport::trunks::Trunks;
use holdfast_raft::types::GroupId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::{Config, RaftMetrics, ServerState, SnapshotPolicy};
use tokio::sync::{mpsc, watch as tokio_watch};

use super::periodic;
use crate::entry::config::TypeConfig;
use crate::forward::reads;
use crate::leadership::clock;
use crate::leadership::election;
use crate::leadership::probe;
use crate::machine::StateMachine;
use crate::machine::held::Guard;
use crate::membership::watch;
use crate::remote::{Forwarded, Links};
use crate::replica::node::{Leadership, Options, RaftNode, Running, StartError};
use crate::replica::proposer::Proposer;
use crate::replica::reader::Rounds;
use crate::state::applied::Applied;
use crate::state::directory::Directory;
use crate::state::marks;
use crate::state::snapshot::{Loaded, Store};
use crate::state::surroundings::Surroundings;

impl RaftNode {
    /// Creates a node's Raft. It starts if the node belongs to a cluster.
    ///
    /// # Errors
    /// When log and identity do not match, or one of them is damaged.
    pub fn start(
        options: Options,
        applied: Arc<Applied>,
        surroundings: Arc<dyn Surroundings>,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Box::pin(async move {
            let is_forming =
                surroundings.autopilot().is_some() && marks::resume_founding(&options.dir)?;
            let identity = Identity::load(&options.dir)?;
            let log_dir = options.dir.join("log");
            let node = Self::new(options, applied, surroundings, None);
            node.operations.is_forming.store(is_forming, Release);
            match identity {
                Some(identity) if identity.id == 1 && !identity.member => {
                    return Err(StartError::Refused(format!(
                        "creating a cluster on this node was interrupted: delete {} and run \
                     RAFT.CLUSTER INIT again; the node's earlier data is unaffected",
                        node.options.dir.display()
                    )));
                }
                Some(identity) => {
                    if !identity.member && node.surroundings.autopilot().is_none() {
                        tracing::warn!(
                            "this node has not finished joining its cluster: RAFT.CLUSTER JOIN again"
                        );
                    }
                    node.run(&identity).await?;
                }
                None if log_dir.is_dir() || node.options.dir.join("snapshot").is_dir() => {
                    return Err(StartError::Damaged(format!(
                        "there is a Raft log in {} but no identity beside it: restore the file \
                     'identity', or move the directory away to begin as a new node",
                        node.options.dir.display()
                    )));
                }
                None => {}
            }
            Ok(node)
        })
    }

    /// Creates a Raft that does not run. `beside` names any group but 0, and the Raft of group 0.
    pub(crate) fn new(
        options: Options,
        applied: Arc<Applied>,
        surroundings: Arc<dyn Surroundings>,
        beside: Option<(GroupId, &Arc<Self>)>,
    ) -> Arc<Self> {
        let (group, home) =
            beside.map_or((0, None), |(group, home)| (group, Some(Arc::clone(home))));
        let of_home = home.as_deref();
        let reach: Arc<Reach> = of_home.map(|home| Arc::clone(&home.reach)).unwrap_or_default();
        let addresses: Addresses = of_home.map(|home| home.addresses.clone()).unwrap_or_default();
        let operations = of_home.map(|home| Arc::clone(&home.operations)).unwrap_or_default();
        let spoken = of_home.map(|home| home.spoken.clone()).unwrap_or_default();
        let (directory, trunks, doubt) = match of_home {
            Some(home) => {
                (Arc::clone(&home.directory), Arc::clone(&home.trunks), Arc::clone(&home.doubt))
            }
            None => {
                let (secret, encryption) = (options.secret.clone(), options.encryption.clone());
                let trunks = Arc::new(Trunks::new(secret, encryption, Arc::clone(&reach)));
                (Arc::new(Directory::new(&options.dir)), trunks, Arc::new(Doubt::new(&options.dir)))
            }
        };
        Arc::new(Self {
            group,
            home,
            directory,
            operations,
            floor: RwLock::default(),
            retired: tokio_watch::Sender::new(false),
            options,
            surroundings,
            applied,
            running: OnceLock::new(),
            founding: tokio::sync::Mutex::new(()),
            changing: Arc::default(),
            addresses,
            spoken,
            round_trips: RoundTrips::default(),
            forwarded: Forwarded::default(),
            commits: Arc::default(),

            recovered: AtomicBool::new(false),
            caught_up: AtomicBool::new(false),

            leadership: RwLock::default(),
            last_leader: RwLock::default(),
            changed: tokio_watch::channel(None).0,
            links: Links::default(),
            trunks,
            reach,
            pulses: Pulses::default(),
            doubt,
            vouched: OnceLock::new(),
            tickets: Arc::default(),
            term: AtomicU64::new(0),
            contacts: Contacts::default(),
            pace: Pace::default(),
            started: tokio::time::Instant::now(),

            told_ms: AtomicI64::new(0),
            sent_by_us: AtomicU64::new(0),
        })
    }

    /// Opens log and snapshots and runs Raft as `identity`.
    pub(crate) async fn run(self: &Arc<Self>, identity: &Identity) -> Result<(), StartError> {
        if identity.databases != self.options.databases {
            return Err(StartError::Refused(format!(
                "this node's cluster has {} databases, but 'databases' says {}: every member must \
                 have the same",
                identity.databases, self.options.databases
            )));
        }
        let log = LogStore::open(&self.options.dir.join("log"))?;
        if log.is_empty() && identity.member {
            return Err(StartError::Damaged(format!(
                "this node's identity says that it is node {} of a cluster, but its Raft log is \
                 empty: a node that has forgotten its votes must not come back under its old \
                 number. Remove it on another member (RAFT.NODE REMOVE {}), delete {} and let it \
                 join anew",
                identity.id,
                identity.id,
                self.options.dir.display()
            )));
        }
        let snapshots = Store::open(&self.options.dir.join("snapshot"))?;
        self.doubt.open(log.activity().next_frame())?;
        self.run_on(identity, (log, snapshots), None).await?;
        tasks::spawn(probe::run(Arc::clone(self)));
        if identity.member && self.member_now(identity) != identity.member_then() {
            tasks::spawn(Arc::clone(self).announce(identity.clone()));
        }
        Ok(())
    }

    /// Runs Raft on this log and these snapshots. A new group begins with `half`.
    pub(crate) async fn run_on(
        self: &Arc<Self>,
        identity: &Identity,
        (log, snapshots): (LogStore, Arc<Store>),
        half: Option<Loaded>,
    ) -> Result<(), StartError> {
        let guard = Guard::open(&self.options.dir, log.clone())?;
        let hold = Arc::clone(guard.hold());
        let mut machine = StateMachine::new(
            Arc::clone(&self.surroundings),
            Arc::clone(&self.applied),
            Arc::clone(&snapshots),
        )
        .guarded(guard)
        .telling(Arc::clone(&self.tickets));
        machine.log = Some(log.clone());
        machine.directory = Some((Arc::clone(&self.directory), identity.id));
        half.map(|half| machine.begin_with(half)).transpose()?;
        let network = Network {
            group: self.group,
            trunks: Arc::clone(&self.trunks),
            cluster: identity.cluster,
            id: identity.id,
            addresses: self.addresses.clone(),
            spoken: self.spoken.clone(),
            reach: Arc::clone(&self.reach),
            round_trips: self.round_trips.clone(),
            has_backlog: Arc::default(),
            has_bad_snapshot: Arc::default(),
            protocol: Arc::clone(&self.applied.protocol),
        };
        let config = Arc::new(config().map_err(StartError::Refused)?);
        let raft =
            openraft::Raft::new(identity.id, config, network.clone(), log.clone(), machine).await;
        let raft = raft.map_err(|fatal| {
            // openraft keeps only the text. An error of the system says nothing against the files.
            let kind = if fatal.to_string().contains("(os error") {
                StartError::Refused
            } else {
                StartError::Damaged
            };
            kind(format!(
                "{fatal}. If {} cannot be mended: remove this node on another member (RAFT.NODE \
                 REMOVE {}), delete the directory and let it join anew",
                self.options.dir.display(),
                identity.id
            ))
        })?;
        let (proposals, submissions) = mpsc::unbounded_channel();
        let (readings, waiting) = mpsc::unbounded_channel();
        let (member_readings, member_waiting) = mpsc::unbounded_channel();
        let rounds = Rounds {
            raft: raft.clone(),
            node: Arc::clone(&self.surroundings),
            applied: Arc::clone(&self.applied),
            proposals: proposals.clone(),
        };
        let proposer = Proposer {
            raft: raft.clone(),
            node: Arc::clone(&self.surroundings),
            applied: Arc::clone(&self.applied),
            tickets: Arc::clone(&self.tickets),
            log: log.clone(),
            hold: Arc::clone(&hold),
            has_backlog: Arc::clone(&network.has_backlog),
            commits: Arc::clone(&self.commits),
        };
        let node = Arc::clone(self);
        self.spawn(proposer.run(submissions, move || node.pulses.note_use()));
        self.spawn(rounds.run(waiting));
        let running = Running {
            id: identity.id,
            cluster: identity.cluster,
            raft: raft.clone(),
            metrics: raft.metrics(),
            log: log.clone(),
            network,
            acknowledged: Default::default(),
            snapshots,
            hold,
            receiving: Default::default(),
            proposals,
            readings,
            member_readings,
        };
        if self.running.set(running).is_err() {
            return Err(StartError::Refused("this node belongs to a cluster already".into()));
        }
        tasks::spawn(Arc::clone(self).follow());
        self.spawn(reads::run(Arc::clone(self), member_waiting));
        let node = Arc::clone(self);
        self.spawn(async move {
            // Needs a leader. Until there is one, no client may read this node's data.
            if raft.wait_for_recovery(None).await.is_ok() {
                node.recovered.store(true, Release);
                tracing::info!("this node has caught up with what it had before it started");
            }
        });
        let node = Arc::clone(self);
        tasks::spawn_urgent(async move {
            _ = node.until_retired(election::run(Arc::clone(&node))).await
        });
        self.spawn(clock::run(Arc::clone(self)));
        self.spawn(watch::run(Arc::clone(self)));
        self.spawn(periodic::run(Arc::clone(self)));
        self.spawn(crate::leader::braking::run(Arc::clone(self)));
        self.spawn(super::repair::run(Arc::clone(self)));
        Ok(())
    }

    /// Follows changes of leadership.
    async fn follow(self: Arc<Self>) {
        let Some(running) = self.running() else { return };
        let mut metrics = running.raft.metrics();
        let mut roles = running.raft.server_metrics();
        let mut known = None;
        let facts = |seen: &RaftMetrics<TypeConfig>| {
            (seen.state, seen.current_leader, seen.current_term, *seen.membership_config.log_id())
        };
        let facts_of_role = |seen: &RaftServerMetrics<TypeConfig>| {
            let term = seen.vote.leader_id.term;
            (seen.state, seen.current_leader, term, *seen.membership_config.log_id())
        };
        loop {
            let (now, before) = {
                let seen = metrics.borrow_watched();
                // The addresses in group 0 count for all groups.
                if self.group == 0 && known != Some(*seen.membership_config.log_id()) {
                    known = Some(*seen.membership_config.log_id());
                    self.addresses.learn(seen.membership_config.membership());
                }
                // Raft waits for the disk before it tells of a new leader. Clients need not.
                let heard = self.pulses.last().map(|(leader, _)| leader);
                let heard = heard.filter(|leader| leader.term > seen.current_term);
                let id = heard.map(|leader| leader.node_id).or(seen.current_leader);
                let here = seen.state == ServerState::Leader && id == Some(seen.id);
                let leader = id.and_then(|id| {
                    let member = seen.membership_config.membership().get_node(&id)?.clone();
                    Some((id, member))
                });
                let term = heard.map_or(seen.current_term, |leader| leader.term);
                (Leadership { leader, here, term }, facts(&seen))
            };
            self.lead(now);
            while facts(&metrics.borrow_watched()) == before {
                // The full metrics change with each message, so waiting for them is expensive.
                // openraft updates the server metrics first, and only if they have changed.
                let is_same_role = facts_of_role(&roles.borrow_watched()) == before;
                let changed = tokio::select! {
                    biased;
                    changed = roles.changed(), if is_same_role => changed,
                    changed = metrics.changed(), if !is_same_role => changed,
                    () = self.pulses.new_leader.notified() => break,
                };
                if changed.is_err() {
                    return self.lead(Leadership::default());
                }
            }
        }
    }
}

fn config() -> Result<Config, String> {
    const DAY_MS: u64 = 24 * 3600 * 1000;
    Config {
        cluster_name: "holdfast".to_owned(),
        // The timers are ours, see `leadership`. So these three only limit how long openraft waits for
        // a heartbeat's answer, for a vote, and for a majority before it refuses entries.
        enable_tick: false,
        enable_elect: false,
        heartbeat_interval: ACK_DEADLINE.as_millis() as u64,
        election_timeout_min: 10_000,
        election_timeout_max: DAY_MS,
        // A member may have an older copy of its directory, see `rollback`. And a learner may discard a
        // replica that an earlier membership has left on its node.
        allow_log_reversion: Some(true),
        // While the queue is full, Raft answers nothing. A long script or a snapshot must not fill it.
        state_machine_channel_size: Some(1 << 24),
        enable_leader_restore: Some(false),
        // `upkeep` triggers snapshots, by the size of the log.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 1_000,
        purge_batch_size: 256,
        max_payload_entries: 256,
        // For a whole snapshot. Each of its steps has its own limit.
        install_snapshot_timeout: 3_600_000,
        backoff: Some("50ms 100ms ...200ms".to_owned()),
        ..Config::default()
    }
    .validate()
    .map_err(|error| error.to_string())
}
