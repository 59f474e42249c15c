//! Dates follow the wall clocks of a majority within a minute, and no deadline moves.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_engine::time::DateOffset;
use holdfast_raft::sim::executor::{self, below, sleep_below};
use tokio::time::{Instant, sleep, sleep_until};

use super::clients::{insist, numbers};
use super::cluster::Nodes;
use super::progress::{key_in, with_one_and_several};

const HOURS_MS: i64 = 2 * 3_600_000;
const TTL_MS: u64 = 1_800_000;
/// Number of seeds that a test run plays.
const SEEDS: u64 = 4;

/// Asserts that every replica has dates that are `ahead_ms` ahead of real time, and all by the same offset.
fn assert_dates(cluster: &Nodes, ahead_ms: i64) {
    let offset = cluster.node(1).home().date_offset();
    for raft in cluster.running().values().flat_map(|node| node.groups.replicas()) {
        let off_ms = raft.date().0 - cluster.wall_ms() - ahead_ms;
        assert!(off_ms.abs() < 1000, "group {} is off by {off_ms} ms", raft.group());
        assert_eq!(raft.date_offset(), offset, "group {}", raft.group());
    }
}

async fn play(cluster: Arc<Nodes>) {
    let views = cluster.settle().await;
    let written = Instant::now();
    for view in &views {
        insist(&cluster, &format!("lock.acquire {} first {TTL_MS}", key_in(view, "lock"))).await;
    }
    for ahead_ms in [[HOURS_MS, -HOURS_MS][below(2) as usize], 0] {
        cluster.ids().into_iter().for_each(|id| cluster.set_clock(id, ahead_ms));
        let corrected = Instant::now();
        // The leader dies at any moment, also while it proposes the offset.
        sleep_below(if below(2) == 0 { 35_000 } else { 1000 }).await;
        sleep_until(corrected + Duration::from_secs(30 * below(2))).await;
        if let Some(leader) = cluster.leader_of(0) {
            cluster.crash(leader);
            sleep_below(3000).await;
            cluster.start(leader).await;
        }
        sleep_until(corrected + Duration::from_secs(60)).await;
        assert_dates(&cluster, ahead_ms);

        // An outage must not undo it.
        cluster.ids().into_iter().for_each(|id| cluster.crash(id));
        join_all(cluster.ids().into_iter().map(|id| cluster.start(id))).await;
        cluster.settle().await;
        sleep(Duration::from_secs(1)).await;
        assert_dates(&cluster, ahead_ms);
        for view in &views {
            let (key, lock) = (key_in(view, "dated"), key_in(view, "lock"));
            let date_ms = cluster.wall_ms() + ahead_ms + 60_000;
            insist(&cluster, &format!("set {key} x pxat {date_ms}")).await;
            let line = format!("pttl {key};pttl {lock}");
            let left_ms = numbers(&insist(&cluster, &line).await);
            let [key_ms, lock_ms] = left_ms[..] else { panic!("{left_ms:?}") };
            assert!((55_000..61_000).contains(&key_ms), "{key_ms}");
            let promised_ms = TTL_MS as usize - written.elapsed().as_millis() as usize;
            // An outage lengthens it by the time since the last entry.
            assert!(
                (promised_ms - 200..TTL_MS as usize).contains(&lock_ms),
                "{lock_ms} of {promised_ms}"
            );
        }
    }
}

#[test]
fn many_seeds() {
    crate::sim::play_seeds(SEEDS, |seed| {
        executor::run(seed, async move {
            let (nodes, groups) = if seed % 2 == 0 { (3, 1) } else { (4, 2) };
            play(Nodes::form(nodes, groups).await).await;
        });
    });
}

#[test]
fn one_wrong_clock_changes_nothing_and_neither_does_a_majority_that_keeps_changing() {
    with_one_and_several(3, |cluster, _| async move {
        let leader = cluster.leader_of(0).expect("a leader");
        cluster.set_clock(leader, HOURS_MS);
        sleep(Duration::from_secs(45)).await;
        for ahead_ms in [HOURS_MS, 2 * HOURS_MS, 0] {
            cluster.ids().into_iter().for_each(|id| cluster.set_clock(id, ahead_ms));
            sleep(Duration::from_secs(25)).await;
            assert_eq!(cluster.node(1).home().date_offset(), DateOffset::NONE);
        }
        assert_dates(&cluster, 0);
    });
}

#[test]
fn a_step_of_a_few_seconds_is_followed_too() {
    with_one_and_several(3, |cluster, _| async move {
        for ahead_ms in [-4000, -2500] {
            cluster.ids().into_iter().for_each(|id| cluster.set_clock(id, ahead_ms));
            sleep(Duration::from_secs(45)).await;
            assert_dates(&cluster, ahead_ms);
        }
    });
}

#[test]
fn an_outage_that_undoes_a_step_back_ends_no_key() {
    crate::sim::play_seeds(SEEDS, |seed| {
        executor::run(seed, async move {
            let cluster = Nodes::form(3, 1).await;
            cluster.settle().await;
            insist(&cluster, &format!("set session x px {TTL_MS}")).await;
            for ahead_ms in [-HOURS_MS, 0] {
                cluster.ids().into_iter().for_each(|id| cluster.crash(id));
                cluster.ids().into_iter().for_each(|id| cluster.set_clock(id, ahead_ms));
                join_all(cluster.ids().into_iter().map(|id| cluster.start(id))).await;
                cluster.settle().await;
                sleep(Duration::from_secs(if ahead_ms == 0 { 1 } else { 60 })).await;
                assert_dates(&cluster, ahead_ms);
                let left_ms = numbers(&insist(&cluster, "pttl session").await)[0] as u64;
                assert!((TTL_MS - 90_000..TTL_MS).contains(&left_ms), "{left_ms}");
            }
        });
    });
}
