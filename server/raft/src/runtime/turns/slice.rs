//! The time for which the clients of a worker may run before its other tasks do.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeMetrics};

/// Enough for a command of each of a hundred clients, whose writes can then share an entry.
pub(super) const SLICE: Duration = Duration::from_millis(2);
/// The variable that says by which factor a profiler slows this process. Slices grow by it, so that as many commands fit.
const SLOWDOWN: &str = "HOLDFAST_PROFILER_SLOWDOWN";

#[derive(Debug)]
pub(super) struct Slice {
    length_ns: u64,
    used_ns: AtomicU64,
    worker: RuntimeMetrics,
    /// How often the worker had run out of tasks when a client last ran.
    parks: AtomicU64,
}

impl Slice {
    pub(super) fn new(worker: &Handle) -> Self {
        let slowdown = std::env::var(SLOWDOWN).ok().and_then(|factor| factor.parse().ok());
        Self {
            length_ns: (SLICE * slowdown.unwrap_or(1)).as_nanos() as u64,
            used_ns: AtomicU64::default(),
            worker: worker.metrics(),
            parks: AtomicU64::default(),
        }
    }

    pub(super) fn begin(&self) {
        self.used_ns.store(0, Relaxed);
    }

    /// Counts the time for which a client has run.
    pub(super) fn charge(&self, took: Duration) {
        // A worker that has run out of tasks owes none a turn. To go on counting would cut the next round of clients in two.
        let parks = self.worker.worker_park_count(0);
        if parks != self.parks.load(Relaxed) {
            self.parks.store(parks, Relaxed);
            self.begin();
        }
        self.used_ns.fetch_add(took.as_nanos() as u64, Relaxed);
    }

    pub(super) fn is_over(&self) -> bool {
        self.used_ns.load(Relaxed) > self.length_ns
    }
}
