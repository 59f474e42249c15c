//! `break_lock` works wherever a plain DEL would.

use std::time::Duration;

use crate::common::BOUND;
use crate::common::relay::Relay;
use crate::common::server::{Server, binaries, defaults, operate, ours};

#[tokio::test]
async fn a_lock_is_broken_although_memory_is_full() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 1).await;
        operate(&servers[0], "SET k owner PX 600000").await;
        operate(&servers[0], "CONFIG SET maxmemory 1").await;
        let redlock = defaults(&servers).node_timeout(BOUND).build().unwrap();
        assert!(redlock.break_lock("k").await.unwrap(), "{name}");
        assert!(!servers[0].holds("k").await, "{name}");
    }
}

#[tokio::test]
async fn a_lock_is_broken_on_a_distant_server_too() {
    let servers = ours(3).await;
    for server in &servers {
        operate(server, "LOCK.ACQUIRE k owner 600000").await;
    }
    let distant = Relay::start(servers[2].port, Duration::from_millis(50)).await;
    let builder = defaults(&servers[..2]).node(distant.url());
    let redlock = builder.connect_timeout(BOUND).node_timeout(BOUND).build().unwrap();
    // The bindings spawn this future too, so it must be `Send`.
    let breaking = tokio::spawn(async move { redlock.break_lock("k").await });
    assert!(breaking.await.unwrap().unwrap());
    assert!(!servers[2].holds("k").await);
}

#[tokio::test]
async fn a_string_without_a_ttl_is_not_broken() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 1).await;
        operate(&servers[0], "SET balance 100").await;
        for builder in [defaults(&servers), defaults(&servers).classic()] {
            let redlock = builder.node_timeout(BOUND).build().unwrap();
            assert!(!redlock.break_lock("balance").await.unwrap(), "{name}");
            assert!(servers[0].holds("balance").await, "{name}");
        }
    }
}

#[tokio::test]
async fn what_is_no_lock_is_neither_broken_nor_held() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 1).await;
        for command in ["HSET hash a 1", "RPUSH list a", "SADD set a", "XADD stream * a 1"] {
            operate(&servers[0], command).await;
        }
        for builder in [defaults(&servers), defaults(&servers).classic()] {
            let redlock = builder.node_timeout(BOUND).build().unwrap();
            for key in ["hash", "list", "set", "stream"] {
                assert_eq!(redlock.holder(key).await.unwrap(), None, "{name}: {key}");
                assert!(!redlock.break_lock(key).await.unwrap(), "{name}: {key}");
                assert!(servers[0].holds(key).await, "{name}: {key}");
            }
        }
    }
}
