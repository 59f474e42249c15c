//! Lets all reads that arrive at one time share one round trip.
//!
//! Rounds overlap, because the answer to an earlier one may be too old for a read that has arrived since.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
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
/// After a round that was faster than this, the processor limits the reads, and not the network.
const NEAR_MAX: Duration = Duration::from_millis(1);
/// The next round then takes reads for up to this time, while they keep arriving. It never pauses for them.
const GATHERING_MAX: Duration = Duration::from_micros(500);

/// The result of one round, for each read that has joined it.
pub(crate) type HeartbeatRound<T> = Shared<oneshot::Receiver<Result<T, Refusal>>>;

/// The round that has not begun yet.
struct NextRound<T> {
    result: oneshot::Sender<Result<T, Refusal>>,
    round: HeartbeatRound<T>,
    reads: usize,
}

fn reads_of<T>(next: &Mutex<Option<NextRound<T>>>) -> usize {
    next.lock().as_ref().map_or(0, |next| next.reads)
}

/// Lets the requests that have arrived meanwhile join the next round, again and again while some do, until that time.
async fn gather<T>(next: &Mutex<Option<NextRound<T>>>, until: Instant) {
    loop {
        let before = reads_of(next);
        tokio::task::yield_now().await;
        if reads_of(next) == before || Instant::now() >= until {
            return;
        }
    }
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
            let is_near = Arc::new(AtomicBool::new(false));
            let mut last_reads = 0;
            loop {
                while next.lock().is_none() {
                    joined.notified().await;
                }
                let gathering = if is_near.load(Relaxed) { GATHERING_MAX } else { Duration::ZERO };
                // A lone client would look for company that never comes.
                if last_reads > 1 || reads_of(&next) > 1 || free.available_permits() < ROUNDS_MAX {
                    gather(&next, Instant::now() + gathering).await;
                }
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
                let Some(NextRound { result, reads, .. }) = next.lock().take() else { continue };
                last_reads = reads;
                let began = Instant::now();
                spaced_at = began + SPACING;
                let (round, is_near) = (round(), Arc::clone(&is_near));
                tasks::spawn(async move {
                    let ended = round.await;
                    is_near.store(began.elapsed() < NEAR_MAX, Relaxed);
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
            NextRound { result, round: round.shared(), reads: 0 }
        };
        let Some(next) = self.next.upgrade() else { return begin().round };
        let round = {
            let mut next = next.lock();
            let next = next.get_or_insert_with(begin);
            next.reads += 1;
            next.round.clone()
        };
        self.joined.notify_one();
        round
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_round_gathers_only_while_reads_arrive_and_time_is_left() {
        let (result, round) = oneshot::channel::<Result<(), Refusal>>();
        let next = Mutex::new(Some(NextRound { result, round: round.shared(), reads: 1 }));
        let turns = |time_left: Duration, arrivals: usize| {
            let mut gathering = pin!(gather(&next, Instant::now() + time_left));
            let mut turns = 0;
            while gathering.as_mut().now_or_never().is_none() {
                next.lock().iter_mut().for_each(|next| next.reads += usize::from(turns < arrivals));
                turns += 1;
            }
            turns
        };
        assert_eq!(turns(GATHERING_MAX, 0), 1);
        assert_eq!(turns(GATHERING_MAX, 5), 6);
        assert_eq!(turns(Duration::ZERO, 5), 1);
    }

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
