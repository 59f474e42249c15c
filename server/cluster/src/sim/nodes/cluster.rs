//! The nodes of a simulated cluster: starting and crashing them, and the state that they must reach.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use holdfast_raft::runtime::tasks;
use holdfast_raft::sim::executor::{self, below, on};
use holdfast_raft::sim::{TempDir, network};
use holdfast_raft::transport::handshake::Secret;
use holdfast_raft::transport::socket::Encryption;
use holdfast_raft::types::{GroupId, NodeId};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::server::{Process, States};
use crate::LocalGroup;
use crate::cluster::Cluster;
use crate::groups::map::GroupView;
use crate::listener::server;
use crate::node::enrollment::Enrollment;
use crate::settings::Options;

const EPOCH_MS: i64 = 1_700_000_000_000;
/// Once all faults are gone, the cluster must be in order within this time.
const SETTLE_LIMIT: Duration = Duration::from_secs(60);

/// How often each kind of event has happened.
pub(super) type Counts = BTreeMap<&'static str, u64>;

pub(super) struct Nodes {
    began: Instant,
    /// The wall time of each node at `began`.
    clocks: BTreeMap<NodeId, Arc<AtomicI64>>,
    /// How much too fast the monotonic clock of a node runs from its next start on, in ppm.
    pub(super) drifts_ppm: Mutex<BTreeMap<NodeId, i64>>,
    running: Mutex<BTreeMap<NodeId, Arc<Cluster>>>,
    states: Arc<States>,
    counts: Mutex<Counts>,
    dir: TempDir,
    snapshot_log_len: u64,
}

impl Nodes {
    /// Founds a cluster as an operator does. The first three nodes hold all groups.
    pub(super) async fn form(nodes: u64, groups: usize) -> Arc<Self> {
        // So short that a member that lags a little needs a snapshot.
        Self::form_with_logs(nodes, groups, 4 << 10).await
    }

    /// As [`Nodes::form`]. A replica makes a snapshot whenever its log has this many bytes.
    pub(super) async fn form_with_logs(
        nodes: u64,
        groups: usize,
        snapshot_log_len: u64,
    ) -> Arc<Self> {
        let cluster = Self::unstarted(nodes, snapshot_log_len);
        for id in 1..=nodes {
            cluster.enter(id, groups).await;
        }
        cluster
    }

    /// Starts a new node. The first founds a cluster with so many groups, and the others join it.
    pub(super) async fn enter(&self, id: NodeId, groups: usize) {
        let node = self.start(id).await;
        let leader = self.running()[&1].home().known().leadership().leader;
        let entered = on(id, async move {
            let Some((_, leader)) = leader else {
                node.enrollment.init("").await?;
                return if groups > 1 { node.operator().divide(groups).await } else { Ok(()) };
            };
            assert_eq!(node.enrollment.join(0, &leader.raft_addr, None).await?, id);
            node.fill_replicas().await
        });
        entered.await.expect("no crash").expect("a member");
    }

    /// Nodes with empty directories, of which none runs.
    pub(super) fn unstarted(nodes: u64, snapshot_log_len: u64) -> Arc<Self> {
        network::with(std::mem::take);
        let clocks = (1..=nodes).map(|id| (id, Arc::new(AtomicI64::new(EPOCH_MS)))).collect();
        let (drifts_ppm, running, states, counts) = Default::default();
        let (began, dir) = (Instant::now(), TempDir::in_memory());
        Arc::new(Self { began, clocks, drifts_ppm, running, states, counts, dir, snapshot_log_len })
    }

    /// Starts a node from its files.
    pub(super) async fn start(&self, id: NodeId) -> Arc<Cluster> {
        let options = Options {
            dir: self.dir_of(id),
            secret: Secret::new(b""),
            encryption: Encryption::default(),
            raft_port: 2,
            client_port: 1,
            announce: id.to_string(),
            seed: 1,
            snapshot_log_len: self.snapshot_log_len,
            databases: 1,
        };
        let (began, states) =
            ((self.began, Arc::clone(&self.clocks[&id])), Arc::clone(&self.states));
        let drift_ppm = self.drifts_ppm.lock().expect("the drifts").get(&id).copied().unwrap_or(0);
        let process = Arc::new(Process { began, drift_ppm, states, pause: Arc::default() });
        let started = on(id, async move {
            let (env, attach) = process.environment();
            let enrollment = Enrollment::open(options, Arc::default(), env).await?;
            attach(enrollment.home());
            Cluster::start(enrollment, Box::new(process)).await.inspect(|groups| {
                tasks::spawn(listen(id, Arc::clone(groups)));
            })
        });
        let groups = started.await.expect("no crash");
        let groups = groups.unwrap_or_else(|error| panic!("node {id} does not start: {error}"));
        self.running().insert(id, Arc::clone(&groups));
        groups
    }

    pub(super) fn crash(&self, id: NodeId) {
        let Some(groups) = self.running().remove(&id) else { return };
        assert_eq!(groups.failure(), None, "node {id}");
        let is_saving =
            |raft: &Arc<LocalGroup>| raft.running().is_some_and(|of| of.snapshots.is_pinned());
        if groups.groups.replicas().iter().any(is_saving) {
            self.count("crashes before a split was saved");
        }
        executor::crash(id);
        self.count("crashes");
    }

    /// A crash that closes no connection.
    pub(super) fn cut_power(&self, id: NodeId) {
        network::with(|network| *network.power_failures.entry(id).or_default() += 1);
        self.crash(id);
    }

    pub(super) fn running(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Cluster>>> {
        self.running.lock().expect("the nodes")
    }

    pub(super) fn dir_of(&self, id: NodeId) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    /// A node that runs.
    pub(super) fn node(&self, id: NodeId) -> Arc<Cluster> {
        Arc::clone(&self.running()[&id])
    }

    /// The node that leads a group in the latest term, if any believes to.
    pub(super) fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        let term =
            |node: &Cluster| node.groups.replica(group).filter(|of| of.leads()).map(|of| of.term());
        self.running().iter().filter_map(|(id, node)| Some((term(node)?, *id))).max().map(|of| of.1)
    }

    /// What a correct wall clock shows.
    pub(super) fn wall_ms(&self) -> i64 {
        EPOCH_MS + self.began.elapsed().as_millis() as i64
    }

    /// What each replica's Raft says of itself.
    pub(super) fn describe(&self) -> String {
        let replicas =
            self.running().values().flat_map(|node| node.groups.replicas()).collect::<Vec<_>>();
        let line =
            |of: &Arc<LocalGroup>| Some(format!("{} ({})", of.running()?.describe(), of.group()));
        replicas.iter().filter_map(line).collect()
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.clocks.keys().copied().collect()
    }

    pub(super) fn any_id(&self) -> NodeId {
        1 + below(self.clocks.len() as u64)
    }

    /// A random node, unless that one is down.
    pub(super) fn any(&self) -> Option<(NodeId, Arc<Cluster>)> {
        let id = self.any_id();
        Some((id, Arc::clone(self.running().get(&id)?)))
    }

    pub(super) fn set_clock(&self, id: NodeId, offset_ms: i64) {
        self.clocks[&id].store(EPOCH_MS + offset_ms, Relaxed);
    }

    pub(super) fn count(&self, event: &'static str) {
        *self.counts().entry(event).or_default() += 1;
    }

    pub(super) fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().expect("the counts")
    }

    /// Removes all faults.
    pub(super) async fn heal(&self) {
        network::with(|network| {
            (network.cut, network.is_flaky, network.delays, network.is_lossy) = Default::default();
            network.is_late = false;
            network.narrow.clear();
            network.rates.clear();
        });
        for id in self.ids() {
            executor::resume(id);
            executor::slow_down_disk(id, Duration::ZERO);
        }
        let down = self.ids().into_iter().filter(|id| !self.running().contains_key(id));
        futures_util::future::join_all(down.map(|id| self.start(id))).await;
    }

    /// Waits until all nodes know the same groups, which own each slot once and serve. Each node
    /// holds exactly its replicas, all of them up to date, and no transaction is open.
    pub(super) async fn settle(&self) -> Vec<GroupView> {
        let began = Instant::now();
        loop {
            match self.settled() {
                Ok(views) => return views,
                Err(why) => assert!(began.elapsed() < SETTLE_LIMIT, "it does not settle: {why}"),
            }
            sleep(Duration::from_millis(70)).await;
        }
    }

    fn settled(&self) -> Result<Vec<GroupView>, String> {
        let nodes = self.running();
        let views_of = |node: &Cluster| -> Vec<GroupView> {
            node.groups.look().routes().iter().map(|route| route.view.clone()).collect()
        };
        let views = nodes.values().next().map(|node| views_of(node)).unwrap_or_default();
        for (id, node) in nodes.iter() {
            assert_eq!(node.failure(), None, "node {id}");
            if views_of(node) != views || !node.groups.map().is_complete() {
                return Err(format!("node {id} knows {:?}, not {views:?}", views_of(node)));
            }
            if let Some(left) = node
                .groups
                .replicas()
                .iter()
                .find(|raft| views.iter().all(|view| view.id != raft.group()))
            {
                return Err(format!(
                    "node {id} still holds the merged group {}{}",
                    left.group(),
                    left.running().map(|of| of.describe()).unwrap_or_default()
                ));
            }
            for (route, view) in node.groups.map().routes().iter().zip(&views) {
                let leader =
                    nodes.get(&view.leader).and_then(|leader| leader.groups.replica(view.id));
                let state = |raft: &Arc<LocalGroup>| {
                    (raft.slots(), raft.applied().next_index(), raft.open_transactions())
                };
                let wanted = leader.as_ref().map(|leader| (view.slots, state(leader).1, (0, 0)));
                let own = node.groups.replica(view.id).as_ref().map(state);
                if !node.gossip.is_up(route)
                    || !view.learners.is_empty()
                    || own != wanted.filter(|_| view.has(*id))
                {
                    let all = nodes.values().filter_map(|node| node.groups.replica(view.id));
                    let all = all.filter_map(|raft| Some(raft.running()?.describe()));
                    let all: String = all.collect();
                    return Err(format!("node {id} has {own:?}, not {wanted:?}, of {view:?}{all}"));
                }
            }
        }
        Ok(views)
    }
}

impl crate::replica::running::Running {
    fn describe(&self) -> String {
        format!("\n{}", *openraft::async_runtime::WatchReceiver::borrow_watched(&self.metrics))
    }
}

async fn listen(id: NodeId, groups: Arc<Cluster>) {
    let (listener, mut sockets) = mpsc::unbounded_channel();
    network::with(|network| network.listeners.insert(id, listener));
    while let Some(socket) = sockets.recv().await {
        let groups = Arc::clone(&groups);
        tasks::spawn(async move {
            if let Ok(greeted) = server::greet(&groups, socket).await {
                let _ = server::serve_member(&groups, greeted).await;
            }
        });
    }
}
