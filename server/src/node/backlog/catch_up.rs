//! Lets the Redis replicas of a server that stops get its last changes, as Redis does.

use std::time::{Duration, Instant};

use super::RedisReplica;
use crate::node::Node;

/// How often their offsets are looked at.
const STEP: Duration = Duration::from_millis(5);

/// The time until which a stop that begins now may wait.
#[must_use]
pub fn deadline(node: &Node) -> Instant {
    Instant::now() + Duration::from_secs(node.settings.shutdown_timeout_s().into())
}

/// Waits until they have applied the changes so far, or until `until`. Returns whether they have.
pub async fn let_catch_up(node: &Node, until: Instant) -> bool {
    let Some(end) = node.backlog.status().map(|status| status.end.offset) else { return true };
    node.backlog.ask_for_offsets();
    let behind = || {
        let Some(status) = node.backlog.status() else { return 0 };
        let is_behind = |replica: &&RedisReplica| {
            status.is_syncing || replica.heard_us.is_none() || replica.acknowledged < end
        };
        status.replicas.iter().filter(is_behind).count()
    };
    while behind() > 0 {
        if Instant::now() >= until {
            tracing::warn!("{} replicas have not caught up within shutdown-timeout", behind());
            return false;
        }
        tokio::time::sleep(STEP).await;
    }
    true
}
