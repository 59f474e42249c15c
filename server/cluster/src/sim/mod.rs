//! Deterministic simulation: the real state machine and engine under openraft, in virtual time.
//!
//! One seed determines everything: delays, losses, partitions, crashes, which writes of a crashed
//! disk survive, snapshots, membership changes and clock changes. The simulation checks that
//! replicas are equal at equal applied index, that no acknowledged write is lost, that a read sees
//! all writes acknowledged before it began, that no lock has two holders, and that the cluster
//! works again once all faults are gone. `HOLDFAST_SIM_SEED=n` replays one seed;
//! `HOLDFAST_SIM_SEEDS=n` runs n seeds. This is one group; [`nodes`] simulates several.

mod clients;
mod directed;
mod disk;
mod faults;
mod network;
pub(crate) mod nodes;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_raft::types::{Batch, Entry, Leader, Member, NodeId, Payload, Vote};
use openraft::AsyncRuntime;
use openraft::impls::{BoxedErrorSource, InlineBatch, OneshotResponder};
use openraft::{OptionalSend, RaftTypeConfig};
use openraft_rt_sim::SimRuntime;

use crate::entry::outcome::Outcome;
use world::World;

/// Number of seeds that a test run plays …
const SEEDS: u64 = 500;
/// … unless it takes longer than this, because the machine is slow or busy.
const TIME_LIMIT: Duration = Duration::from_secs(120);

/// No further seeds are played after this many have failed.
const FAILURES_MAX: usize = 8;

/// openraft's types on simulated time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SimGroup;

impl RaftTypeConfig for SimGroup {
    type D = Batch;
    type R = Vec<Outcome>;
    type NodeId = NodeId;
    type Node = Member;
    type Term = u64;
    type LeaderId = Leader;
    type Vote = Vote;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = SimRuntime;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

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
    let mut runtime = SimRuntime::with_seed(seed);
    let world = World::new(seed, Arc::clone(tally));
    runtime.block_on(async {
        world.found().await;
        let faults = SimRuntime::spawn(faults::run(Arc::clone(&world)));
        let clients: Vec<_> = (0..clients::COUNT)
            .map(|number| SimRuntime::spawn(clients::run(Arc::clone(&world), number)))
            .collect();
        let watcher = SimRuntime::spawn(clients::watch(Arc::clone(&world)));
        let _ = faults.await;
        SimRuntime::sleep(Duration::from_millis(200)).await;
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

fn seed_of(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Plays `usual` seeds on all processors, or those that the environment asks for. Returns how many.
fn play_seeds(usual: u64, run: impl Fn(u64) + Sync) -> u64 {
    if let Some(seed) = seed_of("HOLDFAST_SIM_SEED") {
        run(seed);
        return 1;
    }
    let is_asked_for = seed_of("HOLDFAST_SIM_SEEDS").is_some();
    let count = seed_of("HOLDFAST_SIM_SEEDS").unwrap_or(usual);
    // The duration of the test itself is not simulated time.
    #[allow(clippy::disallowed_methods)]
    let began = std::time::Instant::now();
    let (next, ran) = (AtomicU64::new(0), AtomicU64::new(0));
    let failed = Mutex::new(Vec::new());
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Relaxed);
                    let over = began.elapsed() > TIME_LIMIT && !is_asked_for;
                    if seed >= count
                        || over
                        || failed.lock().expect("the list").len() >= FAILURES_MAX
                    {
                        return;
                    }
                    ran.fetch_add(1, Relaxed);
                    if catch_unwind(AssertUnwindSafe(|| run(seed))).is_err() {
                        eprintln!("seed {seed} has failed");
                        failed.lock().expect("the list").push(seed);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().expect("the list");
    assert!(failed.is_empty(), "replay with HOLDFAST_SIM_SEED set to one of {failed:?}");
    let count = ran.load(Relaxed);
    if count < usual && !is_asked_for {
        eprintln!("\n!!! only {count} of {usual} seeds: the machine is slow or busy\n");
    }
    count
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
