//! Records that differ from the commands of clients: compacted scripts, trimmed feeds, and calls without a change.
//!
//! A replay, a follower and a member of the last release must all make the same of them.
#![allow(clippy::unwrap_used)]

use std::time::{Duration, Instant};

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::Cluster;
use holdfast_tests::feeds::{events, run};
use holdfast_tests::samples::catch_up;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

use crate::capacity::memory::{limit, refused};
use crate::operations::upgrade::{make_leader, mixed_cluster};

const MIB: usize = 1 << 20;
const JOURNAL: &[&str] =
    &["--appendonly", "yes", "--appendfsync", "always", "--enable-debug-command", "yes"];

/// Runs `check` on one server, which then replays its journal, and at the leader of a cluster, which is returned.
pub(crate) fn in_every_mode(check: impl Fn(&mut Client)) -> Cluster {
    let mut server = Server::start(Kind::Ours, JOURNAL);
    check(&mut server.client());
    let digest = server.client().line("DEBUG DIGEST").text();
    server.crash();
    server.start_again(JOURNAL).unwrap();
    assert_eq!(server.client().line("DEBUG DIGEST").text(), digest);
    let mut cluster = mixed_cluster(&[]);
    check(&mut cluster.client());
    cluster.assert_alike();
    cluster
}

fn last_id(client: &mut Client) -> String {
    client.line("XREVRANGE f + - COUNT 1").elements()[0].elements()[0].text()
}

#[test]
fn the_reader_of_a_dropped_feed_gets_a_gap_however_soon_the_next_is_created() {
    const CREATE: &str = "FEED.CREATE f PREFIX p: MAXLEN 9";
    in_every_mode(|client| {
        run(client, CREATE);
        let plain = format!("FEED.DROP f;SET p:missed 1;{CREATE};XGROUP CREATE f g $;SET p:b 1");
        let atomic = format!("MULTI;{plain};EXEC");
        for again in [atomic, plain].iter().cycle().take(40) {
            let lines = format!("MSET p:a 1 p:b 1;XREVRANGE f + - COUNT 1;{again}");
            let commands: Vec<_> =
                lines.split(';').map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect();
            client.send_raw(&commands.concat()).unwrap();
            let replies: Vec<_> = commands.iter().map(|_| client.read()).collect();
            let position = replies[1].elements()[0].elements()[0].text();
            let resumed = client.line(&format!("XREAD STREAMS f {position}"));
            assert!(resumed.is_error("FEEDGAP"), "{resumed:?}");
            assert_eq!(client.line("XREADGROUP GROUP g c STREAMS f >").elements().len(), 1);
        }
    });
}

#[test]
fn a_feed_of_evicted_values_does_not_displace_the_keys() {
    in_every_mode(|client| {
        run(client, "FEED.CREATE f PREFIX p: MAXLEN 100000 EVENTS xe VALUES 20000");
        limit(client, 10 * MIB, "allkeys-lru");
        assert_eq!(refused(client, 2000, "SET p:# $", 10_000), 0);
        assert!(client.line("DBSIZE").int() > 500);
        run(client, "CONFIG SET maxmemory 0");
        assert!(events(client, "f").len() > 50);
    });
}

#[test]
fn feeds_give_way_before_a_write_is_refused_and_their_readers_are_told() {
    in_every_mode(|client| {
        // MAXLEN trims before and after the limit on bytes, and ends within a block.
        run(client, "FEED.CREATE f PREFIX p: MAXLEN 1000 VALUES 20000");
        refused(client, 1010, "SET p:a $", 10);
        limit(client, 10 * MIB, "noeviction");
        refused(client, 1, "SET p:a $", 20_000);
        let position = last_id(client);
        assert_eq!(refused(client, 700, "SET p:a $", 20_000), 0);
        assert!(client.line(&format!("XREAD STREAMS f {position}")).is_error("FEEDGAP"));
        assert!(client.line("XLEN f").int() > 300, "it keeps what memory has room for");
        assert_eq!(refused(client, 250, "SET unwatched:# $", 20_000), 0);
        run(client, "CONFIG SET maxmemory 0");
        refused(client, 1010, "SET p:a $", 10);
        assert_eq!(events(client, "f").len(), 1000);
    });
}

#[test]
fn a_feed_that_has_reached_its_maxlen_gives_way_too() {
    in_every_mode(|client| {
        run(client, "FEED.CREATE f PREFIX p: MAXLEN 400 VALUES 20000");
        // The small entries share a block, of which MAXLEN then trims only a part.
        refused(client, 10, "SET p:a $", 10);
        refused(client, 391, "SET p:a $", 20_000);
        limit(client, 2 * MIB, "noeviction");
        assert_eq!(refused(client, 250, "SET unwatched:# $", 20_000), 0);
        run(client, "CONFIG SET maxmemory 0");
        refused(client, 410, "SET p:a $", 10);
        assert_eq!(events(client, "f").len(), 400);
    });
}

#[test]
fn a_script_that_rewrites_its_keys_is_recorded_by_their_values() {
    const LOOPS: [&str; 7] = [
        "c('set', 'plain', v) c('incr', 'count') c('publish', 'news', i)",
        "c('set', 'expiring', v, 'ex', 1000 + i)",
        "c('del', 'lock') c('set', 'lock', v, 'ex', 1000)",
        "c('hset', 'hash', i % 3, v) c('hexpire', 'hash', 1000, 'fields', 1, 0) c('expire', 'hash', 2000)",
        "c('rpush', 'in', v) c('lmove', 'in', 'out', 'left', 'left') c('ltrim', 'out', 0, 1)",
        "c('sadd', 'set', v, i) c('srem', 'set', v) if i % 2 == 0 then c('spop', 'set') end",
        "c('select', i % 2) c('xadd', 'stream', 'maxlen', 2, '*', 'f', v) \
         if i == 9 then c('copy', 'stream', 'copy', 'db', 2) end",
    ];
    let cluster = in_every_mode(|client| {
        // One server skips tokens after a crash, which changes its digest.
        if client.line("INFO raft").text().contains("raft_role:leader") {
            run(client, "LOCK.ACQUIRE lock owner 600000");
        }
        run(client, "FEED.CREATE f PREFIX plain MAXLEN 1000");
        limit(client, 30 * MIB, "noeviction");
        for calls in LOOPS {
            let script = format!(
                "local c = redis.call for i = 1, 250 do local v = i .. ARGV[1] {calls} end"
            );
            let reply = client.cmd(&["EVAL", &script, "0", &"v".repeat(100_000)]);
            assert!(reply.is_nil(), "{calls}: {reply:?}");
        }
        assert_eq!(client.line("GET count").int(), 250);
        assert_eq!(events(client, "f").len(), 250);
        // The last call compacts the record, so that no deletion follows.
        let script = "for i = 1, 3 do redis.call('del', 'gone') redis.call('set', 'gone', ARGV[1]) end \
            redis.call('del', 'gone', ARGV[1])";
        assert!(client.cmd(&["EVAL", script, "0", &"v".repeat(MIB)]).is_nil());
    });
    for node in &cluster.nodes {
        let client = &mut node.client();
        run(client, "WATCH plain expiring lock hash in out set stream gone;MULTI;INCR count");
        assert!(!client.line("EXEC").is_nil(), "the versions differ from the leader's");
    }
}

#[test]
fn rewriting_a_key_takes_no_node_a_third_above_maxmemory() {
    let mut cluster = Cluster::new(3, &["--maxmemory", "200mb"]);
    let mut client = cluster.client();
    for calls in [
        "for i = 1, 400 do redis.call('set', 'k', ARGV[1]) end",
        "local v = ARGV[1]:rep(5) for i = 1, 70 do redis.call('set', 'k', v) end",
        "for i = 1, 70 do redis.call('setrange', 'r', 5e6, 'x') redis.call('del', 'r') end",
    ] {
        let reply = client.cmd(&["EVAL", calls, "0", &"v".repeat(MIB)]);
        assert!(reply.is_nil(), "{calls}: {reply:?}");
        cluster.assert_alike();
        for node in &cluster.nodes {
            let peak_mib = node.peak_rss_bytes() >> 20;
            assert!(peak_mib < 266, "{calls}: {peak_mib} MiB");
        }
    }
}

#[test]
fn a_consumer_that_polls_is_not_idle_after_an_election_or_a_restart() {
    const POLLS: &str = "XAUTOCLAIM s g a 0 0;XCLAIM s g b 0 1-1;XREADGROUP GROUP g c STREAMS s >;\
        XREADGROUP GROUP g d BLOCK 1 STREAMS s >";
    let mut cluster = mixed_cluster(&[]);
    let mut server = Server::start(Kind::Ours, JOURNAL);
    let mut clients = [server.client(), cluster.nodes[1].client()];
    let idle_ms = |client: &mut Client| -> Vec<i64> {
        let consumers = client.line("XINFO CONSUMERS s g");
        consumers.elements().iter().map(|consumer| consumer.elements()[5].int()).collect()
    };
    for client in &mut clients {
        run(client, "XGROUP CREATE s g $ MKSTREAM;XGROUP CREATECONSUMER s g silent");
    }
    let began = Instant::now();
    wait_until("they have polled for long enough", || {
        let is_last = began.elapsed() > Duration::from_millis(2200);
        clients.iter_mut().for_each(|client| run(client, POLLS));
        is_last
    });
    server.crash();
    server.start_again(JOURNAL).unwrap();
    make_leader(&mut cluster, 2);
    for client in [&mut server.client(), &mut cluster.client()] {
        let idle = idle_ms(client);
        assert!(idle[..4].iter().all(|polling| polling + 1000 < idle[4]), "{idle:?}");
    }
}

#[test]
fn a_flush_of_nothing_invalidates_the_caches_at_every_member() {
    let mut cluster = mixed_cluster(&[]);
    let mut flusher = cluster.client();
    for (node, flush) in
        cluster.nodes.iter().flat_map(|node| [(node, "FLUSHALL"), (node, "MULTI;FLUSHDB;EXEC")])
    {
        let mut client = node.client();
        run(&mut client, "HELLO 3;GET absent;CLIENT TRACKING ON;GET absent");
        run(&mut flusher, flush);
        assert_eq!(client.read().elements()[0].text(), "invalidate");
    }
}

#[test]
fn a_replay_pops_the_same_members_after_a_change_of_encoding_that_left_no_record() {
    let members = Vec::from_iter((0..50).map(|nth| format!("m{nth}"))).join(" ");
    in_every_mode(|client| {
        for (key, pop) in [("a", "SPOP a"), ("b", "SPOP b 45"), ("c", "MULTI;SPOP c 25;EXEC")] {
            run(
                client,
                &format!("SADD {key} {members};SADD {key} {members} {members} {members};{pop}"),
            );
        }
    });
}

/// Runs `check` with clients of a source and of its replica. The source is one server, and then a follower.
fn with_replica(check: impl Fn(&mut Client, &mut Client)) {
    let server = Server::start(Kind::Ours, &[]);
    let mut cluster = Cluster::new(2, &[]);
    let follower = 1 - cluster.leader();
    for source in [server.addr(), cluster.nodes[follower].addr()] {
        let client = &mut Client::connect(source).unwrap();
        let replica = Server::start(Kind::Ours, &[]);
        let copy = &mut replica.client();
        run(copy, &format!("REPLICAOF {} {}", source.ip(), source.port()));
        catch_up(client, copy);
        check(client, copy);
    }
}

#[track_caller]
fn assert_replicated(client: &mut Client, copy: &mut Client, write: &str, read: &str) {
    run(client, write);
    assert!(client.cmd(&["SET", "last", write]).is_ok());
    wait_until("the replica has the last write", || copy.line("GET last").text() == write);
    assert_eq!(copy.line(read), client.line(read), "{write}");
}

#[test]
fn a_write_shows_no_replica_a_key_that_it_took_for_expired() {
    with_replica(|client, copy| {
        run(client, "DEBUG SET-ACTIVE-EXPIRE 0");
        for (write, read) in [
            ("BZPOPMIN gone jobs 1", "ZRANGE jobs 0 -1"),
            ("ZMPOP 2 gone jobs MAX", "ZRANGE jobs 0 -1"),
            ("PFMERGE sum counted", "PFCOUNT sum"),
            ("SELECT 1;SET gone 1;MULTI;SWAPDB 0 1;DEL gone;SELECT 0;EXEC", "MGET gone"),
        ] {
            run(client, "FLUSHALL;ZADD jobs 1 a 2 b;ZADD gone 1 x;PFADD counted x");
            let write = format!("PEXPIRE gone 1;PEXPIRE counted 1;DEBUG SLEEP 0.003;{write}");
            assert_replicated(client, copy, &write, read);
        }
    });
}

#[test]
fn a_replica_follows_the_renewal_and_the_end_of_a_lease() {
    with_replica(|client, copy| {
        let lease = client.line("LEASE.GRANT 600000").int();
        run(client, &format!("SET k v LEASE {lease};DEBUG SLEEP 0.003"));
        assert_replicated(client, copy, &format!("LEASE.RENEW {lease}"), "PEXPIRETIME k");
        assert_replicated(client, copy, &format!("LEASE.REVOKE {lease}"), "EXISTS k");
    });
}
