//! Lets the Redis replicas of a server that stops get its last changes, as Redis does.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::node::Node;
use crate::node::backlog::Replica;

/// How often their offsets are looked at.
const STEP: Duration = Duration::from_millis(5);

/// Waits until they have applied everything, or until `until`. No client may write any more.
pub async fn let_catch_up(node: &Node, until: Instant) {
    if node.backlog.skips_wait.load(Relaxed) {
        return;
    }
    let Some(end) = node.backlog.status().map(|status| status.end.offset) else { return };
    node.backlog.ask_for_offsets();
    let behind = || {
        let Some(status) = node.backlog.status() else { return 0 };
        let is_behind = |replica: &&Replica| {
            status.is_syncing || replica.heard_us.is_none() || replica.acknowledged < end
        };
        status.replicas.iter().filter(is_behind).count()
    };
    while behind() > 0 {
        if Instant::now() >= until {
            return tracing::warn!(
                "{} replicas have not caught up within shutdown-timeout",
                behind()
            );
        }
        tokio::time::sleep(STEP).await;
    }
}
