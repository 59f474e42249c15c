//! Each election makes the clock of its group lag a little. No lock ends early because it meets another group's clock.

use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::Reply;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::sim::executor::{self, on};
use holdfast_raft::sim::network;
use holdfast_raft::types::LeaderId;
use tokio::time::{Instant, sleep, sleep_until};

use super::clients::{insist, numbers, send_to};
use super::cluster::Nodes;
use super::progress::key_in;
use crate::groups::map::GroupView;

const SKEW_MS: i64 = 700;
const TTL_MS: u128 = 3000;

/// Three groups, of which one is ahead.
async fn with_one_ahead(nth: usize) -> (Arc<Nodes>, Vec<GroupView>) {
    let cluster = Nodes::form(3, 3).await;
    sleep(Duration::from_secs(2)).await;
    let views = cluster.settle().await;
    let GroupView { id, leader: node_id, term, .. } = views[nth];
    let raft = cluster.node(node_id).groups.replica(id).expect("a replica");
    let (ahead, now_us) = (ClockMillis(raft.clock().0 + SKEW_MS), raft.env().monotonic_us());
    raft.applied().clock.take_over(LeaderId { term, node_id }, ahead, now_us);
    (cluster, views)
}

/// Asserts that a command takes a lock only once its TTL has passed, and soon after that.
async fn assert_lasts(cluster: &Nodes, since: Instant, take: String) {
    while !matches!(insist(cluster, &take).await, Reply::Ok | Reply::Record(_) | Reply::Integer(1))
    {
        assert!(since.elapsed().as_millis() < TTL_MS + 500, "{take}: it does not end");
        sleep(Duration::from_millis(20)).await;
    }
    assert!(since.elapsed().as_millis() >= TTL_MS - 3, "{take}: after {:?}", since.elapsed());
}

#[test]
fn a_merge_shortens_no_lock() {
    for lower in 0..2 {
        executor::run(1, async move {
            let (cluster, views) = with_one_ahead(lower).await;
            let [lock, shared, leased, plain] =
                ["lock", "shared", "leased", "plain"].map(|name| key_in(&views[lower + 1], name));
            let since = Instant::now();
            let lease = numbers(&insist(&cluster, &format!("lease.grant {TTL_MS}")).await)[0];
            for line in [
                format!("lock.acquire {lock} first {TTL_MS}"),
                format!("lock.acquire {shared} first {TTL_MS} shared"),
                format!("set {leased} first lease {lease}"),
                format!("set {plain} first px {TTL_MS}"),
            ] {
                insist(&cluster, &line).await;
            }
            let (node, ids) = (cluster.node(1), (views[lower].id, views[lower + 1].id));
            assert_eq!(
                on(1, async move { node.operator().merge(ids.0, ids.1).await })
                    .await
                    .expect("no crash"),
                Ok(())
            );
            tokio::join!(
                assert_lasts(&cluster, since, format!("lock.acquire {lock} second 1")),
                assert_lasts(&cluster, since, format!("lock.acquire {shared} second 1")),
                assert_lasts(&cluster, since, format!("set {leased} second nx")),
                assert_lasts(&cluster, since, format!("set {plain} second nx")),
            );
        });
    }
}

#[test]
fn a_colocation_shortens_no_lock() {
    executor::run(1, async {
        let (cluster, views) = with_one_ahead(0).await;
        let prefix = key_in(&views[0], "app");
        let (lock, since, node) = (key_in(&views[1], &prefix), Instant::now(), cluster.node(1));
        insist(&cluster, &format!("lock.acquire {lock} first {TTL_MS}")).await;
        let moved = on(1, async move { node.operator().colocate(prefix.into()).await }).await;
        assert_eq!(moved.expect("no crash"), Ok(()));
        assert_lasts(&cluster, since, format!("lock.acquire {lock} second 1")).await;
    });
}

#[test]
fn locks_that_are_taken_together_count_by_their_own_groups() {
    for ahead in 0..2 {
        executor::run(1, async move {
            let (cluster, views) = with_one_ahead(ahead).await;
            let [a, b, c, d] = [(0, "a"), (1, "b"), (0, "c"), (1, "d")]
                .map(|(nth, name)| key_in(&views[nth], name));
            let since = Instant::now();
            insist(&cluster, &format!("msetex 2 {a} first {b} first nx px {TTL_MS}")).await;
            insist(&cluster, &format!("set {c} first px {TTL_MS}")).await;
            tokio::join!(
                assert_lasts(&cluster, since, format!("set {a} second nx")),
                assert_lasts(&cluster, since, format!("msetnx {c} second {d} second")),
            );
            let date = cluster.wall_ms() + 60_000;
            insist(&cluster, &format!("msetex 2 {a} x {b} x pxat {date}")).await;
            assert_eq!(insist(&cluster, &format!("pexpiretime {a}")).await, Reply::Integer(date));
        });
    }
}

#[test]
fn no_key_of_a_lease_ends_early_by_the_clock_of_another_group() {
    for (ahead, renewal) in
        (0..2).flat_map(|nth| [None, Some(""), Some(";get none")].map(|of| (nth, of)))
    {
        executor::run(1, async move {
            let (cluster, views) = with_one_ahead(ahead).await;
            let (keys, mut since) =
                ([0, 1].map(|nth| key_in(&views[nth], "leased")), Instant::now());
            let lease = numbers(&insist(&cluster, &format!("lease.grant {TTL_MS}")).await)[0];
            for key in &keys {
                insist(&cluster, &format!("set {key} first lease {lease}")).await;
            }
            if let Some(rest) = renewal {
                sleep(Duration::from_secs(1)).await;
                since = Instant::now();
                insist(&cluster, &format!("lease.renew {lease}{rest}")).await;
            }
            sleep_until(since + Duration::from_millis(TTL_MS as u64 - 100)).await;
            let exists = format!("exists {}", keys.join(" "));
            assert_eq!(insist(&cluster, &exists).await, Reply::Integer(2), "{ahead}, {renewal:?}");
            sleep(Duration::from_millis(SKEW_MS as u64 + 300)).await;
            assert_eq!(insist(&cluster, &exists).await, Reply::Integer(0));
        });
    }
}

#[test]
fn the_keys_of_a_renewed_lease_outlast_it_while_their_clock_catches_up() {
    const LONG: Duration = Duration::from_secs(100);
    for rest in ["", ";get none"] {
        executor::run(1, async move {
            let (cluster, views) = with_one_ahead(0).await;
            let [string, lock] = ["leased", "lock"].map(|name| key_in(&views[1], name));
            let (first, grant) =
                (key_in(&views[0], "leased"), format!("lease.grant {}", LONG.as_millis()));
            let lease = numbers(&insist(&cluster, &grant).await)[0];
            for line in [
                format!("set {first} first lease {lease}"),
                format!("set {string} first lease {lease}"),
                format!("lock.acquire {lock} first lease {lease}"),
                format!("lease.renew {lease}{rest}"),
            ] {
                insist(&cluster, &line).await;
            }
            sleep(LONG.saturating_sub(Duration::from_secs(1))).await;
            let since = Instant::now();
            while insist(&cluster, &format!("exists {string} {lock}")).await == Reply::Integer(2) {
                assert!(since.elapsed() < Duration::from_secs(2), "they do not end");
                sleep(Duration::from_millis(10)).await;
            }
            let left = insist(&cluster, &format!("pttl {first}")).await;
            assert_eq!(left, Reply::Integer(-2), "lease.renew{rest}");
        });
    }
}

#[test]
fn a_renewal_that_is_overtaken_takes_no_time_from_a_key() {
    executor::run(1, async {
        let (cluster, views) = with_one_ahead(0).await;
        let keys = [0, 1].map(|nth| key_in(&views[nth], "leased"));
        let lease = numbers(&insist(&cluster, &format!("lease.grant {TTL_MS}")).await)[0];
        for key in &keys {
            insist(&cluster, &format!("set {key} first lease {lease}")).await;
        }
        let (near, mut ids) = (views[0].leader, cluster.ids().into_iter());
        let far = ids.find(|id| ![near, views[1].leader].contains(id)).expect("a third node");
        // A renewal through it reaches the copy long after it has read the time of group 0.
        network::with(|network| network.delays.insert(far, Duration::from_millis(50)));
        let renew = async |id, after_ms| {
            sleep(Duration::from_millis(after_ms)).await;
            let renewed = send_to(&cluster, id, &format!("lease.renew {lease}")).await;
            assert_eq!(renewed, Ok(Reply::Integer(TTL_MS as i64)));
        };
        for after_ms in (0..200).step_by(10) {
            tokio::join!(renew(far, 0), renew(near, after_ms));
            let dates = format!("pexpiretime {};pexpiretime {}", keys[0], keys[1]);
            let dates = numbers(&insist(&cluster, &dates).await);
            assert!(dates[0] <= dates[1], "{dates:?}");
        }
    });
}

#[test]
fn a_renewal_ends_no_other_hold_of_a_shared_lock() {
    executor::run(1, async {
        let (cluster, views) = with_one_ahead(0).await;
        let (lock, since) = (key_in(&views[1], "lock"), Instant::now());
        let lease = numbers(&insist(&cluster, "lease.grant 60000").await)[0];
        insist(&cluster, &format!("lock.acquire {lock} other {TTL_MS} shared")).await;
        insist(&cluster, &format!("lock.acquire {lock} first lease {lease} shared")).await;
        sleep_until(since + Duration::from_millis(TTL_MS as u64 - SKEW_MS as u64 / 2)).await;
        for verb in ["renew", "revoke"] {
            insist(&cluster, &format!("lease.{verb} {lease}")).await;
        }
        assert_lasts(&cluster, since, format!("lock.acquire {lock} second 1")).await;
    });
}
