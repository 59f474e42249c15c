//! `--migrate` and `--migrate-back`: under load, and when a step fails. `tree::documents` runs them with TLS.
#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server, is_available};
use holdfast_tests::wait::{TIME_LIMIT, wait_until, wait_until_blocked};

pub(super) const REDIS: &[&str] =
    &["--save", "", "--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1"];

pub(super) fn redis() -> Option<Server> {
    is_available(Kind::Oracle).then(|| Server::start(Kind::Oracle, REDIS))
}

pub(super) fn spawn(line: &str, variables: &[(&str, &str)]) -> Process {
    let mut process = Process::new("the migration");
    let mut command = Command::new(Kind::Ours.binary().unwrap());
    process.spawn(command.args(line.split(' ')).envs(variables.iter().copied()));
    process
}

#[track_caller]
pub(super) fn expect(mut process: Process, status: i32, told: &str) {
    assert_eq!(process.wait_exit(TIME_LIMIT), Some(status));
    assert!(process.log().contains(told) && !process.log().contains("sesame"), "{told}");
}

#[track_caller]
pub(super) fn run(line: &str, status: i32, told: &str) {
    expect(spawn(line, &[]), status, told);
}

pub(super) fn cut_over(source: SocketAddr, target: SocketAddr) -> String {
    format!("--migrate {source} {target} --cut-over")
}

/// Counts until the connection ends. Returns the last number that was acknowledged.
fn count(mut client: Client) -> i64 {
    let mut last = 0;
    while client.send(&["INCR", "counter"]).is_ok()
        && let Received::Reply(reply) = client.receive(TIME_LIMIT)
    {
        if !reply.is_any_error() {
            last = reply.int();
        }
    }
    last
}

#[test]
fn the_way_in_loses_no_acknowledged_write_with_a_login_for_each_side() {
    let Some(mut old) = redis() else { return };
    let mut cluster = Cluster::new(3, &[]);
    let follower = (cluster.leader() + 1) % 3;
    let (mut theirs, mut ours) = (old.client(), cluster.client());
    assert!(theirs.line("ACL SETUSER mover on >old-sesame ~* &* +@all").is_ok());
    assert!(theirs.line("CONFIG SET requirepass other").is_ok());
    assert!(ours.line("CONFIG SET requirepass new-sesame").is_ok());
    let writer = thread::spawn(|| count(theirs));
    let line = cut_over(old.addr(), cluster.nodes[follower].addr());
    let logins = [
        ("TARGET_AUTH", "new-sesame"),
        ("SOURCE_AUTH", "old-sesame"),
        ("SOURCE_OPTIONS", "--user mover"),
    ];
    expect(spawn(&line, &logins[..1]), 1, "SOURCE_AUTH");
    expect(spawn(&line, &logins[..2]), 1, "WRONGPASS");
    expect(spawn(&line, &logins[1..]), 1, "TARGET_AUTH");
    expect(spawn(&line, &logins), 0, "accepts writes");
    old.kill();
    assert_eq!(ours.line("INCR counter").int(), writer.join().unwrap() + 1);
}

#[test]
fn the_target_keeps_a_login_that_works_and_loses_one_that_does_not() {
    if !is_available(Kind::Oracle) {
        return;
    }
    let copier = ["copier", "copy-sesame"];
    let admin = ["admin", "sesame"];
    // Each row has the target's login, the operator's user, and the target's login afterwards.
    let table = [
        (copier, "operator", copier),
        (copier, "admin", copier),
        (["copier", "stale-sesame"], "admin", admin),
        (["operator", "sesame"], "admin", admin),
        (["admin", ""], "operator", admin),
        (["", ""], "operator", ["", ""]),
    ];
    let ways =
        [("--migrate", Kind::Oracle, Kind::Ours), ("--migrate-back", Kind::Ours, Kind::Oracle)];
    for (option, from, to) in ways {
        let source = Server::start(from, REDIS);
        for user in [
            "copier on >copy-sesame +psync +replconf +ping",
            "operator on >sesame ~* &* +@all -psync",
            "admin on >sesame ~* &* +@all",
        ] {
            assert!(source.client().line(&format!("ACL SETUSER {user}")).is_ok());
        }
        for ([user, password], operator, expected) in table {
            let target = Server::start(to, &[]);
            let mut client = target.client();
            assert!(
                client.cmd(&["CONFIG", "SET", "masteruser", user, "masterauth", password]).is_ok()
            );
            let line = format!("{option} {} {}", source.addr(), target.addr());
            let options = format!("--user {operator} --pass sesame");
            expect(spawn(&line, &[("SOURCE_OPTIONS", &options)]), 0, "has caught up");
            let login = ["masteruser", "masterauth"]
                .map(|name| client.cmd(&["CONFIG", "GET", name]).texts().remove(1));
            assert_eq!(login, expected, "{option} as {operator}");
        }
        assert_eq!(source.client().info("stats", "sync_full"), table.len().to_string(), "{option}");
    }
}

#[test]
fn the_way_back_loses_no_write_that_any_node_has_acknowledged() {
    for (mode, from_leader) in [("standalone", 0), ("cluster", 1)] {
        let Some(old) = redis() else { return };
        let mut cluster = Cluster::new(3, &["--raft-client-mode", mode]);
        let source = (cluster.leader() + from_leader) % 3;
        assert_eq!(cluster.client().line("INCR counter").int(), 1);
        let clients = cluster.nodes.iter().map(Node::client);
        let writers = Vec::from_iter(clients.map(|client| thread::spawn(|| count(client))));
        let line =
            format!("--migrate-back {} {} --cut-over", cluster.nodes[source].addr(), old.addr());
        expect(spawn(&line, &[]), 0, "accepts writes");
        cluster.nodes.iter_mut().for_each(|node| assert_eq!(node.stop(), Some(0)));
        let acknowledged = writers.into_iter().map(|writer| writer.join().unwrap()).max().unwrap();
        assert!(old.client().line("INCR counter").int() > acknowledged, "{mode}");
    }
}

#[test]
fn a_paused_source_can_become_the_target_again() {
    let Some(old) = redis() else { return };
    let cluster = Cluster::new(3, &[]);
    let (theirs, ours) = (old.addr(), cluster.nodes[0].addr());
    let way_in = cut_over(theirs, ours) + " --replace";
    for line in [&way_in, &format!("--migrate-back {ours} {theirs} --cut-over"), &way_in] {
        expect(spawn(line, &[]), 0, "accepts writes");
    }
    for node in &cluster.nodes {
        assert!(node.client().line("SET k v").is_ok());
    }
}

#[test]
fn the_way_back_needs_every_member() {
    let Some(old) = redis() else { return };
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    cluster.nodes[(leader + 1) % 3].kill();
    let line = format!("--migrate-back {} {} --cut-over", cluster.nodes[leader].addr(), old.addr());
    expect(spawn(&line, &[]), 1, "every member must be paused");
    assert!(old.client().line("SET k v").is_error("READONLY"));
    assert!(cluster.client().line("SET k v").is_ok());
}

#[test]
fn after_a_failover_of_the_source_it_goes_on_with_the_new_master() {
    let (Some(first), Some(second)) = (redis(), redis()) else { return };
    let target = Server::start(Kind::Ours, &[]);
    assert_eq!(first.client().line("INCR n").int(), 1);
    second.client().line(&format!("REPLICAOF 127.0.0.1 {}", first.addr().port()));
    wait_until("the replica has the key", || {
        second.client().info("replication", "master_link_status") == "up"
    });
    expect(spawn(&format!("--migrate {} {}", first.addr(), target.addr()), &[]), 0, "1 keys");
    second.client().line("REPLICAOF NO ONE");
    first.client().line(&format!("REPLICAOF 127.0.0.1 {}", second.addr().port()));
    assert_eq!(second.client().line("INCR n").int(), 2);
    expect(
        spawn(&cut_over(first.addr(), target.addr()), &[]),
        1,
        &format!("replica of {}", second.addr()),
    );
    expect(spawn(&cut_over(second.addr(), target.addr()), &[]), 0, "accepts writes");
    assert_eq!(target.client().line("INCR n").int(), 3);
}

/// Passes connections on to a server, but holds back each command with the argument `word`. For each it hands out
/// a sender: a message lets the command pass, and dropping the sender cuts the connection.
pub(super) fn intercept(
    server: SocketAddr,
    word: &'static str,
) -> (SocketAddr, Receiver<Sender<()>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let (announce, intercepted) = channel();
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(mut far) = TcpStream::connect(server) else { return };
            far.set_nodelay(true).unwrap();
            let (mut from, mut to) = (far.try_clone().unwrap(), near.try_clone().unwrap());
            thread::spawn(move || std::io::copy(&mut from, &mut to));
            let announce = announce.clone();
            thread::spawn(move || {
                for line in BufReader::new(&near).lines().map_while(Result::ok) {
                    let (release, released) = channel();
                    if line == word && announce.send(release).is_ok() && released.recv().is_err() {
                        break;
                    }
                    let _ = far.write_all(format!("{line}\r\n").as_bytes());
                }
                let _ = near.shutdown(Shutdown::Both);
            });
        }
    });
    (addr, intercepted)
}

#[test]
fn a_failure_promotes_nothing_and_ends_the_pause() {
    let Some(old) = redis() else { return };
    let target = Server::start(Kind::Ours, &[]);
    let (source, pauses) = intercept(old.addr(), "WRITE");
    let line = cut_over(source, target.addr());
    let next_pause = || pauses.recv_timeout(TIME_LIMIT).unwrap();
    let expect_undone = |migration, told| {
        expect(migration, 1, told);
        assert!(old.client().line("SET k v").is_ok(), "{told}");
        assert!(target.client().line("SET k v").is_error("READONLY"), "{told}");
    };
    let at_second_pause = || {
        let migration = spawn(&line, &[]);
        next_pause().send(()).unwrap();
        (migration, next_pause())
    };

    let (migration, pause) = at_second_pause();
    drop(pause);
    expect_undone(migration, "does not answer CLIENT PAUSE");

    let (migration, pause) = at_second_pause();
    migration.signal("TERM");
    pause.send(()).unwrap();
    expect_undone(migration, "interrupted");

    let (migration, pause) = at_second_pause();
    assert!(target.client().line("ACL SETUSER default -replicaof").is_ok());
    pause.send(()).unwrap();
    expect_undone(migration, "REPLICAOF NO ONE with: NOPERM");

    assert!(target.client().line("ACL SETUSER default +replicaof").is_ok());
    assert!(old.client().line("ACL SETUSER default -client|pause").is_ok());
    drop(pauses);
    expect_undone(spawn(&line, &[]), "CLIENT PAUSE 60000 with: NOPERM");
}

#[test]
fn a_promotion_without_a_reply_is_unknown_and_keeps_the_pause() {
    let Some(old) = redis() else { return };
    let target = Server::start(Kind::Ours, &[]);
    let (relayed, promotions) = intercept(target.addr(), "ONE");
    let migration = spawn(&cut_over(old.addr(), relayed), &[]);
    drop(promotions.recv_timeout(TIME_LIMIT).unwrap());
    expect(migration, 1, "UNKNOWN whether");
    let mut writer = old.client();
    writer.send(&["SET", "k", "v"]).unwrap();
    wait_until_blocked(&mut old.client(), 1);
    expect(spawn(&cut_over(old.addr(), target.addr()), &[]), 0, "accepts writes");
}

#[test]
fn mistaken_arguments_change_nothing() {
    let Some(old) = redis() else { return };
    let new = Server::start(Kind::Ours, &[]);
    let (theirs, ours) = (old.addr(), new.addr());
    assert!(old.client().line("SET k v").is_ok());
    for (line, told) in [
        (format!("--migrate {ours} {theirs} --replace"), "is not Holdfast"),
        (format!("--migrate-back {theirs} {ours}"), "is not Holdfast"),
        (format!("--migrate-back {ours} {theirs}"), "add --replace"),
        (format!("--migrate {ours} {ours}"), "the same server"),
        (format!("--migrate redis://:sesame@{theirs} {ours}"), "SOURCE_AUTH"),
        (format!("--migrate {theirs}"), "not provided:\n  <TARGET>"),
        (format!("--migrate {theirs} {ours} --pause 1m"), "at least 60 seconds"),
    ] {
        expect(spawn(&line, &[]), 1, told);
        assert_eq!(old.client().info("replication", "role"), "master");
        assert_eq!(new.client().info("replication", "role"), "master");
    }
}
