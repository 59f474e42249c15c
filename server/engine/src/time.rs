//! Points in time and databases as types, so that they cannot be swapped for other numbers.

/// Milliseconds on the clock by which keys and locks expire. That clock begins at Unix time, but is never set, so
/// it can be far from the wall clock. Users give and get a [`Date`] instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ClockMillis(pub i64);

impl ClockMillis {
    /// The instant `ms` milliseconds later; `None` when that overflows.
    #[must_use]
    pub fn checked_add_ms(self, ms: i64) -> Option<Self> {
        self.0.checked_add(ms).map(Self)
    }

    /// Milliseconds from `earlier` to `self`; negative when `earlier` is later.
    #[must_use]
    pub fn ms_since(self, earlier: Self) -> i64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Milliseconds since the Unix epoch by the wall clock, as commands, replies, files and replicas have them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Date(pub i64);

impl Date {
    /// Its milliseconds; 0 before the epoch.
    #[inline]
    #[must_use]
    pub fn unix_ms(self) -> u64 {
        self.0.try_into().unwrap_or(0)
    }

    /// Its whole seconds; 0 before the epoch.
    #[inline]
    #[must_use]
    pub fn unix_s(self) -> u64 {
        self.unix_ms() / 1000
    }
}

/// By how many milliseconds dates are ahead of the clock by which keys expire.
///
/// It changes when the wall clock is corrected, so that no stored time has to. The time 0 and those from
/// [`DateOffset::NEVER_MS`] on stand for "none" and "never", and are the same on both sides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DateOffset(pub i64);

/// A wall clock that is set by more than this was wrong. One that has drifted or paused needs less.
const NEAR_MS_MAX: i64 = 60_000;

impl DateOffset {
    /// For bytes that only return to the same clock.
    pub const NONE: Self = Self(0);
    /// This is over a hundred million years ahead, and leaves room for any offset.
    pub const NEVER_MS: i64 = 1 << 62;

    /// Whether a change between the two corrects a clock that was wrong, rather than one that has drifted or paused.
    #[must_use]
    pub fn is_far_from(self, other: Self) -> bool {
        self.is_far_ahead_of(other) || other.is_far_ahead_of(self)
    }

    /// As [`DateOffset::is_far_from`], if this one gives the later dates.
    #[must_use]
    pub fn is_far_ahead_of(self, other: Self) -> bool {
        self.0.saturating_sub(other.0) > NEAR_MS_MAX
    }

    /// The date of a time of the clock.
    #[inline]
    #[must_use]
    pub fn date(self, time: ClockMillis) -> Date {
        Date(shifted(time.0, self.0))
    }

    /// The time that the clock shows at a date.
    #[inline]
    #[must_use]
    pub fn time(self, date: Date) -> ClockMillis {
        ClockMillis(shifted(date.0, self.0.saturating_neg()))
    }
}

#[inline]
fn shifted(ms: i64, by_ms: i64) -> i64 {
    let is_fixed = ms == 0 || ms.unsigned_abs() >= DateOffset::NEVER_MS.unsigned_abs();
    if is_fixed { ms } else { ms.saturating_add(by_ms) }
}

/// By how many milliseconds the wall clock was set back, and not forward again.
///
/// Only the wall clock tells how long a reboot took, and a reboot may undo this step. It would then look longer than
/// it was, and end every time to live early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SetBack(pub i64);

impl SetBack {
    /// The part of an outage, as the wall clock measures it, that must not count. It is negative if the wall clock has
    /// gone back, because keys that have expired would return.
    #[must_use]
    pub fn uncounted_ms(self, outage_ms: i64) -> i64 {
        if self.0 > NEAR_MS_MAX { outage_ms } else { outage_ms.min(self.0) }
    }
}

/// The number of a database, as in SELECT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct DbIndex(pub u16);

impl DbIndex {
    /// The number as an index for slices.
    #[inline]
    #[must_use]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_counts_only_as_far_as_it_is_certain() {
        for (set_back_s, outage_s, counted_s) in
            [(0, 500, 500), (0, -500, 0), (3, 500, 497), (3, 2, 0), (61, 500, 0), (61, -500, 0)]
        {
            let uncounted_s = SetBack(set_back_s * 1000).uncounted_ms(outage_s * 1000) / 1000;
            assert_eq!(outage_s - uncounted_s, counted_s, "{set_back_s} {outage_s}");
        }
    }

    #[test]
    fn a_time_comes_back_from_its_date_and_the_ends_stay() {
        for offset in [DateOffset(7_200_000), DateOffset(-7_200_000)] {
            assert_eq!(offset.date(ClockMillis(9_000_000)), Date(9_000_000 + offset.0));
            for ms in [i64::MIN, -1, 0, 5, 1_800_000_000_000, i64::MAX] {
                assert_eq!(offset.time(offset.date(ClockMillis(ms))), ClockMillis(ms));
            }
            for ms in [i64::MIN, 0, i64::MAX] {
                assert_eq!(offset.time(Date(ms)), ClockMillis(ms));
            }
        }
    }
}
