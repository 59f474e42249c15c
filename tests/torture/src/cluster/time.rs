//! How far the cluster's clock may be from wall time.
//!
//! Each election may cost it a message delay, and it drifts with its leader's clock. Under constant
//! faults that adds up faster than it slews, so the limit grows by what the faults explain.

use std::ops::Range;
use std::time::Duration;

use crate::conditions::Conditions;
use crate::history::Held;

/// The offset that needs no explanation: a second, and room for messages that a fault has held up.
const OFFSET_MAX: Duration = Duration::from_secs(3);
/// What a message waits for the processors, which all nodes share.
const SCHEDULING_DELAY: Duration = Duration::from_millis(50);
/// The most that faults excuse beyond the greatest offset so far. A jump thus fails late in a run too.
const UNUSED_MAX: Duration = Duration::from_secs(1);
/// After an outage, a clock that lagged by over 5 s steps to wall time. Readings are less exact.
const STEPPED_LAG: Duration = Duration::from_millis(4_500);

/// The offset in one direction.
#[derive(Default)]
struct Offset {
    greatest: Duration,
    excused: Duration,
}

impl Offset {
    fn excuse(&mut self, more: Duration) {
        self.excused = (self.excused + more).min(self.greatest + UNUSED_MAX);
    }

    fn admits(&mut self, offset: Duration) -> bool {
        self.greatest = self.greatest.max(offset);
        offset <= OFFSET_MAX + self.excused
    }
}

/// A part of a run in which the faults have not changed.
pub(super) struct Period<'a> {
    /// Since the run began.
    pub(super) end: Duration,
    pub(super) conditions: &'a Conditions,
    /// The latest term that a node has reported at its end.
    pub(super) term: u64,
    pub(super) has_outage: bool,
}

#[derive(Default)]
pub(super) struct TimeJudge {
    behind: Offset,
    ahead: Offset,
    term: u64,
    period_start: Duration,
    /// The outages after which a key may expire early, in nanoseconds since the run began.
    inexact_outages: Vec<Range<u64>>,
}

impl TimeJudge {
    pub(super) fn note_period(&mut self, period: &Period<'_>) {
        let start = std::mem::replace(&mut self.period_start, period.end);
        let elections = period.term.saturating_sub(self.term);
        self.term += elections;
        let rates =
            period.conditions.nodes.iter().flat_map(|node| [node.monotonic_ppm, node.wall_ppm]);
        let ppm = rates.map(i64::unsigned_abs).max().unwrap_or(0);
        let drift = (period.end - start) * ppm as u32 / 1_000_000;
        let delay = SCHEDULING_DELAY + period.conditions.step_time();
        self.ahead.excuse(drift);
        self.behind.excuse(drift + delay * elections as u32);
        if period.has_outage && (ppm > 0 || self.behind.greatest > STEPPED_LAG) {
            self.inexact_outages.push(start.as_nanos() as u64..period.end.as_nanos() as u64);
        }
    }

    /// Whether TIME may have returned `time` between these two wall times.
    pub(super) fn admits(&mut self, time: Duration, wall: Range<Duration>) -> bool {
        self.behind.admits(wall.start.saturating_sub(time))
            && self.ahead.admits(time.saturating_sub(wall.end))
    }

    pub(super) fn greatest_offset(&self) -> Duration {
        self.behind.greatest.max(self.ahead.greatest)
    }

    /// Whether a step of the clock may have shortened this TTL of a key. It never shortens a native lock.
    pub(super) fn may_shorten(&self, held: &Held) -> bool {
        self.inexact_outages
            .iter()
            .any(|outage| held.called < outage.end && outage.start < held.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn admits(judge: &mut TimeJudge, ahead_ms: i64) -> bool {
        let wall = Duration::from_millis(1 << 40);
        judge.admits(Duration::from_millis(((1 << 40) + ahead_ms) as u64), wall..wall)
    }

    /// Plays 1,000 periods of 5 s, in each of which the clock gains `gain_ms`. `None` if the judge objects.
    fn play(conditions: &Conditions, elections: u64, gain_ms: i64) -> Option<TimeJudge> {
        let mut judge = TimeJudge::default();
        let is_admitted = (1..=1000).all(|count| {
            let term = u64::from(count) * elections;
            judge.note_period(&Period {
                end: 5 * SECOND * count,
                conditions,
                term,
                has_outage: false,
            });
            admits(&mut judge, i64::from(count) * gain_ms)
        });
        is_admitted.then_some(judge)
    }

    #[test]
    fn an_election_excuses_the_loss_of_a_message_delay_and_no_more() {
        let healthy = Conditions::healthy(3);
        assert!(play(&healthy, 1, -20).is_some());
        assert!(play(&healthy, 1, -100).is_none());
        assert!(play(&healthy, 1, 20).is_none(), "no election sets the clock forward");
        assert!(play(&healthy, 0, -20).is_none());
    }

    #[test]
    fn a_drifting_clock_excuses_its_drift_and_no_more() {
        let mut drifting = Conditions::healthy(3);
        drifting.nodes[1].monotonic_ppm = 10_000;
        assert!(play(&drifting, 0, 50).is_some());
        assert!(play(&drifting, 0, 60).is_none());
    }

    #[test]
    fn a_jump_is_found_after_any_number_of_elections() {
        let judge = &mut play(&Conditions::healthy(3), 1, -20).expect("a correct clock");
        assert!(!admits(judge, -20_000 - 4_100));
        assert!(!admits(judge, 3_100));
    }

    #[test]
    fn only_an_outage_of_a_lagging_clock_excuses_an_early_expiry() {
        let conditions = &Conditions::healthy(3);
        let held = |called| Held { called, returned: called, until: called + 1 };
        for (lag_ms, has_outage, is_excused) in
            [(6_000, true, true), (6_000, false, false), (2_000, true, false)]
        {
            let mut judge = TimeJudge::default();
            admits(&mut judge, -lag_ms);
            judge.note_period(&Period { end: SECOND, conditions, term: 1, has_outage });
            assert_eq!(judge.may_shorten(&held(5)), is_excused);
            assert!(!judge.may_shorten(&held(2_000_000_000)));
        }
    }
}
