//! Nodes that are far away or slow, with the default timeouts.

use std::time::Duration;

use redlock_client::{Error, RedLock};

use crate::common::fake::{Act, FakeNode};
use crate::common::relay::Relay;
use crate::common::server::{Server, cluster, defaults, everywhere, ours};
use crate::common::{BOUND, LONG, eventually_async};

/// URLs that lead to the servers with 70 ms each way.
async fn far(servers: &[Server]) -> Vec<String> {
    let mut urls = Vec::new();
    for server in servers {
        urls.push(Relay::start(server.port, Duration::from_millis(70)).await.url());
    }
    urls
}

#[tokio::test]
async fn a_majority_may_be_far_away() {
    let servers = ours(3).await;
    let redlock = defaults(&servers[..1]).nodes(far(&servers[1..]).await).build().unwrap();
    // A tenth of this TTL is less than a round trip.
    let mut guard = redlock.lock("k", Duration::from_millis(1200)).acquire().await.unwrap();
    guard.extend(LONG).await.unwrap();
    assert_eq!(redlock.holder("k").await.unwrap().unwrap().owner, guard.owner().as_str());
    guard.release().await.unwrap();
    redlock.session(LONG).await.unwrap().close().await.unwrap();
    assert_eq!(redlock.latch("l", 1, LONG).arrive("me").await.unwrap(), 0);
}

#[tokio::test]
async fn a_cluster_may_be_far_away() {
    let servers = cluster(3, 1).await;
    let redlock = RedLock::builder().nodes(far(&servers).await).cluster().build().unwrap();
    redlock.lock("k", LONG).try_acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_far_client_gets_into_the_queue() {
    let servers = ours(1).await;
    let guard = defaults(&servers).build().unwrap().lock("k", LONG).acquire().await.unwrap();
    everywhere(&servers, "k").await;
    let lock = RedLock::builder().nodes(far(&servers).await).build().unwrap().lock("k", LONG);
    let waiter = tokio::spawn(async move { lock.acquire_for(BOUND).await.unwrap().token() });
    let waits = async || servers[0].call("INFO locks").await.contains("locks_waiting:1\r\n");
    eventually_async("it waits", waits).await;
    let token = guard.token();
    drop(guard);
    assert!(waiter.await.unwrap() > token);
}

#[tokio::test]
async fn a_long_ttl_allows_a_slow_answer_and_the_error_names_the_option() {
    let node = FakeNode::start().await;
    node.always(Act::AnswerLate(Duration::from_millis(150)));
    let redlock = RedLock::builder().node(node.url()).build().unwrap();
    let _guard = redlock.lock("k", LONG).try_acquire().await.unwrap();
    node.always(Act::Ignore);
    let error = redlock.lock("short", Duration::from_millis(100)).try_acquire().await.unwrap_err();
    assert!(error.to_string().contains("node_timeout"), "{error}");
}

#[tokio::test]
async fn a_split_vote_does_not_wait_for_a_straggler_as_long_as_the_ttl_allows() {
    let nodes = FakeNode::many(3).await;
    nodes[0].occupy("k", "someone");
    nodes[1].always(Act::Delay(Duration::from_millis(450)));
    // A new client for each try, because a busy machine can make the handshake look slow.
    let gives_way = async || {
        let redlock = RedLock::builder().nodes(nodes.iter().map(FakeNode::url)).build().unwrap();
        let attempted = redlock.lock("k", LONG).try_acquire().await;
        matches!(attempted, Err(Error::Contended { granted: 1, held: 1, .. }))
    };
    eventually_async("it gives way before the late grant", gives_way).await;
}
