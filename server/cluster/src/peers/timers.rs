//! How long a node waits for another: `raft-election-timeout`, plus the round trips that the probes measure.

use std::time::Duration;

use holdfast_raft::types::NodeId;
use tokio::time::{Instant, Interval, MissedTickBehavior, sleep_until};

use super::Peers;

/// Heartbeats and pulses are sent at least this often, whatever the setting. So a leader whose
/// setting was raised first is not replaced by the others.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_millis(50);
/// A round trip counts for at most this many election timeouts. A longer one is a node that hangs.
const ROUND_TRIP_TIMEOUTS_MAX: u32 = 4;
/// A new connection and its first answer take this many round trips, with TLS.
pub(crate) const CONNECT_ROUND_TRIPS: u32 = 5;
/// A member that has been silent for this long counts as lost. Elections take less time.
const LOST_AFTER: Duration = Duration::from_millis(1500);
/// What a member may take to answer a request that needs no disk, besides the round trips.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// The time between two probes of a node: at least this, and so much for each node of the cluster,
/// so that no node sends more than 100 in a second.
const PERIOD_MIN: Duration = Duration::from_millis(100);
const PERIOD_PER_NODE: Duration = Duration::from_millis(10);
/// After a link was silent for this long, TCP takes too long to send again what was lost.
pub(crate) const RENEW_AFTER: Duration = Duration::from_secs(1);

impl Peers {
    /// A periodic timer. Those of all groups of a node fire together, so that it wakes up seldom.
    #[must_use]
    pub fn ticks(&self, period: Duration) -> Interval {
        let mut ticks = tokio::time::interval_at(self.started, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        ticks
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        self.settings.election_timeout()
    }

    pub(crate) fn heartbeat_interval(&self) -> Duration {
        (self.election_timeout() / 3).min(HEARTBEAT_INTERVAL_MAX)
    }

    pub(crate) fn round_trip_to(&self, id: NodeId) -> Duration {
        self.reach.round_trip(id).min(self.election_timeout() * ROUND_TRIP_TIMEOUTS_MAX)
    }

    /// A node that has answered no probe for this long says nothing about the timers.
    pub(crate) fn measured_for(&self) -> Duration {
        LOST_AFTER.max(2 * self.election_timeout() * ROUND_TRIP_TIMEOUTS_MAX)
    }

    /// The longest round trip to a node that answers.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        let round_trip_max = self.election_timeout() * ROUND_TRIP_TIMEOUTS_MAX;
        self.reach.longest_round_trip(self.measured_for()).min(round_trip_max)
    }

    /// The round trip to the farthest member that answers, without any wait in a queue. `None` until it is known.
    pub(crate) fn greatest_distance(&self) -> Option<Duration> {
        self.reach.greatest_distance(self.measured_for())
    }

    /// Maximum time for a member's answer that needs no disk, including a new connection.
    pub(crate) fn answer_timeout(&self) -> Duration {
        ANSWER_TIMEOUT + CONNECT_ROUND_TRIPS * self.longest_round_trip()
    }

    /// A member that has been silent for this long counts as lost.
    pub(crate) fn lost_after(&self) -> Duration {
        LOST_AFTER.max(self.election_timeout()) + 2 * self.longest_round_trip()
    }

    /// A leader resigns once no majority has taken a byte of its entries for this long. A member that has only fallen
    /// silent counts as lost well before, and an append has had a second connection.
    pub(crate) fn resign_after(&self) -> Duration {
        2 * self.lost_after()
    }

    /// A member that has taken no byte of its entries for this long is not ready. If the fault is the leader's, that has
    /// resigned well before, so its followers keep their clients.
    pub(crate) fn stuck_after(&self) -> Duration {
        2 * self.resign_after()
    }

    /// `raft-wait-timeout`: how long a client's command may wait for the cluster.
    pub(crate) fn wait_timeout(&self) -> Duration {
        self.settings.wait_timeout()
    }

    /// Lets `raft-wait-timeout` begin again for all commands, because the disks stall. Returns its new end.
    pub(crate) fn postpone_limits(&self) -> Instant {
        *self.postponed_until.lock().insert(Instant::now() + self.wait_timeout())
    }

    /// When a command's time is up that would be up at `deadline` without a stall of the disks.
    pub(crate) fn postponed(&self, deadline: Instant) -> Instant {
        self.postponed_until.lock().map_or(deadline, |until| until.max(deadline))
    }

    /// Whether the disks stall, or have within `raft-wait-timeout`.
    #[must_use]
    pub fn have_disks_stalled(&self) -> bool {
        self.postponed_until.lock().is_some_and(|until| until > Instant::now())
    }

    /// Ends at [`Self::postponed`], which may move meanwhile.
    pub(crate) async fn time_up(&self, deadline: Instant) {
        while let until = self.postponed(deadline)
            && until > Instant::now()
        {
            sleep_until(until).await;
        }
    }

    pub(crate) fn probe_period(&self) -> Duration {
        PERIOD_MIN.max(PERIOD_PER_NODE * self.addresses.count() as u32)
    }

    /// A node that has answered no probe for this long counts as out of reach.
    pub(crate) fn probe_timeout(&self, id: NodeId) -> Duration {
        self.probe_period() + 2 * (self.election_timeout() + self.round_trip_to(id))
    }

    /// Whether a node answers probes at present.
    #[must_use]
    pub fn answers_probes(&self, id: NodeId) -> bool {
        self.reach.answers(id, self.probe_timeout(id))
    }

    /// Whether a node has answered probes, but none for a long time.
    pub(crate) fn is_out_of_reach(&self, id: NodeId) -> bool {
        let silent = self.reach.answered(id).map(|at| at.elapsed());
        // The first test is the cheap one.
        silent.is_some_and(|silent| silent > RENEW_AFTER && silent > self.probe_timeout(id))
    }

    /// Whether a node has been silent for so long that no client waits for it. See `events::liveness`.
    pub(crate) fn is_down(&self, id: NodeId) -> bool {
        self.reach.silence(id).duration > RENEW_AFTER.max(self.probe_timeout(id))
    }

    /// The time until the next multiple of `period` since the start, at which the node's other timers fire too.
    pub(crate) fn until_tick(&self, period: Duration) -> Duration {
        period
            - Duration::from_micros(
                (self.started.elapsed().as_micros() % period.as_micros()) as u64,
            )
    }
}
