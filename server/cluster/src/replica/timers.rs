//! The times that depend on a group's voters and on their disks.

use std::time::Duration;

use holdfast_raft::types::NodeId;
use tokio::time::Instant;

use super::Replica;
use crate::peers::timers::CONNECT_ROUND_TRIPS;

/// A disk stalls if a write to it has taken this long.
pub(crate) const STALLED_AFTER: Duration = Duration::from_millis(500);
/// A sync counts for at most this long. A longer one is a disk that stalls.
const SYNC_MAX: Duration = Duration::from_secs(1);
/// Once a majority has been out of reach for all of `raft-wait-timeout`, further clients wait for this
/// part of it. They would only pile up otherwise.
const OUTAGE_WAIT_PARTS: u32 = 10;

impl Replica {
    /// Whether a write to the log takes much longer than a sync should.
    pub(crate) fn has_stalled_disk(&self) -> bool {
        self.running().is_some_and(|of| of.log.activity().stalled_for() > STALLED_AFTER)
    }

    /// Whether it will not apply the next entries soon, so that clients should not wait for them.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.applied.is_loading() || self.has_stalled_disk()
    }

    /// How long the winner of an election may take until its first pulse or heartbeat is answered: it
    /// connects, and both sides sync its vote twice. Syncs of other groups may come between.
    ///
    /// Only the fastest majority and the last candidate count. Otherwise one stalled disk would make
    /// every failed election last seconds.
    pub(crate) fn term_start_time(&self) -> Duration {
        let Some(running) = self.running() else { return Duration::ZERO };
        let own = running.log.activity().sync_time();
        let time = |round_trip: Duration, sync: Duration| {
            CONNECT_ROUND_TRIPS * round_trip + 5 * sync.max(own).min(SYNC_MAX)
        };
        let (voters, candidate) = (running.voter_ids(), running.voted_for().node_id);
        let sync_of = |id: NodeId| {
            let sync_us =
                self.peers.reach().vitals(id, |of| (!of.is_in_doubt).then_some(of.sync_us));
            let sync = Duration::from_micros(sync_us??);
            self.peers.reach().answers(id, self.peers.measured_for()).then_some(sync)
        };
        let others = voters.iter().filter(|id| **id != running.id);
        let mut others: Vec<_> = others
            .filter_map(|id| {
                sync_of(*id).map(|sync| (time(self.peers.round_trip_to(*id), sync), sync, *id))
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

    /// How long a command that has waited since `since` goes on waiting for a leader.
    pub(crate) fn wait_left(&self, since: Instant) -> Duration {
        let mut limit = self.peers.wait_timeout();
        if self.majority_reached().is_some_and(|at| since.saturating_duration_since(at) > limit) {
            limit /= OUTAGE_WAIT_PARTS;
        }
        self.peers.postponed(since + limit).saturating_duration_since(Instant::now())
    }

    /// When a majority of this replica's voters last answered probes, or when the process started.
    pub(crate) fn majority_reached(&self) -> Option<Instant> {
        let (running, started) = (self.running()?, self.peers.started());
        let answered = |id: NodeId| match id == running.id {
            true => Instant::now(),
            false => self.peers.reach().answered(id).unwrap_or(started),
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
}
