//! REPLICAOF: from redis-server, from ourselves, and from sources that send what they should not.
#![allow(clippy::unwrap_used)]

use std::io::Write;
use std::net::TcpListener;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use holdfast_tests::certificates::Authority;
use holdfast_tests::client::{Client, Received};
use holdfast_tests::mock_source::{SNAPSHOT, greet, send_as_source, with_snapshot};
use holdfast_tests::program;
use holdfast_tests::samples::{assert_alike, catch_up, write_all};
use holdfast_tests::server::{Kind, Server, available};
use holdfast_tests::wait::{TIME_LIMIT, is_true_within, wait_until};

/// The options of a source that sends its snapshot at once.
const AT_ONCE: &[&str] = &["--save", "", "--repl-diskless-sync-delay", "0"];
const JOURNAL: &[&str] = &["--save", "", "--appendonly", "yes", "--appendfsync", "always"];

/// Starts a redis-server. `None` if this machine has none.
fn redis(args: &[&str]) -> Option<Server> {
    let both = available().contains(&Kind::Oracle);
    both.then(|| Server::start(Kind::Oracle, &[AT_ONCE, args].concat()))
}

fn replicate(replica: &mut Client, port: u16) {
    assert!(replica.cmd(&["REPLICAOF", "127.0.0.1", &port.to_string()]).is_ok());
}

#[track_caller]
fn wait_for_link(replica: &mut Client) {
    wait_until("the link is up", || replica.info("replication", "master_link_status") == "up");
}

/// Waits until INFO gives this reason for a broken link.
#[track_caller]
fn wait_for_failure(replica: &mut Client, reason: &str) {
    let mut found = String::new();
    let is_shown = is_true_within(TIME_LIMIT, || {
        found = replica.info("replication", "holdfast_master_link_failure");
        !found.is_empty() && found.contains(reason)
    });
    assert!(is_shown, "INFO says '{found}' and not '{reason}'");
}

/// Follows a source from its snapshot to the cut-over.
fn follow(source: &Server, args: &[&str]) {
    let mut replica = Server::start(Kind::Ours, args);
    let (mut theirs, mut ours) = (source.client(), replica.client());
    theirs.line("FLUSHALL");
    write_all(&mut theirs);
    ours.line("SET old data");
    replicate(&mut ours, source.addr().port());
    wait_for_link(&mut ours);
    assert_alike(&mut theirs, &mut ours);
    assert_eq!(ours.line("ROLE").elements()[3].text(), "connected");

    theirs.line("FLUSHALL");
    write_all(&mut theirs);
    catch_up(&mut theirs, &mut ours);
    assert_alike(&mut theirs, &mut ours);

    for line in ["SET k v", "EVAL return(redis.call('set',KEYS[1],1)) 1 k"] {
        assert!(ours.line(line).text().contains("READONLY"), "{line}");
    }
    ours.line("MULTI");
    assert!(ours.line("SET k v").is_error("READONLY"));
    assert!(ours.line("EXEC").is_error("EXECABORT"));

    assert!(ours.line("REPLICAOF NO ONE").is_ok());
    assert!(ours.line("SET string mine").is_ok());
    theirs.line("SET string theirs");
    assert_eq!(ours.info("replication", "role"), "master");
    if args == JOURNAL {
        replica.crash();
        replica.start_again(args).unwrap();
        ours = replica.client();
        assert_eq!(ours.line("GET second").text(), "2");
        assert!(ours.line("GET old").is_nil());
    }
    assert_eq!(ours.line("GET string").text(), "mine");
}

#[test]
fn a_replica_of_redis_gets_the_data_and_every_change_until_it_becomes_a_master() {
    for (diskless, args) in [("yes", AT_ONCE), ("no", JOURNAL)] {
        let Some(source) = redis(&["--repl-diskless-sync", diskless]) else { return };
        follow(&source, args);
    }
}

#[test]
fn a_replica_of_ourselves_does_so_too() {
    follow(&Server::start(Kind::Ours, &[]), AT_ONCE);
}

#[test]
fn after_a_broken_connection_only_what_is_missing_is_sent() {
    let Some(redis) = redis(&[]) else { return };
    for source in [redis, Server::start(Kind::Ours, &[])] {
        let replica = Server::start(Kind::Ours, &[]);
        let (mut theirs, mut ours) = (source.client(), replica.client());
        replicate(&mut ours, source.addr().port());
        wait_for_link(&mut ours);
        theirs.line("SELECT 3");
        for n in 0..10 {
            theirs.line("INCR n");
            assert_eq!(theirs.line("CLIENT KILL TYPE replica").int(), 1, "round {n}");
            theirs.line("INCR n");
            wait_until("the replica is back", || {
                theirs.info("stats", "sync_partial_ok") == (n + 1).to_string()
            });
        }
        catch_up(&mut theirs, &mut ours);
        ours.line("SELECT 3");
        assert_eq!(ours.line("GET n").text(), "20");
        assert_eq!(theirs.info("stats", "sync_full"), "1");
    }
}

/// Keys expire when the source says so, and the pending entries of groups keep their age.
#[test]
fn times_are_those_of_the_source() {
    let Some(source) = redis(&[]) else { return };
    let replica = Server::start(Kind::Ours, &[]);
    let (mut theirs, mut ours) = (source.client(), replica.client());
    replicate(&mut ours, source.addr().port());
    wait_for_link(&mut ours);
    // The replica hears of all this only when both keys would have expired.
    replica.signal("STOP");
    for line in [
        "MULTI",
        "SET extended value PX 30",
        "SET expired value PX 30",
        "PERSIST extended",
        "EXEC",
        "XADD stream 1-1 f v",
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group me STREAMS stream >",
    ] {
        assert!(!theirs.line(line).is_any_error(), "{line}");
    }
    wait_until("the key has expired", || theirs.line("EXISTS expired").int() == 0);
    replica.signal("CONT");
    catch_up(&mut theirs, &mut ours);
    assert_eq!(ours.line("EXISTS expired extended stream").int(), 2);
    assert_eq!(ours.line("TTL extended").int(), -1);
    let idle_ms = |client: &mut Client| {
        client.line("XPENDING stream group - + 10").elements()[0].elements()[2].int()
    };
    let (before, here, after) = (idle_ms(&mut theirs), idle_ms(&mut ours), idle_ms(&mut theirs));
    assert!((before - 100..=after + 100).contains(&here), "{before} {here} {after}");
}

#[test]
fn a_source_may_ask_for_a_user_a_password_and_tls() {
    let authority = Authority::new();
    let pair = authority.issue("server", 2040);
    let (source, tls_port) = authority.server(&pair, &["--tls-auth-clients", "yes"]);
    let (replica, _) =
        authority.server(&pair, &["--masterauth", "wrong", "--masteruser", "copier"]);
    let (mut theirs, mut ours) = (source.client(), replica.client());
    theirs.line("SET k v");
    assert!(theirs.line("ACL SETUSER copier on >secret +psync +replconf +ping").is_ok());
    replicate(&mut ours, tls_port);
    wait_for_failure(&mut ours, "");
    assert!(ours.line("CONFIG SET tls-replication yes").is_ok());
    wait_for_failure(&mut ours, "it refused masterauth");
    assert!(ours.line("CONFIG SET masterauth secret").is_ok());
    wait_for_link(&mut ours);
    assert_eq!(ours.line("GET k").text(), "v");
    theirs.line("SET k changed");
    catch_up(&mut theirs, &mut ours);
    assert_eq!(ours.line("GET k").text(), "changed");
}

#[test]
fn source_and_replica_may_be_killed() {
    let Some(mut source) = redis(JOURNAL) else { return };
    let mut replica = Server::start(Kind::Ours, JOURNAL);
    let (mut theirs, mut ours) = (source.client(), replica.client());
    write_all(&mut theirs);
    replicate(&mut ours, source.addr().port());
    wait_for_link(&mut ours);
    source.crash();
    wait_until("the link is down", || ours.info("replication", "master_link_status") == "down");
    assert!(ours.line("SET k v").is_error("READONLY"));
    // It has a new run id now, and needs a new snapshot.
    source.start_again(&[AT_ONCE, JOURNAL].concat()).unwrap();
    theirs = source.client();
    theirs.line("INCR after");
    wait_until("the change arrives", || ours.line("EXISTS after").int() == 1);
    // By then the new data is in the journal.
    wait_for_link(&mut ours);
    assert_alike(&mut theirs, &mut ours);
    replica.crash();
    replica.start_again(JOURNAL).unwrap();
    ours = replica.client();
    assert_eq!(ours.info("replication", "role"), "master", "REPLICAOF is not kept over a restart");
    assert_alike(&mut theirs, &mut ours);
}

#[test]
fn the_directive_holds_over_restarts_until_it_is_rewritten() {
    let Some(source) = redis(&[]) else { return };
    let mut theirs = source.client();
    let mut replica = Server::start(Kind::Ours, &[]);
    let conf = replica.dir().join("replica.conf");
    std::fs::write(&conf, format!("replicaof 127.0.0.1 {}\n", source.addr().port())).unwrap();
    let mut restart = || {
        replica.crash();
        replica.start_again(&[conf.to_str().unwrap()]).unwrap();
        replica.client()
    };
    theirs.line("SET k v");
    let mut ours = restart();
    assert!(ours.line("SET k mine").is_error("READONLY"));
    catch_up(&mut theirs, &mut ours);
    assert_eq!(ours.line("GET k").text(), "v");
    assert!(ours.line("REPLICAOF NO ONE").is_ok());
    assert!(ours.line("CONFIG REWRITE").is_ok());
    assert!(restart().line("SET k mine").is_ok());
}

#[test]
fn a_replica_of_ourselves_gets_expiries_of_members_and_messages_when_they_are_due() {
    let (source, replica) = (Server::start(Kind::Ours, &[]), Server::start(Kind::Ours, &[]));
    let (mut theirs, mut ours) = (source.client(), replica.client());
    theirs.line("XADD stream DELAY 1000 * f v");
    theirs.line("LOCK.ACQUIRE lock me 60000");
    replicate(&mut ours, source.addr().port());
    wait_for_link(&mut ours);
    for line in ["SADD set a b", "SEXPIRE set 99 MEMBERS 1 a", "HSETEX hash EX 99 FIELDS 1 f v"] {
        assert!(!theirs.line(line).is_any_error(), "{line}");
    }
    wait_until("the message arrives", || ours.line("XLEN stream").int() == 1);
    catch_up(&mut theirs, &mut ours);
    for line in ["SPEXPIRETIME set MEMBERS 2 a b", "HPEXPIRETIME hash FIELDS 1 f", "XLEN stream"] {
        assert_eq!(ours.line(line), theirs.line(line), "{line}");
    }
    assert_eq!(ours.line("EXISTS lock").int(), 0);
    assert_eq!(theirs.info("stats", "sync_full"), "1");
}

#[test]
fn keys_of_modules_are_named_and_refused_unless_they_may_be_skipped() {
    // A key `m` of the type `vectorset` that has expired, and then `k`.
    let module = b"\xfc\x01\0\0\0\0\0\0\0\x07\x01m\x81\xbd\xe7-\xa2\xbb\x1e\xb4\0\x05\x01e\0";
    let mut server = Server::start(Kind::Ours, &[]);
    server.crash();
    let file = [&SNAPSHOT[..9], module, &SNAPSHOT[9..]].concat();
    std::fs::write(server.dir().join("dump.rdb"), file).unwrap();
    let log = server.start_again(&[]).unwrap_err();
    assert!(log.contains("'vectorset'") && log.contains("rdb-skip-modules"), "{log}");
    server.start_again(&["--rdb-skip-modules", "yes"]).unwrap();
    server.wait_logged("the key 'm', of the module type 'vectorset'");
    assert_eq!(server.client().line("KEYS *").texts(), ["k"]);
}

#[test]
fn a_broken_snapshot_changes_nothing() {
    let whole = with_snapshot(b"");
    let mut wrong_type = whole.clone();
    wrong_type[14] = 200;
    let cuts = (0..whole.len()).map(|len| whole[..len].to_vec());
    let others = [
        b"$99999999999999999999999\r\n".to_vec(),
        b"$0\r\n".to_vec(),
        b"$EOF:short\r\n".to_vec(),
        vec![b'x'; 100_000],
        wrong_type,
        [format!("${}\r\n", SNAPSHOT.len() + 9).as_bytes(), SNAPSHOT, b"SET k v\r\n"].concat(),
    ];
    let replica = Server::start(Kind::Ours, &["--save", ""]);
    let mut ours = replica.client();
    ours.line("SET k old");
    for sent in cuts.chain(others) {
        // A new port each time, because the last link may have tried again.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        replicate(&mut ours, listener.local_addr().unwrap().port());
        drop(send_as_source(&listener, &sent));
        wait_for_failure(&mut ours, "");
        assert_eq!(ours.line("GET k").text(), "old", "{:?}", sent.escape_ascii().to_string());
        assert!(ours.line("SET k v").is_error("READONLY"));
        assert!(ours.line("REPLICAOF NO ONE").is_ok());
        assert!(ours.line("SET k old").is_ok());
    }
}

#[test]
fn a_source_that_cannot_be_replicated_is_named_in_info() {
    let replica = Server::start(Kind::Ours, &["--save", ""]);
    let mut ours = replica.client();
    // A command that is not supported stops the replication: nothing after it is applied.
    for command in ["MODULE.WRITE", "SHUTDOWN", "QUIT", "CONFIG"] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        replicate(&mut ours, listener.local_addr().unwrap().port());
        let changes = format!("*1\r\n${}\r\n{command}\r\nSET k later\r\n", command.len());
        let source =
            thread::spawn(move || send_as_source(&listener, &with_snapshot(changes.as_bytes())));
        wait_for_failure(&mut ours, command);
        assert_eq!(ours.line("GET k").text(), "new");
        assert_eq!(ours.info("replication", "master_link_status"), "down");
        drop(source.join().unwrap());
    }
    // Garbage after a valid change means a new snapshot.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    replicate(&mut ours, listener.local_addr().unwrap().port());
    let stream = send_as_source(&listener, &with_snapshot(b"SET k changed\r\n*1\r\n$x\r\n"));
    wait_for_failure(&mut ours, "no valid command");
    drop(stream);
    let (stream, asked) = greet(&listener, "-ERR no more\r\n");
    assert!(asked.contains("\r\n?\r\n"), "{asked}");
    wait_for_failure(&mut ours, "ERR no more");
    drop(stream);
    // A replica without its own master, and this server itself, have nothing to send.
    let other = Server::start(Kind::Ours, &[]);
    replicate(&mut other.client(), 1);
    for port in [other.addr().port(), replica.addr().port()] {
        replicate(&mut ours, port);
        wait_for_failure(&mut ours, "NOMASTERLINK");
    }
    assert_eq!(ours.line("GET k").text(), "changed");
}

#[test]
fn half_a_transaction_is_never_applied() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let replica = Server::start(Kind::Ours, &["--save", ""]);
    let mut ours = replica.client();
    replicate(&mut ours, listener.local_addr().unwrap().port());
    let before = "SET a 1\r\n";
    let sent = with_snapshot(format!("{before}MULTI\r\nSET k half\r\n").as_bytes());
    drop(send_as_source(&listener, &sent));
    // The replica comes back and asks for what follows the last complete command.
    let (mut stream, asked) = greet(&listener, "+CONTINUE\r\n");
    assert!(asked.contains(&format!("\r\n{}\r\n", 100 + before.len() + 1)), "{asked}");
    assert_eq!(ours.line("GET k").text(), "new");
    stream.write_all(b"MULTI\r\nSET k whole\r\nEXEC\r\n").unwrap();
    wait_until("the transaction is applied", || ours.line("GET k").text() == "whole");
}

/// Runs `--migrate` while clients write to the source. Nothing that it acknowledged is
/// missing.
#[test]
fn a_migration_moves_a_server_while_clients_write() {
    let Some(source) = redis(&[]) else { return };
    let target = Server::start(Kind::Ours, &[]);
    let (mut theirs, mut ours) = (source.client(), target.client());
    write_all(&mut theirs);
    let ends = AtomicBool::new(false);
    let written = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let (mut writer, mut written) = (source.client(), 0);
            loop {
                // The source holds this back once the target takes over.
                writer.send(&["INCR", "written"]).unwrap();
                written = loop {
                    match writer.receive(Duration::from_millis(200)) {
                        Received::Reply(reply) => break reply.int(),
                        _ if ends.load(Ordering::Relaxed) => return written,
                        _ => {}
                    }
                };
                if ends.load(Ordering::Relaxed) {
                    break;
                }
            }
            written
        });
        let (from, to) = (source.addr().to_string(), target.addr().to_string());
        let moved = program::run(&["--migrate", &from, &to, "--cut-over"]);
        ends.store(true, Ordering::Relaxed);
        let told = String::from_utf8_lossy(&moved.stdout);
        assert!(moved.status.success() && told.contains("accepts writes"), "{moved:?}");
        writer.join().unwrap()
    });
    assert!(written > 0);
    assert_eq!(ours.line("GET written").int(), written);
    assert!(ours.line("DEL written").int() == 1);
    theirs.line("CLIENT UNPAUSE");
    theirs.line("DEL written");
    assert_alike(&mut theirs, &mut ours);
}

#[test]
fn a_look_at_the_source_names_what_would_not_work() {
    let Some(source) = redis(&["--requirepass", "secret", "--list-compress-depth", "1"]) else {
        return;
    };
    let look = |source: &Server, password: &str| {
        let mut server = Command::new(Kind::Ours.binary().unwrap());
        server.env("REDISCLI_AUTH", password);
        let done = server.args(["--check-migration", &source.addr().to_string()]).output().unwrap();
        let told = [done.stdout, done.stderr].concat();
        (done.status.success(), String::from_utf8_lossy(&told).into_owned())
    };
    let (works, told) = look(&source, "secret");
    assert!(works && told.contains("list-compress-depth has no effect"), "{told}");
    let (works, told) = look(&source, "wrong");
    assert!(!works && told.contains("WRONGPASS"), "{told}");
    let member = redis(&["--cluster-enabled", "yes"]).unwrap();
    let (works, told) = look(&member, "");
    assert!(!works && told.contains("it is a node of a Redis Cluster"), "{told}");
}
