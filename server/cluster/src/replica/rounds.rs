//! Lets all reads that arrive at one time share one round trip.
//!
//! Rounds overlap, because the answer to an earlier one may be too old for a read that has arrived since.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Shared;
use holdfast_raft::runtime::tasks;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::entry::outcome::Refusal;

/// Maximum number of concurrent rounds.
const ROUNDS_MAX: usize = 64;
/// So many rounds begin without a delay. Further ones are [`SPACING`] apart.
const UNSPACED_MAX: usize = 2;
/// Short beside a round trip between zones. On a faster network it makes reads share their messages, which
/// cost more there than the wait.
const SPACING: Duration = Duration::from_micros(250);

/// The result of one round, for each read that has joined it.
pub(crate) type HeartbeatRound<T> = Shared<oneshot::Receiver<Result<T, Refusal>>>;

/// The round that has not begun yet.
struct NextRound<T> {
    result: oneshot::Sender<Result<T, Refusal>>,
    round: HeartbeatRound<T>,
}

/// The reads that wait for a round.
pub(crate) struct SharedRounds<T> {
    /// Only the task keeps this alive, so no read waits for a task that has ended.
    next: Weak<Mutex<Option<NextRound<T>>>>,
    joined: Arc<Notify>,
}

impl<T: Clone + Send + Sync + 'static> SharedRounds<T> {
    /// Also returns the task that begins the rounds.
    pub(crate) fn new<F>(round: impl Fn() -> F) -> (Self, impl Future<Output = ()>)
    where
        F: Future<Output = Result<T, Refusal>> + Send + 'static,
    {
        let next = Arc::default();
        let joined = Arc::<Notify>::default();
        (Self { next: Arc::downgrade(&next), joined: Arc::clone(&joined) }, async move {
            let (free, mut spaced_at) = (Arc::new(Semaphore::new(ROUNDS_MAX)), Instant::now());
            loop {
                while next.lock().is_none() {
                    joined.notified().await;
                }
                // The requests that have arrived meanwhile can share this round.
                tokio::task::yield_now().await;
                // Timers are coarser than the spacing, so each arrival looks at the time as well.
                while Instant::now() < spaced_at {
                    tokio::select! {
                        biased;
                        _ = free.acquire_many((ROUNDS_MAX - UNSPACED_MAX + 1) as u32) => break,
                        () = joined.notified() => tokio::task::yield_now().await,
                        () = sleep_until(spaced_at) => {}
                    }
                }
                let Ok(permit) = Arc::clone(&free).acquire_owned().await else { return };
                let Some(NextRound { result, .. }) = next.lock().take() else { continue };
                spaced_at = Instant::now() + SPACING;
                let round = round();
                tasks::spawn(async move {
                    let ended = round.await;
                    drop(permit);
                    let _ = result.send(ended);
                });
            }
        })
    }

    /// A round that begins after this call.
    pub(crate) fn join(&self) -> HeartbeatRound<T> {
        let begin = || {
            let (result, round) = oneshot::channel();
            NextRound { result, round: round.shared() }
        };
        let Some(next) = self.next.upgrade() else { return begin().round };
        let round = next.lock().get_or_insert_with(begin).round.clone();
        self.joined.notify_one();
        round
    }
}
