//! Servers behind an address that moves, and behind twemproxy.

use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_tests::process::Process;
use holdfast_tests::server::{find, free_port};
use holdfast_tests::skip;
use redlock_client::{Error, Guarantee, RedLock};
use tokio::net::TcpStream;

use crate::common::fake::{Act, FakeNode};
use crate::common::relay::Relay;
use crate::common::server::{Server, nowhere, operate};
use crate::common::{BOUND, LONG, all_clear, eventually, eventually_async, patient};

#[tokio::test]
async fn a_lock_follows_its_address_to_the_new_master() {
    let Some(redis) = find("redis-server") else {
        return skip::missing_tool("no redis-server in PATH; FAILOVER was not tested");
    };
    let old = Server::start(&redis, &["--repl-diskless-sync-delay", "0"]).await;
    let new = Server::start(&redis, &["--replicaof", "127.0.0.1", &old.port.to_string()]).await;
    let address = Relay::start(old.port, Duration::ZERO).await;
    let redlock = RedLock::builder().node(address.url()).best_effort().build().unwrap();
    let mut guard = redlock.lock("k", LONG).acquire().await.unwrap();
    eventually_async("it is replicated", async || new.holds("k").await).await;
    operate(&old, "FAILOVER").await;
    eventually_async("the roles have changed", async || {
        let info = old.call("INFO replication").await;
        info.contains("role:slave") && info.contains("no-failover")
    })
    .await;
    address.move_to(new.port);
    guard.extend(2 * LONG).await.unwrap();
    guard.release().await.unwrap();
    assert!(!new.holds("k").await);
}

#[tokio::test]
async fn every_answer_that_means_not_here_leads_to_a_new_connection() {
    for answer in [
        "READONLY You can't write against a read only replica.",
        "ERR Error running script (call to f_0): @user_script:9: -READONLY You can't write",
        "MASTERDOWN Link with MASTER is down",
        "LOADING Redis is loading the dataset in memory",
        "NOREPLICAS Not enough good replicas to write.",
        "MOVED 1 127.0.0.1:1",
        "REDIRECT 127.0.0.1:1",
        "CLUSTERDOWN The cluster has no leader",
        "UNKNOWN The leader does not know whether this was committed",
    ] {
        let nodes = FakeNode::native(1).await;
        let mut guard = patient(&nodes).build().unwrap().lock("k", LONG).acquire().await.unwrap();
        nodes[0].always(Act::Error(answer));
        let error = guard.extend(LONG).await.unwrap_err();
        assert!(error.to_string().contains(answer), "{error}");
        let before = nodes[0].connections();
        nodes[0].obey();
        guard.extend(LONG).await.unwrap();
        assert_eq!(nodes[0].connections(), before + 1, "{answer}");
    }
}

#[tokio::test]
async fn an_address_that_does_not_move_is_not_flooded_with_connections() {
    let nodes = FakeNode::native(1).await;
    let guard = patient(&nodes).build().unwrap().lock("k", LONG).acquire().await.unwrap();
    nodes[0].always(Act::Error("READONLY You can't write against a read only replica."));
    let start = Instant::now();
    drop(guard);
    eventually("the release is repeated", || nodes[0].connections() >= 8).await;
    assert!(start.elapsed() >= Duration::from_millis(500));
    nodes[0].obey();
    all_clear(&nodes).await;
}

#[tokio::test]
async fn one_broken_handshake_does_not_make_a_server_a_proxy() {
    let nodes = FakeNode::native(1).await;
    let mut first = Some(Act::HangUp);
    nodes[0].rule(move |_| first.take().unwrap_or(Act::Obey));
    let guard = patient(&nodes).build().unwrap().lock("k", LONG).acquire_for(BOUND).await.unwrap();
    assert_eq!(guard.guarantee(), Guarantee::FencedQuorum);
}

#[tokio::test]
async fn locks_exclude_one_another_behind_twemproxy_with_two_shards() {
    // Debian installs it outside the PATH of ordinary users.
    let proxy = find("nutcracker").or_else(|| find("/usr/sbin/nutcracker"));
    let (Some(redis), Some(proxy)) = (find("redis-server"), proxy) else {
        return skip::missing_tool(
            "no redis-server or no nutcracker in PATH; twemproxy was not tested",
        );
    };
    let (shards, port) = (Server::many(&redis, 2).await, free_port());
    let mut settings = format!(
        "locks:\n  listen: 127.0.0.1:{port}\n  redis: true\n  distribution: modula\n  servers:\n"
    );
    settings.extend(shards.iter().map(|shard| format!("   - 127.0.0.1:{}:1\n", shard.port)));
    let file = shards[0].dir().join("nutcracker.yml");
    std::fs::write(&file, settings).unwrap();
    let mut command = Command::new(proxy);
    command.args(["-a", "127.0.0.1", "-s", &free_port().to_string(), "-c"]).arg(file);
    let mut twemproxy = Process::new("twemproxy");
    twemproxy.spawn(&mut command);
    eventually_async("it listens", async || TcpStream::connect(("127.0.0.1", port)).await.is_ok())
        .await;

    let builder = |path| RedLock::builder().node(format!("redis://127.0.0.1:{port}{path}"));
    // The proxy would keep its connections while the servers restart.
    let error = builder("").build().unwrap().lock("a", LONG).acquire().await.unwrap_err();
    assert!(matches!(error, Error::GuaranteeUnavailable { .. }), "{error}");
    assert!(error.to_string().contains("instead of a proxy"), "{error}");

    let client = |path| builder(path).best_effort().build();
    let (redlock, rival) = (client("").unwrap(), client("").unwrap());
    let mut both = redlock.lock_many(["a", "b"], LONG).try_acquire().await.unwrap();
    assert_ne!(shards[0].holds("a").await, shards[0].holds("b").await, "one key on each shard");
    for key in ["a", "b"] {
        assert!(matches!(rival.lock(key, LONG).acquire().await, Err(Error::Contended { .. })));
    }
    both.extend(2 * LONG).await.unwrap();
    both.release().await.unwrap();

    let mut one = rival.lock("b", LONG).try_acquire().await.unwrap();
    let refused = redlock.lock_many(["a", "b"], LONG).try_acquire().await;
    assert!(matches!(refused, Err(Error::Contended { .. })));
    nowhere(&shards, "a").await;
    one.extend(2 * LONG).await.unwrap();
    one.release().await.unwrap();

    let error = client("/1").unwrap().lock("a", LONG).try_acquire().await.unwrap_err();
    assert!(error.to_string().contains("no database"), "{error}");
}
