//! `at_least`: a lock that is given up early stays taken until a time after its grant.

use std::time::{Duration, Instant};

use redlock_client::{Builder, Error, Guard, RedLock, Retry};
use tokio::time::sleep;

use crate::common::server::{Server, binaries, cluster, defaults, everywhere, nowhere, ours};
use crate::common::{BOUND, LONG, eventually_async};

const TTL: Duration = Duration::from_secs(30);
const HOLD: Duration = Duration::from_secs(300);

fn client(builder: Builder) -> RedLock {
    builder.node_timeout(Duration::from_secs(10)).retry(Retry::none()).build().unwrap()
}

async fn time_left(server: &Server, key: &str) -> Duration {
    let reply = server.call(&format!("PTTL {key}")).await;
    Duration::from_millis(reply[1..].trim().parse().unwrap_or(0))
}

/// Waits until every server will let `key` expire when `HOLD` is over.
async fn kept(servers: &[Server], key: &str) {
    for server in servers {
        let is_kept = async || (HOLD - 3 * BOUND..=HOLD).contains(&time_left(server, key).await);
        eventually_async(&format!("{key} has the TTL of the hold"), is_kept).await;
    }
}

/// A node that the acquisition has not reached yet would never get the lock.
async fn acquired(servers: &[Server], key: &str, guard: Result<Guard, Error>) -> Guard {
    everywhere(servers, key).await;
    guard.unwrap()
}

#[tokio::test]
async fn releasing_dropping_and_cancelling_keep_the_lock_whatever_its_ttl() {
    for (_, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let redlock = client(defaults(&servers));
        redlock.ready().await.unwrap();
        let lock = |key: &str, ttl| redlock.lock(key, ttl).at_least(HOLD);

        let guard = acquired(&servers, "released", lock("released", TTL).acquire().await).await;
        let lease = guard.lease();
        assert!(time_left(&servers[0], "released").await <= TTL, "a crash would cost the hold");
        guard.release().await.unwrap();
        assert!(!lease.is_held());

        drop(acquired(&servers, "dropped", lock("dropped", LONG).acquire().await).await);

        let cancelled = lock("cancelled", TTL);
        tokio::select! {
            ended = cancelled.run(async |_| sleep(LONG).await) => panic!("{ended:?}"),
            () = async {
                everywhere(&servers, "cancelled").await;
                eventually_async("it is granted", async || redlock.stats().acquired == 3).await;
            } => {}
        }

        let several = redlock.lock_many(["one", "two"], LONG).at_least(HOLD);
        acquired(&servers, "two", several.acquire().await).await.release().await.unwrap();

        for key in ["released", "dropped", "cancelled", "one", "two"] {
            kept(&servers, key).await;
            let refused = redlock.lock(key, TTL).try_acquire().await;
            assert!(matches!(refused, Err(Error::Contended { .. })), "{key}: {refused:?}");
        }
    }
}

#[tokio::test]
async fn a_waiter_gets_the_lock_when_the_hold_ends() {
    const SHORT: Duration = Duration::from_secs(1);
    let mut builders = vec![RedLock::builder().in_memory()];
    let mut servers = Vec::new();
    for (_, binary) in binaries() {
        servers.push(Server::start(&binary, &[]).await);
        builders.push(defaults(&servers[servers.len() - 1..]));
    }
    for redlock in builders.into_iter().map(client) {
        let began = Instant::now();
        let guard = redlock.lock("job", LONG).at_least(SHORT).acquire().await.unwrap();
        let next = redlock.lock("job", LONG);
        let (next, released) = tokio::join!(next.acquire_for(BOUND), guard.release());
        released.unwrap();
        assert!(next.unwrap().is_held());
        assert!(began.elapsed() >= SHORT, "{redlock:?}");
    }
}

#[tokio::test]
async fn without_a_wait_of_its_own_the_loser_gives_up_before_the_hold_ends() {
    let servers = ours(1).await;
    let redlock = defaults(&servers).node_timeout(BOUND).build().unwrap();
    // The usual wait of 0.6 s would outlast it.
    let lock = redlock.lock("job", LONG).at_least(Duration::from_millis(550));
    lock.acquire().await.unwrap().release().await.unwrap();
    let second = lock.acquire().await;
    assert!(matches!(second, Err(Error::Contended { .. })), "{second:?}");
}

#[tokio::test]
async fn a_split_vote_is_no_reason_to_give_up() {
    for (name, binary) in binaries() {
        let servers = Server::young(&binary, 3).await;
        // These are the shares of rivals that will lose too, but later than the usual wait ends.
        for (server, rival) in servers.iter().zip(["a", "b", "b"]) {
            server.call(&format!("SET job {rival} PX 2000")).await;
        }
        let job = || defaults(&servers).node_timeout(BOUND).build().unwrap().lock("job", TTL);
        let winner = job().at_least(HOLD).acquire().await;
        assert!(winner.is_ok(), "{name}: {winner:?}");
        let loser = job().at_least(Duration::from_secs(1)).acquire().await;
        assert!(matches!(loser, Err(Error::Contended { .. })), "{name}: {loser:?}");
    }
}

#[tokio::test]
async fn failed_lost_and_late_locks_are_released_at_once() {
    for (_, binary) in binaries() {
        let servers = Server::many(&binary, 2).await;
        let redlock = client(defaults(&servers));
        servers[0].call("SET failed other").await;
        let failed = redlock.lock("failed", LONG).at_least(HOLD).try_acquire().await;
        assert!(matches!(failed, Err(Error::Contended { granted: 1, .. })), "{failed:?}");
        nowhere(&servers[1..], "failed").await;

        let mut lost = redlock.lock("lost", LONG).at_least(HOLD).acquire().await.unwrap();
        servers[0].call("DEL lost").await;
        assert!(matches!(lost.extend(LONG).await, Err(Error::Lost)));
        drop(lost);
        nowhere(&servers, "lost").await;

        let hold = Duration::from_millis(50);
        let late = redlock.lock("late", LONG).at_least(hold).acquire().await.unwrap();
        sleep(hold).await;
        late.release().await.unwrap();
        assert!(!servers[0].holds("late").await && !servers[1].holds("late").await);
    }
}

#[tokio::test]
async fn a_release_reports_a_lock_that_was_taken_away_and_spares_its_successor() {
    for (_, binary) in binaries() {
        let servers = Server::many(&binary, 1).await;
        let redlock = client(defaults(&servers));
        let guard = redlock.lock("job", LONG).at_least(HOLD).acquire().await.unwrap();
        redlock.break_lock("job").await.unwrap();
        let _successor = redlock.lock("job", TTL).try_acquire().await.unwrap();
        assert!(matches!(guard.release().await, Err(Error::Lost)));
        assert!(time_left(&servers[0], "job").await <= TTL);
    }
}

#[tokio::test]
async fn a_cluster_keeps_resources_of_several_groups() {
    let servers = cluster(1, 4).await;
    let redlock = client(defaults(&servers).cluster());
    let guard = redlock.lock_many(["a", "b", "c"], TTL).at_least(HOLD).acquire().await.unwrap();
    guard.release().await.unwrap();
    for key in ["a", "b", "c"] {
        kept(&servers, key).await;
    }
}

#[tokio::test]
async fn what_cannot_be_kept_is_refused() {
    let servers = ours(1).await;
    let redlock = client(defaults(&servers));
    let endless = redlock.lock("job", TTL).at_least(Duration::MAX).acquire().await;
    assert!(matches!(endless, Err(Error::Config(_))), "{endless:?}");
    let session = redlock.session(TTL).await.unwrap();
    let guard = redlock.lock("job", TTL).at_least(HOLD).acquire().await.unwrap();
    assert!(matches!(session.keep(guard).await, Err(Error::Config(_))));
}
