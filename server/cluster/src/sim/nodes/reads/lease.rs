//! Reads with `raft-lease-reads yes`. Candidates here stand without a pre-vote, which would otherwise keep
//! them waiting for longer than any lease lasts.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;
use holdfast_raft::sim::executor::{self, on, sleep_below};
use holdfast_raft::sim::network;
use holdfast_raft::types::{LeaderId, NodeId, Vote};
use openraft::raft::VoteRequest;
use tokio::time::Instant;

use super::super::clients::{insist, numbers, send_to};
use super::super::cluster::Nodes;
use super::super::server::ARGUMENTS;
use super::{
    DRIFT_PPM, LEASE, ROUND_TRIP, assert_cost, assert_not_stale, form, home, isolate, pass,
    read_before_the_first_entry, set_round_trip, successor, write_at_successor,
};
use crate::Access;
use crate::entry::batch::Items;
use crate::membership::changes::Change;

const SEEDS: u64 = 5;

async fn has_lease(cluster: &Nodes) -> bool {
    let leader = home(cluster, 1);
    on(1, async move { leader.has_lease() }).await.expect("no crash")
}

fn vote_of(cluster: &Nodes, id: NodeId) -> LeaderId {
    home(cluster, id).running().expect("a member").voted_for()
}

#[test]
fn a_read_costs_nothing_at_the_leader_and_one_round_trip_at_any_follower() {
    for nodes in [3, 5] {
        executor::run(1, async move {
            let cluster = &form(nodes, LEASE).await;
            set_round_trip(cluster, ROUND_TRIP).await;
            for line in ["get n", "set n 0 nx"] {
                for clients in [1, 13] {
                    assert_cost(cluster, (1, clients), line, 0.0).await;
                    assert_cost(cluster, (2, clients), line, 1.0).await;
                }
            }
        });
    }
}

#[test]
fn a_read_at_the_leader_waits_for_no_other_task() {
    executor::run(1, async {
        let leader = home(&*form(3, LEASE).await, 1);
        let read = on(1, async move {
            let mut items = Items::default();
            items.command(DbIndex(0), Touch::No, &[b"get", b"n"]);
            let read = leader.reader.query(leader.slots(), Access::Read.into(), &items);
            read.now_or_never()
        });
        assert!(matches!(read.await, Ok(Some(Ok(outcomes))) if outcomes.len() == 1));
    });
}

#[test]
fn the_check_of_a_token_asks_a_majority() {
    executor::run(1, async {
        let cluster = &form(5, LEASE).await;
        let token = numbers(&insist(cluster, "lock.acquire door me 600000").await)[0];
        set_round_trip(cluster, ROUND_TRIP).await;
        let check = format!("lock.check door {token}");
        let script = format!("return(redis.call('lock.check',KEYS[1],{token})) 1 door");
        assert_cost(cluster, (1, 1), &check, 1.0).await;
        assert_cost(cluster, (2, 1), &check, 3.0).await;
        for line in
            [format!("eval_ro {script}"), format!("eval {script}"), format!("{check};get n")]
        {
            let began = Instant::now();
            send_to(cluster, 1, &line).await.expect("a reply");
            assert!(began.elapsed() >= ROUND_TRIP, "{line}");
        }
    });
}

#[test]
fn rollbacks_lost_writes_and_backups_ask_a_majority() {
    executor::run(1, async {
        let cluster = &form(3, LEASE).await;
        // Its lease never ends.
        executor::drift_boot_clock(1, -1_000_000);
        isolate(cluster, &[1]);
        write_at_successor(cluster).await;
        assert!(has_lease(cluster).await);
        let (node, leader) = (cluster.node(1), home(cluster, 1));
        let asked = on(1, async move {
            let vouched = leader.election.vouch(leader.running().expect("a member"));
            let (vouched, barrier, head) =
                tokio::join!(vouched, leader.read_barrier(), node.collector.serve_head(0));
            [vouched.vote_granted, barrier.is_ok(), head.is_ok()]
        });
        assert_eq!(asked.await.expect("no crash"), [false; 3]);
    });
}

/// Node 1 has a lease by the promise of node 2 alone, has the slowest clock, and has just been cut off. Only it has
/// the setting.
async fn leased_by_one_voter() -> Arc<Nodes> {
    let cluster = form(3, LEASE).await;
    ARGUMENTS.set("--raft-compare-interval 0".to_owned());
    cluster.crash(2);
    cluster.start(2).await;
    for (id, drift_ppm) in [(1, -DRIFT_PPM), (2, DRIFT_PPM), (3, DRIFT_PPM)] {
        executor::drift_boot_clock(id, drift_ppm);
    }
    pass(1000).await;
    network::with(|network| network.cut = [(1, 3), (3, 1)].into());
    pass(160).await;
    sleep_below(50).await;
    assert!(has_lease(&cluster).await);
    isolate(&cluster, &[1]);
    cluster
}

async fn stand(cluster: &Nodes, id: NodeId) {
    let candidate = home(cluster, id);
    let stood = on(id, async move {
        candidate.election.stand_for_election(candidate.running().expect("a member")).await;
    });
    stood.await.expect("no crash");
}

async fn assert_lease_ends_first(cluster: &Nodes) {
    successor(cluster).await;
    assert!(!has_lease(cluster).await, "a lease beside a later leader");
    write_at_successor(cluster).await;
    assert_not_stale(cluster, 1).await;
}

#[test]
fn a_voter_that_has_promised_neither_votes_nor_stands() {
    for (seed, candidate) in (0..SEEDS).flat_map(|seed| [(seed, 2), (seed, 3)]) {
        executor::run(seed, async move {
            let cluster = &leased_by_one_voter().await;
            stand(cluster, candidate).await;
            assert_lease_ends_first(cluster).await;
        });
    }
}

#[test]
fn a_vote_that_waits_for_a_promise_is_not_put_off_by_further_pulses() {
    executor::run(1, async {
        let cluster = &form(3, LEASE).await;
        let (voter, term) = (home(cluster, 2), vote_of(cluster, 1).term + 1);
        let request = VoteRequest::new(Vote::new(term, 3), voter.applied().last());
        let voted = on(2, async move {
            voter.election.vote(voter.running().expect("a member"), request).await
        });
        let answer = tokio::time::timeout(Duration::from_millis(250), voted).await;
        assert!(answer.expect("in time").expect("no crash").expect("an answer").vote_granted);
    });
}

#[test]
fn a_voter_keeps_a_promise_that_it_has_forgotten_in_a_restart() {
    for seed in 0..SEEDS {
        executor::run(seed, async {
            let cluster = &leased_by_one_voter().await;
            cluster.crash(2);
            cluster.start(2).await;
            stand(cluster, 2).await;
            assert_lease_ends_first(cluster).await;
        });
    }
}

#[test]
fn a_lone_voter_waits_for_a_forgotten_promise_too() {
    // With some seeds the election timer begins before the node knows that it is alone, and waits anyway.
    for seed in 0..12 {
        executor::run(seed, async {
            let cluster = &form(1, "").await;
            cluster.crash(1);
            let began = Instant::now();
            cluster.start(1).await;
            while cluster.leader_of(0).is_none() {
                pass(1).await;
            }
            assert!(began.elapsed() >= Duration::from_millis(150), "{:?}", began.elapsed());
        });
    }
}

#[test]
fn a_voter_promises_only_the_leader_that_it_has_last_voted_for() {
    executor::run(1, async {
        let cluster = &form(3, "").await;
        let (voter, leader) = (home(cluster, 2), vote_of(cluster, 1));
        let promised = on(2, async move {
            let (running, later) =
                (voter.running().expect("a member"), LeaderId { node_id: 3, ..leader });
            assert!(running.network.promises.binds_for(later).is_zero(), "nobody has asked for it");
            running.raise_vote(later).await;
            running.promise(leader)
        });
        assert!(!promised.await.expect("no crash"));
    });
}

#[test]
fn a_promise_that_takes_longer_than_the_lease_gives_none() {
    executor::run(1, async {
        let cluster = &form(3, LEASE).await;
        set_round_trip(cluster, Duration::from_millis(140)).await;
        for _ in 0..50 {
            assert!(home(cluster, 1).leads() && !has_lease(cluster).await);
            pass(7).await;
        }
    });
}

#[test]
fn a_leader_gives_its_lease_up_before_it_votes_but_not_for_a_candidate_that_it_refuses() {
    executor::run(1, async {
        let cluster = &form(3, LEASE).await;
        // Its Raft tells of no vote that is not on disk.
        executor::slow_down_disk(1, Duration::MAX);
        let (own, last) = (vote_of(cluster, 1), home(cluster, 1).applied().last());
        for (term, last, keeps_lease) in
            [(own.term - 1, last, true), (own.term + 1, None, true), (own.term + 1, last, false)]
        {
            let (leader, request) = (home(cluster, 1), VoteRequest::new(Vote::new(term, 3), last));
            on(1, async move {
                leader.election.vote(leader.running().expect("a member"), request).await
            });
            pass(5).await;
            assert!(home(cluster, 1).leads());
            assert_eq!(has_lease(cluster).await, keeps_lease, "term {term}, {last:?}");
        }
    });
}

#[test]
fn a_transfer_ends_the_lease_and_waits_for_no_promise() {
    executor::run(1, async {
        let cluster = &form(3, LEASE).await;
        // It hears of no vote. The answers that open its channels still arrive.
        executor::slow_down_disk(1, Duration::MAX);
        let (leader, began) = (home(cluster, 1), Instant::now());
        on(1, async move {
            leader.running().expect("a member").raft.trigger().transfer_leader(2).await
        });
        let given_up = async {
            pass(1).await;
            assert!(!has_lease(cluster).await);
        };
        assert_eq!(tokio::join!(successor(cluster), given_up).0, 2);
        assert!(began.elapsed() < Duration::from_millis(80), "{:?}", began.elapsed());
    });
}

#[test]
fn a_new_leader_has_no_lease_before_its_first_entry() {
    executor::run(1, read_before_the_first_entry(LEASE));
}

#[test]
fn there_is_no_lease_during_a_change_of_members() {
    executor::run(1, async {
        let cluster = &form(5, LEASE).await;
        (2..=5).for_each(|id| executor::slow_down_disk(id, Duration::MAX));
        let leader = home(cluster, 1);
        let changed = on(1, async move { leader.changes.change(Change::Demote(5)).await });
        pass(200).await;
        assert!(home(cluster, 1).has_quorum() && !has_lease(cluster).await);
        cluster.heal().await;
        changed.await.expect("no crash").expect("a learner");
        pass(100).await;
        assert!(has_lease(cluster).await);
    });
}

#[test]
fn a_read_by_the_lease_waits_for_what_followers_may_have_applied() {
    executor::run(1, async {
        let cluster = &form(3, LEASE).await;
        set_round_trip(cluster, ROUND_TRIP).await;
        let leader = home(cluster, 1);
        let (announced, next) =
            (&leader.running().expect("a member").network.announced, leader.applied().next_index());
        // The simulated state machine never lags, so the commit of the next entry is made up.
        assert_eq!(announced.fetch_add(1, Relaxed), next);
        let write = async {
            pass(10).await;
            send_to(cluster, 1, "set n 2").await
        };
        let (read, _) = tokio::join!(send_to(cluster, 1, "get n"), write);
        assert_eq!(numbers(&read.expect("a reply")), [2]);
    });
}

#[test]
fn only_pulses_renew_the_lease() {
    executor::run(1, async {
        let cluster = &form(3, LEASE).await;
        // It sends no more pulses. Its heartbeats and its questions are still answered.
        home(cluster, 1).pulses().note_hand_over(vote_of(cluster, 1).term);
        let began = Instant::now();
        while began.elapsed() < Duration::from_millis(150) {
            let leader = home(cluster, 1);
            on(1, async move { leader.read_barrier().await })
                .await
                .expect("no crash")
                .expect("confirmed");
            pass(1).await;
        }
        assert!(home(cluster, 1).leads() && !has_lease(cluster).await);
    });
}

#[test]
fn there_is_no_lease_with_several_groups() {
    executor::run(1, async {
        let cluster = &form(3, LEASE).await;
        let (node, leader) = (cluster.node(1), home(cluster, 1));
        let checked = on(1, async move {
            assert!(leader.has_lease());
            node.operator().split(0, None).await.expect("a split");
            pass(500).await;
            assert!(leader.leads() && !leader.has_lease());
        });
        checked.await.expect("no crash");
    });
}

#[test]
fn a_lease_does_not_delay_a_failover() {
    for arguments in ["", LEASE] {
        let fail_over = |seed| {
            executor::run(seed, async move {
                let cluster = &form(3, arguments).await;
                sleep_below(50).await;
                cluster.crash(1);
                let began = Instant::now();
                write_at_successor(cluster).await;
                began.elapsed()
            })
        };
        let mut times: Vec<Duration> = (0..11).map(fail_over).collect();
        times.sort_unstable();
        println!("{arguments}: {times:?}");
        assert!(times[5] <= Duration::from_millis(350), "{arguments}: {times:?}");
    }
}
