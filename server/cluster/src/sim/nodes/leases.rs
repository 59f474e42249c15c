//! An outage lengthens a lease by the time since the last entry of each group. So its original can outlive a copy.

use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::Reply;
use holdfast_raft::sim::executor::{self, on};
use tokio::time::sleep;

use super::clients::{insist, numbers};
use super::cluster::Nodes;
use super::progress::key_in;
use crate::groups::map::GroupView;

const TTL: Duration = Duration::from_secs(60);

async fn grant(cluster: &Nodes) -> usize {
    numbers(&insist(cluster, &format!("lease.grant {}", TTL.as_millis())).await)[0]
}

async fn outage(cluster: &Nodes, length: Duration) {
    cluster.ids().into_iter().for_each(|id| cluster.crash(id));
    sleep(length).await;
    cluster.heal().await;
    cluster.settle().await;
}

/// Merges the first two of these groups.
async fn merge(cluster: &Nodes, views: &[GroupView]) {
    let (node, ids) = (cluster.node(1), (views[0].id, views[1].id));
    let merged = on(1, async move { node.operator().merge(ids.0, ids.1).await }).await;
    assert_eq!(merged.expect("no crash"), Ok(()));
}

/// Three groups, and a lease that lives in group 0 although its lock in another has expired.
async fn with_lost_lock(nth: usize) -> (Arc<Nodes>, Vec<GroupView>, usize, String) {
    let cluster = Nodes::form(3, 3).await;
    let views = cluster.settle().await;
    let (lease, lock) = (grant(&cluster).await, key_in(&views[nth], "lock"));
    insist(&cluster, &format!("lock.acquire {lock} first lease {lease}")).await;
    sleep(TTL + Duration::from_secs(1)).await;
    outage(&cluster, Duration::from_secs(1)).await;
    assert_eq!(insist(&cluster, &format!("exists {lock}")).await, Reply::Integer(0));
    assert_original_lives(&cluster, lease);
    (cluster, views, lease, lock)
}

fn assert_original_lives(cluster: &Nodes, lease: usize) {
    let home = cluster.node(1).groups.replica(0).expect("a replica");
    let locks = home.engine().keyspace().locks();
    assert!(locks.terms(lease as u64, home.clock()).is_some(), "the original has ended");
}

async fn take_with_another_lease(cluster: &Nodes, lock: &str) {
    let other = grant(cluster).await;
    let taken = insist(cluster, &format!("lock.acquire {lock} second lease {other}")).await;
    assert!(matches!(taken, Reply::Record(_)), "{taken:?}");
    assert_eq!(numbers(&insist(cluster, &format!("lease.renew {other}")).await).len(), 1);
}

async fn assert_ended(cluster: &Nodes, lease: usize) {
    assert_eq!(insist(cluster, &format!("lease.renew {lease}")).await, Reply::Nil);
    let in_multi = insist(cluster, &format!("lease.renew {lease};get none")).await;
    assert_eq!(in_multi, Reply::Array(vec![Reply::Nil, Reply::Nil]));
}

#[test]
fn a_lease_that_has_lost_a_lock_is_not_renewed() {
    executor::run(1, async {
        let (cluster, views, lease, lock) = with_lost_lock(1).await;
        take_with_another_lease(&cluster, &lock).await;
        assert_ended(&cluster, lease).await;

        for id in cluster.ids() {
            let raft = cluster.node(id).groups.replica(views[1].id).expect("a replica");
            assert!(
                on(id, async move { raft.snapshots.begin_snapshot().await.is_ok() })
                    .await
                    .expect("no crash")
            );
        }
        sleep(Duration::from_secs(1)).await;
        outage(&cluster, 2 * TTL).await;
        take_with_another_lease(&cluster, &key_in(&views[1], "other")).await;
        assert_original_lives(&cluster, lease);
        assert_ended(&cluster, lease).await;
    });
}

#[test]
fn a_merge_revives_no_lease_that_has_lost_a_lock() {
    for (nth, lower) in [(1, 0), (1, 1), (2, 1)] {
        for is_taken in [false, true] {
            executor::run(1, async move {
                let (cluster, views, lease, lock) = with_lost_lock(nth).await;
                if is_taken {
                    take_with_another_lease(&cluster, &lock).await;
                }
                merge(&cluster, &views[lower..]).await;
                assert_ended(&cluster, lease).await;
            });
        }
    }
}

#[test]
fn a_lock_that_a_merge_brings_to_its_lease_lasts_as_long() {
    executor::run(1, async {
        let cluster = Nodes::form(3, 3).await;
        let views = cluster.settle().await;
        let (lease, lock) = (grant(&cluster).await, key_in(&views[1], "lock"));
        let take = format!("lock.acquire {lock} second 1");
        insist(&cluster, &format!("lock.acquire {lock} first lease {lease}")).await;
        sleep(TTL / 2).await;
        insist(&cluster, &format!("set {} 1", key_in(&views[1], "busy"))).await;
        outage(&cluster, Duration::from_secs(1)).await;
        merge(&cluster, &views).await;
        sleep(TTL / 2).await;
        assert_original_lives(&cluster, lease);
        assert!(numbers(&insist(&cluster, &take).await).is_empty(), "it ends before its lease");
        sleep(TTL / 2).await;
        assert_eq!(numbers(&insist(&cluster, &take).await).len(), 1);
        assert_ended(&cluster, lease).await;
    });
}
