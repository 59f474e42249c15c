//! Servers that may have lost their locks in a restart, and servers that can drop them.

use std::path::Path;
use std::time::Duration;

use redlock_client::{Builder, Error, Guarantee, RedLock, Retry, Risk};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::common::relay::Relay;
use crate::common::server::{Server, binaries, defaults, everywhere, operate, our_binary, ours};
use crate::common::{BOUND, LONG, eventually_async};

/// Long enough for a busy machine, and short enough to wait for.
const TTL: Duration = Duration::from_secs(4);

fn client(builder: Builder) -> RedLock {
    builder.node_timeout(Duration::from_secs(2)).build().unwrap()
}

/// Settings for a user that [`add_user`] has made.
fn as_user(servers: &[Server]) -> Builder {
    RedLock::builder().nodes(servers.iter().map(|it| it.url().replace("//", "//locker:secret@")))
}

async fn add_user(server: &Server, rules: &str) {
    operate(server, &format!("ACL SETUSER locker on >secret ~* {rules}")).await;
}

/// Checks that a lock is refused for good, with the node, the cause and both remedies.
async fn assert_refused(builder: Builder, server: &Server, risk: Risk) {
    let error = client(builder).lock("refused", LONG).acquire_for(BOUND).await.unwrap_err();
    assert!(matches!(error, Error::GuaranteeUnavailable { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains(&format!("{}: {risk}", server.port)), "{text}");
    assert!(text.contains(".best_effort()"), "{text}");
}

/// Starts a replica, and waits until `master` lists it as online.
async fn replica_of(master: &Server, binary: &Path, args: &[&str]) -> Server {
    operate(master, "CONFIG SET repl-diskless-sync-delay 0").await;
    let port = master.port.to_string();
    let replica =
        Server::start(binary, &[args, &["--replicaof", "127.0.0.1", &port]].concat()).await;
    let listed = format!("port={},state=online", replica.port);
    let is_listed = async || master.call("INFO replication").await.contains(&listed);
    eventually_async("the replica is attached", is_listed).await;
    replica
}

/// Asks for a snapshot by `request`, with these `options` of REPLCONF and without naming a port.
async fn ask_for_snapshot(server: &Server, options: &str, request: &str) -> TcpStream {
    let mut link = TcpStream::connect(("127.0.0.1", server.port)).await.unwrap();
    link.write_all(format!("REPLCONF {options}\r\n").as_bytes()).await.unwrap();
    link.read_exact(&mut [0; b"+OK\r\n".len()]).await.unwrap();
    link.write_all(format!("{request}\r\n").as_bytes()).await.unwrap();
    link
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
        let Error::Quarantined { retry_after, .. } = error else { panic!("{name}: {error}") };
        let text = error.to_string();
        assert!(text.contains(&format!("{}: cannot connect", servers[2].url())), "{text}");
        assert!(text.contains(&format!("{}: is too young", servers[0].url())), "{text}");
        assert!(text.contains("when the others are back"), "{text}");
        assert!(retry_after > LONG - BOUND && error.is_transient(), "{name}: {error}");

        let guard = redlock.lock("k", TTL).acquire_for(BOUND).await.unwrap();
        assert!(guard.guarantee() >= Guarantee::Lease, "{name}");
        // The servers are older than the TTL by now, but may have lost a lock that was kept longer.
        let job = redlock.lock("job", TTL).at_least(LONG).try_acquire().await;
        assert!(matches!(job, Err(Error::Quarantined { .. })), "{name}: {job:?}");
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
async fn a_lock_that_one_of_the_young_servers_remembers_is_explained() {
    for (name, binary) in binaries() {
        let servers = Server::young(&binary, 3).await;
        operate(&servers[2], "SET k released PX 600000").await;
        let lock = client(defaults(&servers)).lock("k", LONG);
        let error = lock.try_acquire().await.unwrap_err();
        assert!(matches!(error, Error::Contended { .. }), "{name}: {error}");
        let named = format!("{}: has the lock for another owner", servers[2].url());
        let text = error.to_string();
        assert!(text.contains(&named) && text.contains("the wait ends when"), "{text}");
        let after_wait = async || lock.acquire().await.unwrap_err().to_string().contains(&named);
        eventually_async("a wait ends with that error too", after_wait).await;
    }
}

#[tokio::test]
async fn a_server_that_tells_no_age_is_best_effort() {
    for (_, binary) in binaries().into_iter().filter(|(_, binary)| *binary != our_binary()) {
        let mut servers = Server::many(&binary, 3).await;
        for server in &servers {
            add_user(server, "+@all -@dangerous").await;
        }
        assert_refused(as_user(&servers[..1]), &servers[0], Risk::UnknownAge).await;
        let error = client(as_user(&servers[..1]).cluster()).holder("k").await.unwrap_err();
        assert!(error.to_string().contains("give the user +info"), "{error}");
        servers[2].kill();
        assert_refused(as_user(&servers), &servers[1], Risk::UnknownAge).await;
        let guard =
            client(as_user(&servers).best_effort()).lock("k", LONG).acquire().await.unwrap();
        assert_eq!(guard.guarantee(), Guarantee::BestEffort);
    }
}

#[tokio::test]
async fn holdfast_tells_its_risks_to_a_user_without_info() {
    let servers = ours(1).await;
    add_user(&servers[0], "+@all -@dangerous").await;
    let guard = client(as_user(&servers).classic()).lock("k", LONG).acquire().await.unwrap();
    assert_eq!(guard.guarantee(), Guarantee::Lease);
    operate(&servers[0], "CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru").await;
    assert_refused(as_user(&servers).classic(), &servers[0], Risk::Eviction).await;

    add_user(&servers[0], "-@all +@lock").await;
    let _replica = replica_of(&servers[0], &our_binary(), &[]).await;
    assert_refused(as_user(&servers), &servers[0], Risk::Replica).await;
}

#[tokio::test]
async fn a_replica_that_can_take_over_stops_new_clients_but_no_running_one() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 1).await;
        let running = client(defaults(&servers));
        let mut held = running.lock("held", LONG).acquire().await.unwrap();

        // These are the target of a migration, and a backup tool.
        let _copy = replica_of(&servers[0], &our_binary(), &["--replica-priority", "0"]).await;
        operate(&servers[0], "CONFIG SET repl-diskless-sync-delay 600").await;
        let backup = ask_for_snapshot(&servers[0], "capa eof", "SYNC").await;
        let has_both = async || servers[0].call("INFO replication").await.contains("slave1:");
        eventually_async("the backup has begun", has_both).await;
        let guard = client(defaults(&servers)).lock("new", LONG).acquire().await.unwrap();
        assert!(guard.guarantee() >= Guarantee::Lease, "{name}");
        drop(backup);

        let mut replica = replica_of(&servers[0], &binary, &[]).await;
        assert_refused(defaults(&servers), &servers[0], Risk::Replica).await;
        assert_refused(defaults(&servers).cluster(), &servers[0], Risk::Replica).await;
        let late = client(defaults(&servers)).lock("late", LONG);
        late.try_acquire().await.unwrap_err();

        operate(&servers[0], "CLIENT KILL TYPE normal").await;
        eventually_async("it renews", async || held.extend(LONG).await.is_ok()).await;
        let guard = running.lock("next", LONG).try_acquire().await.unwrap();
        assert!(guard.guarantee() >= Guarantee::Lease, "{name}");

        replica.kill();
        eventually_async("the client notices", async || late.try_acquire().await.is_ok()).await;
    }
}

#[tokio::test]
async fn a_replica_that_names_no_port_counts() {
    for (_, binary) in binaries() {
        let servers = Server::many(&binary, 1).await;
        let mut replica = ask_for_snapshot(&servers[0], "capa psync2", "PSYNC ? -1").await;
        eventually_async("it is online", async || {
            replica.write_all(b"*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$1\r\n0\r\n").await.unwrap();
            servers[0].call("INFO replication").await.contains("port=0,state=online")
        })
        .await;
        assert_refused(defaults(&servers), &servers[0], Risk::Replica).await;
    }
}

#[tokio::test]
async fn a_restart_after_a_backup_is_no_failover() {
    for (name, binary) in binaries().into_iter().filter(|(_, binary)| *binary != our_binary()) {
        let mut servers = Server::many(&binary, 1).await;
        let redlock = client(defaults(&servers));
        redlock.lock("k", LONG).acquire().await.unwrap().release().await.unwrap();
        let mut backup = ask_for_snapshot(&servers[0], "rdb-only 1", "SYNC").await;
        backup.read_to_end(&mut Vec::new()).await.unwrap();
        servers[0].call("SHUTDOWN SAVE").await;
        servers[0].kill();
        servers[0].start_again().await;
        let info = servers[0].call("INFO replication").await;
        assert!(!info.contains("second_repl_offset:-1"), "{name} looks promoted no more: {info}");
        let guard = redlock.lock("k", LONG).acquire_for(BOUND).await.unwrap();
        assert_eq!(guard.guarantee(), Guarantee::Lease, "{name}");
    }
}

#[tokio::test]
async fn a_running_client_waits_out_the_locks_that_a_failover_has_lost() {
    for (name, binary) in binaries().into_iter().filter(|(_, binary)| *binary != our_binary()) {
        let mut old = Server::start(&binary, &["--repl-diskless-sync-delay", "0"]).await;
        let address = Relay::start(old.port, Duration::ZERO).await;
        let redlock = client(RedLock::builder().node(address.url()));
        redlock.ready().await.unwrap();
        let new = replica_of(&old, &binary, &[]).await;
        let is_up = async || new.call("INFO replication").await.contains("link_status:up");
        eventually_async("it is replicated", is_up).await;
        operate(&new, "REPLICAOF NO ONE").await;
        let _first = redlock.lock("k", LONG).try_acquire().await.unwrap();
        address.move_to(new.port);
        old.kill();
        eventually_async("it reconnects", async || redlock.holder("k").await.is_ok()).await;
        let error = redlock.lock("k", LONG).try_acquire().await.unwrap_err();
        assert!(matches!(error, Error::Quarantined { .. }), "{name}: {error}");
        assert!(error.to_string().contains("failover"), "{error}");
        let guard = redlock.lock("short", TTL / 4).acquire_for(BOUND).await.unwrap();
        assert_eq!(guard.guarantee(), Guarantee::Lease, "{name}");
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
async fn a_raft_cluster_that_answers_as_sentinels_do_gives_tokens() {
    let server = Server::start(&our_binary(), &["--raft", "yes", "--sentinel", "yes"]).await;
    operate(&server, "RAFT.CLUSTER INIT GROUPS 2").await;
    let url = format!("redis+sentinel://127.0.0.1:{}/mymaster", server.port);
    let builder = || RedLock::builder().node(&url);
    // These keys belong to both groups.
    let both = client(builder()).lock_many(["a", "b"], LONG).require(Guarantee::Linearizable);
    let first = both.acquire_for(BOUND).await.unwrap();
    let first_token = first.token();
    let classic = client(builder().classic()).lock("a", LONG);
    assert!(matches!(classic.try_acquire().await, Err(Error::Contended { .. })));

    let waiter = client(builder().cluster()).lock("a", LONG);
    let (second, ()) = tokio::join!(waiter.acquire_for(BOUND), async {
        let is_queued = async || server.call("LOCK.INFO a").await.contains("waited");
        eventually_async("it waits in the queue", is_queued).await;
        first.release().await.unwrap();
    });
    let second = second.unwrap();
    assert!(second.token() > first_token && second.guarantee() == Guarantee::Linearizable);
    drop(second);
    assert_eq!(classic.acquire_for(BOUND).await.unwrap().guarantee(), Guarantee::Lease);
}
