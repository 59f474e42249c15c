//! `maxmemory` bounds the data and none of the server's own buffers, on one server and in a cluster.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::followers::followers;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{wait_until, wait_until_within};

const MIB: usize = 1 << 20;

fn number(client: &mut Client, field: &str) -> usize {
    client.info("default", field).parse().unwrap()
}

pub(crate) fn counted(client: &mut Client) -> usize {
    let info = client.line("INFO memory").text();
    let field = |name| -> usize {
        info.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).unwrap()
    };
    field("used_memory:") - field("mem_not_counted_for_evict:")
}

/// Leaves `room` for more data. Returns the limit.
pub(crate) fn limit(client: &mut Client, room: usize, policy: &str) -> usize {
    let max = counted(client) + room;
    assert!(client.line(&format!("CONFIG SET maxmemory {max} maxmemory-policy {policy}")).is_ok());
    max
}

/// Sends `count` commands, in which `#` stands for their number and `$` for a value. Returns how many got OOM.
pub(crate) fn refused(client: &mut Client, count: usize, line: &str, value_len: usize) -> usize {
    let (value, numbers) = ("v".repeat(value_len), (0..count).collect::<Vec<_>>());
    let command = |nth: &usize| {
        let line = line.replace('#', &nth.to_string());
        encode(
            &line
                .split(' ')
                .map(|word| if word == "$" { &value } else { word })
                .collect::<Vec<_>>(),
        )
    };
    let mut refused = 0;
    for batch in numbers.chunks((100_000 / value_len).clamp(1, 200)) {
        client.send_raw(&batch.iter().flat_map(command).collect::<Vec<_>>()).unwrap();
        for reply in batch.iter().map(|_| client.read()) {
            assert_eq!(reply.is_any_error(), reply.is_error("OOM"), "{line}: {reply:?}");
            refused += usize::from(reply.is_any_error());
        }
    }
    refused
}

/// Gives `check` a way to connect to one server, and then to the leader of a cluster.
fn in_both_modes(check: impl Fn(&dyn Fn() -> Client)) {
    let server = Server::start(Kind::Ours, &["--appendonly", "yes"]);
    check(&|| server.client());
    let mut cluster = Cluster::new(2, &[]);
    let leader = cluster.leader();
    check(&|| cluster.nodes[leader].client());
    cluster.assert_alike();
}

#[test]
fn the_log_does_not_fill_an_empty_cluster() {
    let cluster = Cluster::new(3, &[]);
    let mut clients: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
    assert!(clients[0].line("SET first 1").is_ok());
    clients.iter_mut().for_each(|client| _ = limit(client, 2 * MIB, "noeviction"));
    for client in &mut clients {
        for _ in 0..60 {
            assert_eq!(refused(client, 1, "RPUSH queue $", 50_000), 0);
            assert_eq!(client.line("LPOP queue").text().len(), 50_000);
        }
        assert!((MIB..3 * MIB).contains(&number(client, "mem_raft_log")));
        assert!(number(client, "mem_not_counted_for_evict") > MIB);
    }
}

#[test]
fn a_replica_that_does_not_read_costs_no_key() {
    in_both_modes(|connect| {
        let (client, mut replica) = (&mut connect(), connect());
        replica.send(&["PSYNC", "?", "-1"]).unwrap();
        assert_eq!(replica.receive_raw(1, Duration::from_secs(10)).len(), 1);
        refused(client, 100, "SET kept:# $", 1000);
        limit(client, 4 * MIB, "allkeys-lru");
        assert_eq!(refused(client, 150, "SET one $", 200_000), 0);
        assert!(number(client, "mem_total_replication_buffers") > 8 * MIB);
        assert_eq!(client.line("DBSIZE").int(), 101);
    });
}

#[test]
fn the_memory_of_a_script_costs_no_key_while_it_runs_or_afterwards() {
    const BUILDS: &str = "local t = {} for i = 1, 300 do t[i] = i .. ARGV[1] end \
        repeat until string.find(redis.call('info', 'stats'), 'keyspace_misses:[1-9]') return #t";
    in_both_modes(|connect| {
        let (client, mut scripter) = (&mut connect(), connect());
        refused(client, 100, "SET kept:# $", 1000);
        limit(client, 4 * MIB, "allkeys-lru");
        scripter.send(&["EVAL", BUILDS, "0", &"x".repeat(100_000)]).unwrap();
        wait_until("the table is built", || number(client, "used_memory") > 28 * MIB);
        assert_eq!(refused(client, 10, "SET during:# $", 10), 0);
        assert!(client.line("GET missing").is_nil());
        assert_eq!(scripter.read().int(), 300);
        assert_eq!(refused(client, 10, "SET after:# $", 10), 0);
        assert_eq!(client.line("DBSIZE").int(), 120);
        assert!(number(client, "used_memory_lua") < 5 * MIB);
    });
}

#[test]
fn the_garbage_of_scripts_is_no_data_although_the_allocator_rounds_it_up() {
    // Each string is a little longer than a size of blocks, and together they are too few to be collected at once.
    const LITTERS: &str = "local t = {} for i = 1000, 3999 do t[i] = i .. ARGV[1] end";
    in_both_modes(|connect| {
        let client = &mut connect();
        assert!(client.cmd(&["EVAL", LITTERS, "0", ""]).is_nil());
        let before = counted(client);
        assert!(client.cmd(&["EVAL", LITTERS, "0", &"x".repeat(1000)]).is_nil());
        assert!(number(client, "used_memory_lua") > 3 * MIB);
        let drift = counted(client).abs_diff(before);
        assert!(drift < MIB / 3, "{drift} bytes");
    });
}

#[test]
fn the_buffer_for_the_leaders_entries_is_no_data() {
    let mut cluster = Cluster::new(2, &[]);
    let follower = followers(&mut cluster)[0];
    let (client, reader) = (&mut cluster.client(), &mut cluster.nodes[follower].client());
    let mut counted_after = |value_len| {
        assert_eq!(refused(client, 1, "SET key $", value_len), 0);
        assert_eq!(client.line("DEL key").int(), 1);
        assert!(reader.line("GET key").is_nil());
        counted(reader)
    };
    let before = counted_after(1);
    counted_after(900_000);
    wait_until("the follower counts as much as before", || {
        counted_after(1).abs_diff(before) < MIB / 3
    });
}

#[test]
fn a_cache_is_found_among_many_locks() {
    in_both_modes(|connect| {
        let client = &mut connect();
        refused(client, 3000, "LOCK.ACQUIRE lock:# $ 600000", 16);
        limit(client, 3 * MIB, "allkeys-lru");
        assert_eq!(refused(client, 400, "SET cache:# $", 20_000), 0);
        assert!(number(client, "evicted_keys") > 100);
        assert_eq!(client.line("KEYS lock:*").elements().len(), 3000);
    });
}

#[test]
fn a_limit_at_a_follower_bounds_what_is_written_through_the_leader() {
    for groups in [1, 2] {
        let mut cluster = Cluster::with_groups(&vec![Place::default(); 2], groups, &[]);
        let follower = followers(&mut cluster)[0];
        let (leader, follower) = (&mut cluster.client(), &mut cluster.nodes[follower].client());
        let max = limit(follower, 3 * MIB, "allkeys-lru");
        assert_eq!(refused(leader, 500, "SET cache:# $", 20_000), 0);
        wait_until("the follower is within its limit", || counted(follower) < max + MIB / 2);
        assert!((20..200).contains(&leader.line("DBSIZE").int()));
        if groups == 1 {
            assert!(follower.line("CONFIG SET maxmemory-policy noeviction").is_ok());
            assert!(refused(leader, 100, "SET more:# $", 20_000) > 50);
            assert_eq!(number(leader, "maxmemory_enforced"), max);
            assert!(follower.line("CONFIG SET maxmemory 0").is_ok());
            assert_eq!(refused(leader, 100, "SET more:# $", 20_000), 0);
        }
    }
}

/// A batch runs without the periodic work in between, so only its own commands can make room.
#[test]
fn what_has_expired_goes_before_anything_is_evicted_or_refused() {
    const EXPIRES: &str = "redis.call('setrange', KEYS[1], 6e6, 'x') redis.call('pexpire', KEYS[1], 1) for i = 1, 3e6 do end";
    in_both_modes(|connect| {
        let (client, mut listener) = (&mut connect(), connect());
        assert!(client.line("CONFIG SET notify-keyspace-events Exe").is_ok());
        listener.line("PSUBSCRIBE __keyevent*");
        refused(client, 100, "SET kept:# $", 1000);
        for policy in ["noeviction", "allkeys-lru", "volatile-random"] {
            limit(client, 3 * MIB, policy);
            let both = [encode(&["EVAL", EXPIRES, "1", "brief"]), encode(&["SET", "next", "1"])];
            client.send_raw(&both.concat()).unwrap();
            assert!(client.read().is_nil() && client.read().is_ok(), "{policy}");
            assert_eq!(
                listener.read().texts()[2..],
                ["__keyevent@0__:expired", "brief"],
                "{policy}"
            );
            assert_eq!(client.line("DBSIZE").int(), 101, "{policy}");
        }
    });
}

#[test]
fn a_large_value_that_is_not_freed_yet_costs_no_key() {
    const FILLS: &str =
        "for i = 1, 3e4 do redis.call('hset', KEYS[1], i, string.rep('v', 200)) end";
    in_both_modes(|connect| {
        let client = &mut connect();
        refused(client, 100, "SET kept:# $", 1000);
        for policy in ["noeviction", "allkeys-lru"] {
            assert!(client.line("CONFIG SET maxmemory 0").is_ok());
            assert!(client.cmd(&["EVAL", FILLS, "1", "large"]).is_nil());
            limit(client, 2 * MIB, policy);
            let lines = ["DEL large", "SETRANGE next 3000000 x", "SET next 1"];
            let commands = lines.map(|line| encode(&line.split(' ').collect::<Vec<_>>()));
            client.send_raw(&commands.concat()).unwrap();
            assert_eq!(lines.map(|_| client.read().text()), ["1", "3000001", "OK"], "{policy}");
            assert_eq!(client.line("DBSIZE").int(), 101, "{policy}");
        }
    });
}

#[test]
fn defragmentation_returns_the_pages_between_values_of_every_type() {
    /// Each value that stays is allocated among nine of its size that go.
    const FILLS: &str = "local v = string.rep('v', ARGV[1]) for i = 1, ARGV[2] do \
        redis.call('select', i % 10 == 0 and 0 or 1) redis.call('set', 's' .. #v .. i, v, 'ex', 900) \
        redis.call('hset', 'hash' .. #v, i, v) redis.call('rpush', 'list' .. #v, v) \
        redis.call('sadd', 'set' .. #v, i .. v) redis.call('zadd', 'sorted' .. #v, i, i .. v) \
        redis.call('xadd', 'stream' .. #v, '*', 'f', v) end";
    let server =
        Server::start(Kind::Ours, &["--maxmemory", "100mb", "--enable-debug-command", "yes"]);
    let (client, empty) = (&mut server.client(), server.rss_bytes());
    // Both bounds count from the empty server, because a periodic purge may shrink the full one at any time.
    let grown_mib = || server.rss_bytes().saturating_sub(empty) >> 20;
    for (len, count) in [("1000", "6000"), ("5000", "1500")] {
        assert!(client.cmd(&["EVAL", FILLS, "0", len, count]).is_nil());
    }
    assert!(
        ["SELECT 1", "FLUSHDB SYNC", "MEMORY PURGE"].iter().all(|line| client.line(line).is_ok())
    );
    let digest = client.line("DEBUG DIGEST").text();
    assert!(grown_mib() > 45, "{} MiB", grown_mib());
    assert!(client.line("CONFIG SET activedefrag yes active-defrag-max-scan-fields 50").is_ok());
    wait_until_within(Duration::from_secs(30), "the pages are returned", || {
        grown_mib() < 25 && number(client, "active_defrag_hits") > 1000
    });
    assert_eq!(client.line("DEBUG DIGEST").text(), digest);
}

#[test]
#[ignore = "needs 7 GB of memory, and writes 3 GB"]
fn a_script_that_writes_too_much_for_the_log_is_undone() {
    // SWAPDB keeps the record from being compacted.
    const WRITES: &str = "for i = 1, 1100 do redis.call('set', KEYS[1], ARGV[1]) redis.call('incr', KEYS[2]) \
        redis.call('swapdb', 1, 2) end";
    let prefix = ["prlimit", "--as=4294967296"].map(String::from).to_vec();
    let mut cluster = Cluster::at(&vec![Place { prefix, ..Place::default() }; 3], &[]);
    let mut client = cluster.client();
    client.send(&["EVAL", WRITES, "2", "value", "count", &"v".repeat(MIB)]).unwrap();
    let reply = format!("{:?}", client.receive(Duration::from_secs(120)));
    assert!(reply.contains("may have up to 1020 MiB"), "{reply}");
    for node in &cluster.nodes {
        wait_until_within(Duration::from_secs(60), "the earlier writes are gone", || {
            node.client().line("GET count").is_nil()
        });
    }
    assert_eq!(cluster.alive().len(), 3);
}

#[test]
fn scripts_that_a_follower_only_compiles_do_not_count_as_data() {
    let mut cluster = Cluster::new(2, &[]);
    let leader = cluster.leader();
    let follower = &mut cluster.nodes[1 - leader].client();
    let before = counted(follower);
    // Many functions compile to much more than their text, which does count.
    let line =
        format!("EVAL redis.call('set','k',#);type({{{}}}) 1 k", "function()end,".repeat(50));
    assert_eq!(refused(&mut cluster.client(), 2000, &line, 1000), 0);
    cluster.catch_up();
    assert_eq!(number(follower, "number_of_cached_scripts"), 500);
    let growth = counted(follower).saturating_sub(before);
    assert!(growth < 8 * MIB, "{growth} bytes count");
}
