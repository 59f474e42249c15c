//! The thread for pulses, probes and elections, with their timers and sockets.
//!
//! Invariant: no command runs here, and no shard is locked. Heartbeats do pass the workers, and a leader sends no more
//! pulses once a majority has answered none for four election timeouts. So a stuck worker causes an election. A crowd
//! of clients does not, because they take [turns](super::turns).

use std::cell::OnceCell;
use std::io;
use std::sync::OnceLock;

use futures_util::future::BoxFuture;
use tokio::runtime::{Builder, Handle};

use super::reserves::ThreadReserve;

static RUNTIME: OnceLock<Handle> = OnceLock::new();

thread_local! {
    /// Set only on this thread.
    static WORKERS: OnceCell<Handle> = const { OnceCell::new() };
}

/// Starts the thread, which runs until the process ends. Its tasks start ordinary ones on `workers`.
///
/// # Errors
/// If it cannot be started.
pub fn start(workers: Handle) -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new().name("liveness".into()).spawn(move || {
        WORKERS.with(|cell| _ = cell.set(workers));
        // Names are resolved on its threads for blocking work.
        let _reserve = ThreadReserve::start(runtime.handle());
        runtime.block_on(std::future::pending::<()>());
    })?;
    let _ = RUNTIME.set(handle);
    Ok(())
}

/// The thread's runtime, if it was started.
pub(crate) fn runtime() -> Option<&'static Handle> {
    RUNTIME.get()
}

/// Starts a task on the workers, whichever thread this is.
pub(super) fn spawn_on_workers(task: BoxFuture<'static, ()>) {
    WORKERS.with(|workers| match workers.get() {
        Some(workers) => drop(workers.spawn(task)),
        None => drop(tokio::spawn(task)),
    });
}
