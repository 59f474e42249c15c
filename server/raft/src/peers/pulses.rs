//! What a replica has heard of leaders and candidates, and whether its group rests. A cluster of one
//! group never rests.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::types::LeaderId;

/// A group rests once nothing was asked of it for this long.
const BUSY_FOR: Duration = Duration::from_secs(3);

/// The time between two heartbeats of a group that rests.
pub const RESTING_HEARTBEAT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
struct State {
    used: Option<Instant>,
    /// The latest leader, and when its last pulse has named the group.
    pulse: Option<(LeaderId, Instant)>,
    /// When this replica last voted, and in how many elections since the last pulse.
    ballots: Option<(Instant, u32)>,
    /// The term in which this node has begun to hand over its leadership, and when.
    handed_over: Option<(u64, Instant)>,
}

/// The state of one replica.
#[derive(Debug, Default)]
pub struct Pulses {
    state: Mutex<State>,
    /// Notified by the first pulse of a leader.
    pub new_leader: Notify,
    /// Makes the node send its next pulses at once.
    pub due: Notify,
}

impl Pulses {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Notes that the leader has work.
    pub fn note_use(&self) {
        self.state().used = Some(Instant::now());
    }

    /// Whether the group was used too recently to rest.
    pub fn is_busy(&self, now: Instant) -> bool {
        self.state().used.is_some_and(|at| now - at < BUSY_FOR)
    }

    /// Notes that the leader of `term` gives up. If its successor fails, there must be an election.
    pub fn note_hand_over(&self, term: u64) {
        self.state().handed_over = Some((term, Instant::now()));
    }

    /// When the leader of `term` has given up, if it has.
    pub fn handed_over(&self, term: u64) -> Option<Instant> {
        self.state().handed_over.filter(|(of, _)| *of == term).map(|(_, at)| at)
    }

    /// Notes that a leader says that a majority follows it.
    pub fn note_pulse(&self, leader: LeaderId, now: Instant) {
        let mut state = self.state();
        let known = state.pulse.map(|(known, _)| known);
        if known <= Some(leader) {
            state.pulse = Some((leader, now));
        }
        if known < Some(leader) {
            state.ballots = None;
            self.new_leader.notify_one();
        }
    }

    /// The latest leader that has sent a pulse, and when it last did.
    pub fn last(&self) -> Option<(LeaderId, Instant)> {
        self.state().pulse
    }

    /// Notes that this replica has voted, for itself or for another one.
    pub fn note_ballot(&self) {
        let mut state = self.state();
        state.ballots = Some((Instant::now(), state.ballots.map_or(1, |(_, count)| count + 1)));
    }

    /// When this replica last voted, and how often since the latest leader's first pulse.
    pub fn ballots(&self) -> Option<(Instant, u32)> {
        self.state().ballots
    }
}
