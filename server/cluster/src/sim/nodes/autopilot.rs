//! Nodes with `raft-peers` that start in any order, crash while they found, and then lose their disks one by one.
//! There is one cluster, it becomes whole without a command, and it keeps every acknowledged write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::sim::executor::{self, below, on, sleep_below};
use holdfast_raft::sim::network;
use holdfast_raft::types::NodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::clients::{Clients, numbers, send};
use super::cluster::{Counts, Nodes};
use super::count_seeds;
use super::progress::key_in;
use super::server::ARGUMENTS;
use crate::autopilot::{Former, Peer, Presence, Site};
use crate::cluster::Cluster;
use crate::error::OperationError;

/// Nodes are known by their addresses here, which are not their ids in the cluster.
struct World {
    nodes: Arc<Nodes>,
    groups: usize,
    presences: Mutex<BTreeMap<NodeId, Arc<Presence>>>,
    clusters: Mutex<BTreeSet<u64>>,
}

struct Host {
    world: Arc<World>,
    node: Arc<Cluster>,
    presence: Arc<Presence>,
}

impl Site for Host {
    fn survey(&self) -> BoxFuture<'_, Vec<Peer>> {
        let ask = move |at| async move {
            sleep_below(30).await;
            let is_cut = network::with(|network| network.cut.contains(&(executor::current(), at)));
            let node = self.world.nodes.running().get(&at).cloned().filter(|_| !is_cut);
            let card = node.and_then(|node| {
                Some(self.world.presences.lock().get(&at)?.card(Some(&node.gossip)))
            });
            sleep_below(30).await;
            let card = card.ok_or_else(|| "it is silent".into());
            Peer { addr: format!("{at}:1"), card, has_refused: false }
        };
        Box::pin(join_all(self.world.nodes.ids().into_iter().map(ask)))
    }

    fn found<'a>(&'a self, own_addr: &'a str) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async {
            self.node.enrollment.init(own_addr).await?;
            self.node.operator().divide(self.world.groups).await
        })
    }

    fn join<'a>(
        &'a self,
        cluster: u64,
        leader: &'a str,
        own_addr: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(
            async move { self.node.enrollment.join(cluster, leader, own_addr).await.map(drop) },
        )
    }
}

impl World {
    fn new(count: u64, groups: usize) -> Arc<Self> {
        ARGUMENTS.set(format!(
            "--raft-peers peers:1 --raft-expect {count} --raft-replace-after 4 --raft-split-size 0"
        ));
        let (presences, clusters) = Default::default();
        Arc::new(Self { nodes: Nodes::unstarted(count, 4 << 10), groups, presences, clusters })
    }

    async fn start(self: &Arc<Self>, at: NodeId) {
        self.crash(at);
        let peers: Vec<_> = self.nodes.ids().iter().map(|at| format!("{at}:1")).collect();
        let host = Host {
            world: Arc::clone(self),
            node: self.nodes.start(at).await,
            presence: Arc::new(Presence::new(&peers, peers.len())),
        };
        self.presences.lock().insert(at, Arc::clone(&host.presence));
        drop(on(at, async move {
            panic!(
                "node {at} must restart: {:?}",
                Former { gossip: &host.node.gossip, site: &host, presence: &host.presence }
                    .run()
                    .await
            )
        }));
    }

    fn crash(&self, at: NodeId) {
        self.assert_one_cluster();
        self.nodes.crash(at);
        self.presences.lock().remove(&at);
    }

    async fn wipe(self: &Arc<Self>, at: NodeId) {
        self.crash(at);
        std::fs::remove_dir_all(self.nodes.dir_of(at)).expect("a directory");
        self.start(at).await;
        self.nodes.count("wipes");
    }

    fn assert_one_cluster(&self) {
        let identities = self
            .nodes
            .ids()
            .into_iter()
            .filter_map(|at| Identity::load(&self.nodes.dir_of(at)).expect("an identity"));
        let mut clusters = self.clusters.lock();
        clusters.extend(identities.filter(|of| of.member || of.id > 1).map(|of| of.cluster));
        assert!(clusters.len() <= 1, "two clusters");
    }

    /// Crashes or cuts off a node, at a random moment.
    async fn disturb(self: &Arc<Self>) {
        sleep_below(400).await;
        let at = self.nodes.any_id();
        match below(3) {
            0 => self.crash(at),
            1 => network::with(|network| {
                network.cut.extend(
                    self.nodes
                        .ids()
                        .into_iter()
                        .filter(|other| *other != at)
                        .flat_map(|other| [(at, other), (other, at)]),
                )
            }),
            _ => self.start(at).await,
        }
    }

    async fn heal(self: &Arc<Self>) {
        network::with(|network| network.cut.clear());
        for at in self.nodes.ids().into_iter().filter(|at| !self.nodes.running().contains_key(at)) {
            self.start(at).await;
        }
    }

    async fn become_whole(self: &Arc<Self>) {
        self.heal().await;
        let (began, nodes) = (Instant::now(), self.nodes.running().clone());
        let is_whole = |node: &Arc<Cluster>| {
            let ids: BTreeSet<_> = nodes.values().map(|node| node.groups.id()).collect();
            let wanted = |group| if group == 0 && ids.len() >= 5 { 5 } else { 3 };
            node.groups.has_caught_up()
                && node.groups.nodes().keys().eq(&ids)
                && node.groups.look().routes().iter().all(|of| {
                    node.gossip.is_up(of)
                        && of.view.voters.is_subset(&ids)
                        && of.view.voters.len() == wanted(of.view.id)
                })
        };
        while !nodes.values().all(is_whole) {
            let waits = || {
                nodes
                    .iter()
                    .map(|(at, node)| {
                        format!(
                            "\n{:?} {:?}",
                            self.presences.lock()[at].waits_for(),
                            node.home().operations.report()
                        )
                    })
                    .collect::<String>()
            };
            assert!(
                began.elapsed() < Duration::from_secs(60),
                "not whole: {}{}",
                waits(),
                self.nodes.describe()
            );
            sleep(Duration::from_millis(100)).await;
        }
        self.assert_one_cluster();
    }
}

fn run(seed: u64) -> Counts {
    executor::run(seed, async move {
        let count = 3 + seed % 4;
        let world = World::new(count, 1 + below(3) as usize);
        let nodes = Arc::clone(&world.nodes);
        for _ in 0..5 {
            world.disturb().await;
            sleep_below(300).await;
            world.heal().await;
        }
        world.become_whole().await;
        let clients = Clients::begin(&nodes).await;
        for _ in 0..2 {
            world.wipe(nodes.any_id()).await;
            sleep_below(500).await;
            world.disturb().await;
            sleep_below(if below(3) == 0 { 7000 } else { 1000 }).await;
            world.become_whole().await;
        }
        clients.stop().await;
        clients.judge().await;
        // All disks but one.
        let lost: Vec<_> = nodes.ids().into_iter().filter(|at| *at != 1 + seed % count).collect();
        lost.iter().for_each(|at| world.crash(*at));
        for at in lost {
            world.wipe(at).await;
        }
        assert!(send(&nodes, "incr a").await.as_ref().map(numbers).is_err());
        world.assert_one_cluster();
        nodes.counts().clone()
    })
}

#[test]
fn one_cluster_forms_and_heals_whatever_the_order_and_the_crashes() {
    count_seeds(8, run);
}

#[test]
fn a_node_that_cannot_lead_is_tried_ever_less_often() {
    executor::run(1, async {
        let world = World::new(3, 3);
        world.become_whole().await;
        sleep(Duration::from_secs(10)).await;
        let nodes = world.nodes.running().clone();
        let (at, slow) = nodes.iter().find(|(_, node)| !node.home().leads()).expect("a follower");
        let pilot = nodes.values().find(|node| node.home().leads()).expect("a leader");
        let terms = || pilot.groups.look().routes().iter().map(|of| of.view.term).sum::<u64>();
        let led = || {
            pilot
                .groups
                .look()
                .routes()
                .iter()
                .find(|of| of.view.leader == slow.groups.id())
                .map(|of| of.view.clone())
        };
        let write = format!("incr {}", key_in(&led().expect("spread leaders"), "key"));
        executor::slow_down_disk(*at, Duration::from_millis(700));
        let (before, began) = (terms(), Instant::now());
        while began.elapsed() < Duration::from_secs(120) {
            let _ = send(&world.nodes, &write).await;
            sleep(Duration::from_millis(500)).await;
        }
        let spent = terms() - before;
        // Six tries fit into that time, each of two elections with two terms.
        assert!((2..=24).contains(&spent), "{spent} terms");
        executor::slow_down_disk(*at, Duration::ZERO);
        while led().is_none() {
            assert!(began.elapsed() < Duration::from_secs(300), "it is never tried again");
            sleep(Duration::from_secs(1)).await;
        }
    });
}
