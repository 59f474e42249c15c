//! Tasks, work that blocks, and random numbers.
//!
//! The simulation of whole nodes replaces these, so that a seed decides everything. For the same
//! reason this crate reads the time from tokio, and each of its `select!` is `biased`.

use std::hash::{BuildHasher, RandomState};
use std::io;

use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

#[cfg(any(test, feature = "simulation"))]
use crate::sim::executor;

/// Whether this thread runs the simulation of whole nodes.
#[inline]
pub fn is_simulated() -> bool {
    cfg_select! {
        any(test, feature = "simulation") => executor::is_running(),
        _ => false,
    }
}

/// Starts a task.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    spawn_boxed(Box::pin(task));
}

/// Not generic, because tokio compiles 10 kB of code for each type of future.
fn spawn_boxed(task: BoxFuture<'static, ()>) {
    #[cfg(any(test, feature = "simulation"))]
    if is_simulated() {
        return executor::spawn(task);
    }
    super::liveness::spawn_on_workers(task);
}

/// Starts a task on the [`liveness`](super::liveness) thread, or as any other if there is none.
pub fn spawn_urgent(task: impl Future<Output = ()> + Send + 'static) {
    let task: BoxFuture<'static, ()> = Box::pin(task);
    match super::liveness::runtime() {
        Some(runtime) => drop(runtime.spawn(task)),
        None => spawn_boxed(task),
    }
}

/// Runs work on the [`liveness`](super::liveness) thread, until it ends or this future is dropped.
pub async fn urgently<T: Send + 'static>(
    work: impl Future<Output = io::Result<T>> + Send + 'static,
) -> io::Result<T> {
    let work: BoxFuture<'static, io::Result<T>> = Box::pin(work);
    if super::liveness::runtime().is_none() {
        return work.await;
    }
    let (mut send, result) = oneshot::channel();
    spawn_urgent(async move {
        tokio::select! {
            biased;
            done = work => drop(send.send(done)),
            () = send.closed() => {}
        }
    });
    result.await.map_err(io::Error::other)?
}

/// Starts a task that goes on even if nobody waits for its result any more.
pub fn detach<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> oneshot::Receiver<T> {
    let (send, result) = oneshot::channel();
    spawn(async move { drop(send.send(task.await)) });
    result
}

/// Runs work that waits for the disk, or for a lock, on another thread.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    #[cfg(any(test, feature = "simulation"))]
    if is_simulated() {
        executor::slow_work().await;
        return work();
    }
    let work: Box<dyn FnOnce() -> io::Result<T> + Send> = Box::new(work);
    match tokio::runtime::Handle::try_current() {
        Ok(runtime) => runtime.spawn_blocking(work).await.map_err(io::Error::other)?,
        Err(_) => work(),
    }
}

/// Starts work that blocks on another thread. What it sends arrives through [`Questions::next`].
pub fn converse<Q: Send + 'static>(work: impl FnOnce(&dyn Fn(Q)) + Send + 'static) -> Questions<Q> {
    let (ask, questions) = mpsc::unbounded_channel();
    let work = move || work(&|question| drop(ask.send(question)));
    if is_simulated() {
        std::thread::spawn(work);
    } else {
        tokio::task::spawn_blocking(work);
    }
    Questions(questions)
}

/// See [`converse`].
#[derive(Debug)]
pub struct Questions<Q>(mpsc::UnboundedReceiver<Q>);

impl<Q> Questions<Q> {
    /// The next one; `None` once the work has ended. In the simulation the work takes no time.
    pub async fn next(&mut self) -> Option<Q> {
        while is_simulated() {
            match self.0.try_recv() {
                Err(mpsc::error::TryRecvError::Empty) => std::thread::yield_now(),
                next => return next.ok(),
            }
        }
        self.0.recv().await
    }
}

/// A random number, for ids, seeds and delays.
pub fn random() -> u64 {
    #[cfg(any(test, feature = "simulation"))]
    if is_simulated() {
        return executor::random();
    }
    // Each of these hashers has another secret key.
    RandomState::new().hash_one(())
}

/// Waits for less than a millisecond. tokio's own timers would add up to two.
#[derive(Debug, Default)]
pub struct FineTimer {
    armed: Option<(Instant, JoinHandle<()>)>,
}

impl FineTimer {
    /// It may be cancelled, and called again with the same time at little cost.
    pub async fn sleep_until(&mut self, at: Instant) {
        if is_simulated() {
            return tokio::time::sleep_until(at).await;
        }
        self.armed.take_if(|(armed_at, _)| *armed_at != at);
        let sleep = move || std::thread::sleep(at - Instant::now());
        let (_, sleeper) =
            self.armed.get_or_insert_with(|| (at, tokio::task::spawn_blocking(sleep)));
        // All threads for blocking work may be taken.
        let _ = tokio::time::timeout_at(at, sleeper).await;
        self.armed = None;
    }
}
