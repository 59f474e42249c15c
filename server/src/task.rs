//! Starts tasks.

use futures_util::FutureExt;
use tokio::task::JoinHandle;

/// `tokio::spawn` of a boxed future, because tokio compiles 10 kB of code for each type of future.
pub(crate) fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}
