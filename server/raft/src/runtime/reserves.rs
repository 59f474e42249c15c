//! Threads that are kept ready, so that the server goes on at the system's limit on threads.
//!
//! Invariant: a worker gets clients or a group only once it has its reserve.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::Builder;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;

/// A further worker is used only if so many threads can start: two for its reserve, and the others for snapshots and backups.
const ROOM_MIN: usize = 10;
/// A look for room takes all that there is for a moment, so one that has failed is not repeated sooner.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Keeps a runtime working while the system lets no further thread start, until this is dropped.
///
/// tokio queues blocking work that gets no new thread only if it has another such thread. Otherwise it
/// panics, which ends the caller's task for good. So one thread never ends. It also sends an empty job now and
/// then, which keeps a second one ready for real work, or starts one as soon as that is possible again.
#[derive(Debug)]
pub(super) struct ThreadReserve {
    _until_dropped: mpsc::Sender<Infallible>,
}

impl ThreadReserve {
    /// tokio ends a thread that has had no work for twice as long.
    const JOB_EVERY: Duration = Duration::from_secs(5);

    /// Takes its threads from `runtime`.
    pub(super) fn start(runtime: &Handle) -> Self {
        let (sender, dropped) = mpsc::channel();
        runtime.spawn_blocking(move || {
            loop {
                tokio::task::spawn_blocking(|| {});
                if dropped.recv_timeout(Self::JOB_EVERY) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        });
        Self { _until_dropped: sender }
    }
}

/// The reserves of the workers. Most workers of a large machine never have work, and reserve nothing. One that has had work
/// keeps its reserve, because some of its clients may stay.
#[derive(Debug, Default)]
pub struct Reserves {
    workers: Vec<Handle>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    by_worker: BTreeMap<usize, ThreadReserve>,
    lacked_room_at: Option<Instant>,
}

impl Reserves {
    /// Starts the reserve of the first worker, which always has work.
    #[must_use]
    pub fn start(workers: Vec<Handle>) -> Self {
        let by_worker = BTreeMap::from([(0, ThreadReserve::start(&workers[0]))]);
        Self { workers, state: Mutex::new(State { by_worker, lacked_room_at: None }) }
    }

    /// Starts this worker's reserve, unless it has one or threads are scarce. Returns whether the worker may get work.
    #[must_use]
    pub fn provide(&self, worker: usize) -> bool {
        let mut state = self.state.lock();
        if state.by_worker.contains_key(&worker) {
            return true;
        }
        if state.lacked_room_at.is_some_and(|at| at.elapsed() < RETRY_AFTER) {
            return false;
        }
        if !has_room() {
            state.lacked_room_at = Some(Instant::now());
            return false;
        }
        state.by_worker.insert(worker, ThreadReserve::start(&self.workers[worker]));
        true
    }

    /// The runtimes of the workers that have a reserve. Only those may get blocking work.
    #[must_use]
    pub fn provided(&self) -> Vec<Handle> {
        self.state.lock().by_worker.keys().map(|worker| self.workers[*worker].clone()).collect()
    }

    /// Lets the threads go, because the end of a runtime waits for them.
    pub fn end(&self) {
        self.state.lock().by_worker.clear();
    }
}

/// Starts threads on trial, because several kinds of limit apply, and other processes count towards them.
fn has_room() -> bool {
    let gate = RwLock::new(());
    std::thread::scope(|scope| {
        let closed = gate.write();
        let start = |_| Builder::new().spawn_scoped(scope, || drop(gate.read())).ok();
        let threads: Vec<_> = (0..ROOM_MIN).map_while(start).collect();
        drop(closed);
        threads.into_iter().filter_map(|thread| thread.join().ok()).count() == ROOM_MIN
    })
}
