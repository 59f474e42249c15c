//! Which members answer the leader, so that a job or a lock does not go to the client of one that hangs.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use holdfast_raft::types::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::Notify;

use crate::replica::Replica;
use crate::sync::locked;

/// The waiters of a member are passed over once it has missed so many heartbeats.
const MISSED_MAX: u32 = 2;

/// Whether each member with waiters answers.
#[derive(Default)]
pub(super) struct Attendance {
    nodes: Mutex<BTreeMap<NodeId, Arc<AtomicBool>>>,
    added: Notify,
}

impl Attendance {
    /// Whether a member answers. That is kept up to date while anybody has the result.
    pub(super) fn of(&self, node: NodeId) -> Arc<AtomicBool> {
        let mut nodes = locked(&self.nodes);
        Arc::clone(nodes.entry(node).or_insert_with(|| {
            self.added.notify_one();
            Arc::new(AtomicBool::new(true))
        }))
    }

    /// Looks at the members with each heartbeat, and calls `on_return` when one answers again.
    pub(super) async fn run(&self, replica: &Replica, on_return: impl Fn()) {
        let peers = replica.peers();
        loop {
            while locked(&self.nodes).is_empty() {
                self.added.notified().await;
            }
            tokio::time::sleep(peers.until_tick(peers.heartbeat_interval())).await;
            let mut has_returned = false;
            locked(&self.nodes).retain(|node, flag| {
                let answers = !has_missed_heartbeats(replica, *node);
                has_returned |= !flag.swap(answers, SeqCst) && answers;
                Arc::strong_count(flag) > 1
            });
            if has_returned {
                on_return();
            }
        }
    }
}

/// Only those count that a majority has answered. So a leader that has stalled blames nobody.
fn has_missed_heartbeats(replica: &Replica, node: NodeId) -> bool {
    let (peers, Some(running)) = (replica.peers(), replica.running()) else { return false };
    let allowed = MISSED_MAX * (peers.heartbeat_interval() + peers.round_trip_to(node));
    let seen = running.metrics.borrow_watched();
    let answered = seen.heartbeat.as_ref().and_then(|all| all.get(&node)?.as_ref());
    let silent = answered.map_or(replica.led_for(), |sent| openraft::Instant::elapsed(&**sent));
    silent.saturating_sub(running.majority_silent_for(&seen)) > allowed
}
