//! Whether one of several groups rests, and when its leader was last in a pulse. See
//! `groups::pulse`. A cluster of one group never rests.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::types::NodeId;

/// A group rests once nothing was asked of it for this long.
const BUSY_FOR: Duration = Duration::from_secs(3);

/// The time between two heartbeats of a group that rests.
pub(crate) const RESTING_HEARTBEAT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
struct State {
    used: Option<Instant>,
    /// The leader with its term, and when its last pulse has named the group.
    pulse: Option<((u64, NodeId), Instant)>,
    /// The term in which this node has begun to hand over its leadership.
    handed_over: Option<u64>,
}

/// The state of one replica.
#[derive(Debug, Default)]
pub(crate) struct Rest(Mutex<State>);

impl Rest {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that the leader has work.
    pub(crate) fn note_use(&self) {
        self.state().used = Some(Instant::now());
    }

    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        self.state().used.is_some_and(|at| now - at < BUSY_FOR)
    }

    /// Notes that the leader of `term` gives up. If its successor fails, there must be an election.
    pub(crate) fn note_hand_over(&self, term: u64) {
        self.state().handed_over = Some(term);
    }

    pub(crate) fn has_handed_over(&self, term: u64) -> bool {
        self.state().handed_over == Some(term)
    }

    /// Notes that a node says that it leads in a term.
    pub(crate) fn note_pulse(&self, leader: (u64, NodeId), now: Instant) {
        let mut state = self.state();
        state.pulse = state.pulse.max(Some((leader, now)));
    }

    /// When this leader last said so.
    pub(crate) fn pulse_of(&self, leader: (u64, NodeId)) -> Option<Instant> {
        self.state().pulse.filter(|(of, _)| *of == leader).map(|(_, at)| at)
    }
}
