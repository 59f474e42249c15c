//! How long a member waits, and what its heartbeats say about its majority.
//!
//! Each time is the operator's `raft-election-timeout`, plus the round trips and syncs that the awaited
//! answer needs, as the probes measure them.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_raft::extra_time;
use holdfast_raft::peers::pulses::RESTING_HEARTBEAT;
use holdfast_raft::types::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, RaftMetrics, ServerState};
use tokio::time::{Instant, Interval, MissedTickBehavior};

use super::hand_over::STALLED_AFTER;
use crate::entry::config::TypeConfig;
use crate::replica::node::{RaftNode, Running};

/// Heartbeats and pulses are sent at least this often, whatever the setting. So a leader whose
/// setting was raised first is not replaced by the others.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_millis(50);
/// A round trip counts for at most this many election timeouts. A longer one is a node that hangs.
const ROUND_TRIP_TIMEOUTS_MAX: u32 = 4;
/// A sync counts for at most this long. A longer one is a disk that stalls.
const SYNC_MAX: Duration = Duration::from_secs(1);
/// A new connection and its first answer take this many round trips, with TLS.
const CONNECT_ROUND_TRIPS: u32 = 5;
/// A leader that hears nothing from a majority for this many election timeouts accepts no more
/// proposals.
const QUORUM_LOST_AFTER: u32 = 4;
/// Upper limit of that time, unless a single election timeout is longer.
const QUORUM_LOST_MAX: Duration = Duration::from_millis(1500);
/// A member that has been silent for this long counts as lost. Elections take less time.
const LOST_AFTER: Duration = Duration::from_millis(1500);
/// What a member may take to answer a request that needs no disk, besides the round trips.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Once a majority has been out of reach for all of `raft-wait-timeout`, further clients wait for this
/// part of it. They would only pile up otherwise.
const OUTAGE_WAIT_PARTS: u32 = 10;

impl Running {
    /// The age of the last message of this leader that a majority has answered.
    pub(crate) fn majority_silent_for(&self, seen: &RaftMetrics<TypeConfig>) -> Duration {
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

    pub(crate) fn election_timeout(&self) -> Duration {
        self.surroundings.election_timeout()
    }

    pub(crate) fn heartbeat_interval(&self) -> Duration {
        (self.election_timeout() / 3).min(HEARTBEAT_INTERVAL_MAX)
    }

    pub(crate) fn round_trip_to(&self, id: NodeId) -> Duration {
        self.reach.round_trip(id).min(self.election_timeout() * ROUND_TRIP_TIMEOUTS_MAX)
    }

    /// A node that has answered no probe for this long says nothing about the timers.
    fn measured_for(&self) -> Duration {
        LOST_AFTER.max(2 * self.election_timeout() * ROUND_TRIP_TIMEOUTS_MAX)
    }

    /// The longest round trip to a node that answers.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        let round_trip_max = self.election_timeout() * ROUND_TRIP_TIMEOUTS_MAX;
        self.reach.longest_round_trip(self.measured_for()).min(round_trip_max)
    }

    /// How long the winner of an election may take until its first pulse or heartbeat is answered: it
    /// connects, and both sides sync its vote twice. Syncs of other groups may come between.
    ///
    /// Only the fastest majority and the last candidate count. Otherwise one stalled disk would make
    /// every failed election last seconds.
    pub(crate) fn term_start_time(&self) -> Duration {
        let Some(running) = self.running() else { return Duration::ZERO };
        let own = self.home().running().map(|home| home.log.activity().sync_time());
        let time = |round_trip: Duration, sync: Duration| {
            CONNECT_ROUND_TRIPS * round_trip + 5 * sync.max(own.unwrap_or_default()).min(SYNC_MAX)
        };
        let (voters, candidate) = (running.voter_ids(), running.voted_for().node_id);
        let sync_of = |id: NodeId| {
            let sync_us = self.reach.vitals(id, |of| (!of.is_in_doubt).then_some(of.sync_us));
            // Protocol 1 tells no vitals.
            let sync = Duration::from_micros(sync_us.unwrap_or(Some(0))?);
            self.reach.answers(id, self.measured_for()).then_some(sync)
        };
        let others = voters.iter().filter(|id| **id != running.id);
        let mut others: Vec<_> = others
            .filter_map(|id| {
                sync_of(*id).map(|sync| (time(self.round_trip_to(*id), sync), sync, *id))
            })
            .collect();
        others.sort_unstable();
        let (needed, has_majority) = (voters.len() / 2, others.len() >= voters.len() / 2);
        let counts = |nth: usize, sync: Duration, id: NodeId| match sync < STALLED_AFTER {
            true => nth < needed || id == candidate,
            false => nth < needed && has_majority,
        };
        let counted = others.into_iter().enumerate().filter(|(nth, of)| counts(*nth, of.1, of.2));
        counted.map(|(_, of)| of.0).fold(time(Duration::ZERO, Duration::ZERO), Duration::max)
    }

    /// Maximum time for a member's answer that needs no disk, including a new connection.
    pub(crate) fn answer_timeout(&self) -> Duration {
        ANSWER_TIMEOUT + CONNECT_ROUND_TRIPS * self.longest_round_trip()
    }

    /// A member that has been silent for this long counts as lost.
    #[must_use]
    pub fn lost_after(&self) -> Duration {
        LOST_AFTER.max(self.election_timeout()) + 2 * self.longest_round_trip()
    }

    /// `raft-wait-timeout`: how long a client's command may wait for the cluster.
    pub(crate) fn wait_timeout(&self) -> Duration {
        self.surroundings.wait_timeout()
    }

    /// How much longer a request of `len` bytes may take. It may have to wait behind a large one that
    /// this node has sent before.
    pub(crate) fn extra_wait(&self, len: usize) -> Duration {
        let now_us = self.started.elapsed().as_micros() as u64;
        let own_us = now_us + extra_time(len).as_micros() as u64;
        Duration::from_micros(self.sent_by_us.fetch_max(own_us, Relaxed).max(own_us) - now_us)
    }

    /// How long a command that has waited since `since` goes on waiting for a leader.
    pub(crate) fn wait_left(&self, since: Instant) -> Duration {
        let mut limit = self.wait_timeout();
        if self.majority_reached().is_some_and(|at| since.saturating_duration_since(at) > limit) {
            limit /= OUTAGE_WAIT_PARTS;
        }
        limit.saturating_sub(since.elapsed())
    }

    /// When a majority of this replica's voters last answered probes, or when the process started.
    fn majority_reached(&self) -> Option<Instant> {
        let (running, started) = (self.running()?, self.home().started);
        let answered = |id: NodeId| match id == running.id {
            true => Instant::now(),
            false => self.reach.answered(id).unwrap_or(started),
        };
        let mut all: Vec<Instant> = running.voter_ids().into_iter().map(answered).collect();
        all.sort_unstable();
        all.get(all.len().checked_sub(1)? / 2).copied()
    }

    /// When the leader that this replica knows has last named the group in a pulse.
    pub(crate) fn last_pulse(&self) -> Option<Instant> {
        let (leader, at) = self.pulses.last()?;
        (leader.term >= self.term()).then_some(at)
    }

    /// Checks whether a majority still answers. Without one, proposals would wait in vain.
    pub(crate) fn look_for_quorum(&self) {
        let Some(running) = self.running() else { return };
        let election = self.election_timeout();
        let resting = if self.group == 0 { Duration::ZERO } else { RESTING_HEARTBEAT };
        let patience = (election * QUORUM_LOST_AFTER).min(QUORUM_LOST_MAX).max(election) + resting;
        let lost = self.leads() && {
            let seen = running.metrics.borrow_watched();
            // No answer yet: count from the election, in which a majority voted for this node.
            let silent = running.majority_silent_for(&seen).min(self.led_for());
            let (state, committed) = (seen.state, seen.local_committed.map_or(0, |id| id.index));
            // `term_start_time` borrows the metrics too.
            drop(seen);
            // A member that is busy with a large entry answers later.
            let extra = || {
                extra_time(usize::try_from(running.log.len_after(committed)).unwrap_or(usize::MAX))
            };
            // Probes wait for no disk. Until it gives up, a leader that hears nothing keeps those
            // who hear it from voting.
            let is_cut_off = || {
                let limit = patience + CONNECT_ROUND_TRIPS * self.longest_round_trip() + extra();
                self.home().logs_records()
                    && self.majority_reached().is_some_and(|at| at.elapsed().min(silent) > limit)
            };
            state == ServerState::Leader
                && silent > patience
                && (is_cut_off() || silent > patience + self.term_start_time() + extra())
        };
        let (role, group) = (&self.applied.role, self.group);
        if lost && role.note_cut_off() {
            tracing::warn!("this node leads group {group}, but hears from no majority any more");
        } else if !lost && role.note_connected() && self.leads() {
            tracing::info!("a majority answers again in group {group}");
        }
    }
}
