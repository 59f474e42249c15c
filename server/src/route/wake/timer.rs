//! Checks locks that may have expired although no command has touched them.

use std::sync::Arc;
use std::time::Duration;

use crate::node::{Node, Shutdown};

/// Every queue is checked this often, even without a reason: if some unforeseen change shortened a
/// plain key's TTL, its waiting clients must not stay blocked.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// Checks locks that may have expired. Runs until the process ends.
pub async fn run(node: Arc<Node>) {
    let mut shutdown = node.shutdown_signal();
    let queues = node.replica.blocked.locks();
    let mut sweep = match node.replica.raft() {
        Some(raft) => raft.ticks(SWEEP_EVERY),
        None => tokio::time::interval(SWEEP_EVERY),
    };
    sweep.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    while *shutdown.borrow_and_update() == Shutdown::No {
        let wait = queues.next_look().map(|at| at.ms_since(node.proposal_time()));
        let wait = wait.map(|ms| Duration::from_millis(u64::try_from(ms).unwrap_or(0)));
        let look = async {
            match wait {
                Some(wait) => tokio::time::sleep(wait).await,
                None => std::future::pending().await,
            }
        };
        let keys = tokio::select! {
            () = look => queues.due(node.proposal_time()),
            () = queues.sooner.notified() => continue,
            _ = sweep.tick() => queues.keys(),
            _ = shutdown.changed() => return,
        };
        if !keys.is_empty() {
            node.replica.blocked.serve(&node, keys);
        }
    }
}
