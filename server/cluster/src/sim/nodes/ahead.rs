//! A leader whose data is ahead of its log, and a member whose data differs.

use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::host::Alone;
use holdfast_engine::time::DbIndex;
use holdfast_models::serializable::Failure;
use holdfast_raft::sim::executor::{self, OUTSIDE, on};
use holdfast_raft::sim::network;
use holdfast_raft::types::NodeId;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::clients::{insist, numbers, send_to};
use super::cluster::Nodes;
use super::progress::{key_in, with_one_and_several};
use super::server::{ALTERED, MESSAGES};
use crate::groups::local::LocalGroup;
use crate::membership::status::DataCounts;

const SECOND: Duration = Duration::from_secs(1);

type Answer = oneshot::Receiver<Result<Vec<usize>, Failure>>;

fn begin(cluster: &Arc<Nodes>, id: NodeId, lines: String) -> Answer {
    let cluster = Arc::clone(cluster);
    on(OUTSIDE, async move { send_to(&cluster, id, &lines).await.map(|reply| numbers(&reply)) })
}

fn counts(cluster: &Nodes, id: NodeId) -> DataCounts {
    cluster.node(id).groups.data_counts()
}

#[test]
fn nothing_leaves_the_leader_before_its_commit() {
    with_one_and_several(3, |cluster, views| async move {
        let (leader, key, other) =
            (views[0].leader, key_in(&views[0], "a"), key_in(&views[0], "b"));
        insist(&cluster, &format!("mset {key} 1 {other} 7")).await;
        // The first run of a script has a record, which brings it to the other members.
        let read = "eval return(redis.call('get',KEYS[1])) 1";
        insist(&cluster, &format!("{read} {key};get {key}")).await;
        let followers = cluster.ids().into_iter().filter(|id| *id != leader);
        followers.clone().for_each(|id| executor::slow_down_disk(id, Duration::MAX));
        let messages = MESSAGES.get();
        let script = "redis.call('publish','c','m')return(redis.call('incr',KEYS[1]))";
        let mut waiting = vec![begin(&cluster, leader, format!("eval {script} 1 {key}"))];
        sleep(SECOND / 10).await;
        let looks = |key: &str| {
            [
                format!("get {key}"),
                format!("set {key} 9 nx get"),
                format!("get {key};type {key}"),
                format!("{read} {key}"),
            ]
        };
        waiting.extend(looks(&key).map(|look| begin(&cluster, leader, look)));
        for look in looks(&other) {
            assert_eq!(begin(&cluster, leader, look).await, Ok(Ok(vec![7])));
        }
        sleep(SECOND).await;
        assert!(waiting.iter_mut().all(|answer| answer.try_recv().is_err()), "an early reply");
        assert_eq!(MESSAGES.get(), messages, "an early message");
        followers.for_each(|id| executor::slow_down_disk(id, Duration::ZERO));
        for answer in waiting {
            assert_eq!(answer.await, Ok(Ok(vec![2])));
        }
        cluster.settle().await;
        assert_eq!(MESSAGES.get(), messages + 3);
    });
}

#[test]
fn a_deposed_leader_keeps_nothing_that_the_log_lacks_not_even_in_a_snapshot() {
    with_one_and_several(3, |cluster, views| async move {
        let (leader, key) = (views[0].leader, key_in(&views[0], "a"));
        insist(&cluster, &format!("set {key} 1")).await;
        let (old, others) =
            (Arc::clone(cluster.node(leader).home()), [leader % 3 + 1, (leader + 1) % 3 + 1]);
        network::with(|all| {
            all.cut = others.iter().flat_map(|id| [(leader, *id), (*id, leader)]).collect()
        });
        // Its token must be forgotten too.
        begin(&cluster, leader, format!("lock.acquire {} owner 1", key_in(&views[0], "lock")));
        let answer = begin(&cluster, leader, format!("incrby {key} 10"));
        sleep(SECOND / 20).await;
        assert!(old.applied().access.tenure().is_some_and(|tenure| tenure.is_ahead()));
        let saving = Arc::clone(&old);
        on(leader, async move {
            saving.running().expect("a member").raft.trigger().snapshot().await.is_ok()
        });
        while begin(&cluster, others[0], format!("set {} 1", key_in(&views[0], "b"))).await
            != Ok(Ok(vec![]))
        {}
        cluster.heal().await;
        // The command has then run at the new leader, and only there.
        assert_eq!(answer.await, Ok(Ok(vec![11])));
        cluster.settle().await;
        assert_eq!(counts(&cluster, leader).reloads, 1);
        for _ in 0..2 {
            assert_eq!(begin(&cluster, leader, format!("get {key}")).await, Ok(Ok(vec![11])));
            cluster.crash(leader);
            cluster.start(leader).await;
            cluster.settle().await;
        }
    });
}

#[test]
fn a_leader_that_hands_over_need_not_reload() {
    with_one_and_several(3, |cluster, views| async move {
        let (leader, key) = (views[0].leader, key_in(&views[0], "a"));
        let answers: Vec<_> =
            (0..20).map(|_| begin(&cluster, leader, format!("incr {key}"))).collect();
        let old = Arc::clone(cluster.node(leader).home());
        on(leader, async move { old.succession.hand_over(None).await })
            .await
            .expect("no crash")
            .expect("handed over");
        futures_util::future::join_all(answers).await;
        assert_eq!(numbers(&insist(&cluster, &format!("get {key}")).await), [20]);
        assert_eq!(counts(&cluster, leader).reloads, 0);
    });
}

#[test]
fn a_member_whose_data_differs_takes_that_of_the_leader() {
    with_one_and_several(3, |cluster, views| async move {
        let view = views.last().expect("a group");
        let (follower, key) = (view.leader % 3 + 1, key_in(view, "a"));
        insist(&cluster, &format!("set {key} 1")).await;
        sleep(SECOND / 10).await;
        let replica = cluster.node(follower).groups.replica(view.id).expect("a replica");
        alter(&replica, &key);
        for _ in 0..8 {
            insist(&cluster, &format!("incr {}", key_in(view, "b"))).await;
            sleep(SECOND).await;
        }
        ALTERED.take();
        assert!(!replica.dir().join("diverged.rdb").exists(), "no majority has its data");
        assert!(
            !replica.applied().comparisons.differs()
                && replica.applied().disturbances.mark().is_some()
        );
        let differences = cluster.ids().into_iter().map(|id| counts(&cluster, id).differences);
        assert_eq!((differences.sum::<u64>(), counts(&cluster, follower).differences), (1, 1));
        assert_eq!(begin(&cluster, follower, format!("get {key}")).await, Ok(Ok(vec![1])));
        assert_eq!(numbers(&insist(&cluster, &format!("incr {}", key_in(view, "b"))).await), [9]);
        cluster.settle().await;
    });
}

/// Sets a key to 2 behind the log.
fn alter(replica: &LocalGroup, key: &str) {
    let (engine, args) = (replica.engine(), [b"set", key.as_bytes(), b"2"]);
    let (row, context) =
        (engine.table().row_of(&args), Context::in_db(DbIndex(0), replica.applied().now()));
    engine.run(row.expect("SET"), &args, context, &Alone, &mut Effects::new(EventClass::NONE));
    ALTERED.with_borrow_mut(|ids| ids.push(replica.running().expect("a member").id));
}

/// Alters a key at the leader, and at so many other members that they just remain a minority.
fn outvote_leader(nodes: u64) {
    with_one_and_several(nodes, |cluster, views| async move {
        let view = views.last().expect("a group");
        let (key, other) = (key_in(view, "a"), key_in(view, "b"));
        insist(&cluster, &format!("set {key} 1")).await;
        sleep(SECOND / 10).await;
        let mut replicas = Vec::from_iter(
            cluster.ids().into_iter().filter_map(|id| cluster.node(id).groups.replica(view.id)),
        );
        // After the leader come those that it would choose as successors.
        replicas.reverse();
        replicas.sort_by_key(|replica| !replica.leads());
        let (wrong, right) = replicas.split_at(replicas.len() / 2);
        wrong.iter().for_each(|replica| alter(replica, &key));
        for done in 1..=15 {
            assert_eq!(numbers(&insist(&cluster, &format!("incr {other}")).await), [done]);
            sleep(SECOND).await;
        }
        ALTERED.take();
        for id in cluster.ids() {
            assert_eq!(begin(&cluster, id, format!("get {key}")).await, Ok(Ok(vec![1])), "at {id}");
        }
        assert!(replicas.iter().all(|replica| !replica.applied().is_loading()));
        let kept = |replica: &LocalGroup| std::fs::read(replica.dir().join("diverged.rdb")).ok();
        let saved = kept(&wrong[0]).expect("the data of the old leader");
        assert!(saved.windows(key.len()).any(|bytes| bytes == key.as_bytes()));
        assert!(right.iter().all(|replica| kept(replica).is_none()));
        insist(&cluster, &format!("incr {other}")).await;
        cluster.settle().await;
    });
}

#[test]
fn a_leader_whose_data_differs_takes_that_of_the_majority() {
    outvote_leader(3);
}

#[test]
fn three_members_outvote_a_leader_and_a_follower_with_its_data() {
    outvote_leader(5);
}

#[test]
fn a_majority_keeps_its_data_if_the_leader_dies_before_it_is_outvoted() {
    with_one_and_several(3, |cluster, views| async move {
        let view = views.last().expect("a group");
        let (key, other) = (key_in(view, "a"), key_in(view, "b"));
        insist(&cluster, &format!("set {key} 1")).await;
        sleep(SECOND / 10).await;
        let replica = |id| cluster.node(id).groups.replica(view.id).expect("a replica");
        alter(&replica(view.leader), &key);
        let follower = replica(view.leader % 3 + 1);
        // Only a change makes the leader log digests again.
        insist(&cluster, &format!("incr {other}")).await;
        while !follower.applied().comparisons.differs() {
            sleep(SECOND / 10_000).await;
        }
        cluster.crash(view.leader);
        ALTERED.take();
        assert_eq!(numbers(&insist(&cluster, &format!("incr {other}")).await), [2]);
        assert_eq!(numbers(&insist(&cluster, &format!("get {key}")).await), [1]);
    });
}
