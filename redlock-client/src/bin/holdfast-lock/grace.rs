//! When the job gets SIGTERM and SIGKILL, so that it is dead before its lease ends.

use std::time::{Duration, SystemTime};

use redlock_client::Lease;
use tokio::time::{sleep, timeout};

use crate::deadline::{self, Deadlines};

const DEFAULT: Duration = Duration::from_secs(5);
/// Enough to give up on a leader that hangs and to renew at the next one.
const FAILOVER: Duration = Duration::from_secs(5);
/// Enough for a busy machine to deliver SIGKILL.
const KILL_MARGIN_MAX: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
pub(crate) struct Grace {
    /// The time from SIGTERM to SIGKILL.
    pub(crate) length: Duration,
    /// What is left of the lease at SIGKILL.
    kill_margin: Duration,
}

impl Grace {
    /// The wanted grace, or the longest that leaves a renewal time to succeed.
    pub(crate) fn new(wanted: Option<Duration>, ttl: Duration) -> Self {
        // Two thirds are left when a renewal begins, less 1 % for the drift of clocks.
        let for_renewal = (ttl / 3).min(FAILOVER + ttl / 100);
        let kill_margin = (ttl / 10).min(KILL_MARGIN_MAX);
        let longest = ttl / 3 * 2 - for_renewal - kill_margin;
        Self { length: wanted.unwrap_or(DEFAULT).min(longest), kill_margin }
    }

    /// The deadlines for the watcher; `None` if the lease has ended.
    pub(crate) fn deadlines(self, lease: &Lease) -> Option<Deadlines> {
        // The clock is read first, so that the deadlines are early rather than late.
        let now = deadline::now();
        let end = now + Some(lease.remaining()).filter(|left| !left.is_zero())?;
        Some(Deadlines {
            terminate_at: end.saturating_sub(self.length + self.kill_margin),
            kill_at: end.saturating_sub(self.kill_margin),
            overdue_at: end.saturating_sub(self.kill_margin / 2),
        })
    }

    /// How often to tell the watcher, so that it hears of the last possible renewal in time.
    pub(crate) fn report_interval(self) -> Duration {
        self.kill_margin / 2
    }

    /// Waits until SIGTERM is due. Returns how long the job may still run.
    pub(crate) async fn begins(self, lease: &Lease) -> Duration {
        let margin = self.length + self.kill_margin;
        loop {
            // A lock that was deleted has no time left, but its job keeps the grace unless the lease
            // would have ended too. Unlike `Instant`, this clock counts a suspend of the machine.
            let (seen_at, left) = (SystemTime::now(), lease.remaining());
            if timeout(self.kill_margin, lease.ending(margin)).await.is_ok() {
                let left = left.saturating_sub(seen_at.elapsed().unwrap_or_default());
                return left
                    .max(lease.remaining())
                    .saturating_sub(self.kill_margin)
                    .min(self.length);
            }
        }
    }

    /// Waits until SIGKILL is due, given what [`Self::begins`] has returned.
    pub(crate) async fn ends(self, lease: &Lease, left: Duration) {
        match lease.is_held() {
            true => _ = timeout(self.length, lease.ending(self.kill_margin)).await,
            false => sleep(left).await,
        }
    }
}
