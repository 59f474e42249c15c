//! Tests with Holdfast servers: tokens, queues, readers, permits, elections, and nodes or clients
//! that die, freeze or lose their data.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use redlock_client::{Builder, Error, Guarantee, RedLock, Retry};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::common::server::{Server, everywhere, nowhere, our_binary, ours};
use crate::common::{BOUND, LONG, eventually_async};

fn client(servers: &[Server]) -> Builder {
    RedLock::builder()
        .nodes(servers.iter().map(Server::url))
        .node_timeout(Duration::from_secs(2))
        .retry(Retry::none())
}

/// A client that waits for its turn, for tests in which every node answers.
fn insistent(servers: &[Server]) -> RedLock {
    client(servers).retry(Retry::forever(Duration::from_millis(20))).build().unwrap()
}

/// A client for tests in which a node is silent.
fn quick(servers: &[Server]) -> RedLock {
    client(servers)
        .node_timeout(Duration::from_millis(300))
        .silence_timeout(Duration::from_millis(500))
        .retry(Retry::forever(Duration::from_millis(20)))
        .build()
        .unwrap()
}

#[tokio::test]
async fn tokens_grow_over_one_and_several_resources() {
    let servers = ours(3).await;
    let redlock = client(&servers).build().unwrap();
    let mut last = None;
    for round in 0..30 {
        let keys = if round % 3 == 0 { vec!["a", "b"] } else { vec!["a"] };
        let mut guard = redlock.lock_many(keys, LONG).acquire().await.unwrap();
        assert_eq!(guard.guarantee(), Guarantee::FencedQuorum);
        assert!(guard.token() > last, "{:?} after {last:?}", guard.token());
        last = guard.token();
        guard.extend(LONG).await.unwrap();
        // A majority of the servers confirms the token as the holder's.
        let mut vouched = 0;
        for server in &servers {
            let check = format!("LOCK.CHECK a {}", last.unwrap());
            vouched += usize::from(server.call(&check).await.starts_with("+OK"));
        }
        assert!(vouched >= 2, "{vouched} of 3 know {last:?}");
        guard.release().await.unwrap();
        nowhere(&servers, "a").await;
        nowhere(&servers, "b").await;
    }
}

#[tokio::test]
async fn ten_thousand_held_locks_take_little_memory() {
    let unnamed = memory_of_each(|lock| lock.describe("")).await;
    // About 20 of these are in the index for LOCK.LIST.
    assert!(unnamed <= 145, "{unnamed} bytes for a lock without a description");
    // The name of the host can have 64 bytes.
    let named = memory_of_each(|lock| lock).await;
    assert!(named <= 380, "{named} bytes for a lock with the default description");
}

/// The bytes that a server needs for each of many locks with these settings.
async fn memory_of_each(configure: fn(redlock_client::Lock) -> redlock_client::Lock) -> usize {
    const LOCKS: usize = 10_000;
    let servers = ours(1).await;
    let redlock = client(&servers).build().unwrap();
    let used = async || -> usize {
        let info = servers[0].call("INFO memory").await;
        let (_, rest) = info.split_once("used_memory:").unwrap();
        rest.lines().next().unwrap().parse().unwrap()
    };
    let acquire = async |first: usize| {
        let locks = (first..first + 100).map(|number| redlock.lock(format!("{number:08}"), LONG));
        let acquiring: JoinSet<_> =
            locks.map(configure).map(|lock| async move { lock.acquire().await }).collect();
        acquiring.join_all().await.into_iter().map(Result::unwrap).collect::<Vec<_>>()
    };
    // The first ones make the connection. Its buffers grow with the requests that arrive at once.
    for _ in 0..10 {
        drop(acquire(0).await);
        nowhere(&servers, "00000099").await;
    }
    let before = used().await;
    let mut held = Vec::new();
    for batch in 1..=LOCKS / 100 {
        held.extend(acquire(100 * batch).await);
    }
    (used().await - before) / LOCKS
}

#[tokio::test]
async fn a_queue_is_served_in_order_by_one_server_and_by_three() {
    for count in [1, 3] {
        let servers = ours(count).await;
        let redlock = insistent(&servers);
        let order = Arc::new(Mutex::new(Vec::new()));
        let guard = redlock.lock("k", LONG).acquire().await.unwrap();
        let mut last = guard.token();
        let mut waiters = JoinSet::new();
        for number in 0..12 {
            let (lock, order) = (redlock.lock("k", LONG), Arc::clone(&order));
            waiters.spawn(async move {
                let guard = lock.acquire_before(Instant::now() + BOUND).await.unwrap();
                order.lock().await.push((number, guard.token()));
                guard.release().await.unwrap();
            });
            eventually_async("it waits", async || redlock.stats().queued > number).await;
        }
        guard.release().await.unwrap();
        while let Some(waiter) = waiters.join_next().await {
            waiter.unwrap();
        }
        let order = order.lock().await;
        let numbers: Vec<u64> = order.iter().map(|(number, _)| *number).collect();
        assert_eq!(numbers, (0..12).collect::<Vec<_>>(), "{count} server(s)");
        for (_, token) in order.iter() {
            assert!(*token > last, "{count} server(s): {order:?}");
            last = *token;
        }
        nowhere(&servers, "k").await;
    }
}

#[tokio::test]
async fn many_clients_at_once_are_all_served() {
    let servers = ours(3).await;
    let (inside, last) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicU64::new(0)));
    let mut waiters = JoinSet::new();
    for _ in 0..24 {
        let redlock = insistent(&servers);
        let (inside, last) = (Arc::clone(&inside), Arc::clone(&last));
        waiters.spawn(async move {
            let lock = redlock.lock("k", Duration::from_secs(10));
            let guard = lock.acquire_before(Instant::now() + 2 * BOUND).await.unwrap();
            assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two holders");
            let token = guard.token().unwrap();
            assert!(last.swap(token, Ordering::SeqCst) < token, "tokens out of order");
            inside.fetch_sub(1, Ordering::SeqCst);
            guard.release().await.unwrap();
        });
    }
    while let Some(waiter) = waiters.join_next().await {
        waiter.unwrap();
    }
    nowhere(&servers, "k").await;
}

#[tokio::test]
async fn a_wait_ends_in_time_and_a_waiter_that_is_dropped_leaves_the_queue() {
    let servers = ours(3).await;
    let redlock = client(&servers).build().unwrap();
    let guard = redlock.lock("k", LONG).acquire().await.unwrap();
    everywhere(&servers, "k").await;
    let start = Instant::now();
    let lock = redlock.lock("k", LONG).retry(Retry::jittered(4, Duration::from_millis(50)));
    let error = lock.acquire().await.unwrap_err();
    assert!(matches!(error, Error::Contended { .. }), "{error}");
    assert!(start.elapsed() >= Duration::from_millis(190), "{:?}", start.elapsed());

    let waiting = tokio::spawn(async move { lock.acquire_before(Instant::now() + BOUND).await });
    let waiters = async |count: &str| {
        eventually_async(&format!("{count} wait"), async || {
            servers[0].call("INFO locks").await.contains(&format!("locks_waiting:{count}\r\n"))
        })
        .await;
    };
    waiters("1").await;
    waiting.abort();
    waiters("0").await;
    guard.release().await.unwrap();
    nowhere(&servers, "k").await;
}

#[tokio::test]
async fn readers_share_writers_do_not_and_permits_are_counted() {
    let servers = ours(3).await;
    let redlock = client(&servers).build().unwrap();
    let first = redlock.lock("k", LONG).shared().acquire().await.unwrap();
    let second = redlock.lock("k", LONG).shared().acquire().await.unwrap();
    let writing = redlock.lock("k", LONG).acquire().await;
    assert!(matches!(writing, Err(Error::Contended { .. })), "{writing:?}");
    first.release().await.unwrap();
    let (reader, token) = (
        second.token(),
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(100)).await;
            second.release().await.unwrap();
        }),
    );
    let writer = redlock.lock("k", LONG).acquire_before(Instant::now() + BOUND).await.unwrap();
    assert!(writer.token() > reader, "a writer after the readers");
    token.await.unwrap();
    assert!(redlock.lock("k", LONG).shared().acquire().await.is_err());
    writer.release().await.unwrap();

    let semaphore = redlock.lock("s", LONG).permits(1, 2);
    let one = semaphore.acquire().await.unwrap();
    let two = semaphore.acquire().await.unwrap();
    let three = semaphore.acquire().await;
    assert!(matches!(three, Err(Error::Contended { .. })), "{three:?}");
    drop(one);
    let three = semaphore.acquire_before(Instant::now() + BOUND).await.unwrap();
    drop((two, three));
    nowhere(&servers, "s").await;
}

#[tokio::test]
async fn candidates_lead_one_after_the_other_and_observers_see_it() {
    let servers = ours(3).await;
    let redlock = insistent(&servers);
    let election = redlock.election("office", Duration::from_secs(2));
    let mut observer = election.observe();
    assert_eq!(observer.changed().await, None);
    let first = election.campaign("ann").await.unwrap();
    let seen = observer.changed().await.unwrap();
    assert_eq!((&seen.value[..], seen.token), (&b"ann"[..], first.token()));
    first.proclaim("anna").await.unwrap();
    let seen = observer.changed().await.unwrap();
    assert_eq!((&seen.value[..], seen.token), (&b"anna"[..], first.token()));
    let second = tokio::spawn({
        let election = election.clone();
        async move { election.campaign("bob").await.unwrap() }
    });
    // The lease is renewed meanwhile, so the second candidate waits for longer than a TTL.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(first.is_held() && !second.is_finished());
    assert_eq!(redlock.holder("office").await.unwrap().unwrap().waiters, 1);
    let token = first.token();
    first.resign().await.unwrap();
    let second = second.await.unwrap();
    assert!(second.token() > token);
    let seen = loop {
        // There may have been no leader for a moment.
        if let Some(leader) = observer.changed().await {
            break leader;
        }
    };
    assert_eq!(seen.value, b"bob");
    drop(second);
    nowhere(&servers, "office").await;
}

#[tokio::test]
async fn a_delay_keeps_others_out_after_a_loss_and_not_after_a_release() {
    let servers = ours(3).await;
    let redlock = client(&servers).build().unwrap();
    let lock = redlock.lock("k", Duration::from_secs(1)).delay(Duration::from_secs(2));
    lock.acquire().await.unwrap().release().await.unwrap();
    let lost = lock.acquire().await.unwrap();
    lost.lost().await;
    let start = Instant::now();
    // The loser does not release it, as if it were paused.
    std::mem::forget(lost);
    redlock.lock("k", LONG).acquire_for(BOUND).await.unwrap().release().await.unwrap();
    assert!(start.elapsed() > Duration::from_millis(1500), "{:?}", start.elapsed());
}

#[tokio::test]
async fn a_holder_can_enter_again() {
    let servers = ours(1).await;
    let redlock = client(&servers).build().unwrap();
    let lock = redlock.lock("k", LONG).reentrant();
    let outer = lock.enter().await.unwrap();
    let inner = lock.clone().enter().await.unwrap();
    assert_eq!((outer.token(), lock.depth().await), (inner.token(), 2));
    assert!(redlock.lock("k", LONG).reentrant().enter().await.is_err(), "another owner");
    outer.leave().await.unwrap();
    assert!(inner.is_held() && servers[0].holds("k").await);
    inner.leave().await.unwrap();
    nowhere(&servers, "k").await;
}

#[tokio::test]
async fn a_node_that_forgot_its_locks_does_not_make_a_second_majority() {
    let mut servers = ours(3).await;
    let redlock = client(&servers).build().unwrap();
    let guard = redlock.lock("k", Duration::from_secs(20)).acquire().await.unwrap();
    servers[0].kill();
    servers[1].kill();
    servers[0].start_again().await;
    servers[1].start_again().await;
    let other = client(&servers).build().unwrap();
    let error = other.lock("k", LONG).try_acquire().await.unwrap_err();
    assert!(matches!(error, Error::Quarantined { .. } | Error::Contended { .. }), "{error}");
    assert!(guard.is_held());
}

#[tokio::test]
async fn locks_can_be_had_soon_after_a_majority_is_back() {
    let binary = our_binary();
    let mut servers = Vec::new();
    for _ in 0..3 {
        servers.push(Server::start(&binary, &["--lock-quarantine", "no"]).await);
    }
    let redlock = quick(&servers);
    let lock = redlock.lock("k", Duration::from_secs(5));
    let token = lock.acquire().await.unwrap().token();
    servers[0].kill();
    servers[1].kill();
    let waiting = lock.acquire_before(Instant::now() + Duration::from_secs(1)).await;
    assert!(matches!(waiting, Err(Error::Unreachable { .. })), "{waiting:?}");
    servers[0].start_again().await;
    servers[1].start_again().await;
    let healed = Instant::now();
    let guard = lock.acquire_before(healed + Duration::from_secs(10)).await.unwrap();
    // Token counters survive the crash of a majority.
    assert!(guard.token() > token, "{:?} after {token:?}", guard.token());
    guard.release().await.unwrap();
    nowhere(&servers, "k").await;
}

#[tokio::test]
async fn one_frozen_node_of_five_costs_little() {
    let servers = ours(5).await;
    let redlock = quick(&servers);
    let lock = redlock.lock("k", LONG);
    lock.acquire().await.unwrap().release().await.unwrap();
    servers[0].signal("STOP");
    let start = Instant::now();
    for _ in 0..50 {
        let guard = lock.acquire().await.unwrap();
        assert!(guard.token().is_some());
        guard.release().await.unwrap();
    }
    assert!(start.elapsed() < Duration::from_secs(10), "a timeout was waited for each time");
    servers[0].signal("CONT");
    nowhere(&servers, "k").await;
}
