//! Reads: their round trips, and leaders that must not answer them. `lease` has those of `raft-lease-reads yes`.

mod history;
mod lease;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_raft::sim::executor::{self, OUTSIDE, on, sleep_below};
use holdfast_raft::sim::network;
use holdfast_raft::types::{LeaderId, NodeId};
use tokio::time::{Instant, sleep, timeout};

use super::clients::{insist, numbers, send_to};
use super::cluster::Nodes;
use super::server::ARGUMENTS;
use crate::LocalGroup;
use crate::membership::changes::Change;
use crate::protocol::read_point::GetReadPoint;

const LEASE: &str = "--raft-lease-reads yes";
/// How much too fast or too slow a boot clock may be, so that two differ by less than a tenth.
const DRIFT_PPM: i64 = 45_000;
const ROUND_TRIP: Duration = Duration::from_millis(20);
/// What the simulated network adds to each packet is part of this.
const TOLERANCE: f64 = 0.4;
/// A node that has not answered a read within this time does not answer it by itself.
const SILENCE: Duration = Duration::from_millis(100);

async fn pass(ms: u64) {
    sleep(Duration::from_millis(ms)).await;
}

fn home(cluster: &Nodes, id: NodeId) -> Arc<LocalGroup> {
    Arc::clone(cluster.node(id).home())
}

/// Voters with these arguments. Node 1 leads, and the key `n` is 1.
async fn form(nodes: u64, arguments: &str) -> Arc<Nodes> {
    ARGUMENTS.set(format!("--raft-compare-interval 0 {arguments}"));
    let cluster = Nodes::form_with_logs(nodes, 1, 1 << 20).await;
    insist(&cluster, "set n 1").await;
    pass(1500).await;
    // The first read opens the connections for confirmations.
    insist(&cluster, "set n 1 nx").await;
    pass(100).await;
    assert_eq!(cluster.leader_of(0), Some(1));
    assert_eq!(home(&cluster, 1).running().expect("a member").voter_ids().len() as u64, nodes);
    cluster
}

async fn set_round_trip(cluster: &Nodes, round_trip: Duration) {
    let delays = cluster.ids().into_iter().map(|id| (id, round_trip / 2));
    network::with(|network| network.delays = delays.collect());
    pass(500).await;
}

/// Cuts these nodes off from all others.
pub(super) fn isolate(cluster: &Nodes, some: &[NodeId]) {
    for other in cluster.ids().into_iter().filter(|id| !some.contains(id)) {
        let ways = some.iter().flat_map(|id| [(*id, other), (other, *id)]);
        network::with(|network| network.cut.extend(ways));
    }
}

/// Waits until another node than node 1 leads.
async fn successor(cluster: &Nodes) -> NodeId {
    let began = Instant::now();
    loop {
        match cluster.leader_of(0) {
            Some(id) if id != 1 => return id,
            _ => assert!(began.elapsed() < Duration::from_secs(5), "{}", cluster.describe()),
        }
        pass(1).await;
    }
}

/// Lets a successor of node 1 set `n` to 2.
async fn write_at_successor(cluster: &Nodes) {
    while send_to(cluster, successor(cluster).await, "set n 2").await.is_err() {
        pass(1).await;
    }
}

/// Asserts that a node does not tell that `n` is still 1.
async fn assert_not_stale(cluster: &Nodes, id: NodeId) {
    let read = |line| async move {
        if let Ok(Ok(reply)) = timeout(SILENCE, send_to(cluster, id, line)).await {
            assert_eq!(numbers(&reply), [2], "{line} at node {id} is stale");
        }
    };
    tokio::join!(read("get n"), read("set n 0 nx get"));
}

async fn round_trips_of(cluster: &Nodes, id: NodeId, line: &str) -> f64 {
    let began = Instant::now();
    send_to(cluster, id, line).await.expect("a reply");
    began.elapsed().div_duration_f64(ROUND_TRIP)
}

fn assert_mean(what: &str, all: &[f64], expected: f64) {
    let mean = all.iter().sum::<f64>() / all.len() as f64;
    println!("{what}: {mean:.2} round trips");
    assert!((mean - expected).abs() <= TOLERANCE, "{what}: {mean:.2} round trips, not {expected}");
}

/// Asserts what a command costs at a node, for so many clients that each wait for their replies.
async fn assert_cost(cluster: &Nodes, (id, clients): (NodeId, usize), line: &str, expected: f64) {
    send_to(cluster, id, line).await.expect("a reply");
    let client = async || {
        let mut all = Vec::new();
        for _ in 0..20 {
            sleep_below(8).await;
            all.push(round_trips_of(cluster, id, line).await);
        }
        all
    };
    let all = join_all((0..clients).map(|_| client())).await.concat();
    assert_mean(&format!("{line} by {clients} at node {id}"), &all, expected);
}

#[test]
fn a_read_costs_one_round_trip_at_any_of_three_nodes() {
    executor::run(1, async {
        let cluster = &form(3, "").await;
        set_round_trip(cluster, ROUND_TRIP).await;
        for id in [1, 2] {
            assert_cost(cluster, (id, 1), "get n", 1.0).await;
            assert_cost(cluster, (id, 13), "get n", 1.0).await;
            // As on a connection that many tasks share.
            let unawaited = (0..400).map(|nth| async move {
                pass(nth / 2).await;
                round_trips_of(cluster, id, "get n").await
            });
            assert_mean(&format!("2,000 a second at node {id}"), &join_all(unawaited).await, 1.0);
        }
        assert_cost(cluster, (1, 13), "set n 0 nx", 1.0).await;
    });
}

/// Reads at node 1 until one takes no time, so that the next one asks only one follower.
async fn read_until_quick(cluster: &Nodes) {
    while round_trips_of(cluster, 1, "get n").await > 0.0 {
        pass(10).await;
    }
    pass(10).await;
}

#[test]
fn a_near_follower_that_hangs_delays_one_read_and_only_briefly() {
    executor::run(1, async {
        let cluster = &form(3, "").await;
        let mut delayed = 0;
        for hung in [2, 3].repeat(10) {
            read_until_quick(cluster).await;
            network::with(|network| network.stalled.insert((hung, 1)));
            let first = round_trips_of(cluster, 1, "get n").await;
            let second = round_trips_of(cluster, 1, "get n").await;
            network::with(|network| network.stalled.clear());
            assert!(first < 1.0 && second < 0.5, "{first} and {second} times {ROUND_TRIP:?}");
            delayed += usize::from(first >= 0.5);
            pass(100).await;
        }
        assert!(delayed > 0, "both followers were always asked");
    });
}

#[test]
fn a_follower_under_writes_needs_no_further_round_trip_for_the_commit() {
    executor::run(1, async {
        let cluster = form(3, "").await;
        set_round_trip(&cluster, ROUND_TRIP).await;
        let written = Arc::clone(&cluster);
        on(OUTSIDE, async move {
            let write = async |nth| {
                pass(nth).await;
                send_to(&written, 1, "incr other").await
            };
            join_all((0..1000).map(write)).await
        });
        pass(50).await;
        assert_cost(&cluster, (2, 4), "get n", 1.0).await;
    });
}

#[test]
fn a_follower_whose_appends_are_late_learns_the_commit_from_the_answer() {
    executor::run(1, async {
        let cluster = &form(3, "").await;
        set_round_trip(cluster, ROUND_TRIP).await;
        let (leader, follower) = (home(cluster, 1), home(cluster, 2));
        write_unannounced(cluster).await;
        let (committed, before) =
            (leader.applied().last().expect("entries"), follower.applied().last());
        assert!(before < Some(committed));
        let told = Arc::clone(&follower);
        on(2, async move { told.running().expect("a member").note_committed(committed) });
        pass(1).await;
        assert_eq!(follower.applied().last(), Some(committed));
    });
}

#[test]
fn of_five_voters_a_follower_needs_two_round_trips() {
    executor::run(1, async {
        let cluster = &form(5, "").await;
        set_round_trip(cluster, ROUND_TRIP).await;
        assert_cost(cluster, (1, 13), "get n", 1.0).await;
        assert_cost(cluster, (2, 13), "get n", 2.0).await;
    });
}

#[test]
fn an_answer_confirms_no_read_that_arrived_after_its_question() {
    for seed in 0..3 {
        executor::run(seed, async {
            let cluster = &form(3, "").await;
            network::with(|network| network.stalled = [(2, 1), (3, 1)].into());
            let deposed = home(cluster, 1);
            let early = on(1, async move { deposed.confirm_leadership().await });
            pass(10).await;
            network::with(|network| network.cut = [(1, 2), (1, 3)].into());
            // Otherwise its vote would reach node 1 together with the answers.
            network::with(|network| network.cut.extend([(2, 1), (3, 1)]));
            write_at_successor(cluster).await;
            let release = async {
                pass(10).await;
                network::with(|network| network.stalled.clear());
            };
            tokio::join!(assert_not_stale(cluster, 1), release);
            assert!(early.await.expect("no crash").is_ok(), "the late answers have arrived");
        });
    }
}

#[test]
fn a_leader_and_a_follower_that_are_no_majority_answer_no_read() {
    executor::run(1, async {
        let cluster = &form(5, "").await;
        isolate(cluster, &[1, 2]);
        write_at_successor(cluster).await;
        assert!(home(cluster, 1).has_quorum(), "it has not noticed yet");
        tokio::join!(assert_not_stale(cluster, 1), assert_not_stale(cluster, 2));
    });
}

#[test]
fn the_question_of_a_learner_confirms_nothing() {
    executor::run(1, async {
        let cluster = &form(4, "").await;
        let leader = home(cluster, 1);
        let demoted = on(1, async move { leader.changes.change(Change::Demote(4)).await });
        demoted.await.expect("no crash").expect("a learner");
        isolate(cluster, &[1, 4]);
        write_at_successor(cluster).await;
        assert!(home(cluster, 1).has_quorum(), "it has not noticed yet");
        assert_not_stale(cluster, 4).await;
    });
}

/// Whether node 1 answers a question of node 2 without hearing from any node.
async fn is_answered(cluster: &Nodes, vote: LeaderId) -> bool {
    let (leader, question) = (home(cluster, 1), GetReadPoint { from: 2, vote: Some(vote) });
    let answer = on(1, async move { leader.read_point(question).await });
    matches!(timeout(Duration::from_millis(20), answer).await, Ok(Ok(Ok(_))))
}

#[test]
fn a_question_confirms_only_the_leader_whose_term_and_node_it_names() {
    executor::run(1, async {
        let cluster = &form(3, "").await;
        let own = home(cluster, 1).running().expect("a member").voted_for();
        isolate(cluster, &[1]);
        assert!(is_answered(cluster, own).await);
        assert!(!is_answered(cluster, LeaderId { node_id: 3, ..own }).await);
        assert!(!is_answered(cluster, LeaderId { term: own.term + 1, ..own }).await);
    });
}

#[test]
fn the_question_of_a_node_that_may_have_forgotten_votes_confirms_nothing() {
    executor::run(1, async {
        let cluster = &form(3, "").await;
        isolate(cluster, &[3]);
        home(cluster, 2).peers().doubt().raise_for(0).expect("written");
        assert!(timeout(SILENCE, send_to(cluster, 2, "get n")).await.is_err());
        pass(50).await;
        let leader = home(cluster, 1);
        assert!(leader.peers().is_in_doubt(2) && leader.has_quorum());
        assert!(!is_answered(cluster, leader.running().expect("a member").voted_for()).await);
    });
}

/// Sets `n` to 2, and lets no follower hear of the commit or of anything later. Needs a slow network.
async fn write_unannounced(cluster: &Nodes) {
    let stall = async {
        sleep(ROUND_TRIP / 2).await;
        network::with(|network| network.stalled = [(1, 2), (1, 3)].into());
    };
    tokio::join!(send_to(cluster, 1, "set n 2"), stall).0.expect("a reply");
}

/// Reads at both nodes that remain, while the new leader cannot commit its first entry.
async fn read_before_the_first_entry(arguments: &str) {
    let cluster = &form(3, arguments).await;
    set_round_trip(cluster, ROUND_TRIP).await;
    write_unannounced(cluster).await;
    let leader = successor(cluster).await;
    [2, 3].into_iter().for_each(|id| executor::slow_down_disk(id, Duration::MAX));
    pass(150).await;
    assert!(home(cluster, leader).applied().last() < home(cluster, 1).applied().last());
    tokio::join!(assert_not_stale(cluster, 2), assert_not_stale(cluster, 3));
    // The follower's stalled disk keeps it from learning who leads, so its question is asked for it.
    let (from, leader) = (if leader == 2 { 3 } else { 2 }, home(cluster, leader));
    let vote = home(cluster, from).running().expect("a member").voted_for();
    assert!(leader.has_quorum() && leader.leads_in(vote.term));
    let question = GetReadPoint { from, vote: Some(vote) };
    let answer = on(vote.node_id, async move { leader.read_point(question).await });
    assert!(timeout(SILENCE, answer).await.is_err(), "it does not know what is committed");
}

#[test]
fn a_new_leader_answers_no_read_before_its_first_entry() {
    executor::run(1, read_before_the_first_entry(""));
}
