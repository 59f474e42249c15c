//! With default settings, locks outlast a member that hangs, is cut off, or vanishes.

use std::time::Duration;

use holdfast_tests::cluster::Place;
use holdfast_tests::netns::Link;
use holdfast_tests::rig::Rig;
use holdfast_tests::slow_disk;
use redlock_client::RedLock;

use crate::cluster::leader;
use crate::common::fake::{Act, FakeNode};
use crate::common::relay::Relay;
use crate::common::server::{cluster, defaults, operate};
use crate::common::{BOUND, LONG, eventually, eventually_async};

/// Too short to wait for the silence timeout, which is two thirds of it.
const TTL: Duration = Duration::from_secs(3);

/// Holds a lock and a session across `fault`, until both have been renewed after it.
async fn outlast(redlock: &RedLock, fault: impl AsyncFnOnce()) {
    let kept = redlock.lock("k", TTL).hold_for(BOUND).await.unwrap();
    let session = redlock.session(TTL).await.unwrap();
    fault().await;
    let wanted = redlock.stats().extended + 3;
    eventually("renewals", || redlock.stats().extended >= wanted || !kept.is_held()).await;
    kept.release().await.unwrap();
    session.close().await.unwrap();
}

fn client(rig: &Rig) -> RedLock {
    let urls = rig.addrs().into_iter().map(|address| format!("redis://{address}"));
    RedLock::builder().nodes(urls).cluster().build().unwrap()
}

#[tokio::test]
async fn a_short_lock_outlasts_a_leader_that_hangs() {
    let servers = cluster(3, 1).await;
    let redlock = defaults(&servers).cluster().build().unwrap();
    outlast(&redlock, async || servers[leader(&servers).await].signal("STOP")).await;
}

#[tokio::test]
async fn a_short_classic_lock_outlasts_a_leader_that_hangs() {
    let servers = cluster(3, 1).await;
    let redlock = defaults(&servers).cluster().classic().build().unwrap();
    let kept = redlock.lock("k", TTL).hold_for(BOUND).await.unwrap();
    let old = leader(&servers).await;
    servers[old].signal("STOP");
    let wanted = redlock.stats().extended + 3;
    eventually("renewals", || redlock.stats().extended >= wanted || !kept.is_held()).await;
    assert_eq!(servers[(old + 1) % 3].call("TYPE k").await, "+string\r\n");
    kept.release().await.unwrap();
}

#[tokio::test]
async fn a_short_lock_outlasts_a_leader_that_hangs_behind_a_load_balancer() {
    let servers = cluster(3, 1).await;
    let old = leader(&servers).await;
    let balancer = Relay::start(servers[old].port, Duration::ZERO).await;
    let redlock = RedLock::builder().node(balancer.url()).cluster().build().unwrap();
    outlast(&redlock, async || {
        servers[old].signal("STOP");
        eventually("a new connection hangs too", || balancer.connections() > 1).await;
        balancer.move_to(servers[(old + 1) % 3].port);
    })
    .await;
}

#[tokio::test]
async fn holders_and_waiters_leave_a_leader_that_is_cut_off() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    let old = rig.cluster.leader();
    let redlock = client(&rig);
    let guard = redlock.lock("awaited", LONG).acquire_for(BOUND).await.unwrap();
    let lock = client(&rig).lock("awaited", LONG);
    let waiting = tokio::spawn(async move { lock.acquire_for(BOUND).await });
    eventually_async("it waits", async || {
        redlock.holder("awaited").await.unwrap().unwrap().waiters == 1
    })
    .await;
    let link = |from, to| if from == old || to == old { Link::CUT } else { Link::UP };
    outlast(&redlock, async || rig.net().unwrap().set_links(link)).await;
    guard.release().await.unwrap();
    waiting.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_leader_that_is_only_slow_is_not_left() {
    let place = Place { slow_disk: true, ..Place::default() };
    let Some(rig) = Rig::on_loopback(1, 1, &place) else { return };
    let redlock = client(&rig);
    redlock.ready().await.unwrap();
    slow_disk::set_delay(rig.cluster.nodes[0].dir(), 700);
    let guard = redlock.lock("k", 2 * TTL).try_acquire().await.unwrap();
    guard.release().await.unwrap();
    assert_eq!(redlock.stats().disconnected, 0);
}

#[tokio::test]
async fn a_release_reaches_the_new_leader() {
    let servers = cluster(3, 1).await;
    let redlock = defaults(&servers).cluster().build().unwrap();
    let guard = redlock.lock("k", LONG).acquire_for(BOUND).await.unwrap();
    let old = leader(&servers).await;
    let survivor = &servers[(old + 1) % 3];
    servers[old].signal("STOP");
    operate(survivor, "SET elected 1").await;
    guard.release().await.unwrap();
    assert!(!survivor.holds("k").await);
}

#[tokio::test]
async fn an_idle_client_breaks_a_lock_although_its_member_is_silent() {
    let servers = cluster(3, 1).await;
    let old = leader(&servers).await;
    let survivor = &servers[(old + 1) % 3];
    let balancer = Relay::start(servers[old].port, Duration::ZERO).await;
    let clients = [defaults(&servers), RedLock::builder().node(balancer.url())]
        .map(|builder| builder.cluster().build().unwrap());
    for redlock in &clients {
        redlock.ready().await.unwrap();
    }
    servers[old].signal("STOP");
    balancer.move_to(survivor.port);
    for redlock in &clients {
        operate(survivor, "LOCK.ACQUIRE k owner 600000").await;
        assert!(redlock.break_lock("k").await.unwrap());
        assert!(!survivor.holds("k").await);
    }
}

/// A server whose connection turns out to be dead at the first release.
async fn deaf_to_one_release() -> FakeNode {
    let node = FakeNode::native(1).await.remove(0);
    let mut is_first = true;
    node.rule(move |name| match name {
        "LOCK.RELEASE" if std::mem::take(&mut is_first) => Act::Ignore,
        _ => Act::Obey,
    });
    node
}

#[tokio::test]
async fn a_release_replaces_a_dead_connection_to_a_single_server() {
    let node = deaf_to_one_release().await;
    let redlock = RedLock::builder().node(node.url()).build().unwrap();
    redlock.lock("k", LONG).acquire_for(BOUND).await.unwrap().release().await.unwrap();
    assert_eq!(node.get("k"), None);
}

#[cfg(feature = "cli")]
#[tokio::test]
async fn holdfast_lock_stays_until_a_late_release_is_done() {
    let node = deaf_to_one_release().await;
    let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_holdfast-lock"));
    program.args([
        "--nodes",
        &node.url(),
        "--node-timeout",
        "200ms",
        "--ttl",
        "5m",
        "k",
        "--",
        "true",
    ]);
    let output = program.output().await.unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    assert_eq!(node.get("k"), None);
}
