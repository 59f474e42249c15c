//! Settings and requests that cannot work fail at once, with an error that says which nodes are
//! concerned.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use redlock_client::{Error, Guarantee, Guard, Lock, RedLock, Retry};

use crate::common::fake::FakeNode;
use crate::common::server::{Server, binaries, cluster, ours};
use crate::common::{BOUND, LONG, patient};

/// The error of a lock that would be retried for ever if the error were transient.
pub(crate) async fn refused(lock: Lock) -> Error {
    let lock = lock.retry(Retry::forever(Duration::from_millis(10)));
    let acquired = tokio::time::timeout(BOUND, lock.acquire()).await;
    let error = acquired.expect("it fails at once").unwrap_err();
    assert!(!error.is_transient(), "{error}");
    error
}

#[tokio::test]
async fn what_plain_servers_cannot_do_is_refused_at_once() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    for lock in [redlock.lock("k", LONG).shared(), redlock.lock("k", LONG).permits(1, 2)] {
        let error = refused(lock).await;
        let Error::Unsupported { failures } = &error else { panic!("{error}") };
        assert!(failures.len() >= 2 && error.to_string().contains(&failures[0].node), "{error}");
    }
    let error = refused(redlock.lock("k", LONG).require(Guarantee::FencedQuorum)).await;
    let Error::GuaranteeUnavailable { wanted, best, .. } = &error else { panic!("{error}") };
    assert_eq!((*wanted, *best), (Guarantee::FencedQuorum, Guarantee::Lease));
    assert!(nodes.iter().all(|node| error.to_string().contains(&node.url())), "{error}");

    // Two of five nodes cannot fence for a majority, and both are named as able.
    let mut mixed = FakeNode::native(2).await;
    mixed.extend(FakeNode::many(3).await);
    let redlock = patient(&mixed).build().unwrap();
    let error = refused(redlock.lock("k", LONG).require(Guarantee::FencedQuorum)).await;
    let text = error.to_string();
    assert!(text.contains(&mixed[4].url()) && !text.contains(&mixed[0].url()), "{error}");
}

#[tokio::test]
async fn a_semaphore_has_one_limit() {
    let servers = ours(3).await;
    let client = || {
        let builder = RedLock::builder().nodes(servers.iter().map(Server::url));
        builder.node_timeout(Duration::from_secs(2)).build().unwrap()
    };
    let held = client().lock("s", LONG).permits(1, 2).acquire().await.unwrap();
    let error = refused(client().lock("s", LONG).permits(1, 3)).await;
    assert!(matches!(error, Error::Unsupported { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains("a limit of 2") && text.contains("redis://127.0.0.1:"), "{text}");
    drop(held);
}

#[tokio::test]
async fn contradictory_settings_are_refused() {
    let nodes = FakeNode::native(1).await;
    let redlock = patient(&nodes).build().unwrap();
    for lock in [
        redlock.lock("k", LONG).shared().permits(1, 2),
        redlock.lock("k", LONG).permits(1, 2).shared(),
        redlock.lock("k", LONG).permits(3, 2),
    ] {
        assert!(matches!(refused(lock).await, Error::Config(_)));
    }
    let error = RedLock::builder().nodes(["redis://a", "redis://:secret@node-b:0"]).build();
    let text = error.unwrap_err().to_string();
    assert!(text.contains("node 2 of 2") && text.contains("redis://node-b"), "{text}");
    assert!(!text.contains("secret"), "{text}");
}

#[tokio::test]
async fn one_server_under_two_names_is_refused() {
    // The second node of five is the same server as the last.
    let nodes = FakeNode::native(5).await;
    nodes[1].introduce_as("# Server\r\nrun_id:abc\r\n");
    nodes[4].introduce_as("# Server\r\nrun_id:abc\r\n");
    let redlock = patient(&nodes).build().unwrap();
    let error = refused(redlock.lock("k", LONG)).await;
    let text = error.to_string();
    assert!(text.contains(&nodes[1].url()) && text.contains(&nodes[4].url()), "{text}");
    assert!(redlock.ready().await.is_err());

    for (_, binary) in binaries() {
        let server = Server::start(&binary, &[]).await;
        let urls = ["127.0.0.1", "localhost"].map(|host| format!("redis://{host}:{}", server.port));
        let redlock = RedLock::builder().nodes(&urls).build().unwrap();
        let text = refused(redlock.lock("k", LONG)).await.to_string();
        assert!(urls.iter().all(|url| text.contains(url)), "{text}");
    }
}

#[tokio::test]
async fn members_of_one_cluster_are_not_independent() {
    let servers = cluster(2, 1).await;
    let urls = [servers[0].url(), servers[1].url()];
    let redlock = RedLock::builder().nodes(&urls).build().unwrap();
    let text = refused(redlock.lock("k", LONG)).await.to_string();
    assert!(text.contains("cluster") && urls.iter().all(|url| text.contains(url)), "{text}");
}

#[tokio::test]
async fn extreme_retry_policies_work() {
    let nodes = FakeNode::native(3).await;
    let redlock = patient(&nodes).build().unwrap();
    for retry in [Retry::jittered(3, Duration::MAX), Retry::jittered(u32::MAX, Duration::ZERO)] {
        let guard = redlock.lock("k", LONG).acquire().await.unwrap();
        let lock = redlock.lock("k", LONG).retry(retry);
        let mut waiting = pin!(lock.acquire());
        let soon = Duration::from_millis(100);
        assert!(tokio::time::timeout(soon, &mut waiting).await.is_err(), "it gave up: {retry:?}");
        guard.release().await.unwrap();
        let guard = tokio::time::timeout(Duration::from_secs(60), waiting).await;
        guard.expect("the released lock").unwrap().release().await.unwrap();
    }
    let until = Instant::now() + Duration::from_secs(1 << 40);
    drop(redlock.lock("far", LONG).acquire_before(until).await.unwrap());
}

/// Polls a future that must not wait, outside any runtime.
fn now<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("it waits"),
    }
}

#[test]
fn outside_a_runtime_there_is_an_error_and_no_panic() {
    let redlock = RedLock::builder().node("redis://127.0.0.1:1").build().unwrap();
    let lock = redlock.lock("k", LONG);
    let text = now(lock.acquire()).unwrap_err().to_string();
    assert!(text.contains("tokio runtime"), "{text}");
    assert!(matches!(now(redlock.ready()), Err(Error::Config(_))));
    assert!(matches!(now(redlock.election("o", LONG).leader()), Err(Error::Config(_))));

    // A guard can outlive its runtime.
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let nodes = runtime.block_on(FakeNode::many(1));
    let redlock = patient(&nodes).build().unwrap();
    let other = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut guard: Guard = other.block_on(redlock.lock("k", LONG).acquire()).unwrap();
    drop(other);
    assert!(now(guard.extend(LONG)).is_err());
}
