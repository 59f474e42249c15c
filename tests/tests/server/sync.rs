//! PSYNC and SYNC: redis-server as a replica of ours, and the tools that copy the data.
#![allow(clippy::unwrap_used)]

use std::io::Read;
use std::process::{Command, Stdio};
use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::samples::{assert_alike, write_all};
use holdfast_tests::server::{Kind, Server, available};
use holdfast_tests::wait::{TIME_LIMIT, is_true_within, wait_until};

/// Starts a server of ours, and a redis-server that replicates it. `None` if this machine has no
/// redis-server.
fn pair(args: &[&str]) -> Option<(Server, Server)> {
    let both = available().contains(&Kind::Oracle);
    both.then(|| {
        let source = Server::start(Kind::Ours, args);
        let port = source.addr().port().to_string();
        let replica =
            Server::start(Kind::Oracle, &["--save", "", "--replicaof", "127.0.0.1", &port]);
        (source, replica)
    })
}

/// Waits until redis-server has acknowledged everything.
#[track_caller]
fn catch_up(ours: &mut Client, theirs: &mut Client) {
    wait_until("the replica has caught up", || {
        theirs.info("replication", "master_link_status") == "up"
            && theirs.info("replication", "slave_repl_offset")
                == ours.info("replication", "master_repl_offset")
    });
}

#[test]
fn redis_gets_claims_and_trims_that_regard_groups() {
    let Some((source, replica)) = pair(&[]) else { return };
    let (mut ours, mut theirs) = (source.client(), replica.client());
    for id in 1..=6 {
        ours.line(&format!("XADD s {id} f v"));
    }
    catch_up(&mut ours, &mut theirs);
    for change in [
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g a COUNT 4 STREAMS s >",
        "XACK s g 2",
        "XTRIM s MAXLEN 0 ACKED",
        "XREADGROUP GROUP g b COUNT 4 CLAIM 0 STREAMS s >",
        "XADD s DELREF MINID 4 7 f v",
        "XTRIM s MAXLEN 1",
    ] {
        assert!(!ours.line(change).is_any_error(), "{change}");
        catch_up(&mut ours, &mut theirs);
        for line in ["XRANGE s - +", "XPENDING s g"] {
            assert_eq!(theirs.line(line), ours.line(line), "{line} after {change}");
        }
    }
}

#[test]
fn redis_gets_the_data_and_every_change() {
    let Some((source, replica)) = pair(&[]) else { return };
    let (mut ours, mut theirs) = (source.client(), replica.client());
    write_all(&mut ours);
    catch_up(&mut ours, &mut theirs);
    assert_alike(&mut ours, &mut theirs);
    ours.line("FLUSHALL");
    write_all(&mut ours);
    for line in [
        // Each of these ends on ours in a way that a replica could not find out by itself.
        "SET expired value PX 20",
        "HSET fields a 1 b 2 c 3",
        "HPEXPIRE fields 20 FIELDS 1 a",
        "XADD trimmed MAXLEN ~ 10 * f v",
        "LOCK.ACQUIRE lock owner 10000",
        "MULTI",
        "INCR n",
        "SELECT 3",
        "INCR n",
        "EXEC",
        "SELECT 0",
    ] {
        assert!(!ours.line(line).is_any_error(), "{line}");
    }
    for n in 0..300 {
        ours.line(&format!("XADD trimmed MAXLEN ~ 10 * f {n}"));
    }
    wait_until("key and field have expired", || {
        ours.info("stats", "expired_keys") == "1" && theirs.line("HLEN fields").int() == 2
    });
    ours.line("HINCRBY fields a 1");
    catch_up(&mut ours, &mut theirs);
    for line in ["HMGET fields a b c", "XLEN trimmed", "GET n"] {
        assert_eq!(theirs.line(line), ours.line(line), "{line}");
    }
    assert_eq!(theirs.line("EXISTS lock").int(), 0, "Redis has no locks");
    ours.line("LOCK.RELEASE lock owner");
    ours.line("DEL trimmed fields n");
    catch_up(&mut ours, &mut theirs);
    assert_alike(&mut ours, &mut theirs);
    let shown = ours.line("CLIENT LIST TYPE replica").text();
    assert!(shown.contains("flags=S"), "{shown}");
    wait_until("the replica is heard of", || {
        ours.info("replication", "slave0").contains("state=online")
    });
}

#[test]
fn a_replica_that_comes_back_gets_what_it_lacks_unless_it_was_away_too_long() {
    let Some((source, replica)) = pair(&["--repl-backlog-size", "16kb"]) else { return };
    let (mut ours, mut theirs) = (source.client(), replica.client());
    ours.line("SET k 0");
    catch_up(&mut ours, &mut theirs);
    assert_eq!(ours.line("CLIENT KILL TYPE replica").int(), 1);
    ours.line("SET k 1");
    wait_until("the replica is back", || ours.info("stats", "sync_partial_ok") == "1");
    // Now it misses more than is kept.
    replica.signal("STOP");
    assert_eq!(ours.line("CLIENT KILL TYPE replica").int(), 1);
    let long = "x".repeat(10_000);
    for n in 0..10 {
        ours.cmd(&["SET", &format!("k{n}"), &long]);
    }
    replica.signal("CONT");
    catch_up(&mut ours, &mut theirs);
    assert_eq!(theirs.line("DBSIZE").int(), 11);
    assert_eq!(ours.info("stats", "sync_full"), "2");
    // A snapshot that replaces all data is told, too.
    let other = Server::start(Kind::Ours, &[]);
    other.client().line("SET only this");
    let port = other.addr().port().to_string();
    assert!(ours.cmd(&["REPLICAOF", "127.0.0.1", &port]).is_ok());
    wait_until("the replica of the replica follows", || theirs.line("GET only").text() == "this");
    assert_eq!(theirs.line("DBSIZE").int(), 1);
    assert_eq!(ours.info("replication", "repl_backlog_active"), "1");
}

#[test]
fn redis_cli_copies_the_data_and_shows_the_changes() {
    if Command::new("redis-cli").arg("-v").output().is_err() {
        return holdfast_tests::skip::missing_tool("redis-cli is missing");
    }
    let source = Server::start(Kind::Ours, &[]);
    let mut ours = source.client();
    write_all(&mut ours);
    let port = source.addr().port().to_string();
    let file = source.dir().join("copy.rdb");
    let mut cli = Command::new("redis-cli");
    let copied = cli.args(["-p", &port, "--rdb", file.to_str().unwrap()]).output().unwrap();
    assert!(copied.status.success(), "{copied:?}");
    let dump = std::fs::read(&file).unwrap();
    for kind in available() {
        let copy = Server::start_with_files(kind, &[], &[("dump.rdb", &dump)]);
        assert_alike(&mut ours, &mut copy.client());
    }
    let mut cli = Command::new("redis-cli");
    cli.args(["-p", &port, "--replica"]).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut shown = cli.spawn().unwrap();
    wait_until("redis-cli is fed", || ours.info("replication", "connected_slaves") == "1");
    ours.line("SET shown here");
    let (mut text, mut output) = (String::new(), shown.stdout.take().unwrap());
    let mut part = [0; 1024];
    while !text.contains("\"SET\",\"shown\",\"here\"") {
        let len = output.read(&mut part).unwrap();
        assert!(len > 0, "redis-cli has ended: {text}");
        text += &String::from_utf8_lossy(&part[..len]);
    }
    shown.kill().unwrap();
    shown.wait().unwrap();
}

#[test]
fn what_a_replica_lacks_counts_as_memory_until_it_is_killed() {
    let Some((source, replica)) = pair(&["--repl-backlog-size", "16kb"]) else { return };
    let (mut ours, mut theirs) = (source.client(), replica.client());
    catch_up(&mut ours, &mut theirs);
    replica.signal("STOP");
    let long = "x".repeat(1 << 20);
    for _ in 0..80 {
        ours.cmd(&["SET", "k", &long]);
    }
    let megabytes =
        |ours: &mut Client, field| ours.info("memory", field).parse::<u64>().unwrap() >> 20;
    let held = megabytes(&mut ours, "mem_replication_backlog");
    // In one step, so that the replica's connection has no time to end.
    for line in ["MULTI", "CLIENT KILL TYPE replica", "INFO replication"] {
        ours.line(line);
    }
    let shown = ours.line("EXEC").elements()[1].text();
    for line in ["connected_slaves:0\r\n", "repl_backlog_histlen:16384\r\n"] {
        assert!(shown.contains(line), "{shown}");
    }
    // The buffers of the sockets hold the rest.
    assert!(held >= 32, "{held} MB");
    assert_eq!(megabytes(&mut ours, "mem_replication_backlog"), 0);
    wait_until("the memory is free", || megabytes(&mut ours, "used_memory") < 32);
}

#[test]
fn a_server_that_stops_waits_for_its_replica_within_the_limit() {
    for (limit_s, is_awaited) in [("60", true), ("1", false)] {
        let Some((mut source, replica)) = pair(&["--shutdown-timeout", limit_s]) else { return };
        let (mut ours, mut theirs) = (source.client(), replica.client());
        catch_up(&mut ours, &mut theirs);
        replica.signal("STOP");
        // More than the buffers of the sockets hold.
        let value = "x".repeat(100_000);
        for key in 0..200 {
            assert!(ours.cmd(&["SET", &key.to_string(), &value]).is_ok());
        }
        source.signal("TERM");
        if is_awaited {
            assert!(!is_true_within(Duration::from_secs(1), || !source.is_alive()));
            replica.signal("CONT");
        }
        assert_eq!(source.wait_exit(TIME_LIMIT), Some(0));
        match is_awaited {
            true => assert_eq!(theirs.line("DBSIZE").int(), 200),
            false => assert!(source.log().contains("have not caught up")),
        }
    }
}
