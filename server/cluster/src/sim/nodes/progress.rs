//! A connected majority serves while a fault lasts: on any graph of links, at a distance, and with slow
//! or stalled disks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use holdfast_engine::slots::slot_of;
use holdfast_raft::sim::executor::{self, below, on};
use holdfast_raft::sim::network;
use holdfast_raft::types::{NodeId, Vote};
use openraft::raft::VoteRequest;
use tokio::time::{Instant, sleep, timeout};

use super::clients::{numbers, send_to};
use super::cluster::Nodes;
use crate::groups::map::GroupView;

const SECOND: Duration = Duration::from_secs(1);

/// A key of a group.
pub(super) fn key_in(view: &GroupView, name: &str) -> String {
    let mut keys = (0..).map(|nth| format!("{name}{nth}"));
    keys.find(|key| view.slots.contains(slot_of(key.as_bytes()))).expect("a key")
}

/// The voters of a group that work, and have two-way links to a majority that works.
pub(super) fn hubs(view: &GroupView, working: &BTreeSet<NodeId>) -> Vec<NodeId> {
    let cut = network::with(|network| network.cut.clone());
    let voters = &view.voters & working;
    let are_linked =
        |a: NodeId, b: NodeId| a == b || !cut.contains(&(a, b)) && !cut.contains(&(b, a));
    let links = |id: NodeId| voters.iter().filter(|other| are_linked(id, **other)).count();
    voters.iter().copied().filter(|id| links(*id) > view.voters.len() / 2).collect()
}

/// Waits until a new client of a node has written to a group, and has read from it.
pub(super) async fn assert_serves(cluster: &Nodes, id: NodeId, view: &GroupView, limit: Duration) {
    let key = key_in(view, "progress");
    let (write, read) = (format!("incr {key}"), format!("get {key}"));
    let served = async {
        let mut clients = FuturesUnordered::new();
        loop {
            clients.push(async {
                send_to(cluster, id, &write).await.is_ok()
                    && send_to(cluster, id, &read).await.is_ok()
            });
            match timeout(SECOND / 10, clients.next()).await {
                Ok(Some(true)) => return,
                Ok(_) => sleep(SECOND / 100).await,
                Err(_) => {}
            }
        }
    };
    if timeout(limit, served).await.is_err() {
        let (cut, group) = (network::with(|network| network.cut.clone()), view.id);
        panic!(
            "node {id} serves no group {group} in {limit:?}; cut: {cut:?}{}",
            cluster.describe()
        );
    }
}

/// Asserts that each group serves through each of its hubs. Returns how many those are.
pub(super) async fn assert_hubs_serve(
    cluster: &Nodes,
    views: &[GroupView],
    working: &BTreeSet<NodeId>,
    limit: Duration,
) -> usize {
    let all =
        views.iter().flat_map(|view| hubs(view, working).into_iter().map(move |id| (id, view)));
    let is_any_down = views.iter().any(|view| hubs(view, working).is_empty());
    let served = all.map(|(id, view)| async move {
        let is_locked = async {
            sleep(limit - Duration::from_millis(1)).await;
            is_any_down && is_locked_by_revocation(cluster, id, view)
        };
        tokio::select! {
            biased;
            () = assert_serves(cluster, id, view, limit) => 1,
            true = is_locked => 0,
        }
    });
    futures_util::future::join_all(served).await.into_iter().sum()
}

/// Whether LEASE.REVOKE has locked a group whole. It stays so while another group of the lease is down.
fn is_locked_by_revocation(cluster: &Nodes, id: NodeId, view: &GroupView) -> bool {
    let node = cluster.node(id);
    let hold = node
        .groups
        .replica(view.id)
        .and_then(|replica| replica.applied().ledger().programs.hold.clone());
    let Some(hold) = hold.filter(|hold| hold.all.is_some()) else { return false };
    let program = node.home().applied().ledger().programs.queue.get(&hold.number).cloned();
    program.is_some_and(|program| String::from_utf8_lossy(&program.job).contains("lease.revoke"))
}

/// Replaces the cut links by random ones, some of them in one direction only.
pub(super) fn cut_at_random(cluster: &Nodes) {
    let (ids, percent) = (cluster.ids(), 10 + below(50));
    let ways = ids.iter().flat_map(|from| ids.iter().map(|to| (*from, *to)));
    let cut = ways.filter(|(from, to)| from != to && below(100) < percent).collect();
    network::with(|network| network.cut = cut);
}

/// Cuts all links but these.
fn keep_only(cluster: &Nodes, links: &[(NodeId, NodeId)]) {
    let ids = cluster.ids();
    let ways = ids.iter().flat_map(|from| ids.iter().map(|to| (*from, *to)));
    let cut =
        ways.filter(|(a, b)| a != b && !links.contains(&(*a, *b)) && !links.contains(&(*b, *a)));
    network::with(|network| network.cut = cut.collect());
}

/// Writes and reads through a node for a while, and asserts that nothing fails and nothing runs twice.
async fn work_without_errors(cluster: &Nodes, id: NodeId, views: &[GroupView], time: Duration) {
    let (began, mut count) = (Instant::now(), 0);
    while began.elapsed() < time {
        // Without a pause a test would take minutes of real time.
        sleep(SECOND / 50).await;
        count += 1;
        for view in views {
            let key = key_in(view, &format!("count{id}:"));
            for line in [format!("incr {key}"), format!("get {key}")] {
                let reply = send_to(cluster, id, &line).await;
                assert_eq!(reply.as_ref().map(numbers), Ok(vec![count]), "{line} at node {id}");
            }
        }
    }
}

async fn all_work_without_errors(cluster: &Nodes, views: &[GroupView], time: Duration) {
    let clients = cluster.ids().into_iter().map(|id| work_without_errors(cluster, id, views, time));
    futures_util::future::join_all(clients).await;
}

/// Plays a scenario with a few seeds, with one group and with several.
pub(super) fn with_one_and_several<F>(nodes: u64, play: fn(Arc<Nodes>, Vec<GroupView>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    with_logs(nodes, 4 << 10, play);
}

pub(super) fn with_logs<F>(nodes: u64, log_len: u64, play: fn(Arc<Nodes>, Vec<GroupView>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    for (seed, groups) in [(1, 1), (2, 1), (3, 3), (4, 3)] {
        println!("seed {seed}, {groups} groups");
        executor::run(seed, async move {
            let cluster = Nodes::form_with_logs(nodes, groups, log_len).await;
            sleep(SECOND).await;
            let views = cluster.settle().await;
            play(cluster, views).await;
        });
    }
}

#[test]
fn a_node_with_links_to_a_majority_serves_within_two_seconds() {
    with_one_and_several(5, |cluster, _| async move {
        // In the last one the leader has a majority only through a relay, and is three links from a hub.
        let graphs: [&[(usize, usize)]; 3] = [
            &[(0, 1), (1, 2), (1, 3), (2, 3)],
            &[(0, 1), (1, 2), (1, 3), (1, 4)],
            &[(0, 1), (1, 2), (2, 3), (3, 4)],
        ];
        for graph in graphs {
            let (views, mut ids) = (cluster.settle().await, cluster.ids());
            ids.sort_by_key(|id| *id != views[0].leader);
            keep_only(&cluster, &graph.iter().map(|(a, b)| (ids[*a], ids[*b])).collect::<Vec<_>>());
            assert!(
                assert_hubs_serve(&cluster, &views, &ids.into_iter().collect(), 2 * SECOND).await
                    > 0
            );
            cluster.heal().await;
            sleep(3 * SECOND).await;
        }
    });
}

#[test]
fn a_leader_gives_way_if_it_reaches_its_group_only_through_another_node() {
    with_one_and_several(4, |cluster, views| async move {
        let view = views.last().expect("a group");
        let others: Vec<_> = (1..4).filter(|id| *id != view.leader).collect();
        let [near, far] = others[..] else { panic!("node 4 leads") };
        let chain = [(view.leader, 4), (4, near), (near, far)];
        // The relay is in use before the last direct link fails.
        keep_only(&cluster, &[&chain[..], &[(view.leader, far), (far, 4)]].concat());
        sleep(2 * SECOND).await;
        keep_only(&cluster, &chain);
        let working = cluster.ids().into_iter().collect();
        assert!(assert_hubs_serve(&cluster, &views, &working, 2 * SECOND).await > 0);
    });
}

#[test]
fn the_only_hub_may_have_the_shortest_log() {
    with_one_and_several(5, |cluster, views| async move {
        let (leader, ids) = (views[0].leader, cluster.ids());
        let hub = *ids.iter().rfind(|id| **id != leader).expect("a follower");
        network::with(|network| {
            network.cut = ids.iter().flat_map(|id| [(hub, *id), (*id, hub)]).collect()
        });
        work_without_errors(&cluster, leader, &views[..1], SECOND).await;
        cluster.crash(leader);
        keep_only(&cluster, &ids.iter().map(|id| (hub, *id)).collect::<Vec<_>>());
        assert_serves(&cluster, hub, &views[0], 2 * SECOND).await;
    });
}

#[test]
fn a_leader_is_elected_at_a_distance_and_with_slow_disks() {
    with_one_and_several(3, |cluster, _| async move {
        for (round_trip_ms, sync_ms) in [(40, 0), (0, 80), (150, 0), (0, 400)] {
            let (round_trip, sync) =
                (Duration::from_millis(round_trip_ms), Duration::from_millis(sync_ms));
            for id in cluster.ids() {
                network::with(|network| network.delays.insert(id, round_trip / 2));
                executor::slow_down_disk(id, sync);
            }
            sleep(2 * SECOND).await;
            let views = cluster.settle().await;
            cluster.crash(views[0].leader);
            let working = cluster.running().keys().copied().collect();
            assert_hubs_serve(&cluster, &views, &working, 2 * SECOND + 8 * round_trip + 12 * sync)
                .await;
            cluster.heal().await;
        }
    });
}

#[test]
fn slow_disks_do_not_keep_a_leader_that_hears_nothing() {
    with_one_and_several(3, |cluster, views| async move {
        let view = views.last().expect("a group");
        cluster.ids().into_iter().for_each(|id| executor::slow_down_disk(id, SECOND / 3));
        work_without_errors(&cluster, view.leader, &views, 2 * SECOND).await;
        network::with(|network| {
            network.cut = cluster.ids().iter().map(|id| (*id, view.leader)).collect()
        });
        // The vote counts before its sync, which may have to wait for that of another group.
        sleep(2 * SECOND - SECOND / 3).await;
        let terms = cluster.ids().into_iter().filter_map(|id| {
            Some(cluster.node(id).groups.replica(view.id)?.running()?.voted_for().term)
        });
        assert!(terms.max() > Some(view.term), "no election has begun{}", cluster.describe());
    });
}

#[test]
fn distance_and_slow_disks_cause_no_error_and_no_election() {
    with_one_and_several(3, |cluster, views| async move {
        for id in cluster.ids() {
            network::with(|network| network.delays.insert(id, Duration::from_millis(75)));
            executor::slow_down_disk(id, Duration::from_millis(200));
        }
        all_work_without_errors(&cluster, &views, 15 * SECOND).await;
        assert_eq!(cluster.settle().await, views);
    });
}

#[test]
fn clients_wait_while_the_followers_disks_stall_and_reads_go_on() {
    with_one_and_several(3, |cluster, views| async move {
        let leader = views[0].leader;
        let stall = async {
            sleep(SECOND / 2).await;
            for id in cluster.ids().into_iter().filter(|id| *id != leader) {
                executor::slow_down_disk(id, Duration::MAX);
            }
            sleep(SECOND).await;
            for id in cluster.ids() {
                let read = timeout(SECOND / 10, send_to(&cluster, id, "get other")).await;
                assert!(matches!(read, Ok(Ok(_))), "a read at node {id}: {read:?}");
            }
            sleep(2 * SECOND).await;
            cluster.heal().await;
        };
        tokio::join!(all_work_without_errors(&cluster, &views, 5 * SECOND), stall);
        assert_eq!(cluster.settle().await, views);
    });
}

#[test]
fn a_leader_whose_disk_stalls_is_replaced_within_a_second() {
    with_one_and_several(3, |cluster, views| async move {
        let leader = views[0].leader;
        executor::slow_down_disk(leader, Duration::MAX);
        let replaced = async {
            sleep(SECOND).await;
            assert!(
                views.iter().all(|view| cluster.leader_of(view.id).is_some_and(|id| id != leader))
            );
            assert_serves(&cluster, leader, &views[0], SECOND / 2).await;
            sleep(2 * SECOND).await;
            cluster.heal().await;
        };
        tokio::join!(all_work_without_errors(&cluster, &views, 4 * SECOND), replaced);
    });
}

#[test]
fn a_leader_whose_disk_stalls_gives_way_to_a_majority_that_it_does_not_reach() {
    with_one_and_several(5, |cluster, views| async move {
        let [leader, stalled, between, hub, hidden] =
            [0, 1, 2, 3, 4].map(|nth| (views[0].leader + nth - 1) % 5 + 1);
        keep_only(&cluster, &[(leader, stalled), (leader, between), (between, hub), (hub, hidden)]);
        sleep(2 * SECOND).await;
        assert_eq!(cluster.leader_of(0), Some(leader));
        for id in [leader, stalled] {
            executor::slow_down_disk(id, Duration::MAX);
        }
        assert_serves(&cluster, hub, &views[0], 2 * SECOND).await;
    });
}

#[test]
fn a_relay_that_has_lost_its_own_link_is_not_waited_for() {
    for seed in 0..4 {
        executor::run(seed, async {
            let cluster = Nodes::form(5, 1).await;
            network::with(|network| network.delays = (1..=5).map(|id| (id, SECOND / 20)).collect());
            sleep(3 * SECOND).await;
            network::with(|network| network.cut.insert((5, 1)));
            sleep(SECOND / 5).await;
            network::with(|network| network.cut.extend([(5, 2), (5, 3)]));
            sleep(SECOND * 5 / 2).await;
            assert_eq!(cluster.node(1).home().peers().reach().relay_to(5), Some(4));
        });
    }
}

#[test]
fn a_voter_that_was_paused_is_asked_again_while_the_leader_hangs() {
    for seed in 0..8 {
        executor::run(seed, async {
            let cluster = Nodes::form(3, 1).await;
            let view = &cluster.settle().await[0];
            let (leader, paused) = (view.leader, view.leader % 3 + 1);
            // The pause falls into a write, and so passes for a slow disk, which lengthens the timers.
            executor::slow_down_disk(paused, SECOND / 10);
            assert_serves(&cluster, leader, view, SECOND).await;
            executor::hang(paused);
            executor::slow_down_disk(paused, Duration::ZERO);
            work_without_errors(&cluster, leader, std::slice::from_ref(view), 3 * SECOND).await;
            executor::hang(leader);
            sleep(2 * SECOND).await;
            // It finds pulses in its sockets, and refuses the first candidate.
            executor::resume(paused);
            assert_serves(&cluster, paused, view, 2 * SECOND).await;
        });
    }
}

#[test]
fn one_stalled_disk_does_not_delay_the_election_after_one_that_has_failed() {
    with_one_and_several(5, |cluster, views| async move {
        let (leader, ids) = (views[0].leader, cluster.ids());
        let others: Vec<NodeId> = ids.into_iter().filter(|id| *id != leader).collect();
        executor::slow_down_disk(others[0], Duration::MAX);
        work_without_errors(&cluster, leader, &views[..1], 2 * SECOND).await;
        // It stands for another term, gets the votes, and dies.
        let vote = Vote::new(cluster.node(leader).home().term() + 1, leader);
        cluster.crash(leader);
        for id in &others[1..] {
            let home = Arc::clone(cluster.node(*id).home());
            let voted = on(*id, async move {
                let running = home.running().expect("a member");
                home.election.vote(running, VoteRequest::new(vote, running.log.end().1)).await
            });
            assert!(voted.await.expect("no crash").expect("an answer").vote_granted);
        }
        assert_serves(&cluster, others[1], &views[0], 2 * SECOND).await;
    });
}

#[test]
fn a_snapshot_from_a_leader_that_hangs_does_not_keep_out_the_next() {
    with_one_and_several(3, |cluster, views| async move {
        let leader = views[0].leader;
        let (behind, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        cluster.crash(behind);
        let write = format!("incr {}", key_in(&views[0], "count"));
        // More entries than a log keeps from before its snapshot.
        for _ in 0..2000 {
            assert!(send_to(&cluster, leader, &write).await.is_ok());
        }
        sleep(SECOND).await;
        network::with(|network| network.delays.insert(behind, Duration::from_millis(5)));
        let home = Arc::clone(cluster.start(behind).await.home());
        let begun = async {
            while home.running().is_none_or(|running| running.receiving.progress().1 == 0) {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(10 * SECOND, begun).await.expect("a snapshot");
        executor::hang(leader);
        assert_serves(&cluster, third, &views[0], 3 * SECOND).await;
    });
}

#[test]
fn a_connection_that_stays_silent_after_its_link_is_back_is_replaced() {
    with_logs(3, 64 << 20, |cluster, views| async move {
        let view = views.last().expect("a group");
        let (id, key) = (view.leader % 3 + 1, key_in(view, "long"));
        let write = format!("append {key} {}", "x".repeat(2000));
        assert!(send_to(&cluster, id, &write).await.is_ok());
        let ways = cluster.ids().into_iter().flat_map(|other| [(id, other), (other, id)]);
        network::with(|network| (network.stalled, network.backoff) = (ways.collect(), 10 * SECOND));
        let back = async {
            sleep(SECOND * 3 / 2).await;
            network::with(|network| network.stalled.clear());
        };
        let (reply, ()) = tokio::join!(timeout(3 * SECOND, send_to(&cluster, id, &write)), back);
        assert_eq!(reply.expect("an answer in time").as_ref().map(numbers), Ok(vec![4000]));
    });
}

#[test]
fn a_hand_over_to_a_node_that_is_down_ends_in_an_election() {
    with_one_and_several(3, |cluster, views| async move {
        let (leader, ids) = (views[0].leader, cluster.ids());
        let mut others = ids.iter().copied().filter(|id| *id != leader);
        let (down, behind) = (others.next().expect("one"), others.next().expect("another"));
        // Only the old leader has a log that is long enough to win.
        network::with(|network| network.cut = ids.iter().map(|id| (*id, behind)).collect());
        work_without_errors(&cluster, leader, &views[..1], SECOND / 10).await;
        cluster.crash(down);
        let home = Arc::clone(cluster.node(leader).home());
        drop(on(leader, async move { home.succession.hand_over(Some(down)).await }));
        sleep(SECOND / 10).await;
        network::with(|network| network.cut.clear());
        assert_serves(&cluster, leader, &views[0], 2 * SECOND).await;
    });
}

#[test]
fn writes_that_are_under_way_when_a_link_fails_run_once_and_are_answered() {
    // A member that gets a snapshot cannot tell what became of its proposals.
    with_logs(3, 64 << 20, |cluster, views| async move {
        let faults = async {
            for _ in 0..4 {
                let leader = cluster.leader_of(0).expect("a leader");
                let other = leader % 3 + 1;
                // The first needs a relay, the second an election.
                let lost = if below(2) == 0 { vec![other] } else { cluster.ids() };
                let cut = lost.iter().flat_map(|id| [(leader, *id), (*id, leader)]);
                network::with(|network| network.cut = cut.collect());
                sleep(2 * SECOND).await;
                cluster.heal().await;
                sleep(3 * SECOND).await;
            }
        };
        tokio::join!(all_work_without_errors(&cluster, &views, 20 * SECOND), faults);
    });
}
