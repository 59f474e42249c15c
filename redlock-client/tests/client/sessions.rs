//! Sessions: locks that are renewed together and end together.

use std::time::Duration;

use redlock_client::{Builder, Error, RedLock, Retry};

use crate::common::server::{Server, everywhere, nowhere, our_binary, ours};
use crate::common::{BOUND, LONG, eventually, eventually_async, patient};

const TTL: Duration = Duration::from_secs(3);

fn client(servers: &[Server]) -> Builder {
    let builder = RedLock::builder().nodes(servers.iter().map(Server::url)).retry(Retry::none());
    builder.node_timeout(Duration::from_secs(1))
}

/// How often a server was sent a command.
async fn calls(server: &Server, command: &str) -> u32 {
    let stats = server.call("INFO commandstats").await;
    let Some((_, rest)) = stats.split_once(&format!("cmdstat_{command}:calls=")) else { return 0 };
    rest.split(',').next().unwrap().parse().unwrap()
}

/// Waits until the lock on `k` lasts as long as the session on these servers.
async fn tied(servers: &[Server]) {
    for server in servers {
        eventually_async("the lock is tied to the lease", async || {
            server.call("LOCK.INFO k").await.contains("\r\nlease\r\n")
        })
        .await;
    }
}

#[tokio::test]
async fn many_locks_live_on_few_requests_and_end_together() {
    let servers = ours(3).await;
    let redlock = client(&servers).build().unwrap();
    let session = redlock.session(TTL).await.unwrap();
    let mut locks = Vec::new();
    for name in ["a", "b", "c"] {
        for number in 0..10 {
            let guard = redlock.lock(format!("{name}{number}"), TTL).acquire().await.unwrap();
            locks.push(session.keep(guard).await.unwrap());
        }
    }
    let reader = redlock.lock("reader", TTL).shared().acquire().await.unwrap();
    locks.push(session.keep(reader).await.unwrap());
    let before = calls(&servers[0], "lock.renew").await;
    let renewals = calls(&servers[0], "lease.renew").await;
    tokio::time::sleep(2 * TTL).await;
    assert!(locks.iter().all(|lock| lock.is_held() && lock.token().is_some()));
    assert_eq!(calls(&servers[0], "lock.renew").await, before);
    assert!(calls(&servers[0], "lease.renew").await <= renewals + 10);

    let other = client(&servers).build().unwrap();
    let contended = other.lock("a0", LONG).acquire().await;
    assert!(matches!(contended, Err(Error::Contended { .. })), "{contended:?}");
    // One lock can be released by itself.
    let first = locks.remove(0);
    first.release().await.unwrap();
    let mut next = other.lock("a0", LONG).acquire().await.unwrap();
    session.close().await.unwrap();
    assert!(locks.iter().all(|lock| !lock.is_held()));
    for key in ["a1", "b0", "c9", "reader"] {
        nowhere(&servers, key).await;
    }
    next.extend(LONG).await.unwrap();
    next.release().await.unwrap();
}

#[tokio::test]
async fn a_session_is_lost_with_the_majority() {
    let servers = ours(3).await;
    let redlock = client(&servers).build().unwrap();
    let session = redlock.session(TTL).await.unwrap();
    let lock = session.keep(redlock.lock("k", TTL).acquire().await.unwrap()).await.unwrap();
    tied(&servers).await;
    servers[0].signal("STOP");
    tokio::time::sleep(2 * TTL).await;
    assert!(lock.is_held(), "one of three servers is enough to lose it");
    servers[1].signal("STOP");
    tokio::time::timeout(BOUND, session.lost()).await.unwrap();
    tokio::time::timeout(BOUND, lock.lost()).await.unwrap();
    assert!(matches!(session.close().await, Err(Error::Lost)));
    servers.iter().for_each(|server| server.signal("CONT"));
}

/// Three servers that restart empty, and grant locks at once.
async fn forgetful() -> Vec<Server> {
    let binary = our_binary();
    let mut servers = Vec::new();
    for _ in 0..3 {
        servers.push(Server::start(&binary, &["--lock-quarantine", "no"]).await);
    }
    servers
}

#[tokio::test]
async fn servers_that_restart_empty_get_the_locks_of_a_session_again() {
    let mut servers = forgetful().await;
    let redlock = client(&servers).build().unwrap();
    let session = redlock.session(TTL).await.unwrap();
    let lock = session.keep(redlock.lock("k", TTL).acquire().await.unwrap()).await.unwrap();
    for number in 0..3 {
        tied(&servers).await;
        servers[number].kill();
        servers[number].start_again().await;
    }
    tied(&servers).await;
    assert!(lock.is_held());
    lock.release().await.unwrap();
    nowhere(&servers, "k").await;
}

#[tokio::test]
async fn a_waiter_keeps_its_lock_although_one_server_restarts_and_the_next_stops() {
    let mut servers = forgetful().await;
    for server in &servers {
        server.call("LOCK.ACQUIRE k other 600000").await;
    }
    let redlock = client(&servers).build().unwrap();
    redlock.ready().await.unwrap();
    let lock = redlock.lock("k", LONG);
    let waiting = tokio::spawn(async move { lock.acquire_for(BOUND).await });
    let is_queued = async || servers[0].call("LOCK.INFO k").await.contains("waited");
    eventually_async("it waits", is_queued).await;
    servers[0].kill();
    servers[0].start_again().await;
    let is_connected = async || redlock.ready().await.unwrap()[0].is_ready();
    eventually_async("it has reconnected", is_connected).await;
    for server in &servers[1..] {
        server.call("LOCK.RELEASE k other").await;
    }
    let guard = waiting.await.unwrap().unwrap();
    everywhere(&servers, "k").await;
    servers[1].kill();

    let session = redlock.session(TTL).await.unwrap();
    let lock = session.keep(guard).await.unwrap();
    // This is what the unanswered request would do if it arrived now.
    let late = format!("LOCK.ACQUIRE k {} 600000", lock.owner());
    assert!(servers[0].call(&late).await.starts_with("*2"));
    tied(&servers[..1]).await;
    lock.release().await.unwrap();
}

/// Restarts a server, and gives `k` to another owner there. Blocks the only thread of the test's
/// runtime meanwhile, so that the session cannot get the lock first.
fn restart_with_another_holder(server: &mut Server) {
    let mut restart = async || {
        server.kill();
        server.start_again().await;
        assert!(server.call("LOCK.ACQUIRE k other 600000").await.starts_with("*2"));
    };
    std::thread::scope(|scope| {
        scope.spawn(move || tokio::runtime::Runtime::new().unwrap().block_on(restart()));
    });
}

/// The session gets new leases on servers that restart empty, but its lock cannot be there.
#[tokio::test]
async fn a_lock_that_a_majority_has_forgotten_is_lost_although_the_session_goes_on() {
    let mut servers = forgetful().await;
    let redlock = client(&servers).build().unwrap();
    let session = redlock.session(TTL).await.unwrap();
    let lock = session.keep(redlock.lock("k", TTL).acquire().await.unwrap()).await.unwrap();
    tied(&servers).await;
    for (number, is_held) in [(0, true), (1, false)] {
        restart_with_another_holder(&mut servers[number]);
        eventually_async("the server gave a new lease", async || {
            calls(&servers[number], "lease.grant").await > 0
        })
        .await;
        eventually("the lock is as it should be", || lock.is_held() == is_held).await;
        assert!(!session.remaining().is_zero());
    }
    let next = redlock.lock("l", TTL).acquire().await.unwrap();
    drop(session.keep(next).await.unwrap());
    session.close().await.unwrap();
}

#[tokio::test]
async fn what_does_not_fit_a_session_is_refused() {
    let nodes = crate::common::fake::FakeNode::many(3).await;
    let plain = patient(&nodes).build().unwrap();
    let error = plain.session(LONG).await.unwrap_err();
    assert!(matches!(error, Error::Unsupported { .. }), "{error}");

    let redlock = RedLock::builder().in_memory().build().unwrap();
    let session = redlock.session(LONG).await.unwrap();
    let several = redlock.lock_many(["a", "b"], LONG).acquire().await.unwrap();
    assert!(matches!(session.keep(several).await, Err(Error::Config(_))));
    let other = RedLock::builder().in_memory().build().unwrap();
    let foreign = other.lock("a", LONG).acquire().await.unwrap();
    assert!(matches!(session.keep(foreign).await, Err(Error::Config(_))));
    assert!(matches!(redlock.session(Duration::ZERO).await, Err(Error::InvalidTtl { .. })));
}

#[tokio::test]
async fn sessions_work_in_memory() {
    let ttl = Duration::from_secs(1);
    let redlock = RedLock::builder().in_memory().retry(Retry::none()).build().unwrap();
    let session = redlock.session(ttl).await.unwrap();
    let lock = session.keep(redlock.lock("k", ttl).acquire().await.unwrap()).await.unwrap();
    tokio::time::sleep(3 * ttl).await;
    assert!(lock.is_held());
    assert!(redlock.lock("k", ttl).acquire().await.is_err());
    drop(session);
    tokio::time::timeout(BOUND, lock.lost()).await.unwrap();
    let next = redlock.lock("k", ttl).acquire_for(BOUND).await.unwrap();
    next.release().await.unwrap();
}
