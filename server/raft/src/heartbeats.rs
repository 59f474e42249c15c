//! The timers of a member, and what its heartbeats say about its majority.

use std::sync::PoisonError;
use std::sync::atomic::Ordering::Release;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, RaftMetrics, ReadPolicy, ServerState};
use tokio::time::{Instant, Interval, MissedTickBehavior};

use super::extra_time;
use super::node::{RaftNode, Running};
use super::rest::RESTING_HEARTBEAT;
use super::types::TypeConfig;

/// A leader that hears nothing from a majority for this many election timeouts accepts no more
/// proposals.
const QUORUM_LOST_AFTER: u64 = 4;
/// Upper limit of that time in ms, unless a single election timeout is longer.
const QUORUM_LOST_MS_MAX: u64 = 1500;

impl Running {
    /// The age of the last message of this leader that a majority has answered.
    pub(super) fn majority_silent_for(&self, seen: &RaftMetrics<TypeConfig>) -> Duration {
        let voters = seen.membership_config.membership().get_joint_config();
        if voters.iter().flatten().all(|id| *id == self.id) {
            return Duration::ZERO;
        }
        seen.last_quorum_acked.as_ref().map_or(Duration::MAX, |at| at.elapsed())
    }
}

impl RaftNode {
    /// A periodic timer. Those of all groups of a node fire together, so that it wakes up seldom.
    #[must_use]
    pub fn ticks(&self, period: Duration) -> Interval {
        let mut ticks = tokio::time::interval_at(self.home().started, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        ticks
    }

    pub(super) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.options.election_timeout_ms)
    }

    /// Maximum time that a client waits for a reachable leader before it gets an error. An election
    /// fits into it, unless the timeout is very long.
    pub(super) fn leader_patience(&self) -> Duration {
        (self.election_timeout() * 5 / 2).clamp(Duration::from_millis(1500), Duration::from_secs(5))
    }

    pub(super) fn heartbeat_interval(&self) -> Duration {
        Duration::from_millis((self.options.election_timeout_ms / 3).max(1))
    }

    /// When the leader that this replica knows has last named the group in a pulse.
    pub(super) fn last_pulse(&self) -> Option<Instant> {
        let known = self.leadership.read().unwrap_or_else(PoisonError::into_inner);
        self.rest.pulse_of((known.term, known.leader.as_ref()?.0))
    }

    /// Whether that was within the election timeout.
    pub(super) fn has_pulse(&self) -> bool {
        self.last_pulse().is_some_and(|at| at.elapsed() < self.election_timeout())
    }

    /// Waits for a round of heartbeats if the group has rested. openraft takes no entry unless a
    /// majority has answered within the election timeout.
    pub(super) async fn wake_group(&self) {
        let Some(running) = self.running().filter(|_| self.group != 0) else { return };
        let silent = running.majority_silent_for(&running.metrics.borrow_watched());
        if silent > 2 * self.heartbeat_interval() {
            // If this fails, the entry is refused.
            let round = Box::pin(running.raft.get_read_linearizer(ReadPolicy::ReadIndex));
            let _ = tokio::time::timeout(self.election_timeout(), round).await;
        }
    }

    /// Checks whether a majority still answers. Without one, proposals would wait in vain.
    pub(super) fn look_for_quorum(&self) {
        let Some(running) = self.running() else { return };
        let election_ms = self.options.election_timeout_ms;
        let patience_ms =
            (election_ms * QUORUM_LOST_AFTER).min(QUORUM_LOST_MS_MAX).max(election_ms);
        let resting = if self.group == 0 { Duration::ZERO } else { RESTING_HEARTBEAT };
        let patience = Duration::from_millis(patience_ms) + resting;
        let lost = self.leads() && {
            let seen = running.metrics.borrow_watched();
            let alone = seen.membership_config.membership().voter_ids().count() <= 1;
            let acked = seen.last_quorum_acked.as_ref().map(|at| at.elapsed());
            // No answer yet: count from the election, in which a majority voted for this node.
            let silent = acked.unwrap_or_else(|| self.led_for());
            // A member that is busy with a large entry answers later.
            let extra = || {
                let committed = seen.local_committed.map_or(0, |id| id.index);
                extra_time(usize::try_from(running.log.len_after(committed)).unwrap_or(usize::MAX))
            };
            seen.state == ServerState::Leader
                && !alone
                && silent > patience
                && silent > patience + extra()
        };
        if self.quorum.swap(!lost, Release) == lost {
            let group =
                if self.is_partial() { format!(" in group {}", self.group) } else { String::new() };
            match lost {
                true => {
                    tracing::warn!("this node leads{group}, but hears from no majority any more")
                }
                false => tracing::info!("a majority answers again{group}"),
            }
        }
    }
}
