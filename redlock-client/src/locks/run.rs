//! A lock that a background task renews, and work done under such a lock.

use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use tracing::Instrument;

use crate::base::{Error, RENEW_DIVISOR};
use crate::locks::guard::{Guard, Lease};

/// After a failed renewal, wait this part of the remaining lease. So attempts become more frequent
/// near its end.
const RETRY_DIVISOR: u32 = 4;
/// Minimum delay after a failed renewal. Trying more often would only add load.
const RETRY_MIN: Duration = Duration::from_millis(5);

/// An acquired lock that is renewed in the background until it is released, dropped or lost.
///
/// Made by [`Lock::hold`](crate::Lock::hold). A task renews the lock every third of the TTL. After
/// a failed renewal it tries again sooner, until the lease ends. Dropping this value releases the
/// lock on every node, in the background.
#[must_use = "a lock that is dropped is released at once"]
pub struct Kept {
    lease: Lease,
    /// Dropping this ends the renewal and releases the lock.
    stop: Option<oneshot::Sender<()>>,
    /// New descriptions, for the task that has the guard.
    descriptions: mpsc::UnboundedSender<Description>,
    renewal: JoinHandle<Guard>,
}

/// A new description, and where to report whether the nodes have it.
type Description = (Vec<u8>, oneshot::Sender<Result<(), Error>>);

/// How to renew a lock.
#[derive(Clone, Copy)]
pub(crate) struct Renewal {
    pub(crate) ttl: Duration,
    /// Longest time from now to the end of the last lease; `None` if unlimited.
    pub(crate) max_hold: Option<Duration>,
}

impl Guard {
    /// Renews the lock in the background from now on, every third of its TTL, as
    /// [`Lock::hold`](crate::Lock::hold) does.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn keep(self) -> Kept {
        let ttl = self.ttl();
        Kept::new(self, Renewal { ttl, max_hold: None })
    }
}

impl Kept {
    pub(crate) fn new(guard: Guard, renewal: Renewal) -> Self {
        guard.mark_renewed();
        let (stop, stopped) = oneshot::channel();
        let (descriptions, changes) = mpsc::unbounded_channel();
        Self {
            lease: guard.lease(),
            stop: Some(stop),
            descriptions,
            renewal: tokio::spawn(renew(guard, renewal, changes, stopped)),
        }
    }

    /// Returns a view that can be handed to other tasks.
    pub fn lease(&self) -> Lease {
        self.lease.clone()
    }

    /// Changes what others see of this holder; see [`Guard::describe`].
    ///
    /// # Errors
    /// As [`Guard::describe`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be made.
    pub async fn describe(&self, text: impl Into<Vec<u8>>) -> Result<(), Error> {
        let (report, reported) = oneshot::channel();
        // The task ends only when the lock has been lost.
        self.descriptions.send((text.into(), report)).map_err(|_| Error::Lost)?;
        reported.await.unwrap_or(Err(Error::Lost))
    }

    /// Releases the lock, and reports whether the nodes confirm that.
    ///
    /// # Errors
    /// As [`Guard::release`].
    ///
    /// # Cancel safety
    /// Whenever the future is dropped, the release goes on in the background.
    pub async fn release(mut self) -> Result<(), Error> {
        self.stop = None;
        match self.renewal.await {
            Ok(guard) => guard.release().await,
            // The runtime is shutting down. It dropped the guard, which released the lock.
            Err(_) => Ok(()),
        }
    }
}

impl Deref for Kept {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}

impl fmt::Debug for Kept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kept").field("lease", &self.lease).finish_non_exhaustive()
    }
}

/// Does `work` under the lock, and releases the lock. Drops the work if the lock is lost.
pub(crate) async fn run<T>(kept: Kept, work: impl Future<Output = T>) -> Result<T, Error> {
    let span = tracing::debug_span!("redlock.run", owner = %kept.owner());
    run_in_span(kept, work).instrument(span).await
}

async fn run_in_span<T>(kept: Kept, work: impl Future<Output = T>) -> Result<T, Error> {
    let lease = kept.lease();
    let done = tokio::select! {
        // Loss first: if both are ready, the body's last step may have come too late.
        biased;
        () = lease.lost() => return Err(Error::Lost),
        done = work => done,
    };
    if !lease.is_held() {
        return Err(Error::Lost);
    }
    match kept.release().await {
        Ok(()) => {}
        // The nodes had given the lock away before the next renewal could notice.
        Err(Error::Lost) => return Err(Error::Lost),
        Err(error) => {
            tracing::warn!(%error, "the work was done under the lock, but releasing it failed");
        }
    }
    Ok(done)
}

/// The delay after a failed renewal of a lease that lasts for `left`.
pub(crate) fn retry_delay(left: Duration, ttl: Duration) -> Duration {
    (left / RETRY_DIVISOR).clamp(RETRY_MIN, (ttl / RENEW_DIVISOR).max(RETRY_MIN))
}

/// Renews the lock until `stopped` or the lock is lost. Failed renewals do not end it.
async fn renew(
    mut guard: Guard,
    Renewal { ttl, max_hold }: Renewal,
    mut changes: mpsc::UnboundedReceiver<Description>,
    mut stopped: oneshot::Receiver<()>,
) -> Guard {
    let last_end = max_hold.and_then(|max_hold| Instant::now().checked_add(max_hold));
    let is_over = || last_end.is_some_and(|last_end| Instant::now() + ttl > last_end);
    let mut renew_at = Instant::now() + ttl / RENEW_DIVISOR;
    let mut failure: Option<Error> = None;
    loop {
        // A simulated pause takes time from the lease, but not from this task's timer.
        let deadline_moved = guard.deadline_moved();
        renew_at = renew_at.min(Instant::now() + guard.remaining() / 2);
        tokio::select! {
            biased;
            _ = &mut stopped => return guard,
            () = sleep_until(renew_at) => {}
            _ = deadline_moved => continue,
            // This extends the lock too.
            Some((text, report)) = changes.recv(), if !is_over() => {
                // The receiver may have been dropped.
                let _ = report.send(guard.describe(text).await);
                continue;
            }
        }
        if is_over() {
            tracing::warn!(owner = %guard.owner(), ?max_hold, "the lock is not renewed any more");
            tokio::select! {
                _ = &mut stopped => {}
                () = guard.lost() => drop(guard.end_lost()),
            }
            return guard;
        }
        let began = Instant::now();
        let renewed = tokio::select! {
            biased;
            _ = &mut stopped => return guard,
            renewed = guard.extend(ttl) => renewed,
        };
        let wait = match renewed {
            Ok(()) => {
                failure = None;
                ttl / RENEW_DIVISOR
            }
            Err(Error::Lost) => {
                let reason = failure.map_or_else(
                    || "too few nodes still have it".to_owned(),
                    |error| format!("it could not be renewed: {error}"),
                );
                tracing::warn!(owner = %guard.owner(), %reason, "lock lost");
                return guard;
            }
            Err(error) => {
                tracing::debug!(%error, "renewal failed; trying again");
                failure = Some(error);
                // An attempt that timed out has waited already, and a new leader may be ready.
                retry_delay(guard.remaining(), ttl).saturating_sub(began.elapsed())
            }
        };
        renew_at = Instant::now() + wait;
    }
}
