//! `classic`: the client treats Holdfast as it treats Redis.

use std::time::Duration;

use redlock_client::{Builder, Error, Guarantee, RedLock, Retry};

use crate::common::server::{Server, cluster, defaults, everywhere, nowhere, our_binary, ours};
use crate::common::{BOUND, LONG, eventually};

fn client(builder: Builder) -> RedLock {
    let retry = Retry::jittered(0, Duration::from_millis(20));
    builder.node_timeout(Duration::from_secs(10)).retry(retry).build().unwrap()
}

#[tokio::test]
async fn other_libraries_find_a_string_on_servers_and_on_a_cluster() {
    let (servers, members) = (ours(3).await, cluster(2, 4).await);
    for (servers, builder) in
        [(&servers, defaults(&servers)), (&members, defaults(&members).cluster())]
    {
        let redlock = client(builder.classic());
        redlock.ready().await.unwrap();
        for keys in [&["a"][..], &["a", "b", "c"]] {
            let mut guard = redlock.lock_many(keys.iter().copied(), LONG).acquire().await.unwrap();
            assert_eq!((guard.token(), guard.guarantee()), (None, Guarantee::Lease));
            everywhere(servers, "a").await;
            assert!(servers[0].call("GET a").await.contains(guard.owner().as_str()));
            assert_eq!(servers[0].call("SET a other NX PX 9999").await, "$-1\r\n");
            assert_eq!(redlock.holder("a").await.unwrap().unwrap().owner, guard.owner().as_str());
            guard.extend(LONG).await.unwrap();
            guard.release().await.unwrap();
            nowhere(servers, "a").await;
        }
    }
}

#[tokio::test]
async fn classic_and_native_holders_wait_for_one_another() {
    let servers = ours(3).await;
    let clients = [client(defaults(&servers)), client(defaults(&servers).classic())];
    for (holder, waiter) in [(&clients[0], &clients[1]), (&clients[1], &clients[0])] {
        let guard = holder.lock("job", LONG).acquire_for(BOUND).await.unwrap();
        let lock = waiter.lock("job", LONG);
        let refused = lock.try_acquire().await;
        assert!(matches!(refused, Err(Error::Contended { .. })), "{refused:?}");
        let contended = waiter.stats().contended;
        let release = async {
            eventually("it waits", || waiter.stats().contended > contended).await;
            guard.release().await.unwrap();
        };
        let (next, ()) = tokio::join!(lock.acquire_for(BOUND), release);
        next.unwrap().release().await.unwrap();
        nowhere(&servers, "job").await;
    }
}

#[tokio::test]
async fn classic_and_native_clients_see_and_break_the_locks_of_one_another() {
    let servers = ours(1).await;
    let clients = [client(defaults(&servers)), client(defaults(&servers).classic())];
    for (holder, other) in [(&clients[0], &clients[1]), (&clients[1], &clients[0])] {
        let guard = holder.lock("job", LONG).acquire_for(BOUND).await.unwrap();
        assert_eq!(other.holder("job").await.unwrap().unwrap().owner, guard.owner().as_str());
        assert!(other.break_lock("job").await.unwrap());
        assert!(matches!(guard.release().await, Err(Error::Lost)));
    }
}

#[tokio::test]
async fn what_needs_native_locks_fails_as_on_redis() {
    let servers = ours(1).await;
    let redlock = client(defaults(&servers).classic());
    let lock = redlock.lock("job", LONG);
    let shared = lock.clone().shared().acquire().await.unwrap_err();
    assert!(matches!(shared, Error::Unsupported { .. }) && shared.to_string().contains("classic"));
    assert!(matches!(redlock.session(LONG).await, Err(Error::Unsupported { .. })));
    let fenced = lock.require(Guarantee::FencedQuorum).acquire().await;
    assert!(matches!(fenced, Err(Error::GuaranteeUnavailable { .. })), "{fenced:?}");
    assert!(!servers[0].holds("job").await);

    let memory = client(RedLock::builder().in_memory().classic());
    let guard = memory.lock("job", LONG).acquire().await.unwrap();
    assert_eq!((guard.token(), guard.guarantee()), (None, Guarantee::Lease));
}

#[tokio::test]
async fn the_quarantine_covers_classic_keys_with_the_wider_scope() {
    let mut server = Server::start(&our_binary(), &["--lock-quarantine-scope", "all"]).await;
    let redlock = client(defaults(std::slice::from_ref(&server)).classic());
    let _held = redlock.lock("job", LONG).acquire().await.unwrap();
    server.kill();
    server.start_again().await;
    let redlock = client(defaults(std::slice::from_ref(&server)).classic());
    for keys in [&["job"][..], &["job", "more"]] {
        let refused = redlock.lock_many(keys.iter().copied(), LONG).acquire().await;
        assert!(matches!(refused, Err(Error::Quarantined { .. })), "{refused:?}");
    }
}
