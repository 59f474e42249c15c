//! Spaces out the attempts to connect to a node whose link is silent.
//!
//! Each heartbeat and vote of each group gives up after a short time, and the next one would open another
//! connection. Probes do not back off, so a link that returns is used as soon as one is answered.

use std::time::Duration;

use tokio::time::Instant;

/// A silence this short may be a lost packet or a busy node, and delays no attempt.
const GRACE: Duration = Duration::from_millis(500);
/// The longest time between two attempts.
const DELAY_MAX: Duration = Duration::from_secs(2);

/// The attempts since the last answer of one node.
#[derive(Debug, Default)]
pub(super) enum Backoff {
    #[default]
    Answered,
    Silent {
        since: Instant,
        last_attempt: Instant,
    },
}

impl Backoff {
    /// Notes an attempt, unless it is too early for one. The delay is a quarter of the silence so far.
    pub(super) fn try_attempt(&mut self, now: Instant) -> bool {
        let Self::Silent { since, last_attempt } = self else {
            *self = Self::Silent { since: now, last_attempt: now };
            return true;
        };
        let silence = *last_attempt - *since;
        let is_due = silence < GRACE || now - *last_attempt >= DELAY_MAX.min(silence / 4);
        if is_due {
            *last_attempt = now;
        }
        is_due
    }
}
