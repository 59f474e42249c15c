//! The server clock, by which keys expire.
//!
//! It advances with `CLOCK_BOOTTIME`, which counts suspended time and is never set, and slews by at most
//! [`SLEW_PPM_MAX`] until its dates are wall time. A jump of wall time therefore neither frees a lock
//! early nor keeps it for hours: the server answers it with another offset of dates. A server with a
//! journal continues its clock when it restarts in the same boot, see [`kept`].
//!
//! [`SlewClock`] is the arithmetic on readings; [`Clock`] reads this machine's clocks every 10 ms
//! and extrapolates between with the CPU's time stamp counter. A counter that jumps or restarts (suspend,
//! migration) therefore misleads for 10 ms at most.
//!
//! Invariant: `now_ms` never decreases, across all threads. The only exception is
//! [`Clock::continue_journal`], which runs before the first command.

pub mod kept;

use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holdfast_engine::time::{ClockMillis, Date, DateOffset, SetBack};
use holdfast_os::boot_time_ns as boot_ns;
use kept::Moment;
use parking_lot::Mutex;

/// Greatest difference between the clock's rate and the boot clock's, in parts per million. NTP
/// allows the same, and the safety margin of a lock covers far more drift.
pub const SLEW_PPM_MAX: i64 = 500;

/// An offset is corrected over this time if the rate allows it, so that the clock settles on wall
/// time without overshooting.
const SLEW_HORIZON_NS: i64 = 10 * SECOND_NS;

/// How long the CPU's counter is trusted after a reading of the system's clocks.
const REFRESH_NS: u64 = 10_000_000;

/// Readings are repeated if they took longer than this.
const READING_NS_MAX: u64 = 20_000;

const MILLI_NS: i64 = 1_000_000;
const SECOND_NS: i64 = 1_000_000_000;
const PPM: i128 = 1_000_000;

/// A clock that follows wall time without jumping, as a function of readings.
///
/// Times are in nanoseconds: `boot` since boot, `wall` since 1970.
#[derive(Debug, Clone)]
pub struct SlewClock {
    boot: i64,
    now: i64,
    rate_ppm: i64,
    offset: i64,
}

impl SlewClock {
    /// A clock that starts at wall time.
    #[must_use]
    pub fn new(boot: i64, wall: i64) -> Self {
        Self { boot, now: wall, rate_ppm: 0, offset: 0 }
    }

    /// The time at `boot`. For a `boot` before the last reading, the time of that reading.
    #[must_use]
    pub fn at(&self, boot: i64) -> i64 {
        let elapsed = i128::from(boot.saturating_sub(self.boot).max(0));
        // Correct by at most the offset: after a long time without readings the clock would
        // overshoot.
        let offset = i128::from(self.offset.unsigned_abs());
        let correction = (elapsed * i128::from(self.rate_ppm) / PPM).clamp(-offset, offset);
        // Invariant: `slewed` is not negative, because the rate is above -1,000,000 ppm.
        let slewed = elapsed + correction;
        self.now.saturating_add(i64::try_from(slewed).unwrap_or(i64::MAX))
    }

    /// Takes a pair of readings and returns the current time. From now on the clock slews toward
    /// `wall`.
    pub fn update(&mut self, boot: i64, wall: i64) -> i64 {
        self.now = self.at(boot);
        self.boot = self.boot.max(boot);
        self.offset = wall.saturating_sub(self.now);
        let wanted = i128::from(self.offset) * PPM / i128::from(SLEW_HORIZON_NS);
        let most = i128::from(SLEW_PPM_MAX);
        self.rate_ppm = wanted.clamp(-most, most) as i64;
        self.now
    }

    /// How far wall time was ahead of this clock at the last update.
    #[must_use]
    pub fn offset_ns(&self) -> i64 {
        self.offset
    }
}

/// Number of bits for a time in milliseconds: enough until the year 10889.
const EPOCH_SHIFT: u32 = 48;

/// The clock of this process. There is one, shared by reference.
#[derive(Debug)]
pub struct Clock {
    counter: quanta::Clock,
    /// The counter's value when counter time was 0, in nanoseconds, wrapping. It changes if the counter restarts.
    origin_ns: AtomicU64,
    /// The boot clock minus counter time at the last refresh, wrapping.
    boot_base_ns: AtomicU64,
    slew: Mutex<SlewClock>,
    is_resumed: bool,
    date_offset_ms: AtomicI64,
    /// Server time minus counter time, in nanoseconds, wrapping.
    base_ns: AtomicU64,
    /// Counter time of the last refresh.
    refreshed_ns: AtomicU64,
    /// The latest time returned, in milliseconds, and above [`EPOCH_SHIFT`] how often the clock was
    /// set. It has a cache line of its own, because every reader loads it and it is written a
    /// thousand times a second.
    ///
    /// Invariant: it only grows. So a reader that began before the clock was set back cannot put
    /// the old, greater time in force again.
    last: Padded,
    /// The latest result of [`Clock::now_us`].
    last_us: Padded,
}

#[derive(Debug)]
#[repr(align(128))]
struct Padded(AtomicU64);

impl Default for Clock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock {
    /// A clock that starts at wall time.
    #[must_use]
    pub fn new() -> Self {
        Self::resumed_from(None)
    }

    /// A clock that continues from `last`, a reading in this boot. Without one it starts at wall
    /// time.
    #[must_use]
    pub fn resumed_from(last: Option<Moment>) -> Self {
        Self::with_counter(quanta::Clock::new(), last)
    }

    fn with_counter(counter: quanta::Clock, last: Option<Moment>) -> Self {
        let (origin_ns, boot, wall) = readings(|| counter.delta_as_nanos(0, counter.raw()));
        let begin = last.map_or((boot, wall), |last| (last.boot_ns, last.clock_ns));
        let clock = Self {
            counter,
            origin_ns: AtomicU64::new(origin_ns),
            boot_base_ns: AtomicU64::new(boot.cast_unsigned()),
            slew: Mutex::new(SlewClock::new(begin.0, begin.1)),
            is_resumed: last.is_some(),
            date_offset_ms: AtomicI64::new(last.map_or(0, |last| last.date_offset.0)),
            base_ns: AtomicU64::new(0),
            refreshed_ns: AtomicU64::new(0),
            last: Padded(AtomicU64::new(0)),
            last_us: Padded(AtomicU64::new(0)),
        };
        clock.refresh();
        clock
    }

    /// The time in milliseconds.
    #[inline]
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        // Load `last` before `base_ns`: a thread that sees the `last` of a step must see its
        // `base_ns`.
        let last = self.last.0.load(Acquire);
        let counted = self.counted_ns();
        // Wrapping: if another thread has refreshed meanwhile, this looks far ahead and refreshes again.
        if counted.wrapping_sub(self.refreshed_ns.load(Relaxed)) > REFRESH_NS {
            return self.refresh();
        }
        self.advance(last, counted.wrapping_add(self.base_ns.load(Relaxed)) / 1_000_000)
    }

    /// The date. It follows a jump of wall time within a second or two.
    #[inline]
    #[must_use]
    pub fn date(&self) -> Date {
        Date(self.date_offset().0.saturating_add_unsigned(self.now_ms()))
    }

    /// The offset by which it tells dates, and toward which it slews.
    #[inline]
    #[must_use]
    pub fn date_offset(&self) -> DateOffset {
        DateOffset(self.date_offset_ms.load(Relaxed))
    }

    /// Sets that offset. The time stays.
    pub fn set_date_offset(&self, offset: DateOffset) {
        self.date_offset_ms.store(offset.0, Relaxed);
    }

    /// The time in microseconds, which never decreases either. Up to a million calls a second get distinct times.
    #[must_use]
    pub fn now_us(&self) -> u64 {
        /// A refresh may correct the counter backwards. Times then go on growing, up to this far past the millisecond.
        const PAST_US_MAX: u64 = 1_100;
        let mut now_us = 0;
        // The clock is read after the last result was loaded, so that the limit is never below that result.
        self.last_us.0.update(AcqRel, Acquire, |last_us| {
            let least_us = self.now_ms() * 1000;
            let counted_us = self.counted_ns().wrapping_add(self.base_ns.load(Relaxed)) / 1000;
            now_us = counted_us.max(last_us + 1).clamp(least_us, least_us + PAST_US_MAX);
            now_us
        });
        now_us
    }

    /// Microseconds since the clock was created, for measuring durations only. It is not corrected,
    /// and may or may not count suspended time.
    #[inline]
    #[must_use]
    pub fn monotonic_us(&self) -> u64 {
        self.counted_ns() / 1_000
    }

    /// As [`monotonic_us`](Self::monotonic_us), in nanoseconds.
    #[inline]
    #[must_use]
    pub fn monotonic_ns(&self) -> u64 {
        self.counted_ns()
    }

    /// The clock's current position, for [`kept`].
    #[must_use]
    pub fn moment(&self) -> Moment {
        let _ = self.refresh();
        let (slew, boot_ns) = (self.slew.lock(), boot_ns());
        Moment { boot_ns, clock_ns: slew.at(boot_ns), date_offset: self.date_offset() }
    }

    /// How far wall time is ahead of this clock's date, in milliseconds.
    #[must_use]
    pub fn wall_offset_ms(&self) -> i64 {
        let mut slew = self.slew.lock();
        let (_, boot, wall) = readings(|| self.counted_ns());
        slew.update(boot, self.aim_ns(wall));
        slew.offset_ns() / MILLI_NS
    }

    /// Whether it continues the clock of an earlier process, and so owes nothing to wall time.
    #[must_use]
    pub fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    /// Becomes the clock of a journal that has this offset of dates, and whose latest record is of `last`.
    ///
    /// After a reboot only wall time tells how long the server was down. Returns the part of that time which
    /// does not count, in ms. Call it before the first command.
    pub fn continue_journal(
        &self,
        offset: DateOffset,
        set_back: SetBack,
        last: ClockMillis,
    ) -> i64 {
        let mut slew = self.slew.lock();
        self.set_date_offset(offset);
        if self.is_resumed {
            return 0;
        }
        let (counted, boot, wall) = readings(|| self.counted_ns());
        let aim = self.aim_ns(wall);
        let outage_ms = (aim / MILLI_NS).saturating_sub(last.0);
        // A journal without any time has no expiry that could end early.
        let uncounted_ms = if last.0 > 0 { set_back.uncounted_ms(outage_ms) } else { 0 };
        let now = aim.saturating_sub(uncounted_ms.saturating_mul(MILLI_NS));
        *slew = SlewClock::new(boot, now);
        let now = u64::try_from(now).unwrap_or(0);
        self.base_ns.store(now.wrapping_sub(counted), Relaxed);
        self.refreshed_ns.store(counted, Relaxed);
        let set = (self.last.0.load(Relaxed) >> EPOCH_SHIFT) + 1;
        self.last.0.store((set << EPOCH_SHIFT) | (now / 1_000_000), Release);
        uncounted_ms
    }

    /// The time whose date is `wall_ns`.
    fn aim_ns(&self, wall_ns: i64) -> i64 {
        wall_ns.saturating_sub(self.date_offset().0.saturating_mul(MILLI_NS))
    }

    /// Seconds that this clock needs to correct an offset at its greatest rate.
    #[must_use]
    pub fn slewed_in_s(offset_ms: i64) -> u64 {
        offset_ms.unsigned_abs().saturating_mul(1000) / SLEW_PPM_MAX.unsigned_abs()
    }

    /// Counter time, which begins at 0 and goes on if the counter restarts.
    #[inline]
    fn counted_ns(&self) -> u64 {
        let refreshed = self.refreshed_ns.load(Acquire);
        let origin = self.origin_ns.load(Acquire);
        let counted = self.counter.delta_as_nanos(0, self.counter.raw()).wrapping_sub(origin);
        let behind = refreshed.wrapping_sub(counted).cast_signed();
        if behind <= 0 {
            counted
        } else if behind.unsigned_abs() <= REFRESH_NS {
            // The counters of two cores may differ a little.
            refreshed
        } else {
            self.follow_restart(origin, counted)
        }
    }

    /// Moves the origin so that counter time agrees with the boot clock again. Returns counter time.
    #[cold]
    fn follow_restart(&self, origin: u64, counted: u64) -> u64 {
        let right = boot_ns().cast_unsigned().wrapping_sub(self.boot_base_ns.load(Relaxed));
        let moved = origin.wrapping_add(counted).wrapping_sub(right);
        // If this fails, another thread has moved it.
        let _ = self.origin_ns.compare_exchange(origin, moved, Release, Relaxed);
        right
    }

    #[cold]
    fn refresh(&self) -> u64 {
        let Some(mut slew) = self.slew.try_lock() else {
            // Another thread is refreshing, and may have lost the CPU: extrapolate further.
            let last = self.last.0.load(Acquire);
            let now = self.counted_ns().wrapping_add(self.base_ns.load(Relaxed));
            return self.advance(last, now / 1_000_000);
        };
        let (counted, boot, wall) = readings(|| self.counted_ns());
        let now = slew.update(boot, self.aim_ns(wall));
        let now = u64::try_from(now).unwrap_or(0);
        self.base_ns.store(now.wrapping_sub(counted), Relaxed);
        self.boot_base_ns.store(boot.cast_unsigned().wrapping_sub(counted), Relaxed);
        self.refreshed_ns.store(counted, Release);
        // `Relaxed` suffices, because `continue_journal` stores `last` under this lock.
        self.advance(self.last.0.load(Relaxed), now / 1_000_000)
    }

    /// The later of `ms` and the latest time that any thread returned. `last` must have been loaded
    /// before `ms` was read.
    #[inline]
    fn advance(&self, last: u64, ms: u64) -> u64 {
        const MS: u64 = (1 << EPOCH_SHIFT) - 1;
        let now = (last & !MS) | ms;
        if now <= last {
            return last & MS;
        }
        self.last.0.fetch_max(now, Relaxed).max(now) & MS
    }
}

/// The counter, the time since boot and wall time, read within 20 µs of one another if possible.
fn readings(counted_ns: impl Fn() -> u64) -> (u64, i64, i64) {
    let mut counted = counted_ns();
    let (mut boot, mut wall) = (boot_ns(), wall_ns());
    // A thread that loses the CPU between two readings would get readings that do not belong
    // together.
    for _ in 0..5 {
        let after = counted_ns();
        if after.saturating_sub(counted) <= READING_NS_MAX {
            break;
        }
        counted = after;
        (boot, wall) = (boot_ns(), wall_ns());
    }
    (counted, boot, wall)
}

/// Read through the C library rather than rustix, because tests replace the wall clock of a process
/// there.
fn wall_ns() -> i64 {
    let ns = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(since) => ns(since),
        Err(before) => -ns(before.duration()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const HOUR_NS: i64 = 3_600 * SECOND_NS;
    const WALL: i64 = 1_800_000_000 * SECOND_NS;

    /// One step of a simulation: time passes, the wall clock may be set.
    fn steps() -> impl Strategy<Value = Vec<(i64, i64)>> {
        let step = (0..10 * SECOND_NS, prop_oneof![Just(0), -HOUR_NS..HOUR_NS]);
        prop::collection::vec(step, 1..200)
    }

    proptest! {
        #[test]
        fn the_clock_never_jumps_whatever_is_done_to_wall_time(steps in steps()) {
            let (mut boot, mut wall) = (5 * SECOND_NS, WALL);
            let mut clock = SlewClock::new(boot, wall);
            let mut before = wall;
            for (passed, set) in steps {
                boot += passed;
                wall += passed + set;
                let extrapolated = clock.at(boot);
                let now = clock.update(boot, wall);
                prop_assert_eq!(now, extrapolated, "an update changes the rate, not the time");
                let error = (now - before - passed).abs();
                prop_assert!(error <= passed * SLEW_PPM_MAX / 1_000_000 + 1);
                prop_assert!(now >= before);
                before = now;
            }
        }

        #[test]
        fn readings_out_of_order_do_not_turn_it_back(readings: Vec<(i32, i32)>) {
            let mut clock = SlewClock::new(0, WALL);
            let mut before = WALL;
            for (boot, wall) in readings {
                let now = clock.update(i64::from(boot), WALL + i64::from(wall));
                prop_assert!(now >= before);
                before = now;
            }
        }
    }

    #[test]
    fn the_clock_converges_on_wall_time_without_swinging() {
        for jump in [SECOND_NS, -SECOND_NS] {
            let (mut boot, mut wall) = (0, WALL);
            let mut clock = SlewClock::new(boot, wall);
            wall += jump;
            let mut offset = jump.abs();
            // One second at 500 ppm takes 2,000 s; then the last few milliseconds decay.
            for _ in 0..2_400 {
                boot += SECOND_NS;
                wall += SECOND_NS;
                clock.update(boot, wall);
                assert!(clock.offset_ns().abs() <= offset, "no overshoot");
                assert!(clock.offset_ns() == 0 || clock.offset_ns().signum() == jump.signum());
                offset = clock.offset_ns().abs();
            }
            assert!(offset < 1_000_000, "{offset} ns left");
        }
    }

    #[test]
    fn it_goes_on_where_another_was_whatever_wall_time_says() {
        let hour_ahead = Clock::new().moment();
        let hour_ahead = Moment { clock_ns: hour_ahead.clock_ns + HOUR_NS, ..hour_ahead };
        let clock = Clock::resumed_from(Some(hour_ahead));
        let offset_ms = clock.wall_offset_ms();
        assert!((offset_ms + HOUR_NS / 1_000_000).abs() < 1_000, "{offset_ms}");
        let next = Clock::resumed_from(Some(clock.moment()));
        assert!((next.wall_offset_ms() - offset_ms).abs() < 100);
    }

    #[test]
    fn after_a_reboot_it_shows_wall_time_by_the_offset_of_its_journal() {
        for offset_ms in [3_600_000, -3_600_000] {
            let clock = Clock::new();
            let before = clock.now_ms();
            let last = clock.last.0.load(Relaxed);
            clock.continue_journal(DateOffset(offset_ms), SetBack(0), ClockMillis(1));
            // A thread that read the old time before the step stores it afterwards.
            clock.advance(last, before);
            let moved = clock.now_ms() as i64 - before as i64;
            assert!((moved + offset_ms).abs() < 60_000, "{moved}");
            assert!(clock.wall_offset_ms().abs() < 1_000);
            assert!(clock.date().unix_ms().abs_diff(before) < 60_000);
        }
        assert_eq!(Clock::slewed_in_s(-3_600_000), 7_200_000);
    }

    #[test]
    fn it_begins_no_earlier_than_its_journal_ends_and_a_resumed_one_stays() {
        let clock = Clock::new();
        let last = clock.now_ms() + 3_600_000;
        clock.continue_journal(DateOffset::NONE, SetBack(0), ClockMillis(last as i64));
        assert!((last..last + 60_000).contains(&clock.now_ms()));
        let next = Clock::resumed_from(Some(clock.moment()));
        next.continue_journal(DateOffset(-7_200_000), SetBack(0), ClockMillis(1));
        assert!((last..last + 60_000).contains(&next.now_ms()));
    }

    #[test]
    fn it_keeps_running_when_the_counter_restarts() {
        let (counter, mock) = quanta::Clock::mock();
        mock.increment(HOUR_NS as u64);
        let clock = Clock::with_counter(counter, None);
        mock.decrement(HOUR_NS as u64);
        for _ in 0..3 {
            let (before_ms, before_ns) = (clock.now_ms(), clock.monotonic_ns());
            std::thread::sleep(Duration::from_millis(30));
            mock.increment(Duration::from_millis(30));
            let passed_ms = clock.now_ms() - before_ms;
            assert!((28..60_000).contains(&passed_ms), "{passed_ms}");
            assert!(clock.monotonic_ns() > before_ns);
        }
    }

    /// The boot clock runs slower than the counter while a time service slews it.
    #[test]
    fn microseconds_go_on_growing_when_a_refresh_corrects_the_counter() {
        let (counter, mock) = quanta::Clock::mock();
        let clock = Clock::with_counter(counter, None);
        let mut last_us = 0;
        for _ in 0..1_000 {
            mock.increment(Duration::from_micros(330));
            let now_us = clock.now_us();
            assert!(now_us >= last_us, "it went back by {} µs", last_us - now_us);
            last_us = now_us;
        }
    }

    #[test]
    fn an_idle_hour_does_not_make_it_overshoot() {
        let mut clock = SlewClock::new(0, WALL);
        clock.update(SECOND_NS, WALL + SECOND_NS + 1_000_000);
        let later = SECOND_NS + HOUR_NS;
        assert_eq!(clock.at(later), WALL + later + 1_000_000);
        clock.update(later, WALL + later + 1_000_000);
        assert_eq!(clock.offset_ns(), 0);
    }

    #[test]
    fn it_follows_a_boot_clock_that_drifts() {
        let (mut boot, mut wall) = (0, WALL);
        let mut clock = SlewClock::new(boot, wall);
        for _ in 0..10_000 {
            boot += SECOND_NS + 50_000; // 50 ppm fast
            wall += SECOND_NS;
            clock.update(boot, wall);
        }
        assert!(clock.offset_ns().abs() < 2_000_000, "{}", clock.offset_ns());
    }

    #[test]
    fn extremes_do_not_overflow() {
        let mut clock = SlewClock::new(0, i64::MAX - 5);
        assert_eq!(clock.update(i64::MAX, i64::MIN), i64::MAX);
        assert_eq!(clock.update(i64::MIN, i64::MAX), i64::MAX);
    }

    #[test]
    fn the_clock_reads_wall_time_and_never_decreases_across_threads() {
        let clock = Clock::new();
        let latest = AtomicU64::new(0);
        let start = std::time::Instant::now();
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    while start.elapsed().as_millis() < 100 {
                        let seen = latest.load(std::sync::atomic::Ordering::SeqCst);
                        let now = clock.now_ms();
                        assert!(now >= seen, "{now} after {seen}");
                        latest.fetch_max(now, std::sync::atomic::Ordering::SeqCst);
                    }
                });
            }
        });
        let off = clock.now_ms() as i64 - wall_ns() / 1_000_000;
        assert!(off.abs() < 100, "{off} ms off");
        assert!(clock.wall_offset_ms().abs() < 100);
        let before = clock.monotonic_us();
        std::thread::sleep(std::time::Duration::from_millis(20));
        let passed = clock.monotonic_us() - before;
        assert!((18_000..500_000).contains(&passed), "{passed} us");
    }
}
