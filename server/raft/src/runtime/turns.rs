//! Lets the tasks of clients take turns, so that a worker's other tasks never queue behind a crowd.
//!
//! tokio runs the tasks that are ready in the order of their arrival. Behind thousands of clients, each step of Raft and
//! each health check would wait for seconds. So the tasks of clients share a budget. Once that is spent they wait in a
//! line of their own, until the worker has looked at its sockets and has run everything else that is ready.
//!
//! Invariant: another task waits for one slice of clients and for the client that is running, however many are ready.
//! Invariant: no client waits for a task that is running, because a long command leaves its worker to another thread.
//! The exception is a crowd of them, see `long_commands`.

mod long_commands;
mod slice;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use self::long_commands::{LongCommands, Progress};
use self::slice::Slice;

/// At most so many tasks of each line are called for one slice.
const CALLED_MAX: usize = 64;
/// Clients get their next slice after so many rounds of the other tasks, even if those still queue.
const ROUNDS_MAX: usize = 64;

/// Whose commands a task runs. The two lines share a busy worker evenly, so a crowd at the leader does not hold up the
/// clients of its followers.
#[derive(Debug, Clone, Copy)]
pub enum Clients {
    /// Those of one client of this node.
    Own,
    /// Those that another member has forwarded.
    Forwarded,
}

/// The tasks that wait for their turns, by their tickets, which have the order of their arrival.
#[derive(Debug, Default)]
struct Line {
    waiting: BTreeMap<u64, Waker>,
    tickets: u64,
    /// How many tasks may be called for one slice.
    limit: usize,
    /// How many were called for this one, and have found it over.
    passed_over: usize,
}

impl Line {
    fn join(&mut self, waker: &Waker) -> u64 {
        self.tickets += 1;
        self.waiting.insert(self.tickets, waker.clone());
        self.tickets
    }

    fn take_newest_up_to(&mut self, last_ticket: u64) -> Option<Waker> {
        let (&newest, _) = self.waiting.range(..=last_ticket).next_back()?;
        self.waiting.remove(&newest)
    }

    /// Calls about as many tasks as fit into a slice. tokio runs those in any order, so with more of them the first could be
    /// passed over again and again.
    fn call(&mut self, called: &mut Vec<Waker>) {
        let limit = match self.passed_over {
            0 => 2 * self.limit,
            passed_over => self.limit.saturating_sub(passed_over),
        };
        self.limit = limit.clamp(1, CALLED_MAX);
        self.passed_over = 0;
        let first = std::iter::from_fn(|| self.waiting.pop_first());
        called.extend(first.take(self.limit).map(|(_, waker)| waker));
    }
}

/// The clients' share of one worker.
#[derive(Debug)]
pub struct Turns {
    worker: Handle,
    slice: Slice,
    /// Whether a task that becomes ready must queue: the slice is over, or others are waiting.
    is_closed: AtomicBool,
    lines: Mutex<[Line; 2]>,
    closed: Notify,
    long_commands: LongCommands,
}

impl Turns {
    /// Begins to give turns on a runtime with one thread.
    #[must_use]
    pub fn start(worker: &Handle) -> Arc<Self> {
        let turns = Arc::new(Self {
            worker: worker.clone(),
            slice: Slice::new(worker),
            is_closed: AtomicBool::default(),
            lines: Mutex::default(),
            closed: Notify::new(),
            long_commands: LongCommands::default(),
        });
        let dispatcher: BoxFuture<'static, ()> = Box::pin(Arc::clone(&turns).dispatch());
        worker.spawn(dispatcher);
        turns
    }

    /// The runtime of the worker.
    #[must_use]
    pub fn worker(&self) -> &Handle {
        &self.worker
    }

    /// Starts a task that runs only in its turns.
    pub fn spawn(self: &Arc<Self>, clients: Clients, mut task: BoxFuture<'static, ()>) {
        let turns = Arc::clone(self);
        let mut ticket = None;
        self.worker.spawn(poll_fn(move |context| {
            let may_skip_line = ticket.is_none()
                && !turns.is_closed.load(Relaxed)
                && !turns.long_commands.are_too_many();
            if !may_skip_line && turns.poll_turn(clients, &mut ticket, context).is_pending() {
                return Poll::Pending;
            }
            let _running = turns.long_commands.count();
            let began = Instant::now();
            let polled = task.as_mut().poll(context);
            turns.slice.charge(began.elapsed());
            if turns.slice.is_over() {
                turns.close();
            }
            polled
        }));
    }

    fn lines(&self) -> MutexGuard<'_, [Line; 2]> {
        self.lines.lock()
    }

    fn close(&self) {
        if !self.is_closed.swap(true, Relaxed) {
            self.closed.notify_one();
        }
    }

    /// A task keeps its waker, so its first one stays in the line whatever else wakes it.
    fn poll_turn(
        &self,
        clients: Clients,
        ticket: &mut Option<u64>,
        context: &Context<'_>,
    ) -> Poll<()> {
        let mut lines = self.lines();
        let line = &mut lines[clients as usize];
        match *ticket {
            None => *ticket = Some(line.join(context.waker())),
            Some(ticket) if line.waiting.contains_key(&ticket) => {}
            // It was called, but keeps its place for the next slice.
            Some(ticket) if self.slice.is_over() || self.long_commands.are_too_many() => {
                line.passed_over += 1;
                line.waiting.insert(ticket, context.waker().clone());
            }
            Some(_) => {
                *ticket = None;
                return Poll::Ready(());
            }
        }
        self.close();
        Poll::Pending
    }

    async fn dispatch(self: Arc<Self>) {
        let mut called = Vec::new();
        for first_line in [0, 1].into_iter().cycle() {
            while !self.is_closed.load(Relaxed) {
                self.closed.notified().await;
            }
            self.let_others_run().await;
            while self.long_commands.wait_for_room().await == Progress::Stuck {
                self.call_newest_first().await;
            }
            self.long_commands.let_threads_finish();
            self.slice.begin();
            {
                let mut lines = self.lines();
                lines[first_line].call(&mut called);
                lines[1 - first_line].call(&mut called);
                self.is_closed.store(lines.iter().any(|line| !line.waiting.is_empty()), Relaxed);
            }
            called.drain(..).for_each(Waker::wake);
        }
    }

    /// Calls this node's clients that wait now, from the last one backwards, until one begins a long command. Those at the
    /// front probably bring more endless commands, and whoever comes to kill these stands behind them. A SCRIPT KILL that
    /// another member passes on needs no turn.
    async fn call_newest_first(&self) {
        let last_ticket = self.lines()[Clients::Own as usize].tickets;
        let take_newest = || self.lines()[Clients::Own as usize].take_newest_up_to(last_ticket);
        while !self.long_commands.are_too_many()
            && let Some(task) = take_newest()
        {
            self.slice.begin();
            task.wake();
            self.let_others_run().await;
        }
    }

    /// A yield ends only after the worker has looked at its sockets and timers. But it overtakes the tasks that a
    /// crowd has pushed into the runtime's second queue.
    async fn let_others_run(&self) {
        for _ in 0..ROUNDS_MAX {
            tokio::task::yield_now().await;
            if self.worker.metrics().global_queue_depth() == 0 {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests;
