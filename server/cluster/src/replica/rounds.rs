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
/// A sixteenth of a round trip of 2 ms between zones, because a read at a busy node waits about this long for its
/// round. On a faster network it makes reads share their messages, which cost more there than the wait.
const SPACING: Duration = Duration::from_micros(125);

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

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    /// No round ends here, as within one round trip between zones.
    #[tokio::test(start_paused = true)]
    async fn steady_reads_share_rounds_and_wait_a_tenth_of_a_round_trip_at_most() {
        const ROUND_TRIP: Duration = Duration::from_millis(2);
        const READS: u32 = 80;
        let starts = Arc::new(Mutex::new(Vec::new()));
        let (rounds, task) = SharedRounds::<()>::new({
            let starts = Arc::clone(&starts);
            move || {
                starts.lock().push(Instant::now());
                pending()
            }
        });
        tasks::spawn(task);
        for _ in 0..READS {
            drop(rounds.join());
            // The task needs several turns to begin a round.
            for _ in 0..4 {
                tokio::task::yield_now().await;
            }
            tokio::time::advance(ROUND_TRIP / READS).await;
        }
        let starts = starts.lock();
        assert!((10..=20).contains(&starts.len()), "{} rounds", starts.len());
        assert!(starts.windows(2).all(|two| two[1] - two[0] <= ROUND_TRIP / 10), "{starts:?}");
    }
}
