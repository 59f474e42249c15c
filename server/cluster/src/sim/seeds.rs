//! Which seeds a simulation plays. It plays all of them or fails, however long that takes.
//!
//! `HOLDFAST_SIM_SEED=n` replays one seed. `HOLDFAST_SIM_SEEDS=n` plays n seeds, and
//! `HOLDFAST_SIM_FIRST_SEED=n` begins at another one than 0.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_raft::sim::fingerprint;

/// No further seeds are played after this many have failed.
const FAILURES_MAX: usize = 8;

fn number_in(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable}={text} is not a number")))
}

/// Plays `usual` seeds on all processors, or those that the environment asks for. Returns how many.
pub(super) fn play_seeds(usual: u64, run: impl Fn(u64) + Sync) -> u64 {
    let run = |seed| {
        run(seed);
        eprintln!("seed {seed} has the fingerprint {:016x}", fingerprint::current());
    };
    if let Some(seed) = number_in("HOLDFAST_SIM_SEED") {
        run(seed);
        return 1;
    }
    let first = number_in("HOLDFAST_SIM_FIRST_SEED").unwrap_or(0);
    let count = number_in("HOLDFAST_SIM_SEEDS").unwrap_or(usual);
    let next = AtomicU64::new(first);
    let failed = Mutex::new(Vec::new());
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                while failed.lock().expect("the list").len() < FAILURES_MAX {
                    let seed = next.fetch_add(1, Relaxed);
                    if seed >= first + count {
                        return;
                    }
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
    count
}
