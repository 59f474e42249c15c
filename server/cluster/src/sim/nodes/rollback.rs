//! Members that are started with an older copy of their directory.

use std::fs;
use std::path::Path;
use std::time::Duration;

use holdfast_raft::sim::executor::{self, on};
use holdfast_raft::sim::network;
use holdfast_raft::types::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use super::clients::{insist, numbers, send_to};
use super::cluster::Nodes;
use super::moves::move_replica;
use super::progress::{key_in, with_one_and_several};
use crate::groups::map::GroupView;
use crate::groups::orders::Order;

const SECOND: Duration = Duration::from_secs(1);

/// How an older directory comes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Restore {
    /// As `cp` does it.
    Files,
    /// As the snapshot of a disk does it, so that the files do not tell.
    Disk,
}

pub(super) fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).expect("a new directory");
    for entry in fs::read_dir(from).expect("a directory").map(|entry| entry.expect("an entry")) {
        let target = to.join(entry.file_name());
        match entry.path().is_dir() {
            true => copy(&entry.path(), &target),
            false => drop(fs::copy(entry.path(), target).expect("a copy")),
        }
    }
}

/// Copies the directory of a node, as it would be after a crash now.
pub(super) fn back_up(cluster: &Nodes, id: NodeId) {
    copy(&cluster.dir_of(id), &cluster.dir_of(id).with_extension("old"));
}

/// Crashes a node, and starts it with that copy.
pub(super) async fn roll_back(cluster: &Nodes, id: NodeId, restore: Restore) {
    let (dir, old) = (cluster.dir_of(id), cluster.dir_of(id).with_extension("old"));
    cluster.crash(id);
    if restore == Restore::Disk {
        fs::rename(dir.join("origin"), old.join("origin")).expect("the same file");
    }
    fs::remove_dir_all(&dir).expect("removed");
    fs::rename(old, dir).expect("restored");
    cluster.start(id).await;
    cluster.count("rollbacks");
}

/// Waits until a node has noticed that it had forgotten something, and has been repaired.
pub(super) async fn assert_repaired(cluster: &Nodes, id: NodeId) {
    let began = Instant::now();
    for is_raised in [true, false] {
        while cluster.node(id).home().peers().doubt().is_raised() != is_raised {
            assert!(
                began.elapsed() < 20 * SECOND,
                "in doubt: {}{}",
                !is_raised,
                cluster.describe()
            );
            sleep(Duration::from_millis(1)).await;
        }
    }
}

#[test]
fn an_older_copy_is_noticed_and_repaired() {
    with_one_and_several(3, |cluster, views| async move {
        for (id, restore) in [(1, Restore::Disk), (2, Restore::Disk), (3, Restore::Files)] {
            back_up(&cluster, id);
            for view in views.iter().cycle().take(200) {
                insist(&cluster, &format!("incr {}", key_in(view, "count"))).await;
            }
            sleep(SECOND / 5).await;
            roll_back(&cluster, id, restore).await;
            assert_repaired(&cluster, id).await;
            cluster.settle().await;
        }
    });
}

#[test]
fn an_older_copy_elects_nobody_who_lacks_what_it_has_forgotten() {
    with_one_and_several(3, |cluster, _| async move {
        for (nth, restore) in [Restore::Files, Restore::Disk].into_iter().enumerate() {
            let views = cluster.settle().await;
            let (leader, key) = (views[0].leader, key_in(&views[0], "count"));
            let (forgetful, behind) = (leader % 3 + 1, (leader + 1) % 3 + 1);
            back_up(&cluster, forgetful);
            // The files of a disk's snapshot do not tell, so another node must have seen it go on.
            insist(&cluster, &format!("set {} 1", key_in(&views[0], "seen"))).await;
            sleep(SECOND / 2).await;
            match restore {
                Restore::Files => cluster.crash(behind),
                Restore::Disk => executor::slow_down_disk(behind, Duration::MAX),
            }
            assert!(send_to(&cluster, leader, &format!("incr {key}")).await.is_ok());
            cluster.crash(leader);
            roll_back(&cluster, forgetful, restore).await;
            match restore {
                Restore::Files => drop(cluster.start(behind).await),
                Restore::Disk => executor::slow_down_disk(behind, Duration::ZERO),
            }
            sleep(5 * SECOND).await;
            assert_eq!(cluster.leader_of(0), None, "after {restore:?}");
            cluster.heal().await;
            assert_repaired(&cluster, forgetful).await;
            assert_eq!(numbers(&insist(&cluster, &format!("get {key}")).await), [nth + 1]);
        }
    });
}

async fn write_much(cluster: &Nodes) {
    for _ in 0..200 {
        insist(cluster, "incr count").await;
    }
    sleep(SECOND).await;
}

#[test]
fn what_a_node_remembers_from_before_a_repair_raises_no_second_doubt() {
    executor::run(1, async {
        let cluster = Nodes::form(5, 1).await;
        back_up(&cluster, 2);
        write_much(&cluster).await;
        executor::hang(5);
        roll_back(&cluster, 2, Restore::Files).await;
        assert_repaired(&cluster, 2).await;
        sleep(SECOND).await;
        // Node 2 is needed for a majority, which a doubt would take away.
        (2..=4).for_each(|id| cluster.crash(id));
        cluster.start(2).await;
        executor::resume(5);
        sleep(3 * SECOND).await;
        assert!(!cluster.node(2).home().peers().doubt().was_raised());
        let reply = send_to(&cluster, 2, "incr count").await.expect("a majority");
        assert_eq!(numbers(&reply), [201]);
    });
}

#[test]
fn a_longer_log_from_before_a_repair_is_noticed() {
    executor::run(1, async {
        let cluster = Nodes::form(3, 1).await;
        let [old, longer] = ["old", "longer"].map(|name| cluster.dir_of(2).with_extension(name));
        back_up(&cluster, 2);
        write_much(&cluster).await;
        copy(&cluster.dir_of(2), &longer);
        roll_back(&cluster, 2, Restore::Disk).await;
        assert_repaired(&cluster, 2).await;
        insist(&cluster, "incr count").await;
        sleep(SECOND).await;
        // The leader would notice it by its heartbeats.
        cluster.crash(1);
        fs::rename(longer, old).expect("moved");
        roll_back(&cluster, 2, Restore::Disk).await;
        sleep(SECOND).await;
        assert!(cluster.node(2).home().peers().doubt().is_raised());
    });
}

#[test]
fn an_older_copy_gets_the_replicas_that_have_come_to_its_node_since() {
    for (seed, restore) in (0..4).zip([Restore::Files, Restore::Disk].into_iter().cycle()) {
        executor::run(seed, async move {
            let cluster = Nodes::form(4, 3).await;
            let views = cluster.settle().await;
            let (back, gone) = (&views[1], &views[2]);
            // Node 4 has never held a replica of these; node 1 remembers that one has left it.
            back_up(&cluster, 4);
            move_replica(&cluster, back.id, (1, 4)).await;
            back_up(&cluster, 1);
            move_replica(&cluster, back.id, (2, 1)).await;
            move_replica(&cluster, gone.id, (1, 4)).await;
            let key = key_in(back, "count");
            insist(&cluster, &format!("incr {key}")).await;
            for id in [1, 4] {
                roll_back(&cluster, id, restore).await;
                assert_repaired(&cluster, id).await;
                cluster.settle().await;
            }
            cluster.crash(3);
            assert_eq!(numbers(&insist(&cluster, &format!("incr {key}")).await), [2]);
        });
    }
}

#[test]
fn an_older_copy_that_knows_none_of_the_other_members_is_repaired() {
    for (groups, restore) in
        [1, 3].into_iter().flat_map(|groups| [(groups, Restore::Files), (groups, Restore::Disk)])
    {
        executor::run(1, async move {
            let cluster = Nodes::unstarted(5, 4 << 10);
            for id in 1..=3 {
                cluster.enter(id, groups).await;
            }
            let views = cluster.settle().await;
            back_up(&cluster, 1);
            for (old, new) in [(2, 4), (3, 5)] {
                cluster.enter(new, groups).await;
                let node = cluster.node(1);
                let removed = on(1, async move { node.operator().drain(old).await });
                removed.await.expect("no crash").expect("removed");
                cluster.crash(old);
                cluster.settle().await;
            }
            let count = format!("incr {}", key_in(&views[groups - 1], "count"));
            assert!(send_to(&cluster, 1, &count).await.is_ok());
            roll_back(&cluster, 1, restore).await;
            assert_repaired(&cluster, 1).await;
            cluster.settle().await;
            assert_eq!(cluster.node(1).home().peers().addresses().ids(), [1, 4, 5]);
            cluster.crash(4);
            assert_eq!(numbers(&send_to(&cluster, 1, &count).await.expect("a reply")), [2]);
        });
    }
}

#[test]
fn a_cluster_starts_from_copies_of_all_its_directories() {
    with_one_and_several(3, |cluster, _| async move {
        insist(&cluster, "set kept 7").await;
        for id in cluster.ids() {
            cluster.crash(id);
            back_up(&cluster, id);
        }
        for id in cluster.ids() {
            roll_back(&cluster, id, Restore::Files).await;
        }
        cluster.settle().await;
        assert_eq!(numbers(&insist(&cluster, "get kept").await), [7]);
    });
}

#[test]
fn a_transfer_to_a_member_that_is_being_repaired_costs_no_election() {
    with_one_and_several(3, |cluster, views| async move {
        let (leader, forgetful) = (views[0].leader, views[0].leader % 3 + 1);
        back_up(&cluster, forgetful);
        insist(&cluster, &format!("set {} 1", key_in(&views[0], "seen"))).await;
        roll_back(&cluster, forgetful, Restore::Files).await;
        executor::slow_down_disk(forgetful, Duration::MAX);
        sleep(SECOND).await;
        let node = cluster.node(leader);
        let end = on(leader, async move { node.orders.transfer(0, forgetful).await }).await;
        assert!(
            end.expect("no crash").is_err_and(|text| text.reason().contains("is being repaired"))
        );
        assert!(cluster.node(leader).home().leads_in(views[0].term));
    });
}

async fn order(cluster: &Nodes, group: GroupId, order: Order) {
    let node = cluster.node(3);
    on(3, async move { node.orders.order(group, order).await })
        .await
        .expect("no crash")
        .expect("done");
}

async fn split(cluster: &Nodes, group: GroupId) {
    let node = cluster.node(1);
    on(1, async move { node.operator().split(group, None).await })
        .await
        .expect("no crash")
        .expect("split");
}

#[test]
fn an_older_copy_does_not_wait_for_its_leader_if_that_has_left_the_group() {
    with_one_and_several(3, |cluster, views| async move {
        let view = &views[views.len() - 1];
        let count = format!("incr {}", key_in(view, "count"));
        order(&cluster, view.id, Order::Lead { node: 1 }).await;
        insist(&cluster, &count).await;
        cluster.settle().await;
        back_up(&cluster, 2);
        order(&cluster, view.id, Order::Remove { node: 1, voters_min: 2 }).await;
        if view.id == 0 {
            cluster.crash(1);
        }
        order(&cluster, view.id, Order::Lead { node: 2 }).await;
        cluster.settle().await;
        roll_back(&cluster, 2, Restore::Files).await;
        assert_repaired(&cluster, 2).await;
        assert_eq!(numbers(&send_to(&cluster, 2, &count).await.expect("a reply")), [2]);
    });
}

#[test]
fn a_group_that_is_split_off_during_a_repair_needs_only_a_majority() {
    executor::run(1, async {
        let cluster = Nodes::form(4, 3).await;
        let views = cluster.settle().await;
        back_up(&cluster, 2);
        // The doubt lasts until the copy of this replica has been discarded.
        move_replica(&cluster, views[2].id, (2, 4)).await;
        roll_back(&cluster, 2, Restore::Files).await;
        sleep(SECOND).await;
        cluster.crash(3);
        assert!(cluster.node(2).home().peers().doubt().is_raised());
        let began = Instant::now();
        split(&cluster, views[1].id).await;
        assert!(began.elapsed() < SECOND);
    });
}

/// Only nodes 2 and 4 get a write to the `new` group. Node 2 forgets the group, and must not elect node 3.
async fn assert_forgotten_write_is_kept(cluster: &Nodes, new: &GroupView) {
    let count = format!("incr {}", key_in(new, "count"));
    move_replica(cluster, new.id, (1, 4)).await;
    order(cluster, new.id, Order::Lead { node: 4 }).await;
    cluster.crash(3);
    assert!(send_to(cluster, 4, &count).await.is_ok());
    cluster.crash(4);
    roll_back(cluster, 2, Restore::Files).await;
    cluster.start(3).await;
    sleep(10 * SECOND).await;
    assert!(cluster.node(2).groups.replica(new.id).is_some());
    assert_eq!(cluster.leader_of(new.id), None);
    cluster.heal().await;
    assert_eq!(numbers(&insist(cluster, &count).await), [2]);
}

#[test]
fn a_split_that_an_older_copy_applies_again_gives_a_replica_in_doubt() {
    executor::run(1, async {
        let cluster = Nodes::form_with_logs(4, 2, 1 << 20).await;
        let old = cluster.settle().await[1].id;
        back_up(&cluster, 2);
        split(&cluster, old).await;
        let new = cluster.settle().await.remove(2);
        assert_forgotten_write_is_kept(&cluster, &new).await;
    });
}

#[test]
fn a_repaired_member_that_misses_a_later_split_counts_for_its_majority() {
    executor::run(1, async {
        let cluster = Nodes::form(3, 2).await;
        let old = cluster.settle().await.remove(1);
        back_up(&cluster, 2);
        roll_back(&cluster, 2, Restore::Files).await;
        assert_repaired(&cluster, 2).await;
        network::with(|network| network.cut.extend([(1, 2), (2, 1), (2, 3), (3, 2)]));
        sleep(5 * SECOND).await;
        split(&cluster, old.id).await;
        let count =
            format!("incr {}", key_in(&cluster.node(1).groups.map().routes()[2].view, "count"));
        // So node 2 never gets the entry of the split.
        order(&cluster, old.id, Order::Remove { node: 2, voters_min: 2 }).await;
        assert!(send_to(&cluster, 1, &count).await.is_ok());
        cluster.crash(3);
        network::with(|network| network.cut.clear());
        sleep(10 * SECOND).await;
        assert_eq!(numbers(&send_to(&cluster, 2, &count).await.expect("a reply")), [2]);
        assert!(!cluster.node(2).home().peers().doubt().is_raised());
    });
}

#[test]
fn an_older_copy_that_never_gets_a_forgotten_split_has_its_replica_in_doubt() {
    executor::run(1, async {
        // With five nodes group 0 keeps a majority, and tells node 2 its last group.
        let cluster = Nodes::form(5, 2).await;
        let old = cluster.settle().await[1].id;
        back_up(&cluster, 2);
        split(&cluster, old).await;
        let new = cluster.settle().await.remove(2);
        move_replica(&cluster, old, (2, 4)).await;
        assert_forgotten_write_is_kept(&cluster, &new).await;
    });
}
