//! Links that carry heartbeats but no entries are found and avoided. Links that are only slow are not.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_engine::Reply;
use holdfast_raft::sim::{executor, network};
use holdfast_raft::types::NodeId;
use tokio::time::{Instant, sleep};

use super::clients::{insist, send_to};
use super::cluster::Nodes;
use super::progress::{key_in, with_logs, with_one_and_several};
use super::server::ARGUMENTS;
use crate::groups::map::GroupView;

const SECOND: Duration = Duration::from_secs(1);
/// Longer than a narrow way allows.
const LARGE_LEN: usize = 2000;
/// A log of this length needs no snapshot in these tests.
const LONG_LOG_LEN: u64 = 64 << 20;

/// Both directions of each link of these nodes.
fn ways_of(cluster: &Nodes, ids: &[NodeId]) -> Vec<(NodeId, NodeId)> {
    let pairs = ids.iter().flat_map(|id| cluster.ids().into_iter().map(|other| (*id, other)));
    pairs.flat_map(|(id, other)| [(id, other), (other, id)]).collect()
}

fn give_wrong_mtu(cluster: &Nodes, ids: &[NodeId]) {
    network::with(|network| network.narrow = ways_of(cluster, ids).into_iter().collect());
}

fn set(view: &GroupView, len: usize) -> String {
    format!("set {} {}", key_in(view, "large"), "x".repeat(len))
}

fn unready(cluster: &Nodes) -> Vec<NodeId> {
    let nodes = cluster.running();
    nodes.iter().filter(|(_, node)| node.groups.has_stuck_entries()).map(|(id, _)| *id).collect()
}

fn terms(cluster: &Nodes, id: NodeId) -> Vec<u64> {
    cluster.node(id).groups.replicas().iter().map(|replica| replica.term()).collect()
}

fn followers(view: &GroupView) -> Vec<NodeId> {
    view.voters.iter().copied().filter(|id| *id != view.leader).collect()
}

/// Asserts for some seconds that exactly these nodes are not ready.
async fn assert_unready_for(cluster: &Nodes, ids: &[NodeId], seconds: u32) {
    for _ in 0..10 * seconds {
        assert_eq!(unready(cluster), ids, "{}", cluster.describe());
        sleep(SECOND / 10).await;
    }
}

async fn assert_heals(cluster: &Nodes) {
    cluster.heal().await;
    cluster.settle().await;
    sleep(4 * SECOND).await;
    assert_eq!(unready(cluster), []);
    assert!(cluster.running().values().all(|node| node.groups.peers().stuck_links().is_empty()));
}

#[test]
fn a_leader_whose_entries_reach_nobody_gives_way_and_is_not_ready() {
    with_one_and_several(3, |cluster, views| async move {
        let view = views.last().expect("a group");
        let (ill, began) = (view.leader, Instant::now());
        give_wrong_mtu(&cluster, &[ill]);
        let write = set(view, LARGE_LEN);
        let resigned = async {
            while cluster.leader_of(view.id).is_none_or(|leader| leader == ill) {
                assert!(began.elapsed() < 5 * SECOND, "it leads still{}", cluster.describe());
                assert!(unready(&cluster).iter().all(|id| *id == ill));
                sleep(SECOND / 10).await;
            }
            assert_eq!(send_to(&cluster, followers(view)[0], &write).await, Ok(Reply::Ok));
            assert!(began.elapsed() < 7 * SECOND, "{:?}", began.elapsed());
        };
        let (_unanswered, ()) = tokio::join!(send_to(&cluster, ill, &write), resigned);
        assert_unready_for(&cluster, &[ill], 10).await;
        assert!(views.iter().all(|view| cluster.leader_of(view.id) != Some(ill)));
        assert_heals(&cluster).await;
    });
}

/// The log is so short that the follower soon needs a snapshot, which gets stuck too.
#[test]
fn a_follower_that_entries_do_not_reach_is_not_ready_and_deposes_nobody() {
    with_one_and_several(3, |cluster, views| async move {
        let view = views.last().expect("a group");
        let [ill, other] = followers(view)[..] else { panic!("three voters") };
        let before = terms(&cluster, view.leader);
        give_wrong_mtu(&cluster, &[ill]);
        for _ in 0..40 {
            assert_eq!(send_to(&cluster, view.leader, &set(view, LARGE_LEN)).await, Ok(Reply::Ok));
            sleep(SECOND / 5).await;
        }
        assert_unready_for(&cluster, &[ill], 15).await;

        cluster.crash(other);
        assert!(send_to(&cluster, view.leader, &set(view, 1)).await.is_err());
        assert_eq!(unready(&cluster).len(), if view.id == 0 { 2 } else { 1 });
        cluster.start(other).await;
        sleep(3 * SECOND).await;
        assert_eq!(send_to(&cluster, view.leader, &set(view, LARGE_LEN)).await, Ok(Reply::Ok));
        assert_unready_for(&cluster, &[ill], 1).await;
        assert_eq!(terms(&cluster, view.leader).last(), before.last());
        assert_heals(&cluster).await;
    });
}

/// The write becomes no entry, so only the follower can notice. It cannot tell which of the two is ill.
#[test]
fn a_follower_whose_commands_do_not_reach_the_leader_is_not_ready() {
    with_one_and_several(3, |cluster, views| async move {
        // With several groups, the follower leads the first one.
        let view = views.last().expect("a group");
        let follower = view.leader;
        let leader = followers(view)[0];
        let (node, group) = (cluster.node(follower), view.id);
        let moved =
            executor::on(follower, async move { node.orders.transfer(group, leader).await });
        moved.await.expect("no crash").expect("a transfer");
        cluster.settle().await;
        for ill in [follower, leader] {
            give_wrong_mtu(&cluster, &[ill]);
            let write = set(view, LARGE_LEN);
            let (reply, ()) = tokio::join!(send_to(&cluster, follower, &write), async {
                // A mere suspicion must not cost a node its clients, because lost packets raise one too.
                assert_unready_for(&cluster, &[], 4).await;
                sleep(3 * SECOND).await;
                assert_unready_for(&cluster, &[follower], 10).await;
            });
            assert!(reply.is_err());
            assert_heals(&cluster).await;
        }
    });
}

#[test]
fn the_leadership_does_not_go_round_if_all_machines_are_ill_and_only_followers_have_clients() {
    executor::run(1, async {
        let cluster = Nodes::form(3, 1).await;
        let view = cluster.settle().await.remove(0);
        give_wrong_mtu(&cluster, &cluster.ids());
        let write = set(&view, LARGE_LEN);
        let write_at_followers = async |rounds| {
            for _ in 0..rounds {
                let mut ids = cluster.ids();
                ids.retain(|id| Some(*id) != cluster.leader_of(0));
                join_all(ids.iter().map(|id| send_to(&cluster, *id, &write))).await;
                sleep(SECOND).await;
            }
        };
        write_at_followers(4).await;
        let before = terms(&cluster, 1);
        write_at_followers(4).await;
        assert_eq!(terms(&cluster, 1), before);
        assert_heals(&cluster).await;
    });
}

#[test]
fn the_leadership_does_not_go_round_if_all_machines_are_ill() {
    for nodes in [3, 5] {
        executor::run(nodes, async move {
            let cluster = Nodes::form(nodes, 1).await;
            let view = cluster.settle().await.remove(0);
            give_wrong_mtu(&cluster, &cluster.ids());
            let mut leaders = Vec::new();
            for _ in 0..8 {
                let leader = cluster.leader_of(0).expect("a leader");
                leaders.push((leader, cluster.node(leader).home().term()));
                assert!(send_to(&cluster, leader, &set(&view, LARGE_LEN)).await.is_err());
                sleep(SECOND).await;
            }
            leaders.dedup();
            assert_eq!(leaders.len() as u64, nodes / 2 + 1, "{leaders:?}");
            assert_eq!(unready(&cluster), cluster.ids());
            assert_heals(&cluster).await;
            insist(&cluster, &set(&view, LARGE_LEN)).await;
        });
    }
}

/// Only small entries follow the large one, so the ill node is never behind.
#[test]
fn a_preferred_zone_gets_the_leadership_back_only_once_its_links_work() {
    executor::run(1, async {
        let cluster = Nodes::unstarted(3, LONG_LOG_LEN);
        for id in cluster.ids() {
            ARGUMENTS.set(format!("--availability-zone z{id} --raft-preferred-zone z1"));
            cluster.enter(id, 1).await;
        }
        let view = cluster.settle().await.remove(0);
        give_wrong_mtu(&cluster, &[1]);
        assert!(send_to(&cluster, 1, &set(&view, LARGE_LEN)).await.is_err());
        let before = terms(&cluster, 2);
        assert_unready_for(&cluster, &[1], 75).await;
        assert_eq!(terms(&cluster, 2), before);
        assert_heals(&cluster).await;
        sleep(65 * SECOND).await;
        assert_eq!(cluster.leader_of(0), Some(1));
    });
}

/// The value takes ten seconds, in which all nodes must stay ready.
async fn send_over_slow_links(cluster: &Arc<Nodes>, view: &GroupView, slow: &[NodeId]) {
    const LEN: usize = 1_000_000;
    let sent = || network::with(|network| network.sent[&view.leader].1) as usize;
    let (sent_before, terms_before) = (sent(), terms(cluster, view.leader));
    let rates = slow.iter().map(|id| ((view.leader, *id), LEN as u64 / 10));
    network::with(|network| network.rates = rates.collect());
    let write = set(view, LEN);
    let (_reply, ()) =
        tokio::join!(send_to(cluster, view.leader, &write), assert_unready_for(cluster, &[], 14));
    let applied = |id| cluster.node(id).groups.replica(view.id).map(|of| of.applied().next_index());
    assert!(slow.iter().all(|id| applied(*id) == applied(view.leader)), "{}", cluster.describe());
    let copies = (sent() - sent_before) / LEN;
    assert_eq!(copies, 2, "one for each follower");
    assert_eq!(terms(cluster, view.leader), terms_before);
}

#[test]
fn a_large_value_crosses_slow_links_once() {
    with_logs(3, LONG_LOG_LEN, |cluster, views| async move {
        let view = views.last().expect("a group");
        send_over_slow_links(&cluster, view, &followers(view)[..1]).await;
        send_over_slow_links(&cluster, view, &followers(view)).await;
    });
}

#[test]
fn slow_disks_and_lost_packets_are_no_stuck_links() {
    with_one_and_several(3, |cluster, views| async move {
        let view = views.last().expect("a group");
        let write = set(view, LARGE_LEN);
        let keep_writing = async |seconds: u32| {
            let until = Instant::now() + seconds * SECOND;
            while Instant::now() < until {
                let _ = send_to(&cluster, view.leader, &write).await;
                sleep(SECOND / 5).await;
            }
        };
        for (sync, is_lossy) in [(SECOND / 5, true), (Duration::MAX, false)] {
            network::with(|network| network.is_lossy = is_lossy);
            cluster.ids().into_iter().for_each(|id| executor::slow_down_disk(id, sync));
            tokio::join!(keep_writing(10), assert_unready_for(&cluster, &[], 10));
        }
        assert!(
            cluster.running().values().all(|node| node.groups.peers().stuck_links().is_empty())
        );
    });
}
