//! Clients of all nodes raise and read one counter under faults. No reply may be older than one that was
//! known when its command was sent.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_raft::sim::executor::{self, OUTSIDE, below, on, sleep_below};
use holdfast_raft::sim::network;
use tokio::time::Instant;

use super::super::clients::{insist, numbers, send_to};
use super::super::cluster::{Counts, Nodes};
use super::super::count_seeds;
use super::{DRIFT_PPM, LEASE, form, home, isolate, pass};
use crate::membership::changes::Change;

const SEEDS: u64 = 24;
const FAULTS: usize = 5;

async fn send(cluster: Arc<Nodes>, known: Arc<AtomicUsize>) {
    let (id, before, began) = (cluster.any_id(), known.load(Relaxed), Instant::now());
    let line = ["incr n", "get n", "get n", "set n 0 nx get"][below(4) as usize];
    let Ok(reply) = send_to(&cluster, id, line).await else { return };
    let value = numbers(&reply)[0];
    let least = before + usize::from(line == "incr n");
    assert!(value >= least, "{line} at node {id} has {value}, after {before} was known");
    known.fetch_max(value, Relaxed);
    cluster.count(if began.elapsed().is_zero() { "replies at once" } else { "later replies" });
}

async fn strike(cluster: &Nodes) {
    let Some(leader) = cluster.leader_of(0) else { return };
    let (ids, group) = (cluster.ids(), home(cluster, leader));
    let other = (leader + below(ids.len() as u64 - 1)) % ids.len() as u64 + 1;
    let stand = || {
        let candidate = home(cluster, other);
        on(other, async move {
            let running = candidate.running()?;
            let may_stand = running.voter_ids().contains(&other) && !candidate.leads();
            may_stand.then_some(candidate.election.stand_for_election(running))?.await;
            Some(())
        });
    };
    let event = match below(9) {
        0 => {
            executor::hang(leader);
            "pauses"
        }
        1 => {
            let id = if below(2) == 0 { leader } else { other };
            isolate(cluster, &[leader]);
            cluster.crash(id);
            cluster.start(id).await;
            stand();
            "restarts"
        }
        2 => {
            on(leader, async move { group.succession.hand_over(Some(other)).await });
            sleep_below(10).await;
            network::with(|network| network.cut.extend(ids.iter().map(|id| (*id, leader))));
            "transfers"
        }
        3 => {
            isolate(cluster, &[leader, other]);
            "partitions"
        }
        4 => {
            network::with(|network| network.cut.extend(ids.iter().map(|id| (leader, *id))));
            "partitions"
        }
        5 | 6 => {
            isolate(cluster, &[leader]);
            stand();
            "early elections"
        }
        _ => {
            let id = cluster.any_id();
            let voters = group.running().expect("a member").voter_ids();
            let change =
                if voters.contains(&id) { Change::Demote(id) } else { Change::Promote(id) };
            on(leader, async move { group.changes.change_keeping(change, 2).await });
            sleep_below(40).await;
            isolate(cluster, &[leader, id][..=below(2) as usize]);
            "changes"
        }
    };
    cluster.count(event);
}

async fn play(arguments: &str) -> Counts {
    let timeout = ["", "--raft-election-timeout 100"][below(2) as usize];
    let cluster = form([3, 3, 4, 5][below(4) as usize], &format!("{arguments} {timeout}")).await;
    for id in cluster.ids() {
        executor::drift_boot_clock(id, [-DRIFT_PPM, 0, DRIFT_PPM][below(3) as usize]);
        network::with(|network| network.delays.insert(id, Duration::from_millis(below(6))));
    }
    let (known, mut sent) = (Arc::new(AtomicUsize::new(1)), Vec::new());
    let faults = async {
        for _ in 0..FAULTS {
            pass(200 + below(400)).await;
            strike(&cluster).await;
            sleep_below(700).await;
            cluster.heal().await;
        }
    };
    let clients = async {
        loop {
            sent.push(on(OUTSIDE, send(Arc::clone(&cluster), Arc::clone(&known))));
            sleep_below(10).await;
        }
    };
    tokio::select! {
        biased;
        () = faults => {}
        () = clients => {}
    }
    futures_util::future::join_all(sent).await;
    assert!(numbers(&insist(&cluster, "get n").await)[0] >= known.load(Relaxed));
    cluster.counts().clone()
}

/// Returns how many replies took no time, for each seed.
fn play_seeds(arguments: &'static str) -> u64 {
    let (played, counts) = count_seeds(SEEDS, |seed| executor::run(seed, play(arguments)));
    let count = |event| counts.get(event).copied().unwrap_or(0);
    for event in ["pauses", "restarts", "transfers", "partitions", "early elections", "changes"] {
        assert!(count(event) >= played / 10, "too few {event}");
    }
    assert!(count("later replies") >= 100 * played, "too few replies");
    count("replies at once") / played
}

#[test]
fn no_read_is_stale_without_a_lease() {
    play_seeds("");
}

#[test]
fn no_read_is_stale_with_a_lease() {
    assert!(play_seeds(LEASE) >= 60, "too few reads by the lease");
}
