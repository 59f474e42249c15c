//! Nodes that consist of several servers: a master that Sentinels watch, and a Redis Cluster. Needs
//! `redis-server` or `valkey-server`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use holdfast_tests::process::Process;
use holdfast_tests::server::free_port;
use redlock_client::{Builder, Error, Guarantee, RedLock, Retry};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::common::server::{Server, binaries};
use crate::common::{BOUND, LONG, eventually_async};

fn redis() -> Vec<PathBuf> {
    let others = binaries().into_iter().filter(|(name, _)| *name != "holdfast-server");
    others.map(|(_, binary)| binary).collect()
}

fn client(url: &str) -> Builder {
    let builder = RedLock::builder().node(url).best_effort();
    builder.node_timeout(Duration::from_secs(1)).retry(Retry::none())
}

/// Starts a Sentinel that watches `master`. It is killed with the returned value.
fn sentinel(binary: &Path, master: &Server) -> (Process, u16) {
    let port = free_port();
    let config = master.dir().join("sentinel.conf");
    let text = format!(
        "port {port}\nsentinel monitor main 127.0.0.1 {} 1\nsentinel failover-timeout main 5000\n",
        master.port
    );
    std::fs::write(&config, text).unwrap();
    let mut sentinel = Process::new("sentinel");
    sentinel.spawn(Command::new(binary).arg(config).arg("--sentinel"));
    (sentinel, port)
}

#[tokio::test]
async fn the_master_that_sentinels_name_is_one_node() {
    for binary in redis() {
        let master = Server::start(&binary, &["--repl-diskless-sync-delay", "0"]).await;
        let copied = master.port.to_string();
        let replica = Server::start(&binary, &["--replicaof", "127.0.0.1", &copied]).await;
        // A Sentinel looks for replicas at its start, and then only every 10 s.
        eventually_async("the replica has the data", async || {
            replica.call("ROLE").await.contains("connected")
        })
        .await;
        let (_sentinel, port) = sentinel(&binary, &master);
        let url = format!("redis+sentinel://127.0.0.1:{port}/main");
        let redlock = client(&url).build().unwrap();
        let lock = redlock.lock("k", LONG);
        let mut guard = None;
        eventually_async("the Sentinel answers", async || {
            guard = lock.acquire().await.ok();
            guard.is_some()
        })
        .await;
        let guard = guard.unwrap();
        assert_eq!((guard.guarantee(), guard.token()), (Guarantee::BestEffort, None));
        assert!(master.holds("k").await);
        guard.release().await.unwrap();

        let by_default = RedLock::builder().node(&url).build().unwrap();
        let error = by_default.lock("k", LONG).acquire().await.unwrap_err();
        assert!(matches!(error, Error::GuaranteeUnavailable { .. }), "{error}");
        assert!(error.to_string().contains("main by redis://127.0.0.1"), "{error}");
        let unknown = client(&url.replace("main", "other")).build().unwrap();
        let error = unknown.lock("k", LONG).acquire().await.unwrap_err();
        assert!(error.to_string().contains("no master with the name \"other\""), "{error}");

        eventually_async("the replica takes over", async || {
            // It refuses while it does not know the replica, or is at it already.
            let mut sentinel = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            sentinel.write_all(b"SENTINEL FAILOVER main\r\n").await.unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;
            // The replica cannot be asked yet, because its promotion kills its clients.
            let config = std::fs::read_to_string(master.dir().join("sentinel.conf")).unwrap();
            config.contains(&format!("sentinel monitor main 127.0.0.1 {} ", replica.port))
        })
        .await;
        assert!(replica.call("ROLE").await.contains("master"));
        eventually_async("the client has followed", async || {
            let Ok(guard) = lock.acquire().await else { return false };
            let is_there = replica.holds("k").await;
            // On the old master, the lock is lost.
            let _ = guard.release().await;
            is_there
        })
        .await;

        // With two independent servers, the lock need not depend on this node.
        let others = Server::many(&binary, 2).await;
        let mixed = client(&url).nodes(others.iter().map(Server::url)).build().unwrap();
        let lock = mixed.lock("m", LONG).require(Guarantee::Lease);
        assert_eq!(lock.acquire_for(BOUND).await.unwrap().guarantee(), Guarantee::Lease);
    }
}

#[tokio::test]
async fn a_connected_client_breaks_a_lock_while_the_sentinels_are_down() {
    for binary in redis() {
        let master = Server::start(&binary, &[]).await;
        let (sentinel, port) = sentinel(&binary, &master);
        let redlock = client(&format!("redis+sentinel://127.0.0.1:{port}/main")).build().unwrap();
        let _guard = redlock.lock("k", LONG).acquire_for(BOUND).await.unwrap();
        drop(sentinel);
        assert!(redlock.break_lock("k").await.unwrap());
    }
}

#[tokio::test]
async fn a_redis_cluster_is_one_node() {
    for binary in redis() {
        let mut servers = Vec::new();
        for slots in ["0 8191", "8192 16383"] {
            let server = Server::start(&binary, &["--cluster-enabled", "yes"]).await;
            let added = server.call(&format!("CLUSTER ADDSLOTSRANGE {slots}")).await;
            assert!(added.starts_with("+OK"), "{added}");
            servers.push(server);
        }
        servers[0].call(&format!("CLUSTER MEET 127.0.0.1 {}", servers[1].port)).await;
        for server in &servers {
            eventually_async("the cluster is complete", async || {
                server.call("CLUSTER INFO").await.contains("cluster_state:ok")
            })
            .await;
        }
        // Whichever server is named, the locks are on the one that has their slot.
        for named in &servers {
            let url = format!("redis+cluster://127.0.0.1:{}", named.port);
            let redlock = client(&url).build().unwrap();
            let mut guard = redlock.lock_many(["a", "b"], LONG).acquire().await.unwrap();
            assert_eq!(guard.guarantee(), Guarantee::BestEffort);
            guard.extend(2 * LONG).await.unwrap();
            let holder = redlock.holder("a").await.unwrap().unwrap();
            assert_eq!(holder.owner, guard.owner().as_str());
            assert!(redlock.lock("b", LONG).acquire().await.is_err());
            guard.release().await.unwrap();
            let latch = redlock.latch("l", 1, LONG);
            latch.meet("x").await.unwrap();
            let by_default = RedLock::builder().node(&url).build().unwrap();
            let error = by_default.lock("a", LONG).acquire().await.unwrap_err();
            assert!(matches!(error, Error::GuaranteeUnavailable { .. }), "{error}");
        }

        // The slot moves to the other server.
        let redlock = client(&format!("redis+cluster://127.0.0.1:{}", servers[0].port));
        let lock = redlock.build().unwrap().lock("a", LONG);
        lock.acquire().await.unwrap().release().await.unwrap();
        let reply = servers[0].call("CLUSTER KEYSLOT {redlock}").await;
        let slot = reply.trim_start_matches(':').trim_end().to_owned();
        let owner = usize::from(slot.parse::<u32>().unwrap() > 8191);
        servers[owner].call("FLUSHALL").await;
        // Otherwise a heartbeat of the old owner that is under way could take the slot back.
        servers[1 - owner].call("CLUSTER BUMPEPOCH").await;
        let name = servers[1 - owner].call("CLUSTER MYID").await;
        let name = name.lines().nth(1).unwrap();
        for server in [&servers[1 - owner], &servers[owner]] {
            let moved = server.call(&format!("CLUSTER SETSLOT {slot} NODE {name}")).await;
            assert!(moved.starts_with("+OK"), "{moved}");
        }
        let guard = lock.acquire_for(BOUND).await.unwrap();
        let keys = servers[1 - owner].call(&format!("CLUSTER COUNTKEYSINSLOT {slot}")).await;
        assert!(keys.starts_with(":1"), "{keys}");
        guard.release().await.unwrap();
    }
}

#[test]
fn urls_of_several_servers_are_checked() {
    for (url, problem) in [
        ("redis+sentinel://a,b", "names no master"),
        ("redis+cluster://a,b/3", "names a database"),
        ("redis+sentinel://a:0/main", "invalid port"),
        ("http+sentinel://a/main", "unknown scheme"),
    ] {
        let error = client(url).build().unwrap_err().to_string();
        assert!(error.contains(problem) && error.contains("node 1 of 1"), "{error}");
    }
    let url = "redis+sentinel://u:hunter2@a,[::1]:5/main/2?sentinel_pass=hunter3&protocol=resp3";
    let redlock = format!("{:?}", client(url).build().unwrap());
    assert!(redlock.contains("main by redis://a:26379/2,redis://[::1]:5/2"), "{redlock}");
    assert!(!redlock.contains("hunter"), "{redlock}");
    let twice = client("redis+cluster://a,b").node("redis+cluster://b,c").build();
    assert!(twice.unwrap_err().to_string().contains("same server"));
    assert!(client("redis+cluster://a").cluster().build().is_err());
}
