//! Retry policy of an acquisition.

use std::time::Duration;

use crate::base::random_fraction;

/// Delay of [`Retry::none`]. Only `acquire_before` uses it, because it ignores the limit on
/// retries.
const DELAY_DEFAULT: Duration = Duration::from_millis(100);

/// About how long an attempt takes. Retries without a delay take this time too.
const ATTEMPT_TIME: Duration = Duration::from_millis(1);

/// A lock with a shortest hold is asked for again so many times, for a quarter of that hold.
const HOLD_RETRIES: u32 = 5;
const HOLD_DIVISOR: u32 = 4;
/// Split votes are repeated for half of that hold, but no longer than this. A lock that only a
/// minority of the nodes remembers looks like a split vote that never ends.
const RUNOFF_MAX: Duration = Duration::from_secs(10);
/// The default delay, which is also the longest within a shortest hold.
const DELAY_USUAL: Duration = Duration::from_millis(200);

/// How often an acquisition is retried, and after what delay.
///
/// Each delay is random, from half to one and a half times the given one: contenders that split the
/// nodes between them must not return at the same moment and split them again.
///
/// Where the nodes have queues (Holdfast), the client waits for a contended lock instead of asking
/// again, for as long as all retries would take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retry {
    /// `None`: unlimited.
    retries_max: Option<u32>,
    delay: Duration,
    /// For how long after the call split votes are repeated, although the retries are used up.
    runoff: Duration,
}

impl Retry {
    /// One attempt only.
    pub const fn none() -> Self {
        Self { retries_max: Some(0), delay: DELAY_DEFAULT, runoff: Duration::ZERO }
    }

    /// Up to `retries_max` further attempts, `delay` apart on average.
    pub const fn jittered(retries_max: u32, delay: Duration) -> Self {
        Self { retries_max: Some(retries_max), delay, runoff: Duration::ZERO }
    }

    /// Unlimited attempts, `delay` apart on average.
    ///
    /// Meant for [`Lock::acquire_before`](crate::Lock::acquire_before), or for an `acquire` that
    /// the caller bounds otherwise: by itself it waits for as long as another owner holds the lock.
    pub const fn forever(delay: Duration) -> Self {
        Self { retries_max: None, delay, runoff: Duration::ZERO }
    }

    /// The default for a lock with this shortest hold. It settles a split vote, but ends long before
    /// the hold does. Otherwise the loser would run the job too.
    pub(crate) fn within(hold: Duration) -> Self {
        let delay = DELAY_USUAL.min(hold / HOLD_DIVISOR / HOLD_RETRIES);
        Self { runoff: RUNOFF_MAX.min(hold / 2), ..Self::jittered(HOLD_RETRIES, delay) }
    }

    pub(crate) fn runoff(self) -> Duration {
        self.runoff
    }

    /// Whether another attempt may follow after `retries` retries.
    pub(crate) fn allows(self, retries: u32) -> bool {
        self.retries_max.is_none_or(|max| retries < max)
    }

    /// How long all retries take on average; `None` if they are unlimited.
    ///
    /// This is also how long to wait in a server's queue.
    pub(crate) fn patience(self) -> Option<Duration> {
        self.retries_max.map(|max| self.delay.max(ATTEMPT_TIME).saturating_mul(max))
    }

    pub(crate) fn next_delay(self) -> Duration {
        let seconds = self.delay.as_secs_f64() * (0.5 + random_fraction());
        Duration::try_from_secs_f64(seconds).unwrap_or(self.delay)
    }
}

impl Default for Retry {
    /// Three retries, 200 ms apart on average.
    fn default() -> Self {
        Self::jittered(3, DELAY_USUAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_kept() {
        assert!(!Retry::none().allows(0));
        assert!(Retry::jittered(2, Duration::ZERO).allows(1));
        assert!(!Retry::jittered(2, Duration::ZERO).allows(2));
        assert!(Retry::forever(Duration::ZERO).allows(u32::MAX));
    }

    #[test]
    fn extreme_policies_have_a_patience_too() {
        assert_eq!(Retry::jittered(3, Duration::MAX).patience(), Some(Duration::MAX));
        let many = Retry::jittered(u32::MAX, Duration::ZERO).patience().unwrap();
        assert!(many > Duration::from_secs(24 * 3600));
        assert!(Retry::jittered(3, Duration::MAX).next_delay() > Duration::from_secs(3600));
    }

    #[test]
    fn delays_are_spread_around_the_mean() {
        let retry = Retry::jittered(1, Duration::from_millis(200));
        let delays: Vec<_> = (0..200).map(|_| retry.next_delay().as_millis()).collect();
        assert!(delays.iter().all(|d| (100..=300).contains(d)));
        assert!(delays.iter().any(|d| *d < 200) && delays.iter().any(|d| *d >= 200));
    }
}
