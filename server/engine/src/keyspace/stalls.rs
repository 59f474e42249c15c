//! Threads that are stalled: they wait long for a shard, or work long while they hold one.
//!
//! Such a thread first leaves its other tasks to a new one. So that there is no thread for each client,
//! the server parks a command as a task while many threads are stalled and its shards are busy.

use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, ThreadId};

use parking_lot::{Mutex, MutexGuard};

/// From this many stalled threads on, further commands should not wait on their threads.
const THREADS_MAX: usize = 8;

/// Runs work after it has moved the other tasks of the current thread to another one.
pub type Runner = fn(&mut dyn FnMut());

static RUNNER: OnceLock<Runner> = OnceLock::new();

/// Sets how this process runs work that takes long. Has an effect once.
pub fn set_runner(runner: Runner) {
    let _ = RUNNER.set(runner);
}

/// Runs `work` without holding up the other tasks of this thread.
#[cold]
pub(super) fn run_long<T>(work: impl FnOnce() -> T) -> T {
    let Some(runner) = RUNNER.get() else { return work() };
    let (mut work, mut done) = (Some(work), None);
    runner(&mut || done = work.take().map(|work| work()));
    done.expect("Invariant: a runner runs its work")
}

/// Counts the stalled threads of a keyspace.
#[derive(Debug, Default)]
pub struct Stalls {
    count: AtomicUsize,
    /// Those that only wait for another command.
    waiting: Mutex<Vec<ThreadId>>,
}

impl Stalls {
    /// Runs `work` as a stalled thread.
    #[cold]
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        struct Counted<'a>(&'a AtomicUsize);
        impl Drop for Counted<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Relaxed);
            }
        }
        self.count.fetch_add(1, Relaxed);
        let _counted = Counted(&self.count);
        run_long(work)
    }

    /// As [`Self::run`], for a wait for another command.
    #[cold]
    pub fn wait<T>(&self, wait: impl FnOnce() -> T) -> T {
        struct Waiting<'a>(&'a Stalls, ThreadId);
        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                self.0.waiting().retain(|thread| *thread != self.1);
            }
        }
        // The id only names the wait, and changes nothing that the command stores or returns.
        #[allow(clippy::disallowed_methods)]
        let waiting = Waiting(self, thread::current().id());
        self.waiting().push(waiting.1);
        self.run(wait)
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<ThreadId>> {
        self.waiting.lock()
    }

    /// Whether this thread is in [`Self::wait`].
    #[must_use]
    pub fn is_waiting(&self, thread: ThreadId) -> bool {
        self.waiting().contains(&thread)
    }

    /// Whether a thread is stalled.
    #[must_use]
    pub fn any(&self) -> bool {
        self.count.load(Relaxed) > 0
    }

    /// Whether no further thread should stall.
    #[inline]
    #[must_use]
    pub fn are_many(&self) -> bool {
        self.count.load(Relaxed) >= THREADS_MAX
    }
}
