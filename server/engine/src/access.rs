//! The access frequency of a key: the logarithmic counter of the LFU eviction policies.
//!
//! It takes 24 bits of a record, as in Redis: 16 for the time in minutes, 8 for the counter. So
//! OBJECT FREQ has the same meaning. The higher the counter, the less likely a use increases it. It
//! decreases while the key is not used.
//! Source: <https://redis.io/docs/latest/develop/reference/eviction/#lfu-eviction>

use crate::context::{ACCESS_CLOCK_MASK, Context};
use crate::limits::Limits;
use crate::time::ClockMillis;

/// Records store when they were last used. A value of the limit `use_recorded`.
pub const LAST_USE: i64 = 0;
/// Records store how frequently they are used.
pub const FREQUENCY: i64 = 1;
/// Records store when they were last changed.
pub const LAST_CHANGE: i64 = 2;

/// The counter of a new key. It is above 0, so that new keys are not evicted first.
const INITIAL: u32 = 5;
/// How fast the counter of a key grows and decreases.
#[derive(Debug, Clone, Copy)]
pub struct Rates {
    /// `lfu-log-factor`: the higher, the slower the counter grows.
    log_factor: u64,
    /// `lfu-decay-time`: minutes without a use after which it decreases by one; 0 for never.
    decay_minutes: u32,
}

impl Rates {
    /// The configured rates.
    #[must_use]
    pub fn of(limits: &Limits) -> Self {
        Self {
            log_factor: limits.lfu_log_factor().unsigned_abs(),
            decay_minutes: u32::try_from(limits.lfu_decay_time()).unwrap_or(u32::MAX),
        }
    }
}

fn minutes(now: ClockMillis) -> u32 {
    (now.0 / 60_000) as u32 & 0xffff
}

/// The access value of a new record.
#[must_use]
pub(crate) fn of_new(now: ClockMillis) -> u32 {
    minutes(now) << 8 | INITIAL
}

/// The access value of a record with a given counter (FREQ of RESTORE).
#[must_use]
pub fn with_counter(now: ClockMillis, counter: u8) -> u32 {
    minutes(now) << 8 | u32::from(counter)
}

/// The counter now, decreased for the time without a use: OBJECT FREQ.
#[must_use]
pub fn counter(access: u32, now: ClockMillis, rates: Rates) -> u32 {
    let idle = minutes(now).wrapping_sub(access >> 8) & 0xffff;
    (access & 0xff).saturating_sub(idle.checked_div(rates.decay_minutes).unwrap_or(0))
}

/// The access value of a record after a use. `random` decides whether the counter grows.
#[must_use]
pub(crate) fn after_use(access: u32, now: ClockMillis, random: u64, rates: Rates) -> u32 {
    let mut counter = counter(access, now, rates);
    if counter < 255 {
        let base = u64::from(counter.saturating_sub(INITIAL));
        if random.is_multiple_of(base.saturating_mul(rates.log_factor).saturating_add(1)) {
            counter += 1;
        }
    }
    minutes(now) << 8 | counter
}

/// How a use of a key is recorded, which depends on the eviction policy.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Uses {
    /// The time of the last use, in seconds.
    Clock(u32),
    /// The frequency of use: the time, and a random number that decides whether the counter grows.
    Counter(ClockMillis, u64, Rates),
}

/// What an RDB file says about the use of a key.
#[derive(Debug, Clone, Copy)]
pub enum SavedUse {
    /// The seconds since its last use.
    Idle(u64),
    /// Its counter.
    Frequency(u8),
}

impl SavedUse {
    /// The access value of a key that was saved so at `saved_at`; `None` if the policy records something else.
    #[must_use]
    pub fn access(self, limits: &Limits, saved_at: ClockMillis) -> Option<u32> {
        match (self, Uses::at(limits, saved_at)) {
            (Self::Idle(seconds), Uses::Clock(clock)) => {
                Some(clock.wrapping_sub(seconds as u32) & ACCESS_CLOCK_MASK)
            }
            (Self::Frequency(counter), Uses::Counter(..)) => Some(with_counter(saved_at, counter)),
            _ => None,
        }
    }
}

impl Uses {
    /// How uses are recorded at this time, for reading and restoring access values.
    pub(crate) fn at(limits: &Limits, now: ClockMillis) -> Self {
        match limits.use_recorded() {
            FREQUENCY => Self::Counter(now, 0, Rates::of(limits)),
            _ => Self::Clock(Context::at(now, 0).access_clock()),
        }
    }

    /// What a snapshot that has begun at this time says about an access value.
    pub(crate) fn saved(self, access: u32) -> SavedUse {
        /// A key that is read while the snapshot is written has a later time, which wraps around.
        const SNAPSHOT_S_MAX: u32 = 86_400;
        match self {
            Self::Clock(clock) => {
                let idle_s = clock.wrapping_sub(access) & ACCESS_CLOCK_MASK;
                let is_later = idle_s > ACCESS_CLOCK_MASK - SNAPSHOT_S_MAX;
                SavedUse::Idle(if is_later { 0 } else { idle_s.into() })
            }
            Self::Counter(now, _, rates) => {
                let is_later =
                    (access >> 8).wrapping_sub(minutes(now)) & 0xffff < SNAPSHOT_S_MAX / 60;
                let counter = if is_later { access } else { counter(access, now, rates) };
                SavedUse::Frequency(counter as u8)
            }
        }
    }

    /// The access value after a use.
    #[inline]
    pub(crate) fn after(self, before: u32) -> u32 {
        match self {
            Self::Clock(clock) => clock,
            Self::Counter(now, random, rates) => after_use(before, now, random, rates),
        }
    }

    /// The access value of a new record.
    #[inline]
    pub(crate) fn of_new(self) -> u32 {
        match self {
            Self::Clock(clock) => clock,
            Self::Counter(now, ..) => of_new(now),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rates(log_factor: u64, decay_minutes: u32) -> Rates {
        Rates { log_factor, decay_minutes }
    }

    /// The access value after `uses` uses at one moment.
    fn used(uses: u64, start: ClockMillis, rates: Rates) -> u32 {
        (0..uses).fold(of_new(start), |access, n| {
            after_use(access, start, n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16, rates)
        })
    }

    #[test]
    fn the_counter_rises_with_use_and_falls_with_time() {
        let start = ClockMillis(60_000 * 100);
        let rates = rates(10, 1);
        let access = used(1000, start, rates);
        let busy = counter(access, start, rates);
        assert!((8..60).contains(&busy), "{busy}");
        assert_eq!(counter(access, ClockMillis(start.0 + 180_000), rates), busy - 3);
        assert_eq!(counter(access, ClockMillis(start.0 + 60_000 * 400), rates), 0);
    }

    #[test]
    fn the_rates_are_configured() {
        let start = ClockMillis(60_000 * 100);
        let later = ClockMillis(start.0 + 600_000);
        // With a factor of 0 every use counts.
        let access = used(100, start, rates(0, 1));
        assert_eq!(counter(access, start, rates(0, 1)), INITIAL + 100);
        assert_eq!(counter(access, later, rates(0, 5)), INITIAL + 98);
        assert_eq!(counter(access, later, rates(0, 0)), INITIAL + 100, "0 means never");
    }
}
