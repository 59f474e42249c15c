//! Watches how fast the followers apply the log, and sets the leader's brake.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::types::NodeId;
use openraft::async_runtime::WatchReceiver;
use tokio::time::sleep;

use super::executor::Executor;
use crate::protocol::requests::GetReplicaHealth;
use crate::replica::Replica;

/// A follower is slow once it is behind by more than the entries of this time.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// With fewer entries in that time the followers are not asked.
const BUSY_ENTRIES_MIN: u64 = 20;

/// Runs until the process ends.
pub(crate) async fn run(node: Arc<Replica>, executor: Arc<Executor>) {
    let (Some(running), brake) = (node.running(), executor.brake()) else { return };
    let mut earlier = BTreeMap::<NodeId, u64>::new();
    loop {
        let before = node.applied().next_index();
        if brake.closed_percent() == 0 {
            node.applied().reaches(before + BUSY_ENTRIES_MIN).await;
        }
        let before = node.applied().next_index();
        sleep(LOOK_EVERY).await;
        let led = node.applied().next_index() - before;
        if !node.leads() || !node.runs_ahead() || led < BUSY_ENTRIES_MIN {
            earlier.clear();
            brake.release();
            continue;
        }
        let (voters, healths) = (running.voter_ids(), node.call_others(&GetReplicaHealth()).await);
        let matched = running.metrics.borrow_watched().replication.clone().unwrap_or_default();
        let has_log =
            |id| matched.get(&id).copied().flatten().is_some_and(|last| last.index >= before);
        let slow = healths
            .iter()
            .filter(|of| voters.contains(&of.id) && has_log(of.id) && of.applied < before);
        let rates = slow.filter_map(|of| of.applied.checked_sub(*earlier.get(&of.id)?));
        let was_open = brake.closed_percent() == 0;
        brake.adjust(led, rates.filter(|rate| *rate > 0).min());
        if was_open && brake.closed_percent() > 0 {
            tracing::warn!(
                "a follower applies the log more slowly than it grows: writes are slowed down"
            );
        }
        earlier = healths.iter().map(|of| (of.id, of.applied)).collect();
    }
}
