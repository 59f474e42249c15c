//! Servers that may have lost their locks in a restart, and servers that can drop them.

use std::time::{Duration, Instant};

use redlock_client::{Builder, Error, Guarantee, RedLock, Retry};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::common::fake::{Act, FakeNode};
use crate::common::server::{Server, binaries, defaults, everywhere, operate, our_binary, ours};
use crate::common::{BOUND, LONG, eventually_async, patient};

/// Long enough for a busy machine, and short enough to wait for.
const TTL: Duration = Duration::from_secs(4);

fn client(builder: Builder) -> RedLock {
    builder.node_timeout(Duration::from_secs(2)).build().unwrap()
}

async fn restart_empty(server: &mut Server) {
    server.kill();
    std::fs::remove_dir_all(server.dir()).unwrap();
    std::fs::create_dir(server.dir()).unwrap();
    server.start_again().await;
}

#[tokio::test]
async fn a_majority_that_restarts_empty_makes_no_second_holder() {
    for (name, binary) in binaries() {
        let mut servers = Server::young(&binary, 5).await;
        let connected = client(defaults(&servers));
        connected.ready().await.unwrap();
        let first = client(defaults(&servers)).lock("k", LONG).try_acquire().await.unwrap();
        everywhere(&servers, "k").await;
        for server in &mut servers[..3] {
            restart_empty(server).await;
        }
        let mut lock = None;
        for redlock in [connected, client(defaults(&servers))] {
            // It waits, because the grants in queues must follow the rule too.
            let second = lock.insert(redlock.lock("k", LONG)).acquire_for(TTL / 4).await;
            assert!(matches!(second, Err(Error::Contended { .. })), "{name}: {second:?}");
        }
        let token = first.token();
        drop(first);
        let next = lock.unwrap().acquire_for(BOUND).await.unwrap();
        assert!(next.token() > token || token.is_none(), "{name}: {next:?} after {token:?}");
    }
}

#[tokio::test]
async fn young_servers_without_the_third_say_how_long_they_do_not_count() {
    for (name, binary) in binaries() {
        let mut servers = Server::young(&binary, 3).await;
        servers[2].kill();
        let redlock = client(defaults(&servers));
        let error = redlock.lock("k", LONG).try_acquire().await.unwrap_err();
        let Error::Quarantined { retry_after } = error else { panic!("{name}: {error}") };
        assert!(retry_after > LONG - BOUND && error.is_transient(), "{name}: {error}");

        let guard = redlock.lock("k", TTL).acquire_for(BOUND).await.unwrap();
        assert!(guard.guarantee() >= Guarantee::Lease, "{name}");
        let accepting = client(defaults(&servers).best_effort());
        let guard = accepting.lock("other", LONG).try_acquire().await.unwrap();
        assert_eq!(guard.guarantee(), Guarantee::BestEffort, "{name}");
    }
}

#[tokio::test]
async fn new_servers_serve_contending_clients_at_once() {
    for (_, binary) in binaries() {
        let servers = Server::young(&binary, 5).await;
        let mut workers = JoinSet::new();
        for _ in 0..4 {
            let builder = defaults(&servers).retry(Retry::forever(Duration::from_millis(20)));
            let lock = client(builder).lock("k", LONG);
            workers.spawn(async move {
                for _ in 0..20 {
                    lock.acquire_for(BOUND).await.unwrap().release().await.unwrap();
                }
            });
        }
        workers.join_all().await;
    }
}

#[tokio::test]
async fn holdfast_has_the_age_of_its_directory_for_a_user_who_may_only_lock() {
    let user = ["--user", "locker", "on", ">secret", "~*", "+@lock"];
    let journal = [&user[..], &["--appendonly", "yes", "--appendfsync", "always"]].concat();
    let in_memory = [&user[..], &["--save", ""]].concat();
    let mut servers = Vec::new();
    for args in [&journal, &journal, &in_memory] {
        servers.push(Server::start(&our_binary(), args).await);
    }
    let urls: Vec<_> =
        servers.iter().map(|it| it.url().replace("//", "//locker:secret@")).collect();
    let attempt = async |builder: Builder| {
        client(builder).lock("k", TTL).try_acquire().await?.release().await
    };
    let native = || RedLock::builder().nodes(&urls);
    attempt(native()).await.unwrap();
    sleep(TTL).await;
    servers.iter_mut().for_each(Server::kill);
    servers[0].start_again().await;
    servers[1].start_again().await;
    attempt(native()).await.unwrap();
    attempt(defaults(&servers).classic()).await.unwrap();

    // A server in memory has lost its classic keys, which its quarantine does not cover.
    servers[1].kill();
    servers[2].start_again().await;
    let refused = attempt(defaults(&servers).classic()).await;
    assert!(matches!(refused, Err(Error::Quarantined { .. })), "{refused:?}");

    servers[2].kill();
    restart_empty(&mut servers[1]).await;
    let refused = attempt(native()).await;
    assert!(matches!(refused, Err(Error::Quarantined { .. })), "{refused:?}");
}

#[tokio::test]
async fn without_info_the_client_counts_from_its_own_connection() {
    let nodes = FakeNode::many(3).await;
    for node in &nodes {
        node.rule(|name| if name == "INFO" { Act::Error("NOPERM no") } else { Act::Obey });
    }
    nodes[2].stop();
    let lock = patient(&nodes).build().unwrap().lock("k", TTL / 4);
    for _ in 0..2 {
        let began = Instant::now();
        lock.acquire_for(BOUND).await.unwrap().release().await.unwrap();
        assert!(began.elapsed() >= TTL / 4);
        // The server behind the next connection may be a new one.
        nodes[0].stop();
        nodes[0].restart().await;
    }
}

#[tokio::test]
async fn classic_keys_on_a_server_that_evicts_are_best_effort() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 1).await;
        let lock = |builder: Builder| client(builder.classic()).lock("k", LONG);
        operate(&servers[0], "CONFIG SET maxmemory-policy volatile-lru").await;
        lock(defaults(&servers)).acquire().await.unwrap().release().await.unwrap();
        operate(&servers[0], "CONFIG SET maxmemory 1gb").await;

        let refused = lock(defaults(&servers));
        let error = refused.acquire_for(BOUND).await.unwrap_err();
        assert!(matches!(error, Error::GuaranteeUnavailable { .. }), "{name}: {error}");
        assert!(error.to_string().contains(".best_effort()"), "{error}");
        let guard = lock(defaults(&servers).best_effort()).acquire().await.unwrap();
        assert_eq!(guard.guarantee(), Guarantee::BestEffort, "{name}");
        guard.release().await.unwrap();

        operate(&servers[0], "CONFIG SET maxmemory-policy noeviction").await;
        eventually_async("the client notices", async || refused.acquire().await.is_ok()).await;
    }
}

#[tokio::test]
async fn native_locks_are_not_evicted() {
    let servers = ours(1).await;
    operate(&servers[0], "CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru").await;
    let guard = client(defaults(&servers)).lock("k", LONG).acquire().await.unwrap();
    assert_eq!(guard.guarantee(), Guarantee::FencedQuorum);
}

#[tokio::test]
async fn a_raft_cluster_that_answers_as_sentinels_do_drops_no_lock() {
    let server = Server::start(&our_binary(), &["--raft", "yes", "--sentinel", "yes"]).await;
    operate(&server, "RAFT.CLUSTER INIT").await;
    let url = format!("redis+sentinel://127.0.0.1:{}/mymaster", server.port);
    let lock = client(RedLock::builder().node(url)).lock("k", LONG);
    assert_eq!(lock.acquire_for(BOUND).await.unwrap().guarantee(), Guarantee::Lease);
}
