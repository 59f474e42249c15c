//! Who runs the client's tasks: a Python thread that waits for one, or else a background thread.
//!
//! Handing a call to another thread and back takes as long as the round trip to a local server. So
//! the background thread stands aside while calls follow one another.
//!
//! Invariant: tasks never go without a thread for longer than [`STANDS_ASIDE`], so locks are renewed
//! whatever Python does.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// For how long the background thread leaves the tasks to callers.
const STANDS_ASIDE: Duration = Duration::from_millis(2);

/// The tasks of this process.
pub(crate) struct Driver {
    runtime: Runtime,
    caller_waits: Notify,
}

impl Driver {
    /// Starts the background thread, which runs until the process ends.
    pub(crate) fn start() -> io::Result<&'static Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let driver: &Self = Box::leak(Box::new(Self { runtime, caller_waits: Notify::new() }));
        std::thread::Builder::new().name("redlock".to_owned()).spawn(move || {
            loop {
                driver.runtime.block_on(async {
                    // Runs what is due, even if the next caller is there already.
                    tokio::task::yield_now().await;
                    driver.caller_waits.notified().await;
                });
                std::thread::sleep(STANDS_ASIDE);
            }
        })?;
        Ok(driver)
    }

    pub(crate) fn spawn<F>(&self, work: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.runtime.spawn(work)
    }

    /// Runs the tasks on this thread, unless another one does, until `work` is done or `limit` is
    /// over.
    pub(crate) fn wait<F: Future>(&self, limit: Duration, work: F) -> Option<F::Output> {
        self.caller_waits.notify_waiters();
        self.runtime.block_on(async { tokio::time::timeout(limit, work).await.ok() })
    }
}
