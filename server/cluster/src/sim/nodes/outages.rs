//! A group that is down stops only the work that includes it.

use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::Reply;
use holdfast_engine::slots::SlotRange;
use holdfast_raft::sim::executor::{self, on};
use holdfast_raft::types::NodeId;
use tokio::time::{sleep, timeout};

use super::clients::{insist, numbers, send_to};
use super::cluster::Nodes;
use super::progress::key_in;
use crate::groups::map::GroupView;

const SECOND: Duration = Duration::from_secs(1);
/// The majority of the far group.
const FAR: [NodeId; 2] = [4, 5];

/// Five nodes and three groups, of which the one at `far` is down without [`FAR`].
async fn form(far: usize) -> (Arc<Nodes>, Vec<GroupView>) {
    let cluster = Nodes::form(5, 3).await;
    let (group, node) = (cluster.settle().await[far].id, cluster.node(1));
    let moved = on(1, async move {
        node.operator().move_replica(group, (2, FAR[0])).await?;
        node.operator().move_replica(group, (3, FAR[1])).await
    });
    assert_eq!(moved.await.expect("no crash"), Ok(()));
    sleep(SECOND).await;
    let views = cluster.settle().await;
    (cluster, views)
}

async fn at_once(cluster: &Nodes, line: &str) -> Reply {
    let reply = timeout(2 * SECOND, send_to(cluster, 2, line)).await;
    let Ok(Ok(reply)) = reply else { panic!("{line}: {reply:?}") };
    reply
}

/// Begins to merge two groups. Returns once the upper one has read the first keys.
async fn begin_merge(cluster: &Nodes, views: &[GroupView]) {
    let (node, ids) = (cluster.node(1), (views[0].id, views[1].id));
    let raft = node.groups.replica(ids.1).expect("a replica");
    drop(on(1, async move { node.operator().merge(ids.0, ids.1).await }));
    while raft.leaving_slots() == 0 {
        sleep(Duration::from_millis(1)).await;
    }
}

#[test]
fn a_merge_that_waits_for_a_group_locks_only_the_slots_that_move() {
    // The lower group goes down while it takes the keys, or the upper one while it gives them up.
    for (far, near) in [(1, 2), (2, 1)] {
        executor::run(1, async move {
            let (cluster, views) = form(far).await;
            let within = |slots, name| key_in(&GroupView { slots, ..views[0].clone() }, name);
            let end = views[near].slots.end;
            let [stays, leased] =
                ["stays", "leased"].map(|name| within(SlotRange { first: end - 100, end }, name));
            let (moves, home) =
                (within(views[2].slots.head(100), "moves"), key_in(&views[0], "home"));
            let lease = numbers(&insist(&cluster, "lease.grant 600000").await)[0];
            insist(&cluster, &format!("set {leased} 1 lease {lease};set {moves} 1")).await;
            FAR.into_iter().for_each(|id| executor::slow_down_disk(id, SECOND / 20));
            begin_merge(&cluster, &views[1..]).await;
            let leader =
                cluster.node(views[far].leader).groups.replica(views[far].id).expect("a replica");
            // Only that step keeps commands out until its commit.
            while leader.applied().ledger().programs.hold.is_none()
                || leader.applied().access.try_share().is_some()
            {
                sleep(Duration::from_millis(1)).await;
            }
            FAR.into_iter().for_each(|id| cluster.crash(id));
            sleep(3 * SECOND).await;
            let raft = cluster.node(1).groups.replica(views[near].id).expect("a replica");
            assert_eq!(raft.open_transactions().0, 1, "the merge does not wait");
            at_once(&cluster, &format!("mset {stays} 1 {home} 1")).await;
            at_once(&cluster, &format!("incr {stays}")).await;
            assert_eq!(numbers(&at_once(&cluster, &format!("get {stays}")).await), [2]);
            assert_eq!(
                numbers(&at_once(&cluster, &format!("lease.renew {lease}")).await),
                [600_000]
            );
            assert!(send_to(&cluster, 2, &format!("incr {moves}")).await.is_err());
            cluster.heal().await;
            cluster.settle().await;
            assert_eq!(
                numbers(&insist(&cluster, &format!("mget {stays} {moves} {leased}")).await),
                [2, 1, 1]
            );
        });
    }
}

#[test]
fn a_lease_that_is_revoked_while_its_keys_move_ends_them() {
    executor::run(1, async {
        let (cluster, views) = form(1).await;
        let key =
            key_in(&GroupView { slots: views[1].slots.head(100), ..views[1].clone() }, "leased");
        let lease = numbers(&insist(&cluster, "lease.grant 600000").await)[0];
        insist(&cluster, &format!("set {key} 1 lease {lease}")).await;
        FAR.into_iter().for_each(|id| executor::slow_down_disk(id, SECOND / 10));
        begin_merge(&cluster, &views).await;
        assert_eq!(numbers(&at_once(&cluster, &format!("lease.revoke {lease}")).await), [1]);
        assert_eq!(numbers(&insist(&cluster, &format!("exists {key}")).await), [0]);
    });
}

#[test]
fn a_lease_in_a_script_or_a_transaction_locks_no_group_while_another_is_down() {
    for change in ["renew", "revoke"] {
        executor::run(1, async move {
            let (cluster, views) = form(2).await;
            let [home, near, far] = [0, 1, 2].map(|nth| key_in(&views[nth], "key"));
            let mut leases = Vec::new();
            for key in [&near, &far] {
                let lease = numbers(&insist(&cluster, "lease.grant 600000").await)[0];
                insist(&cluster, &format!("set {key} 1 lease {lease}")).await;
                leases.push(lease);
            }
            FAR.into_iter().for_each(|id| cluster.crash(id));
            sleep(3 * SECOND).await;
            at_once(&cluster, &format!("lease.{change} {};get {near}", leases[0])).await;
            let script = format!("eval redis.call('lease.{change}','{}') 0", leases[1]);
            assert!(send_to(&cluster, 2, &script).await.is_err());
            at_once(&cluster, &format!("mset {home} 2 {near} 2")).await;
            cluster.heal().await;
            cluster.settle().await;
        });
    }
}
