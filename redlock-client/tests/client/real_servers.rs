//! Tests with real servers: Debian's redis-server, and Holdfast.
//!
//! Tests that cannot run print `SKIPPED`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use redlock_client::{Builder, Error, RedLock, Retry};

use crate::common::server::{Server, binaries, everywhere, nowhere};
use crate::common::{BOUND, LONG, eventually_async};

fn client(servers: &[Server]) -> Builder {
    RedLock::builder()
        .nodes(servers.iter().map(Server::url))
        .node_timeout(Duration::from_secs(5))
        .retry(Retry::none())
}

fn insistent(servers: &[Server]) -> RedLock {
    client(servers)
        .node_timeout(Duration::from_millis(500))
        .retry(Retry::forever(Duration::from_millis(20)))
        .build()
        .unwrap()
}

#[tokio::test]
async fn a_lock_lives_and_ends_on_real_servers() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let redlock = client(&servers).build().unwrap();
        let mut guard = redlock.lock("k", LONG).acquire().await.unwrap();
        everywhere(&servers, "k").await;
        let other = client(&servers).build().unwrap();
        assert!(
            matches!(other.lock("k", LONG).acquire().await, Err(Error::Contended { .. })),
            "{name}"
        );
        guard.extend(2 * LONG).await.unwrap();
        assert!(guard.remaining() > LONG);
        eventually_async("every server extended", async || {
            for server in &servers {
                let reply = server.call("PTTL k").await;
                let pttl: u128 = reply.trim_start_matches(':').trim_end().parse().unwrap();
                if pttl <= LONG.as_millis() {
                    return false;
                }
            }
            true
        })
        .await;
        guard.release().await.unwrap();
        nowhere(&servers, "k").await;
        drop(other.lock("k", LONG).acquire().await.unwrap());
        nowhere(&servers, "k").await;
    }
}

/// With delays of minutes, tasks get the lock within the bound only if each release wakes one of
/// them.
#[tokio::test]
async fn releases_wake_waiting_tasks() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let seldom = Retry::jittered(4, Duration::from_secs(120));
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..4 {
            let redlock = client(&servers).retry(seldom).build().unwrap();
            for _ in 0..3 {
                let lock = redlock.lock("k", LONG);
                tasks.spawn(async move {
                    for _ in 0..3 {
                        let guard = lock.acquire().await.unwrap();
                        tokio::time::sleep(Duration::from_millis(5)).await;
                        guard.release().await.unwrap();
                    }
                });
            }
        }
        let served = tokio::time::timeout(2 * BOUND, tasks.join_all()).await;
        assert!(served.is_ok(), "{name}: a task waits for its next attempt");
    }
}

#[tokio::test]
async fn a_waiting_task_asks_seldom() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let _guard = client(&servers).build().unwrap().lock("k", LONG).acquire().await.unwrap();
        let seldom = Retry::forever(Duration::from_secs(60));
        let other = client(&servers).retry(seldom).build().unwrap();
        let waiting = other.lock("k", LONG).acquire_for(Duration::from_secs(1)).await;
        assert!(matches!(waiting, Err(Error::Contended { .. })), "{name}: {waiting:?}");
        // Once at the start, once because the lock may have been released before the client
        // listened, and some times near the deadline.
        assert!(other.stats().attempts < 10, "{name}: {:?}", other.stats());
    }
}

#[tokio::test]
async fn without_the_right_to_subscribe_tasks_ask_again() {
    let Some((_, redis)) = binaries().into_iter().find(|(name, _)| *name == "redis-server") else {
        return;
    };
    let servers = Server::many(&redis, 1).await;
    let user = "ACL SETUSER u on >p ~* +@all -subscribe -publish";
    assert!(servers[0].call(user).await.starts_with("+OK"));
    let redlock = RedLock::builder()
        .node(format!("redis://u:p@127.0.0.1:{}", servers[0].port))
        .node_timeout(Duration::from_secs(5))
        .retry(Retry::forever(Duration::from_millis(100)))
        .build()
        .unwrap();
    let lock = redlock.lock("k", LONG);
    let guard = lock.acquire().await.unwrap();
    let release = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        guard.release().await.unwrap();
    };
    let (next, ()) = tokio::join!(lock.acquire_for(BOUND), release);
    next.unwrap().release().await.unwrap();
    // One more connection for each attempt to listen would be a storm.
    assert!(redlock.stats().connected <= 3, "{:?}", redlock.stats());
}

#[tokio::test]
async fn scripts_survive_a_script_flush() {
    for (_, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let redlock = client(&servers).build().unwrap();
        for _ in 0..3 {
            let mut guard = redlock.lock_many(["a", "b"], LONG).acquire().await.unwrap();
            everywhere(&servers, "b").await;
            for server in &servers {
                assert!(server.call("SCRIPT FLUSH").await.starts_with("+OK"));
            }
            guard.extend(LONG).await.unwrap();
            guard.release().await.unwrap();
            nowhere(&servers, "a").await;
            nowhere(&servers, "b").await;
        }
    }
}

#[tokio::test]
async fn a_key_of_another_type_is_someone_elses() {
    for (_, binary) in binaries() {
        let servers = Server::many(&binary, 1).await;
        servers[0].call("RPUSH k x").await;
        let redlock = client(&servers).build().unwrap();
        for keys in [vec!["k"], vec!["k", "l"]] {
            let result = redlock.lock_many(keys, LONG).acquire().await;
            assert!(matches!(result, Err(Error::Contended { .. })), "{result:?}");
        }
        assert!(servers[0].call("LLEN k").await.starts_with(":1"));
        assert!(!servers[0].holds("l").await);
    }
}

#[tokio::test]
async fn contenders_exclude_one_another_while_a_server_is_killed() {
    for (name, binary) in binaries() {
        let mut servers = Server::many(&binary, 3).await;
        let inside = Arc::new(AtomicUsize::new(0));
        let done = Arc::new(AtomicUsize::new(0));
        let mut workers = tokio::task::JoinSet::new();
        for _ in 0..4 {
            let lock = insistent(&servers).lock("k", Duration::from_secs(10));
            let (inside, done) = (Arc::clone(&inside), Arc::clone(&done));
            workers.spawn(async move {
                for _ in 0..15 {
                    let guard = lock.acquire_before(Instant::now() + 2 * BOUND).await.unwrap();
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two holders");
                    tokio::time::sleep(Duration::from_millis(3)).await;
                    inside.fetch_sub(1, Ordering::SeqCst);
                    done.fetch_add(1, Ordering::SeqCst);
                    // With one server down, the other two must both confirm the release; contention
                    // may prevent that.
                    let _ = guard.release().await;
                }
            });
        }
        eventually_async("they work", async || done.load(Ordering::SeqCst) >= 10).await;
        servers[0].kill();
        while let Some(worker) = workers.join_next().await {
            worker.unwrap();
        }
        assert_eq!(done.load(Ordering::SeqCst), 60, "{name}");
        nowhere(&servers[1..], "k").await;
    }
}

#[tokio::test]
async fn a_stopped_process_neither_slows_nor_keeps_a_lock() {
    for (_, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        // Redis would have to run for the long TTL before a majority is enough.
        let builder = client(&servers).best_effort();
        let redlock = builder.silence_timeout(Duration::from_millis(500)).build().unwrap();
        redlock.lock("k", LONG).acquire().await.unwrap().release().await.unwrap();
        nowhere(&servers, "k").await;
        servers[0].signal("STOP");
        let start = Instant::now();
        for _ in 0..10 {
            redlock.lock("k", LONG).acquire().await.unwrap().release().await.unwrap();
        }
        assert!(start.elapsed() < Duration::from_secs(5), "the node timeout was waited for");
        eventually_async("the silence is noticed", async || redlock.stats().disconnected > 0).await;
        servers[0].signal("CONT");
        // The server now executes the requests that it received while stopped, including grants.
        nowhere(&servers, "k").await;
    }
}

#[tokio::test]
async fn a_successors_keys_are_neither_extended_nor_released() {
    for (_, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let redlock = client(&servers).build().unwrap();
        for keys in [vec!["k"], vec!["k", "l"]] {
            let mut guard = redlock.lock_many(keys.clone(), LONG).acquire().await.unwrap();
            everywhere(&servers, "k").await;
            for server in &servers {
                // SET does not overwrite a native lock, so delete it first as an administrator
                // would.
                server.call("DEL k").await;
                assert!(server.call("SET k successor PX 500000").await.starts_with("+OK"));
            }
            assert!(matches!(guard.extend(2 * LONG).await, Err(Error::Lost)));
            assert!(matches!(guard.release().await, Err(Error::Lost)));
            nowhere(&servers, "l").await;
            for server in &servers {
                assert_eq!(server.call("GET k").await, "$9\r\nsuccessor\r\n");
                let pttl = server.call("PTTL k").await;
                assert!(pttl.trim_start_matches(':').trim_end().parse::<u64>().unwrap() <= 500_000);
                server.call("DEL k").await;
            }
        }
    }
}

#[tokio::test]
async fn a_lock_forgotten_on_real_servers_is_topped_up_only_under_a_majority() {
    for (_, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let redlock = client(&servers).build().unwrap();
        for keys in [vec!["k"], vec!["k", "l"]] {
            let mut guard = redlock.lock_many(keys, LONG).acquire().await.unwrap();
            everywhere(&servers, "k").await;
            servers[2].call("DEL k").await;
            guard.extend(LONG).await.unwrap();
            everywhere(&servers, "k").await;
            servers[0].call("DEL k").await;
            servers[1].call("DEL k").await;
            assert!(matches!(guard.extend(LONG).await, Err(Error::Lost)));
            assert!(!servers[0].holds("k").await && !servers[1].holds("k").await);
            drop(guard);
            nowhere(&servers, "k").await;
            nowhere(&servers, "l").await;
        }
    }
}

/// p99 of an uncontended acquisition, in microseconds.
async fn p99_us(redlock: &RedLock) -> u128 {
    let mut times = Vec::new();
    for _ in 0..2000 {
        let start = Instant::now();
        let guard = redlock.lock("k", LONG).acquire().await.unwrap();
        times.push(start.elapsed().as_micros());
        guard.release().await.unwrap();
    }
    times.sort_unstable();
    times[times.len() * 99 / 100]
}

#[tokio::test]
#[ignore = "measures; run it alone, in release mode, on a quiet machine"]
async fn one_blackholed_node_of_five_at_most_doubles_p99() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 5).await;
        // Redis would have to run for the long TTL before a majority is enough.
        let builder = RedLock::builder().nodes(servers.iter().map(Server::url)).best_effort();
        let redlock = builder.build().unwrap();
        p99_us(&redlock).await;
        let healthy = p99_us(&redlock).await;
        servers[0].signal("STOP");
        let blackholed = p99_us(&redlock).await;
        servers[0].signal("CONT");
        println!("{name}: p99 healthy {healthy} us, one of five blackholed {blackholed} us");
        assert!(blackholed <= 2 * healthy);
    }
}

#[tokio::test]
async fn a_lock_survives_a_server_that_restarts_empty_and_gives_it_the_key_again() {
    for (name, binary) in binaries() {
        // Holdfast would refuse new locks until every lock that it may have forgotten has expired.
        let extra: &[&str] =
            if name == "holdfast-server" { &["--lock-quarantine", "no"] } else { &[] };
        let mut servers = Vec::new();
        for _ in 0..3 {
            servers.push(Server::start(&binary, extra).await);
        }
        let redlock = insistent(&servers);
        let mut guard = redlock.lock("k", LONG).acquire().await.unwrap();
        everywhere(&servers, "k").await;
        servers[0].kill();
        guard.extend(LONG).await.unwrap();
        servers[0].start_again().await;
        eventually_async("topped up", async || {
            guard.extend(LONG).await.unwrap();
            servers[0].holds("k").await
        })
        .await;
        guard.release().await.unwrap();
        nowhere(&servers, "k").await;
    }
}

#[tokio::test]
async fn keys_expire_by_themselves_when_the_owner_is_gone() {
    for (_, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let redlock = client(&servers).build().unwrap();
        let guard = redlock.lock("k", Duration::from_secs(2)).acquire().await.unwrap();
        let lost = guard.lost();
        std::mem::forget(guard);
        lost.await;
        nowhere(&servers, "k").await;
    }
}

#[tokio::test]
async fn every_option_of_a_url_works_with_every_server() {
    for (name, binary) in binaries() {
        let mut user = vec!["--user", "worker", "on", ">w:rk", "~lock:*", "+@all"];
        let mut options = vec!["--requirepass", "p@ss", "--unixsocket", "redis.sock"];
        options.append(&mut user);
        let server = Server::start(&binary, &options).await;
        let port = server.port;
        let socket = server.dir().join("redis.sock");
        let socket = socket.display();
        for url in [
            format!("redis://:p%40ss@127.0.0.1:{port}"),
            format!("redis://default:p%40ss@localhost:{port}/3"),
            format!("redis://worker:w%3Ark@127.0.0.1:{port}/"),
            format!("redis://127.0.0.1:{port}?db=1&user=worker&pass=w%3Ark"),
            format!("unix://{socket}?pass=p%40ss&db=1"),
            format!("unix://{socket}?user=worker&pass=w%3Ark"),
        ] {
            if cfg!(windows) && url.starts_with("unix:") {
                continue;
            }
            for protocol in ["resp2", "resp3"] {
                let separator = if url.contains('?') { '&' } else { '?' };
                let url = format!("{url}{separator}protocol={protocol}");
                lock_in_every_way(name, &url).await;
            }
        }
        for (url, text) in [
            (format!("redis://127.0.0.1:{port}"), "NOAUTH"),
            (format!("redis://127.0.0.1:{port}?protocol=resp3"), "NOAUTH"),
            (format!("redis://:wrong@127.0.0.1:{port}"), "WRONGPASS"),
            (format!("redis://:p%40ss@127.0.0.1:{port}/99"), "SELECT refused"),
        ] {
            let redlock = RedLock::builder().node(&url).node_timeout(Duration::from_secs(5));
            let redlock = redlock.retry(Retry::none()).build().unwrap();
            let error = redlock.lock("k", LONG).acquire().await.unwrap_err().to_string();
            assert!(error.contains(text) && !error.contains("wrong@"), "{name}, {url}: {error}");
        }
    }
}

/// Uses every kind of request that a client makes.
async fn lock_in_every_way(name: &str, url: &str) {
    let redlock =
        RedLock::builder().node(url).node_timeout(Duration::from_secs(5)).build().unwrap();
    for keys in [vec!["lock:k"], vec!["lock:a", "lock:b"]] {
        let lock = redlock.lock_many(keys, LONG);
        let acquired = lock.acquire().await;
        let mut guard = acquired.unwrap_or_else(|e| panic!("{name}, {url}: {e}"));
        assert_eq!(guard.token().is_some(), name == "holdfast-server", "{url}");
        guard.extend(LONG).await.unwrap();
        let waiting =
            tokio::spawn(async move { lock.acquire_before(Instant::now() + BOUND).await });
        // Long enough to wait in the server's queue, if it has one.
        tokio::time::sleep(Duration::from_millis(30)).await;
        guard.release().await.unwrap();
        waiting.await.unwrap().unwrap().release().await.unwrap();
    }
    let election = redlock.election("lock:office", LONG);
    let leader = election.campaign("me").await.unwrap();
    let seen = election.leader().await.unwrap().unwrap();
    assert_eq!((seen.owner.as_str(), seen.token), (leader.owner().as_str(), leader.token()));
    leader.resign().await.unwrap();
    if name == "holdfast-server" {
        let lock = redlock.lock("lock:s", LONG);
        lock.clone().shared().acquire().await.unwrap().release().await.unwrap();
        lock.permits(1, 2).acquire().await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn an_operator_sees_the_holder_and_can_take_the_lock_away() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let redlock = client(&servers).key_prefix("app:").build().unwrap();
        assert_eq!(redlock.holder("k").await.unwrap(), None);
        let lock = redlock.lock("k", LONG).describe("me");
        let mut guard = lock.acquire().await.unwrap();
        everywhere(&servers, "app:k").await;
        let holder = redlock.holder("k").await.unwrap().unwrap();
        assert_eq!((holder.owner.as_str(), holder.token), (guard.owner().as_str(), guard.token()));
        let description: &[u8] = if name == "holdfast-server" { b"me" } else { b"" };
        assert_eq!(holder.description, description);
        // Redis and Valkey do not know since when.
        let age = holder.since.map(|since| since.elapsed().unwrap_or_default());
        assert_eq!(age.is_some(), name == "holdfast-server");
        assert!(age.is_none_or(|age| age < BOUND), "{age:?}");
        assert!(redlock.break_lock("k").await.unwrap());
        assert!(matches!(guard.extend(LONG).await, Err(Error::Lost)));
        assert!(!redlock.break_lock("k").await.unwrap());
        lock.acquire().await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn ipv6_is_reachable() {
    if std::net::TcpListener::bind("[::1]:0").is_err() {
        holdfast_tests::skip::unsupported("no IPv6 loopback; nothing was tested over IPv6");
        return;
    }
    let Some(binary) = holdfast_tests::server::find("redis-server") else {
        holdfast_tests::skip::missing_tool("no redis-server in PATH; nothing was tested over IPv6");
        return;
    };
    let server = Server::start(&binary, &["--bind", "127.0.0.1", "::1"]).await;
    let url = format!("redis://[::1]:{}", server.port);
    let redlock =
        RedLock::builder().node(url).node_timeout(Duration::from_secs(5)).build().unwrap();
    redlock.lock("k", LONG).acquire().await.unwrap().release().await.unwrap();
}
