//! Deterministic simulation: the real state machine and engine under openraft, in virtual time.
//!
//! One seed determines everything: delays, losses, partitions, crashes, which writes of a crashed
//! disk survive, snapshots, membership changes and clock changes. The simulation checks that
//! replicas are equal at equal applied index, that no acknowledged write is lost, that a read sees
//! all writes acknowledged before it began, that no lock has two holders, and that the cluster
//! works again once all faults are gone. This is one group; [`nodes`] simulates several.

mod clients;
mod directed;
mod disk;
mod faults;
mod network;
pub(crate) mod nodes;
mod seeds;
mod world;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_raft::runtime::tasks;
use holdfast_raft::sim::executor;
use tokio::time::sleep;

use seeds::play_seeds;
use world::World;

/// Number of seeds that a test run plays.
const SEEDS: u64 = 500;

/// Counts of events, to detect seeds that test nothing.
#[derive(Debug, Default)]
struct Tally {
    acknowledged: AtomicU64,
    unknown: AtomicU64,
    reads: AtomicU64,
    locks: AtomicU64,
    crashes: AtomicU64,
    partitions: AtomicU64,
    snapshots_sent: AtomicU64,
    changes: AtomicU64,
    transfers: AtomicU64,
}

/// Runs one seed. Panics if a check fails.
fn run(seed: u64, tally: &Arc<Tally>) {
    let world = World::new(seed, Arc::clone(tally));
    executor::run(seed, async move {
        world.found().await;
        let faults = tasks::detach(faults::run(Arc::clone(&world)));
        let clients: Vec<_> = (0..clients::COUNT)
            .map(|number| tasks::detach(clients::run(Arc::clone(&world), number)))
            .collect();
        let watcher = tasks::detach(clients::watch(Arc::clone(&world)));
        let _ = faults.await;
        sleep(Duration::from_millis(200)).await;
        world.stop_clients();
        for client in clients {
            client.await.expect("a client that finds nothing wrong");
        }
        watcher.await.expect("a reader that sees everything it must");
        world.settle().await;
        world.check_end().await;
        world.shut_down().await;
    });
}

#[test]
fn many_seeds() {
    let tally = Arc::new(Tally::default());
    let count = play_seeds(SEEDS, |seed| run(seed, &tally));
    if count == 1 {
        return;
    }
    // Each kind of event must have happened many times, or the seeds prove little.
    let total = |of: &AtomicU64| of.load(Relaxed);
    assert!(total(&tally.acknowledged) > count * 20, "{tally:?}");
    for of in [&tally.crashes, &tally.partitions, &tally.reads, &tally.locks] {
        assert!(total(of) > count / 2, "{tally:?}");
    }
    assert!(total(&tally.changes) > count / 10, "{tally:?}");
    assert!(total(&tally.snapshots_sent) > count / 50, "{tally:?}");
    println!("{count} seeds: {tally:?}");
}

/// A seed always plays the same way; otherwise a failure could not be replayed.
#[test]
fn a_seed_replays() {
    let fingerprint = |seed| {
        let tally = Arc::new(Tally::default());
        run(seed, &tally);
        format!("{tally:?}")
    };
    assert_eq!(fingerprint(7), fingerprint(7));
}
