//! What clients get while a member loads its data, and when a server ends under load.
#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_tests::client::{Client, Received, encode};
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::slow_disk;
use holdfast_tests::wait::{TIME_LIMIT, wait_until, wait_until_blocked};
use holdfast_tests::wire::Reply;

/// The status code of a page of the admin port.
fn status(port: u16, path: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer.split(' ').nth(1).unwrap().to_owned()
}

/// The load lasts as long as the test wants, because one of the node's files is a pipe.
#[test]
fn a_member_that_loads_says_so_to_clients_and_health_checks() {
    for (groups, file) in [(1, "raft/skipped"), (2, "raft/groups/1/0/skipped")] {
        let mut cluster = Cluster::with_groups(&[Place::default()], groups, &[]);
        let node = &mut cluster.nodes[0];
        let mut writer = node.client();
        assert!(writer.line("ACL SETUSER default resetpass >secret").is_ok());
        // This also takes the commit of the password to the disk.
        assert!(writer.line("MSET a 1 b 2").is_ok());
        assert_eq!(node.stop(), Some(0));
        let (pipe, admin_port) = (node.dir().join(file), free_port());
        assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        node.set_args(&["--admin-port", &admin_port.to_string()]);
        node.spawn();
        wait_until("it listens", || Client::connect(node.addr()).is_ok());
        let mut client = node.client();
        for line in ["PING", "GET a", "SET a 2"] {
            assert!(client.line(line).is_error("LOADING"), "{line}");
        }
        let mut subscriber = node.client();
        subscriber.send_raw(b"AUTH secret\r\nSUBSCRIBE news\r\n").unwrap();
        if groups == 1 {
            assert_eq!(client.info("persistence", "loading"), "1");
            assert_eq!(client.info("everything", "role"), "", "it does not know its role yet");
        }
        assert_eq!(status(admin_port, "/health/live"), "200");
        assert_eq!(status(admin_port, "/health/ready"), "503");
        assert_eq!(status(admin_port, "/status"), "503");

        let mut writer = std::fs::File::options().write(true).open(&pipe).unwrap();
        std::fs::remove_file(&pipe).unwrap();
        writer.write_all(EMPTY_LIST.as_bytes()).unwrap();
        drop(writer);
        wait_until("it is ready", || status(admin_port, "/health/ready") == "200");
        assert!(client.line("GET a").is_error("NOAUTH"), "the cluster's users hold for it, too");
        assert!(client.line("AUTH secret").is_ok());
        assert_eq!(client.line("MGET a b").texts(), ["1", "2"]);
        assert!(subscriber.read().is_ok());
        assert_eq!(subscriber.read().elements()[0].text(), "subscribe");
        assert_eq!(client.line("PUBLISH news m").int(), 1);
    }
}

fn logged_in(node: &Node) -> Client {
    let mut client = node.client();
    assert!(client.line("AUTH app new").is_ok());
    client
}

/// The load lasts as long as the test wants, because it ends with a sync of the snapshot.
#[test]
fn a_member_that_restarts_shows_nothing_of_the_past() {
    let place = Place { slow_disk: true, ..Place::default() };
    if !place.is_possible() {
        return;
    }
    let mut cluster = Cluster::at(&vec![place; 3], &[]);
    let follower = (cluster.leader() + 1) % 3;
    let mut writer = cluster.client();
    let publish = |text| ["EVAL", "return redis.call('PUBLISH', 'news', ARGV[1])", "0", text];
    assert!(writer.line("SET a 1").is_ok());
    assert!(writer.line("ACL SETUSER app on >old ~* +@all").is_ok());
    assert!(writer.line(&format!("REPLICAOF 127.0.0.1 {}", free_port())).is_ok());
    let node = &mut cluster.nodes[follower];
    let before = node.number("raft_snapshot_index");
    assert!(!node.client().line("BGREWRITEAOF").is_any_error());
    wait_until("it has a snapshot", || node.number("raft_snapshot_index") > before);
    assert!(writer.line("REPLICAOF NO ONE").is_ok());
    writer.cmd(&publish("in its log"));
    assert_eq!(writer.line("ACL DELUSER app").int(), 1);
    assert!(writer.line("ACL SETUSER app on >new >revoked ~* &* +@all").is_ok());
    // This entry takes the commit index to its disk.
    assert!(writer.line("SET a 2").is_ok());
    assert_eq!(writer.line("WAIT 2 0").int(), 2);
    node.kill();
    writer.cmd(&publish("while it was down"));
    assert!(writer.line("ACL SETUSER app <revoked").is_ok());
    slow_disk::stall_files(node.dir(), ".snap");
    node.spawn();
    wait_until("it listens", || Client::connect(node.addr()).is_ok());

    for password in ["revoked", "old"] {
        assert!(node.client().cmd(&["AUTH", "app", password]).is_error("WRONGPASS"), "{password}");
    }
    let [mut subscriber, mut client] = [(); 2].map(|()| logged_in(node));
    subscriber.send(&["SUBSCRIBE", "news"]).unwrap();
    assert_eq!(writer.line("WAIT 2 0").int(), 2, "it stores the log meanwhile");
    for line in ["PING", "GET a", "INCR a"] {
        assert!(client.line(line).is_error("LOADING"), "{line}");
    }
    assert_eq!(client.info("persistence", "loading"), "1");
    assert_eq!(client.info("raft", "raft_caught_up"), "no");
    assert_eq!(subscriber.receive(Duration::from_millis(200)), Received::Nothing);

    slow_disk::set_delay(node.dir(), 0);
    wait_until("it serves", || {
        let reply = client.line("INCR a");
        assert!(reply.is_error("LOADING") || reply == Reply::Int(3), "{reply:?}");
        !reply.is_any_error()
    });
    assert_eq!(subscriber.read().elements()[0].text(), "subscribe");
    writer.cmd(&publish("new"));
    assert_eq!(subscriber.read().elements()[2].text(), "new");
    cluster.assert_alike();

    cluster.nodes.iter_mut().for_each(|node| node.kill());
    let node = &mut cluster.nodes[follower];
    node.start();
    assert_eq!(logged_in(node).info("raft", "raft_quorum"), "no", "an operator can log in");
}

/// The file `skipped` without any entry.
const EMPTY_LIST: &str = "holdfast-skipped 1\n\nchecksum c01b83e1\n";

/// Sends pipelines of INCR until the server closes the connection. Returns the number of increments
/// that it has acknowledged.
fn increment(addr: SocketAddr, key: &str, progress: &AtomicI64) -> i64 {
    const DEPTH: usize = 50;
    let (mut client, pipeline) =
        (Client::connect(addr).unwrap(), encode(&["INCR", key]).repeat(DEPTH));
    let mut acknowledged = 0;
    // One pipeline is always ahead, so that the server has unread input when it closes.
    client.send_raw(&pipeline).unwrap();
    loop {
        let _ = client.send_raw(&pipeline);
        for _ in 0..DEPTH {
            match client.receive(TIME_LIMIT) {
                Received::Reply(Reply::Int(count)) => acknowledged = count,
                Received::Closed => return acknowledged,
                other => panic!("INCR {key} after {acknowledged}: {other:?}"),
            }
        }
        progress.fetch_add(1, Relaxed);
    }
}

/// Ends a server with SIGTERM while clients write. Returns their keys, each with the last value
/// that was acknowledged.
fn end_under_load(server: &mut Process, addr: SocketAddr) -> Vec<(String, i64)> {
    let mut blocked = Client::connect(addr).unwrap();
    blocked.send(&["BLPOP", "empty", "0"]).unwrap();
    let mut idle = Client::connect(addr).unwrap();
    wait_until_blocked(&mut idle, 1);
    let progress = [(); 8].map(|()| AtomicI64::new(0));
    let counts = std::thread::scope(|scope| {
        let start = |(nth, progress)| {
            let key = format!("{}:{nth}", addr.port());
            scope.spawn(move || (key.clone(), increment(addr, &key, progress)))
        };
        let writers: Vec<_> = progress.iter().enumerate().map(start).collect();
        wait_until("all write", || progress.iter().all(|rounds| rounds.load(Relaxed) > 2));
        assert_eq!(server.stop(), Some(0));
        writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    });
    assert_eq!(blocked.receive(TIME_LIMIT), Received::Closed, "its time was not up");
    assert!(!server.log().contains("shutdown-timeout"), "{}", server.log());
    counts
}

#[track_caller]
fn assert_all_were_answered(client: &mut Client, counts: &[(String, i64)]) {
    for (key, acknowledged) in counts {
        assert_eq!(client.cmd(&["GET", key]).text(), acknowledged.to_string(), "{key}");
    }
}

#[test]
fn one_server_answers_all_that_has_run_before_it_ends() {
    let always = ["--appendonly", "yes", "--appendfsync", "always"];
    for args in [&always[..], &["--appendonly", "yes"], &["--save", "3600 1"]] {
        let mut server = Server::start(Kind::Ours, args);
        let addr = server.addr();
        let counts = end_under_load(&mut server, addr);
        server.start_again(args).unwrap();
        assert_all_were_answered(&mut server.client(), &counts);
    }
}

#[test]
fn leader_and_follower_answer_all_that_has_run_before_they_end() {
    for groups in [1, 2] {
        let mut cluster = Cluster::with_groups(&vec![Place::default(); 3], groups, &[]);
        let leader = cluster.leader();
        for place in [(leader + 1) % 3, leader] {
            let node: &mut Node = &mut cluster.nodes[place];
            let addr = node.addr();
            let counts = end_under_load(node, addr);
            node.start();
            wait_until("it has caught up", || {
                node.info("raft_caught_up").as_deref() == Some("yes")
            });
            assert_all_were_answered(&mut node.client(), &counts);
        }
    }
}
