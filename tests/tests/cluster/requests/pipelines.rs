//! A pipeline takes a few commits. It stops only where a command blocks, or the session depends on a reply.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::time::Duration;

use holdfast_tests::client::{Client, Received, encode};
use holdfast_tests::cluster::{Cluster, OUTAGE_ERRORS, Place};
use holdfast_tests::wait::{wait_until, wait_until_blocked, wait_until_within};
use holdfast_tests::wire::{Protocol, Reply};

/// Sends commands that are separated by `;` in one write. Returns their number.
fn send(client: &mut Client, lines: &str) -> usize {
    let encoded = |line: &str| encode(&line.split_whitespace().collect::<Vec<_>>());
    let commands: Vec<_> = lines.split_terminator(';').map(encoded).collect();
    client.send_raw(&commands.concat()).unwrap();
    commands.len()
}

/// Reads replies, and writes them on one line. Of an error only the code remains.
fn read(client: &mut Client, count: usize) -> String {
    (0..count).map(|_| flat(&client.read())).collect::<Vec<_>>().join(" ")
}

fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Array(all) => format!("[{}]", all.iter().map(flat).collect::<Vec<_>>().join(" ")),
        Reply::Nil | Reply::NilArray => "nil".to_owned(),
        other => other.text().split(' ').next().unwrap().to_owned(),
    }
}

fn run(client: &mut Client, lines: &str) -> String {
    let count = send(client, lines);
    read(client, count)
}

/// `text` that many times, with numbers from 1 in the place of `#`.
fn repeated(count: usize, text: &str) -> String {
    (1..=count).map(|n| text.replace('#', &n.to_string())).collect()
}

#[test]
fn commands_that_cannot_block_share_their_commits() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let last_index = || cluster.nodes[leader].number("raft_last_index");
    let mut entries = Vec::new();
    for node in [leader, (leader + 1) % 3] {
        let mut client = cluster.nodes[node].client();
        run(&mut client, "FLUSHALL; XGROUP CREATE s g 0 MKSTREAM");
        run(&mut client, &repeated(100, "XADD s #-0 f v;"));
        for (lines, reply) in [
            ("LOCK.ACQUIRE lock:# block 60000 DATA block;", " 60000]"),
            ("MULTI; INCR a; INCR b; EXEC;", "OK QUEUED QUEUED ["),
            ("XREADGROUP GROUP g block COUNT 1 STREAMS s >;", "-0 [f v]"),
            ("INCR a; PING; ECHO e;", " PONG e"),
            ("INCR a; PUBLISH c m; PING;", " 0 PONG"),
            ("INCR a; NOSUCH; GET; EXEC;", " -ERR -ERR -ERR"),
            ("SELECT 1; INCR a; SELECT 0; CLIENT SETNAME n; CLIENT GETNAME;", " OK OK n"),
        ] {
            let before = last_index();
            let replies = run(&mut client, &repeated(100, lines));
            assert_eq!(replies.matches(reply).count(), 100, "{replies}");
            entries.push((lines, last_index() - before));
        }
    }
    assert!(entries.iter().all(|(_, count)| *count <= 5), "{entries:?}");
    cluster.assert_alike();
}

#[test]
fn a_free_lock_stops_no_pipeline_although_it_might_block() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    for node in [leader, (leader + 1) % 3] {
        let before = cluster.nodes[leader].number("raft_last_index");
        let lines = repeated(200, &format!("LOCK.ACQUIRE {node}:# a 60000 BLOCK 0;"));
        let replies = run(&mut cluster.nodes[node].client(), &lines);
        assert_eq!(replies.matches(" 60000]").count(), 200, "{replies}");
        let entries = cluster.nodes[leader].number("raft_last_index") - before;
        assert!(entries < 100, "{entries} entries");
    }
}

#[test]
fn messages_among_writes_keep_their_order_and_count_their_receivers() {
    let cluster = Cluster::new(3, &[]);
    let mut subscribers: Vec<_> = cluster.nodes.iter().map(|node| node.client()).collect();
    subscribers
        .iter_mut()
        .for_each(|client| assert_eq!(run(client, "SUBSCRIBE c"), "[subscribe c 1]"));
    for node in &cluster.nodes {
        let mut client = node.client();
        let count = send(
            &mut client,
            &format!("PUBLISH c first; {}", repeated(50, "SET k #; PUBLISH c #;")),
        );
        assert_eq!(read(&mut client, count), format!("3{}", " OK 3".repeat(50)));
        assert_eq!(run(&mut client, "PUBLISH c last"), "3");
        let expected =
            format!("[message c first] {}[message c last]", repeated(50, "[message c #] "));
        subscribers.iter_mut().for_each(|client| assert_eq!(read(client, 52), expected));
    }
}

#[test]
fn tracking_clients_and_subscribers_go_on_while_replies_wait() {
    let mut cluster = Cluster::new(2, &["--raft-wait-timeout", "60000"]);
    // By default a node that is cut off or paused for long would disconnect the waiting clients.
    cluster.configure(OUTAGE_ERRORS);
    for place in 0..2 {
        for (mode, read_of_cache, replies) in [
            (
                "CLIENT TRACKING on OPTIN",
                "CLIENT CACHING yes; MULTI; GET k; EXEC",
                "OK OK QUEUED [v]",
            ),
            ("SUBSCRIBE c", "GET k", "v"),
        ] {
            cluster.settle();
            let (mut client, mut other) =
                (cluster.nodes[place].client(), cluster.nodes[place].client());
            client.hello(Protocol::Resp3);
            let listed = format!("CLIENT LIST ID {}", client.line("CLIENT ID").int());
            client.line(mode);
            cluster.nodes[1 - place].signal("STOP");
            let mut count = 0;
            for (lines, last) in
                [("SET k v", "set"), (&format!("{read_of_cache}; STRLEN k"), "strlen")]
            {
                count += send(&mut client, lines);
                wait_until("the node has taken the commands", || {
                    other.line(&listed).text().contains(&format!("cmd={last} "))
                });
            }
            cluster.nodes[1 - place].signal("CONT");
            assert_eq!(read(&mut client, count), format!("OK {replies} 1"));
        }
    }
}

/// A client with tracking, and the values that it may keep.
struct Cache {
    client: Client,
    values: BTreeMap<String, String>,
}

impl Cache {
    /// Reads one reply, and follows the invalidations before it.
    fn reply(&mut self) -> Reply {
        loop {
            let reply = self.client.read();
            let Reply::Push(parts) = &reply else { return reply };
            match &parts[1] {
                Reply::Array(keys) => {
                    keys.iter().for_each(|key| _ = self.values.remove(&key.text()))
                }
                _ => self.values.clear(),
            }
        }
    }
}

#[test]
fn no_invalidation_overtakes_a_value_in_a_pipeline() {
    let cluster = Cluster::new(3, &[]);
    let mut kept = 0;
    for (place, node) in cluster.nodes.iter().enumerate() {
        let mut cache = Cache { client: node.client(), values: BTreeMap::new() };
        cache.client.hello(Protocol::Resp3);
        assert_eq!(run(&mut cache.client, "CLIENT TRACKING on"), "OK");
        for round in 0..60 {
            let mut writer = cluster.nodes[(place + round) % 3].client();
            let (keys, mut changes) = ((0..8).map(|nth| format!("k{nth}")), 0);
            for (nth, key) in keys.clone().enumerate() {
                send(&mut cache.client, &format!("INCR own; GET {key}"));
                if (round + nth) % 4 != 0 {
                    changes += send(&mut writer, &format!("INCR {key}"));
                }
            }
            for key in keys {
                assert!(cache.reply().int() > 0);
                let value = flat(&cache.reply());
                cache.values.insert(key, value);
            }
            read(&mut writer, changes);
            send(&mut cache.client, "INCR own; PING");
            assert_eq!([cache.reply(), cache.reply()][1].text(), "PONG");
            for (key, value) in &cache.values {
                assert_eq!(*value, flat(&writer.line(&format!("GET {key}"))), "{key} is stale");
            }
            kept += cache.values.len();
        }
    }
    assert!(kept > 0, "nothing stays in the cache");
}

#[test]
fn a_message_among_writes_does_not_overtake_one_that_a_slow_node_still_lacks() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let (slow, mut client) = (&cluster.nodes[(leader + 1) % 3], cluster.nodes[leader].client());
    let mut subscriber = slow.client();
    assert_eq!(run(&mut subscriber, "SUBSCRIBE c"), "[subscribe c 1]");
    slow.signal("STOP");
    for lines in ["SET k 1", "PUBLISH c first", "SET k 2; PUBLISH c second"] {
        run(&mut client, lines);
    }
    slow.signal("CONT");
    for expected in ["[message c first]", "[message c second]"] {
        match subscriber.receive(Duration::from_secs(30)) {
            Received::Reply(message) => assert_eq!(flat(&message), expected),
            // A subscriber that may have missed a message is disconnected.
            other => return assert!(matches!(other, Received::Closed), "{other:?}"),
        }
    }
}

#[test]
fn a_subscriber_at_a_node_that_catches_up_gets_no_old_messages() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let (slow, mut client) = (&cluster.nodes[(leader + 1) % 3], cluster.nodes[leader].client());
    let mut subscriber = slow.client();
    assert_eq!(run(&mut subscriber, "PING"), "PONG");
    slow.signal("STOP");
    for _ in 0..20 {
        run(&mut client, "MULTI; INCR n; PUBLISH c old; EXEC");
    }
    send(&mut subscriber, "SUBSCRIBE c");
    slow.signal("CONT");
    assert_eq!(read(&mut subscriber, 1), "[subscribe c 1]");
    run(&mut client, "MULTI; INCR n; PUBLISH c new; EXEC");
    assert_eq!(read(&mut subscriber, 1), "[message c new]");
}

#[test]
fn a_command_blocks_in_its_own_database_although_a_later_one_selects_another() {
    let cluster = Cluster::new(2, &[]);
    for node in &cluster.nodes {
        let (mut waiter, mut other) = (node.client(), node.client());
        let count = send(&mut waiter, "SET k 0; SELECT 1; BLPOP q 0; SELECT 0; PING; GET k");
        wait_until_blocked(&mut other, 1);
        assert_eq!(
            run(&mut other, "RPUSH q wrong; SELECT 1; RPUSH q right; SELECT 0; DEL q"),
            "1 OK 1 OK 1"
        );
        assert_eq!(read(&mut waiter, count), "OK OK [q right] OK PONG 0");
        assert_eq!(run(&mut waiter, "GET k"), "0");
    }
}

#[test]
fn the_log_grows_with_a_change_and_not_with_its_reply() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let (mut client, value) = (cluster.nodes[(leader + 1) % 3].client(), "v".repeat(100_000));
    run(&mut client, &format!("SET big {value}; HSET hash f {value}"));
    for lines in ["GETEX big EX 10#;", "HGETEX hash EX 10# FIELDS 1 f;", "GET big; INCR n;"] {
        let before = cluster.nodes[leader].number("raft_log_cached_bytes");
        assert_eq!(run(&mut client, &repeated(10, lines)).matches(&value).count(), 10);
        let grown = cluster.nodes[leader].number("raft_log_cached_bytes") - before;
        assert!(grown < 20_000, "{lines} {grown} bytes");
    }
}

#[test]
fn full_pipelines_of_many_connections_take_little_memory_without_a_majority() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let node = &cluster.nodes[leader];
    let (mut other, commands) =
        (node.client(), encode(&["SET", "k", &"v".repeat(100)]).repeat(5000));
    let mut sockets: Vec<_> = (0..400).map(|_| TcpStream::connect(node.addr()).unwrap()).collect();
    (1..3).for_each(|nth| cluster.nodes[(leader + nth) % 3].signal("STOP"));
    for socket in &mut sockets {
        socket.set_nonblocking(true).unwrap();
        assert!(socket.write(&commands).unwrap() > 0);
    }
    let mut peak = 0;
    wait_until_within(Duration::from_secs(30), "the last connection is closed", || {
        peak = peak.max(other.info("memory", "used_memory").parse::<usize>().unwrap());
        !sockets[399].peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    });
    assert!(peak < 200 << 20, "{} MiB", peak >> 20);
}

#[test]
fn a_right_that_is_revoked_during_a_block_is_gone_for_the_commands_behind_it() {
    let cluster = Cluster::new(2, &[]);
    for node in &cluster.nodes {
        for (behind, revoked, value) in [
            ("SET k v", "-set", "nil"),
            ("MULTI; SET k v; EXEC", "-set", "nil"),
            ("SET k v", "-del", "v"),
        ] {
            let (mut waiter, mut other) = (node.client(), node.client());
            run(&mut other, "DEL k; ACL SETUSER worker on nopass ~* &* +@all");
            assert_eq!(run(&mut waiter, "AUTH worker any"), "OK");
            send(&mut waiter, &format!("BLPOP q 0; {behind}"));
            wait_until_blocked(&mut other, 1);
            assert_eq!(
                run(&mut other, &format!("ACL SETUSER worker {revoked}; RPUSH q job")),
                "OK 1"
            );
            assert_eq!(read(&mut waiter, 1), "[q job]");
            if value == "nil" {
                assert!(waiter.closed_within(Duration::from_secs(10)));
            } else {
                assert!(waiter.read().is_ok());
            }
            assert_eq!(run(&mut other, "GET k"), value);
        }
    }
}

fn assert_transactions_keep_their_meaning(client: &mut Client) {
    for (lines, replies) in [
        ("SET a 1; MULTI; INCR a; DISCARD; GET a", "OK OK QUEUED OK 1"),
        ("GET a; MULTI; MULTI; INCR a; EXEC; EXEC; GET a", "nil OK -ERR QUEUED [1] -ERR 1"),
        ("SET a 1; MULTI; INCR a; NOSUCH; EXEC; GET a", "OK OK QUEUED -ERR -EXECABORT 1"),
        ("WATCH a; MULTI; INCR a; EXEC; MULTI; INCR a; EXEC", "OK OK QUEUED [1] OK QUEUED [2]"),
        ("WATCH a; INCR a; MULTI; INCR a; EXEC; INCR a", "OK 1 OK QUEUED nil 2"),
        ("MULTI; INCR a; SELECT 1; EXEC; GET a; SELECT 0", "OK QUEUED QUEUED [1 OK] nil OK"),
        ("PUBLISH c m; MULTI; BLPOP l 0; EXEC; PUBLISH c m", "0 OK QUEUED [nil] 0"),
        (
            &repeated(10, "MULTI; INCR a; EXEC; MULTI; GET a; INCR b; EXEC;"),
            repeated(10, "OK QUEUED [#] OK QUEUED QUEUED [# #] ").trim_end(),
        ),
    ] {
        assert!(client.line("FLUSHALL").is_ok());
        assert_eq!(run(client, lines), replies, "{lines}");
    }
    assert_eq!(run(client, "SET a 1; MULTI; INCR a"), "OK OK QUEUED");
    assert_eq!(run(client, "INCR a; EXEC"), "QUEUED [2 3]");
    send(client, "CLIENT REPLY SKIP; INCR a; MULTI; INCR a; EXEC");
    assert_eq!(read(client, 3), "OK QUEUED [5]");
}

#[test]
fn transactions_in_a_batch_keep_their_meaning_with_one_group_and_with_several() {
    for groups in [1, 4] {
        let cluster = Cluster::with_groups(&vec![Place::default(); 2], groups, &[]);
        for node in &cluster.nodes {
            assert_transactions_keep_their_meaning(&mut node.client());
        }
    }
}

#[test]
fn nothing_overtakes_a_command_that_blocks() {
    let cluster = Cluster::new(2, &[]);
    for node in &cluster.nodes {
        let (mut waiter, mut other) = (node.client(), node.client());
        for (blocks, wakes) in [
            ("LOCK.ACQUIRE k b 60000 BLOCK 0", "LOCK.RELEASE k a"),
            ("XREADGROUP GROUP g c NOACK BLOCK 0 STREAMS s >", "XADD s * f v"),
            ("XREAD BLOCK 0 STREAMS s 0", "XADD s * f v"),
        ] {
            run(&mut other, "FLUSHALL; XGROUP CREATE s g 0 MKSTREAM; LOCK.ACQUIRE k a 60000");
            let count = send(&mut waiter, &format!("INCR n; {blocks}; MULTI; INCR n; EXEC"));
            wait_until_blocked(&mut other, 1);
            assert_eq!(other.line("GET n").text(), "1");
            other.line(wakes);
            assert!(read(&mut waiter, count).ends_with("] OK QUEUED [2]"));
        }
    }
}

#[test]
fn a_reader_that_blocks_holds_back_the_reads_behind_it() {
    let cluster = Cluster::new(2, &[]);
    for node in &cluster.nodes {
        let (mut reader, mut other) = (node.client(), node.client());
        for position in ["1-1", "$"] {
            run(&mut other, "FLUSHALL; SET k old; XADD s 1-1 f v");
            let xread = "XREAD BLOCK 0 STREAMS s";
            send(&mut reader, &format!("{xread} 0; GET k; {xread} {position}; GET k"));
            assert_eq!(read(&mut reader, 2), "[[s [[1-1 [f v]]]]] old");
            wait_until_blocked(&mut other, 1);
            run(&mut other, "SET k new; XADD s 2-1 f v");
            assert_eq!(read(&mut reader, 2), "[[s [[2-1 [f v]]]]] new");
        }
    }
}
