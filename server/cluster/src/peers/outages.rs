//! When this node could not serve. Clients may have left meanwhile, and gone on at another node.
//!
//! An *outage* is a time in which the node has had no leader that answers, or has not run. An *isolation* is a time in
//! which it has reached no majority, or has not run, for so long that a load balancer drops its clients.
//! A node that is only busy or slow has neither.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

/// A shorter gap in the signs of service, or in the ticks of the process, is not remembered. They come ten times a second.
const GAP_MIN: Duration = Duration::from_secs(1);
/// After a pause of the process, it usually takes this long to read what has waited in its sockets.
const BACKLOG_TIME: Duration = Duration::from_millis(250);
/// A busy node takes longer. For this time it asks the kernel for the age of its input, which costs a system call.
const BACKLOG_TIME_MAX: Duration = Duration::from_secs(60);
/// The value of a deadline that never comes.
const NEVER: u64 = u64::MAX;

/// A time on the clock of [`Outages`], in nanoseconds. Every batch looks at these, so they are plain numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

impl Moment {
    /// The time from `earlier` to this moment.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// The moment that lies `time` before this one.
    #[inline]
    #[must_use]
    pub fn earlier_by(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(time.as_nanos() as u64))
    }
}

/// Something that happens again and again, and the last long gap between two of its times.
///
/// It has times and no flags, so that a process that was paused knows it before any of its timers has fired.
#[derive(Debug)]
struct Recurring {
    last: AtomicU64,
    gap_began: AtomicU64,
    gap_ended: AtomicU64,
}

impl Recurring {
    fn new() -> Self {
        Self { last: NEVER.into(), gap_began: 0.into(), gap_ended: 0.into() }
    }

    /// Notes that it has happened at `at`, which this node learns only `now`.
    fn note(&self, at: Moment, now: Moment) {
        let last = Moment(self.last.load(Acquire));
        if last.0 != NEVER && at.0 <= last.0 {
            return;
        }
        if at.0 != NEVER && now.since(last) > GAP_MIN {
            self.gap_began.store(last.0, Release);
            self.gap_ended.store(now.0, Release);
        }
        self.last.store(at.0, Release);
    }

    /// When the gap began that lasts `now`, or else the one that has ended after `since`, and when it has ended.
    #[inline]
    fn gap(&self, since: Moment, now: Moment) -> Option<(Moment, Moment)> {
        let last = Moment(self.last.load(Acquire));
        if now.since(last) > GAP_MIN {
            return Some((last, now));
        }
        let ended = Moment(self.gap_ended.load(Acquire));
        (ended.0 > since.0).then(|| (Moment(self.gap_began.load(Acquire)), ended))
    }
}

/// The outages of one node.
#[derive(Debug)]
pub struct Outages {
    started: Instant,
    ticks: Recurring,
    service: Recurring,
    connected_until: AtomicU64,
    isolated_until: AtomicU64,
    isolation: Notify,
}

impl Outages {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            ticks: Recurring::new(),
            service: Recurring::new(),
            connected_until: NEVER.into(),
            isolated_until: AtomicU64::default(),
            isolation: Notify::new(),
        }
    }

    fn moment_of(&self, at: Instant) -> Moment {
        Moment((at - self.started).as_nanos() as u64)
    }

    /// The present time.
    #[must_use]
    pub fn now(&self) -> Moment {
        self.moment_of(Instant::now())
    }

    /// Notes that the process runs.
    pub(crate) fn note_tick(&self) {
        let now = self.now();
        self.ticks.note(now, now);
    }

    /// Notes a time at which this node could serve. `None` means that it holds no command back, as outside a cluster.
    pub(crate) fn note_service(&self, at: Option<Instant>) {
        self.service.note(at.map_or(Moment(NEVER), |at| self.moment_of(at)), self.now());
    }

    /// Says from when on this node is isolated, unless this is called again before. `None` means never.
    pub(crate) fn note_connected_until(&self, until: Option<Instant>) {
        if self.is_isolated() {
            self.isolated_until.store(self.now().0 + 1, Release);
            self.isolation.notify_waiters();
        }
        self.connected_until.store(until.map_or(NEVER, |until| self.moment_of(until).0), Release);
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.now().0 > self.connected_until.load(Acquire)
    }

    /// Whether this node was isolated at any time from `since` to `now`.
    #[inline]
    #[must_use]
    pub fn was_isolated(&self, since: Moment, now: Moment) -> bool {
        now.0 > self.connected_until.load(Acquire) || self.isolated_until.load(Acquire) > since.0
    }

    /// Whether this node was isolated at any time in the last `time`.
    #[must_use]
    pub fn was_isolated_within(&self, time: Duration) -> bool {
        let now = self.now();
        self.was_isolated(now.earlier_by(time), now)
    }

    /// When a command that is read `now` has arrived, as far as a pause has delayed the reading.
    #[inline]
    #[must_use]
    pub fn arrival(&self, now: Moment, input_age: impl FnOnce() -> Option<Duration>) -> Moment {
        match self.ticks.gap(now.earlier_by(BACKLOG_TIME_MAX), now) {
            None => now,
            // The rest of a long pipeline arrives only now, so its age says nothing.
            Some((began, ended)) if now.since(ended) < BACKLOG_TIME => began,
            Some(_) => now.earlier_by(input_age().unwrap_or_default()),
        }
    }

    /// For how long an outage has held a command that `arrived`. One that had ended by the time `checked` does not count.
    #[inline]
    #[must_use]
    pub fn held(&self, arrived: Moment, checked: Moment, now: Moment) -> Duration {
        let overlap =
            |(began, ended): (Moment, Moment)| ended.since(began).min(ended.since(arrived));
        self.service.gap(checked, now).map_or(Duration::ZERO, overlap)
    }

    /// Waits until this node is isolated.
    pub async fn isolation(&self) {
        self.isolation.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment(ms * 1_000_000)
    }

    /// A node that has run and served ten times a second, except within these gaps.
    fn after(until_ms: u64, gaps: &[std::ops::Range<u64>]) -> Outages {
        let outages = Outages::new();
        for ms in (0..=until_ms).step_by(100).filter(|ms| !gaps.iter().any(|of| of.contains(ms))) {
            outages.ticks.note(at(ms), at(ms));
            outages.service.note(at(ms), at(ms));
        }
        outages
    }

    #[test]
    fn a_command_is_held_for_the_part_of_one_outage_in_which_it_has_waited() {
        let held_ms = |outages: &Outages, arrived, checked, now| {
            outages.held(at(arrived), at(checked), at(now)).as_millis()
        };
        let elections = after(20_000, &[1_100..1_900, 5_100..5_900, 9_100..9_900]);
        assert_eq!(held_ms(&elections, 0, 0, 20_000), 0);
        let lasting = after(1_000, &[]);
        assert_eq!(held_ms(&lasting, 0, 0, 4_000), 3_000);
        assert_eq!(held_ms(&lasting, 3_500, 3_500, 4_000), 500);
        let over = after(9_000, &[1_100..4_000, 6_100..6_500]);
        assert_eq!(held_ms(&over, 0, 3_900, 9_000), 3_000);
        assert_eq!(held_ms(&over, 3_000, 3_900, 9_000), 1_000);
        assert_eq!(held_ms(&over, 0, 4_100, 9_000), 0, "its client has outlasted the outage");
    }

    #[test]
    fn what_is_read_right_after_a_pause_may_have_arrived_at_its_beginning() {
        let arrival_ms =
            |outages: Outages, now| outages.arrival(at(now), || None).since(at(0)).as_millis();
        let pause = 1_100..4_000;
        assert_eq!(arrival_ms(after(1_000, &[]), 1_050), 1_050);
        assert_eq!(arrival_ms(after(1_000, &[]), 4_000), 1_000);
        assert_eq!(arrival_ms(after(4_200, std::slice::from_ref(&pause)), 4_200), 1_000);
        assert_eq!(arrival_ms(after(4_300, std::slice::from_ref(&pause)), 4_300), 4_300);
    }

    #[test]
    fn a_pause_has_held_what_a_busy_node_reads_late_but_nothing_new() {
        let outages = after(15_000, std::slice::from_ref(&(1_100..14_000)));
        let held_ms = |age_ms| {
            let arrived = outages.arrival(at(15_000), || Some(Duration::from_millis(age_ms)));
            outages.held(arrived, arrived, at(15_000)).as_millis()
        };
        assert_eq!([13_000, 1_500, 900].map(held_ms), [12_000, 500, 0]);
    }
}
