//! Slows the leader down while a follower applies the log more slowly than it grows. Otherwise that
//! follower would fall behind without limit, and take ever longer to succeed the leader.
//!
//! A follower that is down, stands still or lacks entries slows nobody: waiting would not help it.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Commands wait for a part of each such period.
const PERIOD_US: u64 = 20_000;
const CLOSED_PERCENT_MAX: u64 = 90;

/// The part of the time in which a leader lets no command begin.
#[derive(Debug, Default)]
pub(crate) struct Brake(AtomicU8);

impl Brake {
    pub(crate) fn closed_percent(&self) -> u8 {
        self.0.load(Relaxed)
    }

    pub(crate) fn release(&self) {
        self.0.store(0, Relaxed);
    }

    /// How long a command must wait.
    #[inline]
    pub(crate) fn wait(&self, now_us: impl FnOnce() -> u64) -> Option<Duration> {
        let closed_us = PERIOD_US * u64::from(self.closed_percent()) / 100;
        let left_us = (closed_us > 0).then(|| closed_us.saturating_sub(now_us() % PERIOD_US))?;
        (left_us > 0).then(|| Duration::from_micros(left_us))
    }

    /// Adjusts it to what the leader, and its slowest follower if that is slow, did in the last period.
    pub(crate) fn adjust(&self, led: u64, followed: Option<u64>) {
        let open = 100 - u64::from(self.closed_percent());
        let open = match followed {
            None => open + open / 4 + 1,
            // A tenth less than the follower manages, so that it catches up.
            Some(followed) => (open * followed * 9 / (10 * led.max(1))).clamp(open / 2, open),
        };
        self.0.store(100u64.saturating_sub(open).min(CLOSED_PERCENT_MAX) as u8, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_at_a_third_of_the_speed_stays_within_seconds_and_then_frees_the_leader() {
        let (brake, mut lag) = (Brake::default(), 0u64);
        let mut second = |able: u64| {
            let led = 9 * (100 - u64::from(brake.closed_percent()));
            let followed = able.min(lag + led);
            lag = lag + led - followed;
            brake.adjust(led, (lag > led).then_some(followed));
            lag
        };
        assert!((0..600).all(|_| second(300) < 5 * 300));
        assert_eq!((0..20).map(|_| second(2000)).last(), Some(0));
        assert_eq!((brake.closed_percent(), brake.wait(|| 0)), (0, None));
    }

    #[test]
    fn commands_wait_for_the_closed_part_of_each_period() {
        let brake = Brake(AtomicU8::new(25));
        let waits =
            [0, 4000, 5000, 21_000].map(|now_us| brake.wait(|| now_us).map(|of| of.as_millis()));
        assert_eq!(waits, [Some(5), Some(1), None, Some(4)]);
    }
}
