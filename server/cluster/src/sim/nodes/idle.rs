//! Clusters without clients: what they send, and how soon resting groups replace a lost leader.

use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::sim::executor::{self, on};
use holdfast_raft::sim::network;
use holdfast_raft::types::NodeId;
use tokio::time::{Instant, sleep};

use super::clients::send;
use super::cluster::Nodes;
use crate::cluster::Cluster;
use crate::groups::map::GroupView;

const IDLE_S: u64 = 10;

/// A balanced cluster whose groups rest.
async fn resting(nodes: u64, groups: usize) -> (Arc<Nodes>, Vec<GroupView>) {
    let cluster = Nodes::form(nodes, groups).await;
    let first = Arc::clone(&cluster.running()[&1]);
    let balanced = on(1, async move {
        if nodes > 10 {
            return spread(&first, nodes).await;
        }
        while !first.operator().rebalance().await.is_ok_and(|steps| steps.is_empty()) {
            sleep(Duration::from_millis(500)).await;
        }
    });
    balanced.await.expect("no crash");
    sleep(Duration::from_secs(4)).await;
    let views = cluster.settle().await;
    (cluster, views)
}

/// Moves all groups off the first three nodes at once. A rebalance would take one step at a time.
async fn spread(first: &Cluster, nodes: u64) {
    let map = first.groups.map();
    let moves = map.routes()[1..].iter().map(|route| async move {
        for from in [3, 2, 1] {
            let to = 4 + (u64::from(route.view.id) * 3 + from) % (nodes - 3);
            first.operator().move_replica(route.view.id, (from, to)).await.expect("a move");
        }
    });
    futures_util::future::join_all(moves).await;
}

/// Prints what an idle cluster does per second. Returns the packets of an average node.
async fn packets_per_second(cluster: &Nodes) -> u64 {
    let syncs = || -> u64 {
        let nodes = cluster.running();
        nodes.values().filter_map(|node| Some(node.home().log_syncs()?.counts().count())).sum()
    };
    let (views, synced) = (cluster.settle().await, syncs());
    network::with(|network| network.sent.clear());
    sleep(Duration::from_secs(IDLE_S)).await;
    let (sent, syncs) = (network::with(|network| network.sent.clone()), syncs() - synced);
    assert_eq!(cluster.settle().await, views, "an idle cluster has had an election");
    let seconds = IDLE_S * sent.len() as u64;
    let (packets, bytes) = sent.values().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    let most = sent.values().map(|sent| sent.0 / IDLE_S).max().unwrap_or(0);
    println!(
        "{} nodes, {} groups, per node and second: {} packets (at most {most}), {} bytes, {:.1} syncs",
        sent.len(),
        views.len(),
        packets / seconds,
        bytes / seconds,
        syncs as f64 / seconds as f64,
    );
    packets / seconds
}

/// Lets a node hang. Returns when all others know new leaders of its groups, and how long that took.
async fn fail_over(cluster: &Nodes, lost: NodeId) -> Duration {
    executor::hang(lost);
    let began = Instant::now();
    while cluster.running().iter().any(|(id, node)| {
        *id != lost && node.groups.map().routes().iter().any(|route| route.view.leader == lost)
    }) {
        assert!(began.elapsed() < Duration::from_secs(10), "node {lost} is not replaced");
        sleep(Duration::from_millis(5)).await;
    }
    began.elapsed()
}

#[test]
fn idle_groups_share_their_packets() {
    let [few, many] = [8, 64].map(|groups| {
        executor::run(1, async move { packets_per_second(&resting(3, groups).await.0).await })
    });
    assert!(many <= few + few / 10, "{few} packets with 8 groups, {many} with 64");
}

#[test]
fn a_resting_group_takes_a_write_at_once_and_only_a_lost_leader_is_replaced() {
    executor::run(2, async {
        let (cluster, before) = resting(6, 8).await;
        for key in ["a", "c", "d"] {
            sleep(Duration::from_millis(170)).await;
            let began = Instant::now();
            assert!(send(&cluster, &format!("incr {key}")).await.is_ok());
            assert!(began.elapsed() < Duration::from_millis(40), "{:?}", began.elapsed());
        }
        sleep(Duration::from_secs(4)).await;
        let lost = before[1].leader;
        // One follower that does not hear the leader gets no votes.
        let deaf = *before[1].voters.iter().find(|id| **id != lost).expect("a follower");
        network::with(|network| network.cut.insert((lost, deaf)));
        sleep(Duration::from_secs(2)).await;
        cluster.heal().await;
        sleep(Duration::from_secs(3)).await;
        assert_eq!(cluster.settle().await, before);
        let took = fail_over(&cluster, lost).await;
        assert!(took < Duration::from_millis(450), "{took:?}");
        // When it comes back, it has heard of no leader for long. It must not unseat any.
        sleep(Duration::from_secs(2)).await;
        cluster.heal().await;
        sleep(Duration::from_secs(2)).await;
        for (before, now) in before.iter().zip(cluster.settle().await) {
            assert_eq!(*before == now, before.leader != lost, "{before:?}, then {now:?}");
        }
    });
}

#[test]
#[ignore = "takes minutes; prints the counts for docs/internals/groups.md"]
fn a_hundred_nodes() {
    for groups in [64, 8] {
        executor::run(3, async move {
            let (cluster, views) = resting(100, groups).await;
            packets_per_second(&cluster).await;
            println!("a leader is replaced in {:?}", fail_over(&cluster, views[1].leader).await);
            println!("that of group 0 in {:?}", {
                cluster.heal().await;
                fail_over(&cluster, cluster.settle().await[0].leader).await
            });
        });
    }
}
