//! Latches and barriers, on every kind of server and in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use redlock_client::{Error, RedLock, Retry};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::common::server::{Server, binaries};
use crate::common::{BOUND, LONG};

/// A client of three servers of each kind, and one in memory.
async fn clients() -> Vec<(RedLock, Vec<Server>)> {
    let mut clients = vec![(RedLock::builder().in_memory().build().unwrap(), Vec::new())];
    for (_, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let builder = RedLock::builder().nodes(servers.iter().map(Server::url));
        let builder = builder.node_timeout(Duration::from_secs(1)).retry(Retry::none());
        clients.push((builder.build().unwrap(), servers));
    }
    clients
}

#[tokio::test]
async fn a_latch_opens_when_all_have_arrived() {
    for (redlock, mut servers) in clients().await {
        let latch = redlock.latch("start", 3, LONG);
        let mut waiting = JoinSet::new();
        for _ in 0..5 {
            let latch = latch.clone();
            waiting.spawn(async move { latch.wait().await });
        }
        assert_eq!(latch.arrive("a").await.unwrap(), 2);
        assert_eq!(latch.arrive("b").await.unwrap(), 1);
        assert_eq!(latch.arrive("b").await.unwrap(), 1, "who arrives twice counts once");
        if let Some(server) = servers.first_mut() {
            server.kill();
        }
        assert!(timeout(Duration::from_millis(100), latch.wait()).await.is_err());
        assert_eq!(waiting.len(), 5);
        assert_eq!(latch.arrive("c").await.unwrap(), 0);
        for ended in timeout(BOUND, waiting.join_all()).await.unwrap() {
            ended.unwrap();
        }
        // It stays open, also for those who know only one of the two other servers' answers.
        timeout(BOUND, latch.wait()).await.unwrap().unwrap();
        assert_eq!(latch.arrive("d").await.unwrap(), 0);
    }
}

#[tokio::test]
async fn nobody_begins_or_ends_alone() {
    const PARTIES: usize = 8;
    for (redlock, _servers) in clients().await {
        let (begun, ended) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let mut parties = JoinSet::new();
        for number in 0..PARTIES {
            let barrier = redlock.double_barrier("import", PARTIES, LONG);
            let (begun, ended) = (Arc::clone(&begun), Arc::clone(&ended));
            parties.spawn(async move {
                tokio::time::sleep(Duration::from_millis(10 * number as u64)).await;
                begun.fetch_add(1, Ordering::SeqCst);
                barrier.enter(number.to_string()).await.unwrap();
                assert_eq!(begun.load(Ordering::SeqCst), PARTIES);
                ended.fetch_add(1, Ordering::SeqCst);
                barrier.leave(number.to_string()).await.unwrap();
                assert_eq!(ended.load(Ordering::SeqCst), PARTIES);
            });
        }
        timeout(BOUND, parties.join_all()).await.unwrap();
    }
}

#[tokio::test]
async fn impossible_latches_are_refused() {
    let redlock = RedLock::builder().in_memory().build().unwrap();
    for latch in [redlock.latch("l", 0, LONG), redlock.latch("l", 1001, LONG)] {
        assert!(matches!(latch.wait().await, Err(Error::Config(_))));
    }
    let latch = redlock.latch("l", 1, LONG);
    for party in [vec![], vec![b'x'; 201]] {
        assert!(matches!(latch.arrive(party).await, Err(Error::Config(_))));
    }
    let hasty = redlock.latch("l", 1, Duration::ZERO);
    assert!(matches!(hasty.arrive("a").await, Err(Error::InvalidTtl { .. })));
    let nowhere = RedLock::builder().node("redis://127.0.0.1:1").retry(Retry::none());
    let error = nowhere.build().unwrap().latch("l", 1, LONG).arrive("a").await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
}
