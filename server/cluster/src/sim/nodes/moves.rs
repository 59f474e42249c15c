//! Operators who move replicas of one group at the same time.

use std::time::Duration;

use holdfast_raft::sim::executor::{self, on};
use holdfast_raft::types::{GroupId, NodeId};
use tokio::time::sleep;

use super::cluster::Nodes;

/// Moves a replica, and waits until the cluster is in order.
pub(super) async fn move_replica(cluster: &Nodes, group: GroupId, (from, to): (NodeId, NodeId)) {
    let node = cluster.node(3);
    let moved = on(3, async move { node.operator().move_replica(group, (from, to)).await }).await;
    moved.expect("no crash").expect("moved");
    cluster.settle().await;
}

#[test]
fn two_orders_that_count_on_one_new_replica_remove_only_one() {
    for (seed, drains) in (0..6).flat_map(|seed| [(seed, false), (seed, true)]) {
        executor::run(seed, async move {
            let cluster = Nodes::form(4, 2).await;
            let group = cluster.settle().await[1].id;
            let (one, other) = (cluster.node(1), cluster.node(1));
            let first = on(1, async move { one.operator().move_replica(group, (2, 4)).await });
            let second = on(1, async move {
                sleep(Duration::from_millis(seed)).await;
                if drains {
                    other.operator().drain(3).await
                } else {
                    other.operator().move_replica(group, (3, 4)).await
                }
            });
            let ends = [first.await, second.await].map(|end| end.expect("no crash"));
            let map = cluster.node(1).groups.look();
            let voters = &map.group(group).expect("a group").view.voters;
            assert_eq!(voters.len(), 3, "seed {seed}, drains {drains}: {voters:?}, {ends:?}");
            assert!(ends.iter().any(Result::is_ok), "{ends:?}");
        });
    }
}
