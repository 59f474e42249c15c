//! Runs the tasks of all simulated nodes on one thread, in an order that only the seed decides.
//!
//! Tokio supplies the timers, with its clock paused. It does not choose the next task: the order in
//! which it wakes them is random, and it could not end all tasks of one node.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;
use openraft::AsyncRuntime;
use openraft_rt_tokio::{TokioInstant, TokioRuntime};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::{self, Instant};

use crate::runtime::tasks;
use crate::types::NodeId;

/// The owner of the tasks that belong to no node: clients, faults and the network.
pub const OUTSIDE: NodeId = 0;

/// So many turns of tasks in which no time passes are an endless loop.
const TURNS_MAX: u64 = 3_000_000;

/// A task's owner and number.
type Id = (NodeId, u64);

#[derive(Default)]
struct Woken {
    ids: Mutex<BTreeSet<Id>>,
    executor: AtomicWaker,
}

struct TaskWaker(Id, Arc<Woken>);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.1.ids.lock().expect("the woken tasks").insert(self.0);
        self.1.executor.wake();
    }
}

/// Has shown `shown_us` at `set_at`, and has run too fast by `drift_ppm` since.
#[derive(Clone, Copy)]
struct BootClock {
    set_at: Instant,
    shown_us: u64,
    drift_ppm: i64,
}

struct State {
    tasks: BTreeMap<Id, (BoxFuture<'static, ()>, Waker)>,
    woken: Arc<Woken>,
    ready: Vec<Id>,
    hanging: BTreeSet<NodeId>,
    /// How long the syncs of a node take, if its disk is slow.
    syncs: BTreeMap<NodeId, Duration>,
    /// The boot clocks of the nodes, where they differ from virtual time.
    clocks: BTreeMap<NodeId, BootClock>,
    current: NodeId,
    spawned: u64,
    began: Instant,
    random: SmallRng,
}

impl State {
    fn boot_time_us(&self, node: NodeId) -> u64 {
        let exact = BootClock { set_at: self.began, shown_us: 0, drift_ppm: 0 };
        let clock = self.clocks.get(&node).unwrap_or(&exact);
        let passed_us = clock.set_at.elapsed().as_micros() as i64;
        clock.shown_us + (passed_us + passed_us * clock.drift_ppm / 1_000_000) as u64
    }
}

thread_local! {
    static STATE: RefCell<Option<State>> = const { RefCell::new(None) };
}

fn with<T>(work: impl FnOnce(&mut State) -> T) -> T {
    STATE.with_borrow_mut(|state| work(state.as_mut().expect("a simulation")))
}

/// Whether this thread runs a simulation.
pub fn is_running() -> bool {
    STATE.with_borrow(Option::is_some)
}

/// The virtual time since the simulation began.
pub fn elapsed() -> Duration {
    with(|state| state.began.elapsed())
}

/// The boot clock of the node whose task runs.
pub fn boot_time_us() -> u64 {
    with(|state| state.boot_time_us(state.current))
}

/// Lets the boot clock of a node run too fast by so many parts per million.
pub fn drift_boot_clock(node: NodeId, drift_ppm: i64) {
    with(|state| {
        let shown_us = state.boot_time_us(node);
        state.clocks.insert(node, BootClock { set_at: Instant::now(), shown_us, drift_ppm });
    });
}

/// The next random number of the seed.
pub fn random() -> u64 {
    with(|state| state.random.next_u64())
}

/// A random number below `bound`.
pub fn below(bound: u64) -> u64 {
    random() % bound
}

/// Sleeps for a random time below `ms`.
pub async fn sleep_below(ms: u64) {
    time::sleep(Duration::from_millis(below(ms))).await;
}

/// The time of a sync. Now and then the disk stalls.
pub async fn sync() {
    let began = Instant::now();
    sleep_below(if below(200) == 0 { 60 } else { 3 }).await;
    while with(|state| state.syncs.get(&state.current).is_some_and(|of| began.elapsed() < *of)) {
        time::sleep(Duration::from_millis(10)).await;
    }
}

/// Lets each sync of a node take this long, one that has begun too.
pub fn slow_down_disk(node: NodeId, sync: Duration) {
    with(|state| state.syncs.insert(node, sync));
}

/// The time of writing or reading a snapshot.
pub async fn slow_work() {
    sleep_below(if below(4) == 0 { 600 } else { 20 }).await;
}

/// The node whose task runs.
pub fn current() -> NodeId {
    with(|state| state.current)
}

/// Starts a task on the node whose task runs.
pub fn spawn(task: BoxFuture<'static, ()>) {
    with(|state| {
        state.spawned += 1;
        let id = (state.current, state.spawned);
        let waker = Waker::from(Arc::new(TaskWaker(id, Arc::clone(&state.woken))));
        waker.wake_by_ref();
        state.tasks.insert(id, (task, waker));
    });
}

/// Starts a task on a node. Its result is an error if the node crashes first.
pub fn on<T: Send + 'static>(
    node: NodeId,
    task: impl Future<Output = T> + Send + 'static,
) -> oneshot::Receiver<T> {
    let before = with(|state| std::mem::replace(&mut state.current, node));
    let result = tasks::detach(task);
    with(|state| state.current = before);
    result
}

/// Ends all tasks of a node, wherever they wait.
pub fn crash(node: NodeId) {
    drop(with(|state| {
        let mut own = state.tasks.split_off(&(node, 0));
        state.tasks.append(&mut own.split_off(&(node + 1, 0)));
        own
    }));
    resume(node);
}

/// Runs no task of a node until [`resume`].
pub fn hang(node: NodeId) {
    with(|state| state.hanging.insert(node));
}

/// Ends a [`hang`].
pub fn resume(node: NodeId) {
    with(|state| {
        if state.hanging.remove(&node) {
            state.ready.extend(state.tasks.keys().filter(|id| id.0 == node));
        }
    });
}

/// Gives one task its turn. Returns whether there was one.
fn turn() -> bool {
    let next = with(|state| {
        state.ready.extend(std::mem::take(&mut *state.woken.ids.lock().expect("the woken tasks")));
        while !state.ready.is_empty() {
            let id = state.ready.swap_remove(state.random.next_u32() as usize % state.ready.len());
            if !state.hanging.contains(&id.0)
                && let Some(task) = state.tasks.remove(&id)
            {
                state.current = id.0;
                return Some((id, task));
            }
        }
        None
    });
    let Some((id, (mut task, waker))) = next else { return false };
    if task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
        with(|state| state.tasks.insert(id, (task, waker)));
    }
    true
}

/// Drops all tasks, also after a panic.
struct End;

impl Drop for End {
    fn drop(&mut self) {
        drop(STATE.take());
    }
}

/// Runs a simulation until `main` ends. A panic of any task ends it, too.
pub fn run<T: Send + 'static>(seed: u64, main: impl Future<Output = T> + Send + 'static) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime");
    let (tasks, woken, ready, hanging, syncs, clocks) = Default::default();
    let random = SmallRng::seed_from_u64(seed);
    let (current, spawned) = (OUTSIDE, 0);
    let began = runtime.block_on(async { Instant::now() });
    STATE.set(Some(State {
        tasks,
        woken,
        ready,
        hanging,
        syncs,
        clocks,
        current,
        spawned,
        began,
        random,
    }));
    super::fingerprint::reset();
    let (_end, mut result) = (End, on(OUTSIDE, main));
    let (mut at, mut turns) = (None, 0);
    runtime.block_on(tokio::task::unconstrained(std::future::poll_fn(|context| {
        if at.replace(Instant::now()) != at {
            turns = 0;
        }
        while turn() {
            turns += 1;
            assert!(turns < TURNS_MAX, "tasks wake one another for ever");
        }
        with(|state| state.woken.executor.register(context.waker()));
        result.try_recv().map_or(Poll::Pending, Poll::Ready)
    })))
}

/// openraft's runtime in tests: tokio, with the tasks and random numbers of a simulation if one runs.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = oneshot::error::RecvError;
    type JoinHandle<T: Send + 'static> = oneshot::Receiver<T>;
    type Sleep = time::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + Send> = time::Timeout<T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = openraft_rt_tokio::TokioMpsc;
    type Watch = openraft_rt_tokio::TokioWatch;
    type Oneshot = openraft_rt_tokio::TokioOneshot;
    type Mutex<T: Send + 'static> = openraft_rt_tokio::TokioMutex<T>;

    fn spawn<T>(task: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        tasks::detach(task)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: TokioInstant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(limit: Duration, work: F) -> time::Timeout<F> {
        TokioRuntime::timeout(limit, work)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(at: TokioInstant, work: F) -> time::Timeout<F> {
        TokioRuntime::timeout_at(at, work)
    }

    fn is_panic(_: &Self::JoinError) -> bool {
        true
    }

    fn thread_rng() -> SmallRng {
        SmallRng::seed_from_u64(tasks::random())
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, work: F) -> T {
        self.0.block_on(work)
    }
}
