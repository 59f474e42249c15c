//! How long to wait for a node's answer. No clock, no I/O.

use std::time::Duration;

/// Least default for servers: scheduling alone delays an answer by some milliseconds.
const SERVER_MIN: Duration = Duration::from_millis(50);
/// Default for a cluster, which syncs to disk before it answers, and may have to elect a leader.
/// No measurement makes the default for servers longer than this.
const CLUSTER: Duration = Duration::from_secs(2);
/// A request may take this part of the TTL. That leaves a renewal time for several attempts.
const TTL_DIVISOR: u32 = 10;
/// Least default silence timeout. A long TTL allows no more, because the connection is closed then.
const SILENCE_MIN: Duration = Duration::from_millis(500);
/// A server that is slow now and then should keep its connection.
const SILENCE_PER_TIMEOUT: u32 = 10;

/// The node timeout of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NodeTimeout {
    /// For independent servers. Follows the TTL and the round trips.
    Adaptive,
    /// For independent servers, as the user has set it.
    Fixed(Duration),
    /// For a Raft cluster, with the user's setting if there is one.
    Cluster(Option<Duration>),
}

impl NodeTimeout {
    /// The timeout for a lock with this TTL, on nodes that usually answer within `measured`.
    pub(crate) fn get(self, ttl: Duration, measured: Duration) -> Duration {
        match self {
            Self::Adaptive => {
                (ttl / TTL_DIVISOR).clamp(SERVER_MIN, SILENCE_MIN).max(measured.min(CLUSTER))
            }
            Self::Fixed(timeout) => timeout,
            Self::Cluster(timeout) => timeout.unwrap_or(CLUSTER),
        }
    }

    /// The default time after which a silent connection is closed.
    pub(crate) fn silence(self) -> Duration {
        match self {
            Self::Adaptive => SILENCE_MIN,
            Self::Fixed(timeout) => (timeout * SILENCE_PER_TIMEOUT).max(SILENCE_MIN),
            // Giving up a silent leader early means finding the new one early.
            Self::Cluster(timeout) => timeout.unwrap_or(CLUSTER).max(SILENCE_MIN),
        }
    }
}
