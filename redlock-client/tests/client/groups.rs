//! Tests against a cluster of several Raft groups.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use redlock_client::{Error, Guarantee, Lease, Lock, RedLock, Retry};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::common::server::{Server, cluster, nowhere, operate};
use crate::common::{BOUND, LONG, eventually, eventually_async};

/// One key in each quarter of the slots, in their order.
const KEYS: [&str; 4] = ["b", "c", "d", "a"];

fn client(servers: &[Server]) -> RedLock {
    let builder = RedLock::builder().nodes(servers.iter().map(Server::url)).cluster();
    builder
        .node_timeout(BOUND / 4)
        .retry(Retry::forever(Duration::from_millis(20)))
        .build()
        .unwrap()
}

/// Whether a transaction runs that depends on the lock.
async fn may_write(server: &Server, lease: &Lease) -> bool {
    let check = |(key, token)| format!("LOCK.CHECK {} {token}\r\n", String::from_utf8_lossy(key));
    let checks: String = lease.check().map(check).collect();
    let request = format!("MULTI\r\n{checks}INCR writes\r\nEXEC\r\nQUIT\r\n");
    let mut stream = TcpStream::connect(("127.0.0.1", server.port)).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).await.unwrap();
    replies.contains("\n:")
}

#[tokio::test]
async fn resources_of_several_groups_are_taken_together_or_not_at_all() {
    let servers = cluster(1, 4).await;
    let (server, redlock) = (&servers[0], client(&servers));
    let token_of = async |key| redlock.lock(key, LONG).acquire().await.unwrap().token().unwrap();
    // One group's counter is far ahead.
    let ahead = token_of("c").await + 1_000_000_000;
    nowhere(&servers, "c").await;
    server.call("LOCK.ACQUIRE c other 600000").await;
    server.call(&format!("LOCK.RENEW c other 600000 FENCE {ahead}")).await;
    let (all, before) = (redlock.lock_many(KEYS, LONG), token_of("a").await);
    assert!(matches!(all.try_acquire().await, Err(Error::Contended { .. })));
    assert_eq!(token_of("a").await, before + 1, "the failed attempt has taken nothing");

    server.call("LOCK.RELEASE c other").await;
    let mut guard = all.try_acquire().await.unwrap();
    assert_eq!(guard.guarantee(), Guarantee::Linearizable);
    assert!(guard.token() > Some(ahead));
    guard.describe("mine").await.unwrap();
    assert_eq!(redlock.holder("d").await.unwrap().unwrap().description, b"mine");
    let lease = guard.lease();
    assert!(may_write(server, &lease).await);
    guard.release().await.unwrap();
    assert!(!may_write(server, &lease).await);
    for key in KEYS {
        assert!(Some(token_of(key).await) > lease.token());
    }

    let mut guard = all.try_acquire().await.unwrap();
    server.call("DEL c").await;
    assert!(matches!(guard.extend(LONG).await, Err(Error::Lost)));
    drop(guard);

    let (read, writer) = (all.shared(), redlock.lock("d", LONG).try_acquire().await.unwrap());
    assert!(matches!(read.try_acquire().await, Err(Error::Contended { .. })));
    nowhere(&servers, "a").await;
    drop(writer);
    let readers = tokio::try_join!(read.try_acquire(), read.try_acquire()).unwrap();
    assert!(may_write(server, &readers.0).await && may_write(server, &readers.1).await);

    let many = |count| redlock.lock_many((0..count).map(|key: u32| key.to_string()), LONG);
    many(1000).acquire_for(BOUND).await.unwrap().release().await.unwrap();
    assert!(matches!(many(1001).acquire().await, Err(Error::Unsupported { .. })));
}

/// The latest holder of each key.
type Holders = Arc<Mutex<HashMap<Vec<u8>, Lease>>>;

/// Takes the lock again and again, and checks that holders follow one another.
async fn contend(lock: Lock, holders: Holders, turns: Arc<AtomicU64>) {
    loop {
        let guard = lock.acquire().await.unwrap();
        for (key, token) in guard.check() {
            let last = holders.lock().unwrap().insert(key.to_vec(), guard.lease());
            assert!(last.is_none_or(|last| !last.is_held() && last.token() < Some(token)));
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert!(!matches!(guard.release().await, Err(Error::Lost)));
        turns.fetch_add(1, SeqCst);
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
}

#[tokio::test]
async fn locks_outlast_splits_moves_and_a_leader() {
    let mut servers = cluster(4, 1).await;
    let (redlock, rival) = (client(&servers), client(&servers));
    let named = |name: &str| KEYS.map(|key| format!("{{{key}}}{name}"));
    let mut several = redlock.lock_many(named("held"), LONG).acquire().await.unwrap();
    let session = redlock.session(BOUND).await.unwrap();
    let mut kept = Vec::new();
    for key in named("kept") {
        kept.push(session.keep(redlock.lock(key, LONG).acquire().await.unwrap()).await.unwrap());
    }
    let leadership = redlock.election("{d}office", LONG).campaign("first").await.unwrap();
    let election = rival.election("{d}office", LONG);
    let candidate = tokio::spawn(async move { election.campaign("second").await.unwrap() });
    let lock = rival.lock("{a}held", LONG);
    let waiter = tokio::spawn(async move { lock.acquire().await.unwrap() });

    let (holders, mut tasks) = (Holders::default(), JoinSet::new());
    let wishes = [(&redlock, 0..3), (&redlock, 2..4), (&rival, 1..4), (&rival, 3..4)];
    let turns = wishes.map(|(client, keys)| {
        let (lock, turns) = (client.lock_many(KEYS[keys].to_vec(), LONG), Arc::default());
        tasks.spawn(contend(lock, Arc::clone(&holders), Arc::clone(&turns)));
        turns
    });
    let mut all_take_turns = async |when| {
        turns.iter().for_each(|count| count.store(0, SeqCst));
        eventually(when, || {
            assert!(tasks.try_join_next().is_none(), "{when}");
            turns.iter().all(|count| count.load(SeqCst) >= 2)
        })
        .await;
    };
    all_take_turns("in one group").await;
    for group in [0, 0, 1] {
        operate(&servers[0], &format!("RAFT.GROUP SPLIT {group}")).await;
    }
    all_take_turns("after splits").await;
    let is_balanced = async || servers[0].call("RAFT.CLUSTER REBALANCE").await == "*0\r\n";
    eventually_async("balanced", is_balanced).await;
    all_take_turns("after moves").await;
    // The clients are connected to it, and each node leads a group.
    servers[0].kill();
    let crashed_at = Instant::now();
    all_take_turns("after a crash").await;

    let server = &servers[1];
    eventually_async("extended", async || several.extend(LONG).await.is_ok()).await;
    assert!(!waiter.is_finished() && !candidate.is_finished());
    assert!(may_write(server, &several).await);
    let tokens = (several.token(), leadership.token());
    several.release().await.unwrap();
    leadership.resign().await.unwrap();
    assert!(timeout(BOUND, waiter).await.unwrap().unwrap().token() > tokens.0);
    assert!(timeout(BOUND, candidate).await.unwrap().unwrap().token() > tokens.1);

    let is_renewed = || session.remaining() + crashed_at.elapsed() > BOUND;
    eventually("the session is renewed after the crash", is_renewed).await;
    let late = redlock.session(BOUND).await.unwrap();
    kept.push(late.keep(redlock.lock("{c}late", LONG).acquire().await.unwrap()).await.unwrap());
    for lock in &kept {
        assert!(lock.is_held() && may_write(server, lock).await);
    }
    tokio::try_join!(session.close(), late.close()).unwrap();
    for lock in &kept {
        assert!(!may_write(server, lock).await);
    }
}
