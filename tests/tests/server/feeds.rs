//! Change feeds on one server: restarts, backups, replicas, permissions, full memory, and many writers.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::process::Command;

use holdfast_tests::client::Client;
use holdfast_tests::feeds::{events, next_events, run};
use holdfast_tests::server::{Kind, Server, available};
use holdfast_tests::wait::{wait_until, wait_until_blocked};

const CREATE: &str = "FEED.CREATE f PREFIX p: MAXLEN 100000 VALUES 16";
const ALWAYS: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];
const EVERYSEC: &[&str] = &["--appendonly", "yes", "--appendfsync", "everysec"];

fn crash(server: &mut Server, args: &[&str]) -> Client {
    server.crash();
    server.start_again(args).unwrap();
    server.client()
}

fn restart(server: &mut Server, args: &[&str]) -> Client {
    assert_eq!(server.stop(), Some(0));
    server.start_again(args).unwrap();
    server.client()
}

#[test]
fn a_synced_journal_brings_back_every_entry_once() {
    let mut server = Server::start(Kind::Ours, ALWAYS);
    let mut client = server.client();
    run(&mut client, &format!("{CREATE};SET p:a 1 PX 1"));
    wait_until("the key expires", || events(&mut client, "f").len() == 3);
    run(&mut client, "MULTI;SET p:b 1;FLUSHDB;SET p:c 1;EXEC;XGROUP CREATE f g 0");
    run(&mut client, "EVAL redis.call('set','p:d',1)redis.call('del','p:c') 0");
    for step in ["SET p:e 1", "BGREWRITEAOF", "SET p:e 2"] {
        run(&mut client, step);
        wait_until("no rewrite runs", || {
            client.info("persistence", "aof_rewrite_in_progress") == "0"
        });
        let before = [client.line("XRANGE f - +"), client.line("FEED.LIST")];
        client = crash(&mut server, ALWAYS);
        // A replay that had left the expired key would report it now.
        assert!(client.line("GET p:a").is_nil());
        assert_eq!([client.line("XRANGE f - +"), client.line("FEED.LIST")], before, "after {step}");
    }
    assert_eq!(
        events(&mut client, "f").join(", "),
        "set p:a=1, expire p:a=1, expired p:a=1, set p:b=1, reset, set p:c=1, set p:d=1, del p:c=1, \
         set p:e=1, set p:e=2"
    );
}

#[test]
fn an_expiry_is_not_reported_again_after_a_replay() {
    let mut server = Server::start(Kind::Ours, ALWAYS);
    let mut client = server.client();
    run(&mut client, &format!("{CREATE};SET p:a 1 PX 1"));
    wait_until("the key expires", || events(&mut client, "f").len() == 3);
    client = crash(&mut server, ALWAYS);
    run(&mut client, "SET p:a 2");
    assert_eq!(events(&mut client, "f")[2..], ["expired p:a=1", "set p:a=2"]);
}

#[test]
fn a_start_that_may_have_lost_changes_appends_reset() {
    let resets =
        |client: &mut Client| events(client, "f").iter().filter(|event| *event == "reset").count();
    let mut server = Server::start(Kind::Ours, EVERYSEC);
    run(&mut server.client(), &format!("{CREATE};SET p:a 1"));
    assert_eq!(resets(&mut restart(&mut server, EVERYSEC)), 0, "after a clean end");
    assert_eq!(resets(&mut crash(&mut server, ALWAYS)), 1, "after a crash under everysec");
    assert_eq!(resets(&mut crash(&mut server, ALWAYS)), 1, "after a crash under always");
    run(&mut server.client(), "CONFIG SET appendfsync no;SAVE");
    assert_eq!(resets(&mut crash(&mut server, ALWAYS)), 2, "after a crash under no");
    let mut client = restart(&mut server, &[]);
    run(&mut client, "SET p:a 2");
    assert_eq!(
        events(&mut client, "f"),
        ["set p:a=1", "reset", "reset", "set p:a=2"],
        "from the RDB file"
    );
}

#[test]
fn a_restored_backup_has_the_rule_and_a_reset() {
    let (source, mut target) =
        (Server::start(Kind::Ours, &[]), Server::start(Kind::Ours, &["--save", ""]));
    let mut client = source.client();
    run(&mut client, &format!("{CREATE};SET p:a 1;SAVE;SET p:a lost"));
    let position = client.line("XREVRANGE f + - COUNT 1").elements()[0].elements()[0].text();
    target.crash();
    let mut restore = Command::new(Kind::Ours.binary().unwrap());
    restore.arg("--restore").arg(source.dir().join("dump.rdb")).arg("--dir").arg(target.dir());
    assert!(restore.output().unwrap().status.success());
    client = crash(&mut target, &[]);
    run(&mut client, "SET p:a 2");
    client.send(&["XREAD", "STREAMS", "f", &position]).unwrap();
    assert_eq!(next_events(&mut client), ["reset", "set p:a=2"]);
}

#[test]
fn a_stored_feed_of_format_1_opens() {
    let file = include_bytes!("../../releases/feed-1.rdb.bin");
    let server = Server::start_with_files(Kind::Ours, &[], &[("dump.rdb", file)]);
    let mut client = server.client();
    run(&mut client, "SET p:a 4;HSET p:h not wanted");
    assert_eq!(events(&mut client, "f"), ["set p:a=3", "reset", "set p:a=4"]);
    assert!(client.line("XREADGROUP GROUP g c STREAMS f >").is_error("FEEDGAP"));
}

#[test]
fn blocked_readers_are_woken_by_an_expiry_and_told_of_a_gap() {
    let server = Server::start(Kind::Ours, &[]);
    let (mut client, mut reader, mut consumer) =
        (server.client(), server.client(), server.client());
    run(&mut client, "FEED.CREATE f PREFIX p: MAXLEN 2 EVENTS xl;XGROUP CREATE f g $");
    let mut block = |client: &mut Client| {
        reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "f", "$"]).unwrap();
        consumer
            .send(&["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "f", ">"])
            .unwrap();
        wait_until_blocked(client, 2);
    };
    block(&mut client);
    run(&mut client, "SET p:a 1 PX 1");
    wait_until_blocked(&mut client, 0);
    block(&mut client);
    run(&mut client, "MULTI;LPUSH p:l 1;LPUSH p:l 2;LPUSH p:l 3;EXEC");
    for client in [&mut reader, &mut consumer] {
        assert_eq!(next_events(client), ["expired p:a"]);
        assert!(client.read().is_error("FEEDGAP"));
    }
}

#[test]
fn creating_needs_admin_and_the_whole_prefix_and_writing_needs_nothing() {
    let server = Server::start(Kind::Ours, &[]);
    let (mut admin, mut client) = (server.client(), server.client());
    let mut log_in = |client: &mut Client, rules: &str| {
        run(&mut admin, &format!("ACL SETUSER u reset on nopass {rules}"));
        run(client, "AUTH u any");
    };
    for rules in [
        "~* +@all -@admin",
        "~* +@write +@stream +@read",
        "+@admin ~p:*",
        "+@admin ~f ~p:",
        "+@admin ~f ~p:a*",
        "+@admin ~f %W~p:*",
        "+@admin ~f ~p:? ~*:",
        "+@admin ~f (~p:* +get)",
    ] {
        log_in(&mut client, rules);
        assert!(client.line(CREATE).is_error("NOPERM"), "{rules}");
    }
    log_in(&mut client, "+@admin %W~f %R~p*");
    run(&mut client, CREATE);
    log_in(&mut client, "+@all -@admin ~p:*");
    run(&mut client, "SET p:a 1");
    assert!(client.line("XREAD STREAMS f 0").is_error("NOPERM"));
    assert_eq!(client.line("FEED.LIST").elements(), []);
    log_in(&mut client, "+@all -@admin ~f");
    assert_eq!(events(&mut client, "f"), ["set p:a=1"]);
    assert!(client.line("FEED.DROP f").is_error("NOPERM"));
}

#[test]
fn a_full_memory_refuses_or_reports_each_change_and_keeps_the_feed() {
    let server = Server::start(Kind::Ours, &[]);
    let mut client = server.client();
    run(&mut client, &format!("{CREATE};MSET p:a 1 p:b 2;CONFIG SET maxmemory 1"));
    assert!(client.line("SET p:c 3").is_error("OOM"));
    assert!(client.line("FEED.CREATE g PREFIX p: MAXLEN 1").is_error("OOM"));
    run(&mut client, "DEL p:a;CONFIG SET maxmemory-policy allkeys-lru");
    wait_until("all else is evicted", || client.line("DBSIZE").int() == 1);
    assert!(client.line("SET p:c 3").is_error("OOM"));
    assert_eq!(events(&mut client, "f"), ["set p:a=1", "set p:b=2", "del p:a=1", "evicted p:b=2"]);
}

#[test]
fn redis_gets_a_feed_as_a_plain_stream() {
    if !available().contains(&Kind::Oracle) {
        return;
    }
    let source = Server::start(Kind::Ours, &[]);
    let mut ours = source.client();
    run(&mut ours, "FEED.CREATE f PREFIX p: MAXLEN 4 VALUES 9;SET p:a 1");
    let port = source.addr().port().to_string();
    let replica = Server::start(Kind::Oracle, &["--save", "", "--replicaof", "127.0.0.1", &port]);
    let mut theirs = replica.client();
    for change in [
        "PING",
        "FEED.CREATE g PREFIX p:b MAXLEN 9",
        "MSET p:a 2 p:b 3",
        "LOCK.ACQUIRE p:l me 100000",
        "XGROUP CREATE f c 0;XREADGROUP GROUP c c STREAMS f >",
        "FLUSHALL",
        "SET p:b 4;SWAPDB 0 1",
        "MULTI;SET p:b 5;FLUSHDB;SET p:b 6;EXEC",
        "FEED.DROP g",
    ] {
        run(&mut ours, change);
        wait_until("the replica has caught up", || {
            theirs.info("replication", "master_link_status") == "up"
                && theirs.info("replication", "slave_repl_offset")
                    == ours.info("replication", "master_repl_offset")
        });
        for line in
            ["XRANGE f - +", "XRANGE g - +", "XPENDING f c", "SELECT 1", "DBSIZE", "SELECT 0"]
        {
            assert_eq!(theirs.line(line), ours.line(line), "{line} after {change}");
        }
    }
    assert_eq!(ours.info("stats", "sync_full"), "1");
}

#[test]
fn a_replica_keeps_its_feeds_over_a_full_resynchronisation() {
    let (source, replica) = (Server::start(Kind::Ours, &[]), Server::start(Kind::Ours, &[]));
    let (mut theirs, mut ours) = (source.client(), replica.client());
    run(&mut theirs, "FEED.CREATE both PREFIX p: MAXLEN 9;SET p:a 1");
    run(&mut ours, &format!("{CREATE};FEED.CREATE both PREFIX q: MAXLEN 9;SET p:own 1"));
    run(&mut ours, &format!("REPLICAOF 127.0.0.1 {}", source.addr().port()));
    wait_until("the link is up", || ours.info("replication", "master_link_status") == "up");
    run(&mut theirs, "SET p:b 2");
    wait_until("the change arrives", || ours.line("EXISTS p:b").int() == 1);
    assert_eq!(events(&mut ours, "f"), ["set p:own=1", "reset", "set p:b=2"]);
    assert_eq!(events(&mut ours, "both"), ["set p:a", "set p:b"]);
    assert_eq!(ours.line("FEED.LIST").elements().len(), 1);
}

#[test]
fn writers_on_several_threads_leave_a_feed_that_folds_to_the_keys() {
    const WRITERS: usize = 4;
    const ROUNDS: usize = 150;
    let args = [EVERYSEC, &["--worker-threads", "4", "--worker-threads-min", "4"]].concat();
    let mut server = Server::start(Kind::Ours, &args);
    run(&mut server.client(), CREATE);
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let mut client = server.client();
            scope.spawn(move || {
                for round in 0..ROUNDS {
                    let (one, other) = ((writer + round) % 5, round % 3);
                    // The script finds its watched key only after it has written.
                    let script =
                        format!("redis.call('incr',KEYS[1])redis.call('incr','p:{other}')");
                    run(&mut client, &format!("INCR p:{one};EVAL {script} 1 own{writer}"));
                    run(&mut client, &format!("MULTI;INCR p:{other};INCR p:{one};EXEC"));
                    if writer == 0 && round % 10 == 0 {
                        run(
                            &mut client,
                            "FEED.CREATE g PREFIX p: MAXLEN 1;INCR unwatched;FEED.DROP g",
                        );
                        client.line("BGREWRITEAOF");
                    }
                }
            });
        }
    });
    let (all, mut counts) = (events(&mut server.client(), "f"), BTreeMap::new());
    assert_eq!(all.len(), WRITERS * ROUNDS * 4);
    for event in &all {
        let (key, value) = event.strip_prefix("incrby ").unwrap().split_once('=').unwrap();
        let count = counts.entry(key).or_insert(0);
        *count += 1;
        assert_eq!(value, count.to_string(), "the entries of {key} are out of order");
    }
    let mut client = restart(&mut server, &args);
    assert_eq!(events(&mut client, "f"), all);
    for (key, count) in counts {
        assert_eq!(client.line(&format!("GET {key}")).int(), count);
    }
}
