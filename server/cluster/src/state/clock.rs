//! The cluster's clock, by which keys and locks expire.
//!
//! The leader of a group stamps each entry with it. Every other replica follows it by its own
//! monotonic clock, from the stamps and from the readings in the leader's pulses ([`Clock`]). The
//! clock of group 0 slews toward the wall time of a majority, and the other groups toward that of
//! group 0 (`crate::clock`).
//!
//! Invariant: a replica's clock is never ahead of that of the latest leader that it knows of. So an
//! election can lengthen a TTL by the time that a message takes, and never shortens one.

use std::sync::Arc;

use holdfast_engine::time::ClockMillis;
use holdfast_raft::peers::vitals::Reading;
use holdfast_raft::types::LeaderId;
use parking_lot::{Mutex, MutexGuard};

use super::role::{CurrentRole, Role};

/// A leader's clock slews by at most 1/2000, that is 500 ppm, as NTP does.
pub(crate) const SLEW_PARTS: i64 = 2_000;
/// A greater lag comes from wrong wall clocks, not from elections, and slewing would take hours. An
/// outage does not keep it.
const LAG_MAX_MS: u16 = 5_000;

/// A reading sets a follower back by at most 1/3 of the leader's time since the one before. That
/// corrects a monotonic clock that runs too fast, and a reading that was delayed does little harm.
const SET_BACK_PARTS: i64 = 3;

/// A clock that is set back by more than this needs a second opinion before TIME tells it.
const DOUBTED_FROM_US: i64 = 1_000_000;

#[derive(Debug, Default)]
struct State {
    /// The time at `read_us` of the monotonic clock; 0 until there is one.
    unix_us: i64,
    read_us: u64,
    /// Whose clock this is, or follows.
    leader: Option<LeaderId>,
    /// The last reading of that leader. Without one, the time is only known from entries, which may
    /// be old.
    heard_us: Option<i64>,
    /// Whether it has had a reading of any leader since this process began.
    has_run: bool,
    /// Whether a message has set the time far back. It may have waited while this process was paused.
    is_doubted: bool,

    /// The time to slew toward, less the monotonic clock.
    aim_us: Option<i64>,
    /// Wall time, less the monotonic clock.
    wall_us: Option<i64>,
}

impl State {
    /// Whether this replica is the leader whose clock this is.
    fn is_own(&self, role: &CurrentRole) -> bool {
        self.leader.and_then(|leader| role.of(leader)) == Some(Role::Leading)
    }

    fn advance(&mut self, monotonic_us: u64, role: &CurrentRole) {
        let elapsed_us = monotonic_us.saturating_sub(self.read_us) as i64;
        if self.unix_us != 0 {
            // A damaged backup can name any time.
            self.unix_us = self.unix_us.saturating_add(elapsed_us);
        }
        let before_us = self.read_us;
        self.read_us = self.read_us.max(monotonic_us);
        if let Some(aim_us) = self.aim_us.filter(|_| self.is_own(role)) {
            // Not from `elapsed_us`, which is often too short to yield a whole microsecond.
            let most_us = self.read_us as i64 / SLEW_PARTS - before_us as i64 / SLEW_PARTS;
            let behind_us = aim_us.saturating_add(self.read_us as i64) - self.unix_us;
            self.unix_us += behind_us.clamp(-most_us, most_us);
        }
    }

    fn follow(&mut self, leader: LeaderId, unix_us: i64) {
        let is_doubted = self.is_doubted || self.unix_us.saturating_sub(unix_us) > DOUBTED_FROM_US;
        let has_run = self.has_run || self.heard_us.is_some();
        let (read_us, wall_us) = (self.read_us, self.wall_us);
        *self = Self { unix_us, read_us, wall_us, leader: Some(leader), ..Self::default() };
        (self.is_doubted, self.has_run) = (is_doubted, has_run);
    }
}

/// One replica's copy of the cluster's clock.
#[derive(Debug, Default)]
pub struct Clock {
    state: Mutex<State>,
    role: Arc<CurrentRole>,
}

impl Clock {
    pub(crate) fn new(role: Arc<CurrentRole>) -> Self {
        Self { state: Mutex::default(), role }
    }

    fn at(&self, monotonic_us: u64) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        state.advance(monotonic_us, &self.role);
        state
    }

    /// The time; `None` in a cluster that has none yet.
    #[must_use]
    pub fn now(&self, monotonic_us: u64) -> Option<ClockMillis> {
        self.now_us(monotonic_us).map(|unix_us| ClockMillis(unix_us / 1000))
    }

    /// As [`Clock::now`], in microseconds.
    pub(crate) fn now_us(&self, monotonic_us: u64) -> Option<i64> {
        let unix_us = self.at(monotonic_us).unix_us;
        (unix_us != 0).then_some(unix_us)
    }

    /// The time, if this clock has been running with a leader's. After a restart it is `None` until
    /// another member has told the time.
    pub(crate) fn reading(&self, monotonic_us: u64) -> Option<Reading> {
        let state = self.at(monotonic_us);
        state.heard_us.and(state.leader).map(|leader| Reading { leader, unix_us: state.unix_us })
    }

    /// Whether there is a reading, and no reason to think it old.
    pub(crate) fn is_current(&self, monotonic_us: u64) -> bool {
        let state = self.at(monotonic_us);
        state.heard_us.is_some() && !state.is_doubted
    }

    /// Whether this clock has run with an earlier leader's, and was not set far back since. A leader that dies
    /// before its first pulse leaves such clocks: they have no reading, but there was no outage.
    pub(crate) fn has_kept_time(&self, monotonic_us: u64) -> bool {
        let state = self.at(monotonic_us);
        state.has_run && !state.is_doubted
    }

    /// Notes the log's time after an entry of `leader`.
    pub(crate) fn note_entry(&self, leader: LeaderId, now: ClockMillis, monotonic_us: u64) {
        let (mut state, unix_us) = (self.at(monotonic_us), now.0.saturating_mul(1000));
        if Some(leader) > state.leader || Some(leader) == state.leader && state.heard_us.is_none() {
            state.follow(leader, unix_us);
        } else {
            state.unix_us = state.unix_us.max(unix_us);
        }
    }

    /// Notes a reading that comes from its leader.
    pub(crate) fn note_reading(&self, reading: Reading, monotonic_us: u64) {
        let mut state = self.at(monotonic_us);
        match state.heard_us {
            _ if Some(reading.leader) < state.leader => return,
            Some(heard_us) if Some(reading.leader) == state.leader => {
                let passed_us = reading.unix_us.saturating_sub(heard_us).max(0);
                state.unix_us = reading.unix_us.max(state.unix_us - passed_us / SET_BACK_PARTS);
            }
            _ => state.follow(reading.leader, reading.unix_us),
        }
        state.heard_us = Some(reading.unix_us);
    }

    /// Notes the reading of another follower, which may know more, but cannot correct this one.
    pub(crate) fn note_hearsay(&self, reading: Reading, monotonic_us: u64) {
        let mut state = self.at(monotonic_us);
        if Some(reading.leader) > state.leader {
            state.follow(reading.leader, reading.unix_us);
        }
        if Some(reading.leader) == state.leader && !state.is_own(&self.role) {
            state.unix_us = state.unix_us.max(reading.unix_us);
            state.heard_us.get_or_insert(reading.unix_us);
            state.is_doubted = false;
        }
    }

    /// Makes this the clock of a new leader, and sets it forward to `least`.
    pub(crate) fn take_over(&self, leader: LeaderId, least: ClockMillis, monotonic_us: u64) {
        let mut state = self.at(monotonic_us);
        if Some(leader) < state.leader {
            return;
        }
        let unix_us = state.unix_us.max(least.0.saturating_mul(1000));
        state.follow(leader, unix_us);
        (state.heard_us, state.is_doubted) = (Some(unix_us), false);
        self.role.advance(leader.term, Role::Leading);
    }

    /// Lets a leader's clock slew toward one that shows `unix_us` now.
    pub(crate) fn aim_at(&self, unix_us: Option<i64>, monotonic_us: u64) {
        self.at(monotonic_us).aim_us = unix_us.map(|unix_us| unix_us - monotonic_us as i64);
    }

    /// Notes the wall time by which [`Clock::lag_ms`] measures.
    pub(crate) fn note_wall(&self, unix_us: Option<i64>, monotonic_us: u64) {
        self.at(monotonic_us).wall_us = unix_us.map(|unix_us| unix_us - monotonic_us as i64);
    }

    /// How far a leader's clock is behind wall time, and must stay behind it after an outage.
    pub(crate) fn lag_ms(&self, monotonic_us: u64) -> Option<u16> {
        let state = self.at(monotonic_us);
        let wall_us = state
            .wall_us
            .filter(|_| state.is_own(&self.role))?
            .saturating_add(state.read_us as i64);
        // Rounded up, also because wall clocks are read in whole milliseconds.
        let lag_ms = wall_us.saturating_sub(state.unix_us).div_euclid(1000) + 2;
        Some(u16::try_from(lag_ms).ok().filter(|lag_ms| *lag_ms <= LAG_MAX_MS).unwrap_or(0))
    }

    /// The time, if this replica leads and may use it for commands.
    pub(crate) fn stamp(&self, monotonic_us: u64) -> Option<ClockMillis> {
        let state = self.at(monotonic_us);
        state.is_own(&self.role).then(|| ClockMillis(state.unix_us / 1000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    fn leader(term: u64) -> LeaderId {
        LeaderId { term, node_id: 1 }
    }

    fn reading(term: u64, unix_s: i64) -> Reading {
        Reading { leader: leader(term), unix_us: unix_s * 1_000_000 }
    }

    fn seconds(clock: &Clock, at_s: u64) -> f64 {
        clock.now(at_s * SECOND_US).expect("a time").0 as f64 / 1000.0
    }

    #[test]
    fn a_follower_is_never_ahead_of_the_latest_leader() {
        let clock = Clock::default();
        clock.note_reading(reading(1, 100), 0);
        assert_eq!(seconds(&clock, 6), 106.0);
        // The next leader has lost time. Its first entry says so, and older news change nothing.
        clock.note_entry(leader(2), ClockMillis(100_000), 6 * SECOND_US);
        clock.note_reading(reading(1, 106), 6 * SECOND_US);
        clock.note_hearsay(reading(1, 106), 6 * SECOND_US);
        assert_eq!(seconds(&clock, 6), 100.0);
    }

    #[test]
    fn a_leader_that_has_sent_only_entries_is_no_outage() {
        let clock = Clock::default();
        clock.note_entry(leader(1), ClockMillis(100_000), 0);
        assert!(!clock.has_kept_time(0));
        clock.note_reading(reading(1, 100), 0);
        clock.note_entry(leader(2), ClockMillis(105_400), 6 * SECOND_US);
        assert!(clock.reading(0).is_none() && clock.has_kept_time(0));
        clock.note_entry(leader(3), ClockMillis(110_000), 3600 * SECOND_US);
        assert!(!clock.has_kept_time(0));
    }

    #[test]
    fn old_entries_do_not_tell_the_time_and_do_not_set_it_back() {
        let clock = Clock::default();
        clock.note_entry(leader(1), ClockMillis(60_000), 0);
        assert_eq!(clock.reading(0), None);
        clock.note_hearsay(reading(1, 100), 0);
        clock.note_entry(leader(1), ClockMillis(61_000), 0);
        assert_eq!(clock.reading(0), Some(reading(1, 100)));
    }

    #[test]
    fn the_greatest_time_does_not_overflow() {
        let clock = Clock::default();
        clock.note_entry(leader(1), ClockMillis(i64::MAX), 0);
        assert_eq!(clock.now(SECOND_US), Some(ClockMillis(i64::MAX / 1000)));
    }

    #[test]
    fn a_fast_follower_is_corrected_and_a_late_reading_does_little_harm() {
        let clock = Clock::default();
        for second in 0..100 {
            clock.note_reading(reading(1, 100 + second as i64), second * SECOND_US * 11 / 10);
        }
        assert_eq!(clock.now(99 * SECOND_US * 11 / 10), Some(ClockMillis(199_000)));
        clock.note_reading(reading(1, 200), 99 * SECOND_US * 11 / 10 + 10 * SECOND_US);
        assert_eq!(clock.now(0), Some(ClockMillis(208_666)));
    }

    #[test]
    fn a_leader_slews_by_500_ppm_however_often_it_reads() {
        for (aim_s, wanted) in [(3600, 110.005), (0, 109.995), (100, 110.0)] {
            let clock = Clock::default();
            clock.role.elect(leader(1));
            clock.take_over(leader(1), ClockMillis(100_000), 0);
            clock.aim_at(Some(aim_s * 1_000_000), 0);
            (0..10 * SECOND_US).step_by(500).for_each(|at_us| _ = clock.now(at_us));
            assert_eq!(seconds(&clock, 10), wanted);
        }
    }

    #[test]
    fn pulses_that_waited_through_a_pause_need_a_second_opinion() {
        let (clock, resumed_us) = (Clock::default(), 15 * SECOND_US);
        clock.note_reading(reading(1, 100), 0);
        assert!(clock.is_current(0));
        for old in [101, 102] {
            clock.note_reading(reading(2, old), resumed_us);
            assert!(!clock.is_current(resumed_us));
        }
        clock.note_hearsay(reading(2, 115), resumed_us);
        assert!(clock.is_current(resumed_us));
        assert_eq!(clock.reading(resumed_us), Some(reading(2, 115)));
    }
}
