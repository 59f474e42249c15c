//! Snapshots of members: sent to those that lag behind the log, and loaded again on command.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::time::{Duration, Instant};

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::followers::in_one_packet;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

const KEYS: i64 = 100_000;

/// Sets the keys to `value`, many in one write.
fn fill(client: &mut Client, value: &str) {
    let keys: Vec<i64> = (0..KEYS).collect();
    for keys in keys.chunks(500) {
        let mut mset = vec!["MSET".to_owned()];
        for key in keys {
            mset.extend([format!("key:{key}"), value.to_owned()]);
        }
        assert!(client.cmd(&mset).is_ok());
    }
}

/// A member that installs a snapshot answers reads from its old data, from the leader's or from the
/// new data; never from an empty or half-filled database.
#[test]
fn reads_see_whole_data_while_a_snapshot_is_installed() {
    let mut cluster = Cluster::new(3, &["--raft-snapshot-log-size", "1mb"]);
    let leader = cluster.leader();
    let lagging = (leader + 1) % 3;
    let mut client = cluster.nodes[leader].client();
    assert!(client.line("CONFIG SET raft-stale-reads yes").is_ok());
    fill(&mut client, "old");
    assert!(client.line("SET padding x").is_ok());
    cluster.settle();
    let mut reader = cluster.nodes[lagging].client();
    assert!(reader.line("READONLY").is_ok());
    assert_eq!(reader.line("DBSIZE").int(), KEYS + 1);
    let before = cluster.nodes[lagging].number("raft_snapshot_index");
    cluster.nodes[lagging].signal("STOP");
    let reached = client.info("raft", "raft_applied_index").parse::<u64>().unwrap();
    let deadline = Instant::now() + Duration::from_secs(120);
    fill(&mut client, "new");
    // More entries than the leader keeps behind a snapshot, and than sockets hold.
    let padding = "x".repeat(500);
    while cluster.nodes[leader].number("raft_snapshot_index") <= reached + 4_000 {
        assert!(Instant::now() < deadline, "no snapshot was made");
        (0..500).for_each(|_| assert!(client.cmd(&["SET", "padding", &padding]).is_ok()));
    }
    cluster.nodes[lagging].signal("CONT");
    let mut reads = 0;
    let mut has_snapshot = false;
    // The sockets may hold the first new values, so that these arrive before the snapshot.
    while !has_snapshot {
        assert!(Instant::now() < deadline, "the member never had the new data and the snapshot");
        assert_eq!(reader.line("DBSIZE").int(), KEYS + 1, "after {reads} reads");
        reads += 1;
        let values = reader.line(&format!("MGET key:0 key:{}", KEYS - 1));
        let values: Vec<_> = values.elements().iter().map(|value| value.text()).collect();
        assert!(values == ["old", "old"] || values == ["new", "new"] || values == ["new", "old"]);
        has_snapshot = values == ["new", "new"]
            && cluster.nodes[lagging].number("raft_snapshot_index") > before;
    }
    println!("{reads} reads while it caught up");
    cluster.assert_alike();
}

#[test]
fn a_member_does_not_hold_its_old_data_beside_a_snapshot() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let mut client = cluster.nodes[leader].client();
    // Short entries that write much, so that the log takes no memory.
    let script = "for i = 1, 1000 do redis.call('setrange', ARGV[1] .. ':' .. i, 899, 'x') end";
    for part in 0..300 {
        assert!(client.cmd(&["EVAL", script, "0", &part.to_string()]).is_nil());
    }
    cluster.settle();
    let memory = |node: &Node| node.client().info("memory", "used_memory").parse::<u64>().unwrap();
    let (data, lagging) =
        (memory(&cluster.nodes[(leader + 1) % 3]), &cluster.nodes[(leader + 1) % 3]);
    lagging.signal("STOP");
    // More entries than the leader keeps behind a snapshot, and than sockets hold.
    let padding = "x".repeat(500);
    (0..4_000).for_each(|_| assert!(client.cmd(&["SET", "padding", &padding]).is_ok()));
    assert!(!client.line("BGREWRITEAOF").is_any_error());
    wait_until("the leader has purged its log", || {
        (1..2_000).contains(&cluster.nodes[leader].number("raft_log_entries"))
    });
    lagging.signal("CONT");
    wait_until("it has the snapshot", || lagging.number("raft_snapshot_index") > 4_000);
    assert_eq!(lagging.client().line("DBSIZE").int(), 300_001);
    let peak = lagging.peak_rss_bytes();
    println!("a peak of {} MiB for {} MiB of data", peak >> 20, data >> 20);
    assert!(peak * 10 <= data * 13, "a peak of {peak} bytes for {data}");
}

#[test]
fn a_member_that_starts_does_not_hold_its_log_in_memory() {
    const MIB: u64 = 1 << 20;
    let mut cluster = Cluster::new(1, &["--raft-snapshot-log-size", "1gb"]);
    let mut client = cluster.client();
    let value = "v".repeat(3 * MIB as usize);
    for _ in 0..45 {
        assert!(client.cmd(&["SET", "large", &value]).is_ok());
    }
    // Tells the log what is committed.
    assert!(client.line("RENAME large last").is_ok());
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    client = cluster.client();
    assert!(client.line("GET last").text() == value);
    // Before any data is loaded, a whole segment of 64 MiB is checked.
    let peak: u64 = client.info("memory", "used_memory_peak").parse().unwrap();
    assert!(peak < 90 * MIB, "{} MiB", peak / MIB);
}

/// DEBUG RELOAD on members changes nothing and loses no write that goes on meanwhile.
#[test]
fn members_reload_their_data_while_others_write() {
    let mut cluster = Cluster::new(3, &[]);
    let mut client = cluster.client();
    for line in [
        "SET text x PX 100000000",
        "HSET hash a 1 b 2",
        "HPEXPIRE hash 100000000 FIELDS 1 a",
        "RPUSH list a b c",
        "SADD set a b 3",
        "ZADD sorted 1 a 2 b",
        "XADD stream 1-1 f v",
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group consumer COUNT 1 STREAMS stream >",
        "LOCK.ACQUIRE lock owner 100000000",
        "SCRIPT LOAD return{1}",
        "WATCH text",
    ] {
        let reply = client.line(line);
        assert!(!reply.is_any_error(), "{line}: {reply:?}");
    }
    let mut reloading: Vec<_> = cluster.nodes.iter().map(Node::client).collect();
    let writer = std::thread::spawn(move || {
        (1..=2_000).for_each(|n| assert_eq!(client.line("INCR counter").int(), n));
        client
    });
    let mut reloads = 0;
    while !writer.is_finished() || reloads < 5 {
        reloading.iter_mut().for_each(|node| assert!(node.line("DEBUG RELOAD").is_ok()));
        reloads += 1;
    }
    let mut client = writer.join().unwrap();
    assert!(client.line("MULTI").is_ok());
    assert_eq!(client.line("LOCK.ACQUIRE lock other 1000").text(), "QUEUED");
    let replies = client.line("EXEC");
    assert_eq!(replies.elements().len(), 1, "the watched key has not changed");
    assert!(replies.elements()[0].is_nil(), "the lock is still held");
    let script = client.line("EVALSHA 7da067d306ba2950a9b8ae9ef59deade71ff5b36 0");
    assert_eq!(script.elements()[0].int(), 1);
    println!("{reloads} reloads on each member");
    cluster.assert_alike();
}

#[test]
fn slow_commands_cause_a_snapshot_by_their_time_on_the_leader_and_on_a_follower() {
    const FILL: &str = "for i = 1, 20000 do redis.call('zadd', KEYS[1], i, KEYS[1] .. i) end";
    let mut cluster = Cluster::new(2, &[]);
    let mut client = cluster.client();
    for key in ["a", "b"] {
        assert!(client.cmd(&["EVAL", FILL, "1", key]).is_nil());
    }
    let script = "EVAL return(redis.call('zunionstore','u',2,'a','b')) 0";
    for lines in
        [&["ZUNIONSTORE u 2 a b"][..], &[script], &["MULTI", "ZUNIONSTORE u 2 a b", "EXEC"]]
    {
        let before = client.info("raft", "raft_applied_index").parse::<u64>().unwrap();
        wait_until("both have a snapshot", || {
            lines.iter().for_each(|line| assert!(!client.line(line).is_any_error(), "{line}"));
            assert_eq!(client.line("ZCARD u").int(), 40_000);
            cluster.nodes.iter().all(|node| node.number("raft_snapshot_index") > before)
        });
    }
    cluster.assert_alike();
}

/// Sends each kind of slow search beside a write, until the searches have taken longer than a replay may.
fn search_beside_writes(client: &mut Client) {
    const FILL: &str = "for i = 1, 20000 do redis.call('geoadd', KEYS[1], i / 1e5, 0, i) end";
    const SEARCH: &str = "GEORADIUS places 0 0 100 km COUNT 1";
    const SCRIPT: &str = "redis.call('incr','n')return(redis.call(unpack(ARGV)))";
    /// More than the 2 s of a replay, and the quarter of that by which a member may put its snapshot off.
    const SEARCHES_US: u64 = 2_800_000;
    assert!(client.cmd(&["EVAL", FILL, "1", "places"]).is_nil());
    let script = format!("EVAL {SCRIPT} 0 {SEARCH}");
    for lines in [&[SEARCH, "INCR n"][..], &["MULTI", SEARCH, "INCR n", "EXEC"], &[&script]] {
        assert!(client.line("CONFIG RESETSTAT").is_ok());
        let searches_us = |client: &mut Client| {
            let stats = client.info("commandstats", "cmdstat_georadius");
            stats.split(['=', ',']).nth(3).unwrap().parse::<u64>().unwrap()
        };
        loop {
            in_one_packet(client, lines);
            lines.iter().for_each(|line| assert!(!client.read().is_any_error(), "{line}"));
            // The commands of a transaction count equal shares of its time.
            let shares = if lines.contains(&"MULTI") { 2 } else { 1 };
            if shares * searches_us(client) > SEARCHES_US {
                break;
            }
        }
    }
}

#[test]
fn searches_beside_writes_cause_no_snapshot() {
    let mut cluster = Cluster::new(1, &[]);
    let before = cluster.nodes[0].number("raft_snapshot_index");
    search_beside_writes(&mut cluster.client());
    assert_eq!(cluster.nodes[0].number("raft_snapshot_index"), before);
}

#[test]
fn searches_beside_writes_cause_no_rewrite_on_one_server() {
    let server = Server::start(Kind::Ours, &["--appendonly", "yes"]);
    search_beside_writes(&mut server.client());
    assert!(!server.log().contains("Starting automatic rewriting"), "{}", server.log());
}
