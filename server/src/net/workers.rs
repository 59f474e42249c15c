//! The threads that serve clients, and which of them serves which client.
//!
//! Clients gather on as few threads as carry the load. A second thread that is not needed costs
//! wake-ups, and two threads that meet on one key cost more than one that does not.
//! `balance` decides how many; clients move between two of their commands.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Waker;
use std::time::Duration;

use futures_util::FutureExt;
use holdfast_config::Settings;
use holdfast_engine::keyspace::stalls;
use holdfast_raft::runtime::reserves::Reserves;
use holdfast_raft::runtime::turns::{Clients, Turns};
use holdfast_raft::runtime::{liveness, threads, workers};
use holdfast_store::journal::Relay;
use tokio::runtime::{Builder, Handle, Runtime};

use super::balance::Balance;
use super::{arrival, paths};
use crate::node::Node;

/// A client that has run a command within this time is active.
const ACTIVE_US: u64 = 100_000;

thread_local! {
    /// Wakes clients on the runtime of this thread.
    pub(super) static RELAY: Arc<dyn Relay> = Arc::new(OnRuntime(Handle::current()));
}

#[derive(Debug)]
struct OnRuntime(Handle);

impl Relay for OnRuntime {
    fn wake(&self, mut clients: Vec<Waker>) {
        match clients.len() {
            1 => clients.remove(0).wake(),
            _ => drop(self.0.spawn(async { clients.into_iter().for_each(Waker::wake) })),
        }
    }
}

/// The threads that serve clients. Each has a runtime of its own, so that a client's tasks and
/// timers stay on one thread.
#[derive(Debug)]
pub struct Workers {
    /// The first one is the runtime of everything else that the server does.
    handles: Vec<Handle>,
    /// One for each of them, or none if no task is more urgent than clients are.
    turns: Vec<Arc<Turns>>,
    /// How many serve clients, from the first on.
    used: Arc<AtomicUsize>,
    reserves: Arc<Reserves>,
    processors: usize,
}

/// The runtimes behind [`Workers`]. They end with this value.
#[derive(Debug)]
pub struct Runtimes {
    all: Vec<Runtime>,
    turns: Vec<Arc<Turns>>,
    used: Arc<AtomicUsize>,
    reserves: Arc<Reserves>,
}

impl Drop for Runtimes {
    fn drop(&mut self) {
        self.reserves.end();
    }
}

fn runtime(settings: &Settings) -> io::Result<Runtime> {
    // Not a runtime of a single thread: a long command must be able to leave its thread's other
    // clients to another one.
    let mut builder = Builder::new_multi_thread();
    // On a member, the task that was woken last is often Raft's.
    if !settings.raft() {
        builder.on_thread_unpark(arrival::note_wakeup);
    }
    builder.worker_threads(1).thread_name("worker").enable_all().build()
}

impl Runtimes {
    /// Starts `worker-threads` threads, and for a member of a cluster those of its elections and its clients' paths.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn start(settings: &Settings) -> io::Result<Self> {
        stalls::set_runner(|work| threads::run_long(work));
        let used = Arc::new(AtomicUsize::new(1));
        let all: Vec<_> = (0..settings.worker_threads().max(1))
            .map(|_| runtime(settings))
            .collect::<io::Result<_>>()?;
        if settings.raft() {
            liveness::start(all[0].handle().clone())?;
            paths::start()?;
        }
        let handles = all.iter().map(|runtime| runtime.handle().clone()).collect();
        let reserves = Arc::new(Reserves::start(handles));
        let has_urgent_work = settings.raft() || settings.admin_port() != 0;
        let taking_turns = all.iter().filter(|_| has_urgent_work);
        let turns: Vec<_> = taking_turns.map(|runtime| Turns::start(runtime.handle())).collect();
        if settings.raft() {
            workers::set(turns.clone(), Arc::clone(&used), Arc::clone(&reserves));
        }
        Ok(Self { all, turns, used, reserves })
    }

    /// Runs the server on the first one. `work` gets the threads for its clients.
    pub fn run<F: Future>(&self, work: impl FnOnce(Arc<Workers>) -> F) -> F::Output {
        let handles = self.all.iter().map(|runtime| runtime.handle().clone()).collect();
        let workers = Workers {
            handles,
            turns: self.turns.clone(),
            used: Arc::clone(&self.used),
            reserves: Arc::clone(&self.reserves),
            processors: holdfast_os::processors(),
        };
        self.all[0].block_on(work(Arc::new(workers)))
    }

    /// Ends all threads. Waits at most `patience` for each.
    pub fn end(mut self, patience: Duration) {
        self.reserves.end();
        self.all.drain(..).for_each(|runtime| runtime.shutdown_timeout(patience));
    }
}

impl Workers {
    /// All clients are served by the runtime that `handle` belongs to.
    #[must_use]
    pub fn alone(handle: Handle) -> Self {
        let used = Arc::new(AtomicUsize::new(1));
        Self {
            handles: vec![handle],
            turns: Vec::new(),
            used,
            reserves: Arc::default(),
            processors: 1,
        }
    }

    /// The worker for a new client.
    pub(super) fn place(&self, client: u64) -> usize {
        client as usize % self.used.load(Relaxed)
    }

    /// Runs a client's task on a worker.
    pub(super) fn spawn(&self, worker: usize, task: impl Future<Output = ()> + Send + 'static) {
        let task = arrival::in_order(task.boxed());
        match self.turns.get(worker) {
            Some(turns) => turns.spawn(Clients::Own, task.boxed()),
            None => drop(self.handles[worker].spawn(task)),
        }
    }

    /// The runtimes, for statistics.
    pub(crate) fn handles(&self) -> &[Handle] {
        &self.handles
    }

    /// The runtimes that have had work. The others have no threads for blocking work, and must start none.
    pub(crate) fn handles_with_reserves(&self) -> Vec<Handle> {
        self.reserves.provided()
    }

    /// For how long all threads together have worked. Never decreases.
    pub(crate) fn busy_us(&self) -> u64 {
        let mut busy = Duration::ZERO;
        for metrics in self.handles.iter().map(Handle::metrics) {
            let of_each =
                (0..metrics.num_workers()).map(|at| metrics.worker_total_busy_duration(at));
            busy += of_each.sum::<Duration>();
        }
        u64::try_from(busy.as_micros()).unwrap_or(u64::MAX)
    }

    /// Lets clients move if the load since the last call needs more or fewer threads. Called every 100 ms.
    pub(crate) fn follow_load(&self, node: &Node, balance: &mut Balance) {
        let count = self.handles.len();
        if count < 2 {
            return;
        }
        let least = node.settings.worker_threads_min().min(count);
        // One processor is left to the kernel's network stack and to clients on this machine.
        let most = self.processors.saturating_sub(1).clamp(least, count);
        let wanted = balance.follow(node.clock.monotonic_us(), self.busy_us(), least..=most);
        let used = (1..wanted).find(|worker| !self.reserves.provide(*worker)).unwrap_or(wanted);
        node.spare_workers.store(count - used, Relaxed);
        if self.used.swap(used, Relaxed) != used {
            move_clients(node, used);
        }
    }
}

/// Spreads the clients evenly over the first `used` workers. They take turns in the order in
/// which they connected, because programs assign connections to their own threads in that way. Then
/// each of those threads talks with one worker, and the two can share a processor.
fn move_clients(node: &Node, used: usize) {
    let now_us = node.clock.monotonic_us();
    let clients = node.clients.all();
    let (active, idle): (Vec<_>, Vec<_>) = clients.iter().partition(|client| {
        now_us.saturating_sub(client.shown.last_used_us.load(Relaxed)) < ACTIVE_US
    });
    for (nth, client) in active.into_iter().chain(idle).enumerate() {
        client.move_to(nth % used);
    }
}
