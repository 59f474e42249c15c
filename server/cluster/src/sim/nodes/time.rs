//! The cluster's clock through idle periods, restarts, elections, moves and outages.
//!
//! No TTL and no lock is shorter in real time than it was promised. TIME never goes back, and stays
//! close to the wall clocks of a majority.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::Reply;
use holdfast_raft::sim::executor::{self, OUTSIDE, below, on, sleep_below};
use holdfast_raft::sim::network;
use tokio::time::{Instant, sleep};

use super::clients::{insist, numbers, send, send_to};
use super::cluster::Nodes;
use super::faults;
use super::progress::{assert_serves, key_in, with_one_and_several};
use crate::groups::map::GroupView;

const SECOND: Duration = Duration::from_secs(1);
const HOUR_MS: i64 = 3_600_000;
const TTL_MS: u64 = 1500;
/// Number of seeds that a test run plays.
const SEEDS: u64 = 16;

/// Takes a lock or a key with a TTL, calls `then`, and takes it again as soon as that is possible.
/// Monotonic clocks may be too fast by `drift_ppm`.
pub(super) async fn assert_lasts(
    cluster: &Nodes,
    view: &GroupView,
    drift_ppm: u64,
    then: impl Future<Output = ()>,
) {
    let (key, is_lock) = (key_in(view, &format!("held{}:", below(1 << 30))), below(2) == 0);
    let take = async |owner: &str| {
        let line = match is_lock {
            true => format!("lock.acquire {key} {owner} {TTL_MS}"),
            false => format!("set {key} {owner} nx px {TTL_MS}"),
        };
        matches!(send(cluster, &line).await, Ok(Reply::Ok | Reply::Record(_)))
    };
    let asked = Instant::now();
    if !take("first").await {
        return;
    }
    // Less the slew, and the millisecond in which it was granted.
    let promised = Duration::from_micros(TTL_MS * (1_000_000 - 500 - drift_ppm) / 1000 - 1000);
    let second = async {
        while asked.elapsed() < 3 * promised {
            if take("second").await {
                assert!(asked.elapsed() >= promised, "{key} has lasted {:?}", asked.elapsed());
                return cluster.count("locks outlived");
            }
            sleep(Duration::from_millis(3)).await;
        }
    };
    tokio::join!(then, second);
}

/// Asks each node for the time, until the simulation ends.
async fn watch_time(cluster: Arc<Nodes>) {
    let mut told = BTreeMap::new();
    loop {
        sleep(Duration::from_millis(37)).await;
        for (id, node) in cluster.running().iter() {
            let (Some(time), wall_ms) = (node.home().timekeeper.time_us(), cluster.wall_ms())
            else {
                continue;
            };
            let offset_ms = time / 1000 - wall_ms;
            assert!(offset_ms.abs() < 1000, "node {id} is off by {offset_ms} ms");
            assert!(told.insert(*id, time) <= Some(time), "the time of node {id} has gone back");
        }
    }
}

async fn restart(cluster: &Nodes, id: u64) {
    cluster.crash(id);
    sleep_below(300).await;
    cluster.start(id).await;
}

async fn play(cluster: Arc<Nodes>) {
    drop(on(OUTSIDE, watch_time(Arc::clone(&cluster))));
    // One node is far away, so that the clocks that it follows and leads are behind.
    network::with(|network| network.delays.insert(cluster.any_id(), Duration::from_millis(60)));
    cluster.set_clock(cluster.any_id(), [HOUR_MS, -HOUR_MS, 0][below(3) as usize]);
    for _ in 0..5 {
        sleep_below(if below(3) == 0 { 12_000 } else { 500 }).await;
        let views = cluster.settle().await;
        let view = &views[below(views.len() as u64) as usize];
        let heir = *view.voters.iter().nth(below(3) as usize).expect("a voter");
        match below(4) {
            0 => faults::operate(&cluster),
            1 => {}
            _ => restart(&cluster, heir).await,
        }
        if let Some(leader) = cluster.leader_of(view.id) {
            let raft = cluster.node(leader).groups.replica(view.id).expect("a replica");
            let _ = on(leader, async move { raft.succession.hand_over(Some(heir)).await }).await;
        }
        let crash =
            async { cluster.leader_of(view.id).into_iter().for_each(|id| cluster.crash(id)) };
        assert_lasts(&cluster, view, 0, crash).await;
        let down = cluster.ids().into_iter().filter(|id| !cluster.running().contains_key(id));
        futures_util::future::join_all(down.map(|id| cluster.start(id))).await;
    }
}

#[test]
fn many_seeds() {
    let outlived = std::sync::Mutex::new(0);
    let played = crate::sim::play_seeds(SEEDS, |seed| {
        let count = executor::run(seed, async move {
            let (nodes, groups) = if seed % 2 == 0 { (3, 1) } else { (4, 2) };
            let cluster = Nodes::form(nodes, groups).await;
            play(Arc::clone(&cluster)).await;
            cluster.counts().get("locks outlived").copied().unwrap_or(0)
        });
        *outlived.lock().expect("the count") += count;
    });
    let outlived = outlived.into_inner().expect("the count");
    println!("{played} seeds: {outlived} locks outlived");
    assert!(outlived >= played * 3);
}

#[test]
fn a_node_whose_clock_has_run_ahead_takes_the_time_of_a_later_leader() {
    const DRIFT_PPM: u64 = 20_000;
    with_one_and_several(3, |cluster, views| async move {
        let group = views[0].id;
        let hand_over = async |to: u64| {
            while let Some(leader) = cluster.leader_of(group).filter(|leader| *leader != to) {
                let raft = cluster.node(leader).groups.replica(group).expect("a replica");
                let _ = on(leader, async move { raft.succession.hand_over(Some(to)).await }).await;
            }
        };
        let [first, second, fast] = [0, 1, 2].map(|step| (views[0].leader + step - 1) % 3 + 1);
        cluster.drifts_ppm.lock().expect("the drifts").insert(fast, DRIFT_PPM as i64);
        restart(&cluster, fast).await;
        cluster.settle().await;
        let cut = [first, second].into_iter().flat_map(|id| [(id, fast), (fast, id)]);
        network::with(|network| network.cut = cut.collect());
        sleep(60 * SECOND).await;
        hand_over(second).await;
        let key = key_in(&views[0], "k");
        let acquire = async |at: u64, owner: &str| {
            let line = format!("lock.acquire {key} {owner} 5000");
            matches!(send_to(&cluster, at, &line).await, Ok(Reply::Record(_)))
        };
        let asked = Instant::now();
        assert!(acquire(second, "first").await);
        cluster.heal().await;
        let applied =
            |id| cluster.node(id).groups.replica(group).expect("a replica").applied().next_index();
        while applied(fast) < applied(second) {
            sleep(SECOND / 100).await;
        }
        hand_over(fast).await;
        while !acquire(fast, "second").await {
            sleep(SECOND / 100).await;
        }
        assert!(asked.elapsed() > SECOND * 48 / 10, "it has lasted {:?}", asked.elapsed());
    });
}

#[test]
fn a_node_that_starts_alone_does_not_guess_the_time() {
    with_one_and_several(3, |cluster, _| async move {
        sleep(10 * SECOND).await;
        let before = cluster.node(1).home().timekeeper.time_us().expect("a time");
        cluster.ids().into_iter().for_each(|id| cluster.crash(id));
        cluster.set_clock(1, -HOUR_MS);
        let home = Arc::clone(cluster.start(1).await.home());
        sleep(2 * SECOND).await;
        assert_eq!(home.timekeeper.time_us(), None);
        cluster.heal().await;
        let time = on(1, async move {
            home.timekeeper.learn_time().await.map(|()| home.timekeeper.time_us())
        })
        .await;
        assert!(time.expect("no crash").expect("a time") > Some(before));
    });
}

#[test]
fn after_an_outage_a_wall_clock_behind_the_log_does_not_count() {
    with_one_and_several(3, |cluster, views| async move {
        cluster.ids().into_iter().for_each(|id| cluster.crash(id));
        sleep(40 * SECOND).await;
        cluster.set_clock(1, -HOUR_MS);
        tokio::join!(cluster.start(1), cluster.start(2));
        assert_serves(&cluster, 1, &views[0], 3 * SECOND).await;
        sleep(SECOND).await;
        for node in cluster.running().values() {
            assert!(
                (node.home().timekeeper.time_us().expect("a time") / 1000 - cluster.wall_ms())
                    .abs()
                    < 100
            );
        }
    });
}

#[test]
fn a_rolling_restart_after_an_idle_period_loses_no_time() {
    with_one_and_several(3, |cluster, views| async move {
        insist(&cluster, "set a 1").await;
        sleep(40 * SECOND).await;
        for id in cluster.ids() {
            restart(&cluster, id).await;
            cluster.settle().await;
        }
        for view in &views {
            let key = key_in(view, "date");
            insist(&cluster, &format!("set {key} x pxat {}", cluster.wall_ms() + 60_000)).await;
            let left_ms = numbers(&insist(&cluster, &format!("pttl {key}")).await)[0];
            assert!((59_900..60_100).contains(&left_ms), "{left_ms} ms in group {}", view.id);
        }
    });
}

#[test]
fn after_an_outage_dates_are_right_and_locks_and_leases_are_lengthened() {
    with_one_and_several(3, |cluster, views| async move {
        cluster.set_clock(cluster.any_id(), if below(2) == 0 { HOUR_MS } else { -HOUR_MS });
        let view = views.last().expect("a group");
        let [lock, shared, leased, plain] =
            ["lock", "shared", "leased", "plain"].map(|of| key_in(view, of));
        let lease = numbers(&insist(&cluster, "lease.grant 10000").await)[0];
        for line in [
            format!("lock.acquire {lock} first 10000"),
            format!("lock.acquire {shared} first lease {lease} shared"),
            format!("set {leased} x lease {lease}"),
            format!("set {plain} x px 10000"),
        ] {
            insist(&cluster, &line).await;
        }
        cluster.ids().into_iter().for_each(|id| cluster.crash(id));
        sleep(40 * SECOND).await;
        cluster.heal().await;
        cluster.settle().await;
        assert_eq!(insist(&cluster, &format!("exists {plain}")).await, Reply::Integer(0));
        for key in [&lock, &shared, &leased] {
            let left_ms = numbers(&insist(&cluster, &format!("pttl {key}")).await)[0];
            assert!((7000..=10_000).contains(&left_ms), "{key} has {left_ms} ms left");
        }
        assert!(
            numbers(&insist(&cluster, &format!("lock.acquire {shared} second 10")).await)
                .is_empty()
        );
        sleep(5 * SECOND).await;
        insist(&cluster, &format!("lease.renew {lease}")).await;
        assert!(numbers(&insist(&cluster, &format!("pttl {leased}")).await)[0] > 9000);
        for raft in cluster.running().values().flat_map(|node| node.groups.replicas()) {
            assert!((raft.clock().0 - cluster.wall_ms()).abs() < 100, "group {}", raft.group());
        }
    });
}

/// Lets the clock of a group fall behind, by elections over slow links.
async fn add_lag(cluster: &Nodes, view: &GroupView) {
    let delays = cluster.ids().into_iter().map(|id| (id, Duration::from_millis(40)));
    network::with(|network| network.delays = delays.collect());
    for _ in 0..6 {
        sleep(2 * SECOND).await;
        let leader = cluster.leader_of(view.id).expect("a leader");
        let raft = cluster.node(leader).groups.replica(view.id).expect("a replica");
        let _ =
            on(leader, async move { raft.succession.hand_over(Some(leader % 3 + 1)).await }).await;
    }
}

#[test]
fn an_outage_shortens_no_ttl_by_the_lag_of_the_clock() {
    with_one_and_several(3, |cluster, views| async move {
        let view = views.last().expect("a group");
        for has_snapshot in [false, true] {
            add_lag(&cluster, view).await;
            let take = format!("set {} x nx px 10000", key_in(view, &format!("{has_snapshot}")));
            cluster.heal().await;
            cluster.settle().await;
            let asked = Instant::now();
            assert_eq!(insist(&cluster, &take).await, Reply::Ok);
            sleep(SECOND).await;
            for id in cluster.ids().into_iter().filter(|_| has_snapshot) {
                let raft = cluster.node(id).groups.replica(view.id).expect("a replica");
                let made = async move {
                    raft.running().expect("a member").raft.trigger().snapshot().await
                };
                on(id, made).await.expect("no crash").expect("a snapshot");
            }
            // The second outage has only the first one's step to go by.
            for _ in 0..2 {
                sleep(SECOND / 2).await;
                cluster.ids().into_iter().for_each(|id| cluster.crash(id));
                cluster.heal().await;
                cluster.settle().await;
            }
            while insist(&cluster, &take).await != Reply::Ok {
                sleep(Duration::from_millis(3)).await;
            }
            let lasted_ms = asked.elapsed().as_millis();
            assert!((9994..10_100).contains(&lasted_ms), "it has lasted {lasted_ms} ms");
        }
    });
}

#[test]
fn an_outage_ends_the_lag_behind_wall_clocks_that_were_corrected() {
    with_one_and_several(3, |cluster, views| async move {
        cluster.ids().into_iter().for_each(|id| cluster.set_clock(id, 30_000));
        sleep(3 * SECOND).await;
        for view in &views {
            insist(&cluster, &format!("incr {}", key_in(view, "n"))).await;
        }
        cluster.ids().into_iter().for_each(|id| cluster.crash(id));
        cluster.heal().await;
        cluster.settle().await;
        sleep(SECOND).await;
        for raft in cluster.running().values().flat_map(|node| node.groups.replicas()) {
            assert!(raft.timekeeper.clock_offset_ms().abs() < 100, "group {}", raft.group());
        }
    });
}

#[test]
fn a_key_that_changes_its_group_keeps_its_expiry() {
    executor::run(1, async {
        let cluster = Nodes::form(3, 2).await;
        sleep(2 * SECOND).await;
        let views = cluster.settle().await;
        let (a, b) = (key_in(&views[0], "a"), key_in(&views[1], "b"));
        for (from, to) in [(&a, &b), (&b, &a)] {
            insist(&cluster, &format!("set {from} x px 60000")).await;
            sleep(SECOND / 3).await;
            insist(&cluster, &format!("copy {from} {to} replace")).await;
            let times =
                numbers(&insist(&cluster, &format!("pexpiretime {from};pexpiretime {to}")).await);
            assert_eq!(times[0], times[1]);
        }
    });
}
