//! Lets all reads that arrive at one time share one round trip.
//!
//! Rounds overlap, because the answer to an earlier one may be too old for a read that has arrived since.

use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::runtime::tasks;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::entry::outcome::Refusal;

/// Maximum number of concurrent rounds.
const ROUNDS_MAX: usize = 64;
/// So many rounds begin without a delay. Further ones are [`SPACING`] apart.
const UNSPACED_MAX: usize = 2;
/// Short beside a round trip between zones. On a faster network it makes reads share their messages, which
/// cost more there than the wait.
const SPACING: Duration = Duration::from_micros(250);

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
            let (free, mut spaced_at) = (Arc::new(Semaphore::new(ROUNDS_MAX)), Instant::now());
            while let Some(first) = waiting.recv().await {
                let mut reads = vec![first];
                // Timers are coarser than the spacing, so each arrival looks at the time as well.
                while Instant::now() < spaced_at {
                    tokio::select! {
                        biased;
                        _ = free.acquire_many((ROUNDS_MAX - UNSPACED_MAX + 1) as u32) => break,
                        Some(read) = waiting.recv() => reads.push(read),
                        () = sleep_until(spaced_at) => {}
                    }
                }
                let Ok(permit) = Arc::clone(&free).acquire_owned().await else { return };
                reads.extend(std::iter::from_fn(|| waiting.try_recv().ok()));
                spaced_at = Instant::now() + SPACING;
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
