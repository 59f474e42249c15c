//! Ends or restarts a member that cannot go on.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::rescue;
use crate::node::Node;
use crate::process::restart::{Files, restart};

/// Ends the process if Raft has stopped, because its log could not be written, say. Only a new start
/// helps, which a service manager then makes; the other members go on.
/// It also ends a process that runs on a copy of another one's directory.
/// For `dispensable` see [`rescue::before_end`].
pub(crate) async fn end_if_stopped<'a>(
    node: &'a Arc<Node>,
    dispensable: impl FnOnce() -> BoxFuture<'a, ()>,
) {
    if let Some(why) = node.groups.get().and_then(|cluster| cluster.lost_seat()) {
        tracing::error!("{why}");
        std::process::exit(1);
    }
    if let Some(why) = node.groups.get().and_then(|groups| groups.failure()) {
        /// A fault that comes back at once must not make the node restart without a pause.
        const UPTIME_US_MIN: u64 = 2_000_000;
        rescue::before_end(node, dispensable()).await;
        if node.is_stopping() {
            // The process must not start again after a signal.
            return;
        }
        if !node.settings.raft_peers().is_empty() && node.clock.monotonic_us() > UPTIME_US_MIN {
            tracing::error!(
                "Raft has stopped: {why}. This node starts again, and checks its files"
            );
            restart(Files::Kept);
        }
        tracing::error!(
            "Raft has stopped: {why}. The process exits. Check the disk, and start it again"
        );
        std::process::exit(1);
    }
}
