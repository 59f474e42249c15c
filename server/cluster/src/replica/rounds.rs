//! Lets all reads that wait at one time share one round trip.

use std::sync::Arc;

use holdfast_raft::runtime::tasks;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::entry::outcome::Refusal;

/// Maximum number of concurrent rounds. A read that arrives meanwhile waits for the next one, because the answer to an
/// earlier one may be too old for it.
const ROUNDS_MAX: usize = 2;

/// The queue of reads that wait for a round.
pub(crate) struct SharedRounds<T>(mpsc::UnboundedSender<oneshot::Sender<Result<T, Refusal>>>);

impl<T: Clone + Send + 'static> SharedRounds<T> {
    /// Also returns the task that begins the rounds.
    pub(crate) fn new<F>(round: impl Fn() -> F) -> (Self, impl Future<Output = ()>)
    where
        F: Future<Output = Result<T, Refusal>> + Send + 'static,
    {
        let (queue, mut waiting) = mpsc::unbounded_channel();
        (Self(queue), async move {
            let under_way = Arc::new(Semaphore::new(ROUNDS_MAX));
            while let Some(first) = waiting.recv().await {
                let Ok(permit) = Arc::clone(&under_way).acquire_owned().await else { return };
                let mut reads = vec![first];
                reads.extend(std::iter::from_fn(|| waiting.try_recv().ok()));
                let round = round();
                tasks::spawn(async move {
                    let result = round.await;
                    drop(permit);
                    reads.into_iter().for_each(|read| _ = read.send(result.clone()));
                });
            }
        })
    }

    /// The result of a round that begins after this call.
    pub(crate) async fn join(&self) -> Result<T, Refusal> {
        let (sender, result) = oneshot::channel();
        self.0.send(sender).map_err(|_| Refusal::NoQuorum)?;
        result.await.unwrap_or(Err(Refusal::NoQuorum))
    }
}
