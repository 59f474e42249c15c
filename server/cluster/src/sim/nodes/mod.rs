//! Deterministic simulation of whole nodes, in virtual time.
//!
//! All of this crate runs as in a server: router, admission, the queues of waiters, two-phase commit, splits, moves, pulses, trunks, the
//! shared log and its files. Only tasks, sockets and random numbers are replaced, and the server
//! around it. A crash loses the memory of a node, with the records that wait for its log's writer. Files
//! keep what was written: the loss of unsynced bytes is tested with real processes.

mod ahead;
mod autopilot;
mod backup;
mod clients;
mod cluster;
mod copies;
mod dates;
mod deposals;
mod distance;
mod faults;
mod feeds;
mod idle;
mod late_answers;
mod later_tail;
mod leases;
mod moves;
mod one_group;
mod outages;
mod overtaking;
mod own_syncs;
mod pipelines;
mod preference;
mod progress;
mod reads;
mod rollback;
mod server;
mod skew;
mod stuck;
mod time;
mod waiters;
mod watches;
mod weather;
mod withheld;

use std::sync::Mutex;

use clients::Clients;
use cluster::{Counts, Nodes};
use holdfast_raft::sim::executor::{self, below};
use holdfast_raft::sim::{fingerprint, network};

/// Number of seeds that a test run plays. Each takes two seconds without `--release`.
const SEEDS: u64 = 20;

/// Runs one seed. Panics if a check fails.
fn run(seed: u64) -> Counts {
    executor::run(seed, async {
        let cluster = Nodes::form(4 + below(2), 2 + below(2) as usize).await;
        let clients = Clients::begin(&cluster).await;
        faults::play(&cluster).await;
        clients.end().await;
        let mut counts = cluster.counts().clone();
        let packets = network::with(|network| network.sent.values().map(|sent| sent.0).sum());
        counts.insert("packets", packets);
        counts
    })
}

/// Plays seeds. Returns their number, and the sum of their events.
fn count_seeds(usual: u64, run: impl Fn(u64) -> Counts + Sync) -> (u64, Counts) {
    let all = Mutex::new(Counts::new());
    let played = super::play_seeds(usual, |seed| {
        for (event, count) in run(seed) {
            *all.lock().expect("the counts").entry(event).or_default() += count;
        }
    });
    let all = all.into_inner().expect("the counts");
    println!("{played} seeds: {all:?}");
    (played, all)
}

#[test]
fn many_seeds() {
    let (played, all) = count_seeds(SEEDS, run);
    // Each kind of event must have happened many times, or the seeds prove little.
    let rare = [
        "coordinators crashed",
        "crashes before a split was saved",
        "transfers",
        "merges",
        "colocations",
        "renewals",
        "pops",
        "unknown",
    ];
    for event in ["answered", "drivers crashed", "locks", "moves", "partitions", "splits"]
        .iter()
        .chain(&rare)
    {
        assert!(all.get(event).copied().unwrap_or(0) >= played / 10, "too few {event}");
    }
}

#[test]
fn a_seed_replays() {
    let play = |seed| (run(seed), fingerprint::current());
    for seed in 0..3 {
        assert_eq!(play(seed), play(seed));
    }
}
