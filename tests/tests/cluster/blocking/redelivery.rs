//! `redeliver-keys` with real sockets and files. The simulation has the faults between members.
#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::Duration;

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::process::Process;
use holdfast_tests::program;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{wait_until, wait_until_blocked, wait_until_within};

/// Longer than a job waits for its confirmation.
const LONG: Duration = Duration::from_secs(12);
const FILLS: [&str; 2] = [
    "RPUSH queue:list a 7 c d e f g h i j k l m",
    "ZADD queue:set -inf a 0.1 7 2 c 3 d 4 e 5 f 6 g 7 h 8 i 1e300 j",
];
/// They take 20 jobs.
const POPS: [&str; 14] = [
    "LPOP queue:list",
    "RPOP queue:list",
    "LPOP queue:list 2",
    "RPOP queue:list 2",
    "BLPOP other queue:list 0",
    "BRPOP queue:list 0",
    "LMPOP 2 other queue:list RIGHT COUNT 2",
    "BLMPOP 0 1 queue:list left COUNT 2",
    "ZPOPMIN queue:set",
    "ZPOPMAX queue:set 2",
    "BZPOPMIN queue:set 0",
    "BZPOPMAX other queue:set 0",
    "ZMPOP 1 queue:set MIN COUNT 2",
    "BZMPOP 0 1 queue:set MAX",
];

fn counts(client: &mut Client) -> [u64; 2] {
    ["unconfirmed_jobs", "returned_jobs"].map(|field| client.info("stats", field).parse().unwrap())
}

fn wait_for_counts(client: &mut Client, expected: [u64; 2]) {
    wait_until_within(2 * LONG, &format!("the counts are {expected:?}"), || {
        counts(client) == expected
    });
}

/// Fills the queues, and returns their content.
fn fill(client: &mut Client) -> Vec<String> {
    assert!(FILLS.iter().all(|line| client.line(line).int() > 0));
    content(client)
}

fn content(client: &mut Client) -> Vec<String> {
    ["LRANGE queue:list 0 -1", "ZRANGE queue:set 0 -1 WITHSCORES"]
        .map(|line| client.line(line).texts())
        .concat()
}

#[test]
fn every_pop_has_its_usual_reply_and_is_confirmed_however_its_client_goes_on() {
    let plain = Server::start(Kind::Ours, &[]);
    let mut cluster = Cluster::new(2, &[]);
    let client = &mut cluster.client();
    assert_eq!(client.info("stats", "redelivery"), "on");
    for node in &cluster.nodes {
        let (busy, plain) = (&mut node.client(), &mut plain.client());
        for line in ["FLUSHALL"].iter().chain(&FILLS).chain(&POPS) {
            assert_eq!(busy.line(line), plain.line(line), "{line}");
        }
        let mut idle = node.client();
        idle.send(&["BRPOP", "queue:later", "0"]).unwrap();
        wait_until_blocked(busy, 1);
        client.line("RPUSH queue:later a b c d");
        assert_eq!(idle.read().texts(), ["queue:later", "d"]);
        assert_eq!(node.client().line("RPOP queue:later").text(), "c");

        client.line("RPUSH queue:later c d");
        // After a pause, the node cannot tell whether the client has given up.
        for pause in [0, 100].map(Duration::from_millis) {
            let mut resets = TcpStream::connect(node.addr()).unwrap();
            for _ in 0..2 {
                sleep(pause);
                resets.write_all(&encode(&["RPOP", "queue:later"])).unwrap();
                resets.read_exact(&mut [0; 7]).unwrap();
            }
            tokio::net::TcpSocket::from_std_stream(resets).set_zero_linger().unwrap();
            wait_for_counts(client, [0, 0]);
        }
    }
    cluster.assert_alike();
}

#[test]
fn patterns_add_to_the_queues_of_libraries_and_none_leaves_those_out() {
    let mut cluster = Cluster::new(1, &[]);
    let client = &mut cluster.client();
    let pops = ["queue:mail", "mail mail\x06\x163", "jobs", "tokens"];
    for (setting, expected) in [
        ("", [true, true, false, false]),
        ("jobs", [true, true, true, false]),
        ("none jobs", [false, false, true, false]),
        ("none", [false; 4]),
    ] {
        assert!(client.cmd(&["CONFIG", "SET", "redeliver-keys", setting]).is_ok());
        let found = pops.map(|keys| {
            let before = client.info("stats", "covered_pops");
            let keys = Vec::from_iter(keys.split(' '));
            client.cmd(&["LPUSH", keys[0], "job"]);
            assert_eq!(client.cmd(&[&["BRPOP"], &keys[..], &["0"]].concat()).texts()[1], "job");
            client.info("stats", "covered_pops") != before
        });
        assert_eq!(found, expected, "{setting}");
    }
    assert_eq!(client.info("stats", "redelivery"), "off");
}

#[test]
fn jobs_that_a_dead_node_has_not_delivered_return_once_and_are_in_every_backup() {
    let store = Process::new("store");
    let url = format!("file://{}", store.dir().display());
    let mut cluster = Cluster::new(3, &["--backup-url", &url, "--backup-lag", "1"]);
    let leader = cluster.leader();
    let client = &mut cluster.client();
    let all = fill(client);
    client.line("RPUSH tokens 1 2");
    client.line("RPUSH queue:inner 1 2");
    let uncovered = [
        "BLPOP tokens queue:list 0",
        "MULTI",
        "LPOP queue:inner",
        "EXEC",
        "EVAL redis.call('lpop','queue:inner') 0",
    ];
    let _worker = cluster.nodes[leader].stuck_client(&[&uncovered[..], &POPS].concat());
    wait_for_counts(client, [20, 0]);
    assert_eq!(client.line("DBSIZE").int(), 3);

    client.line("SET popped 1");
    wait_until("the data is saved", || client.line("SAVE").is_ok());
    let file = cluster.nodes[leader].dir().join("dump.rdb").display().to_string();
    wait_until("the backup has the pops", || {
        String::from_utf8_lossy(&program::run(&["--verify-backup", &url]).stdout)
            .contains("restores 4 keys")
    });
    let copy =
        Server::start_with_files(Kind::Ours, &[], &[("dump.rdb", &std::fs::read(&file).unwrap())]);
    for restored in [copy, program::restored(&[&file]), program::restored(&[&url])] {
        assert_eq!(content(&mut restored.client()), all);
    }

    // Two members start from a snapshot, and one from its log.
    cluster.catch_up();
    for node in &cluster.nodes[1..] {
        let last = node.number("raft_applied_index");
        node.client().line("BGREWRITEAOF");
        wait_until("the snapshot is written", || node.number("raft_snapshot_index") >= last);
    }
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.nodes.iter_mut().for_each(Node::start);
    let client = &mut cluster.client();
    assert!(client.line("CONFIG SET maxmemory 1").is_ok());
    cluster.nodes.iter().for_each(|node| wait_for_counts(&mut node.client(), [0, 20]));
    assert_eq!(content(client), all);
    assert_eq!(["LLEN tokens", "LLEN queue:inner"].map(|line| client.line(line).int()), [1, 0]);
    assert!(
        cluster
            .nodes
            .iter()
            .any(|node| node.log().contains("12 unconfirmed jobs go back to 'queue:list'"))
    );
}

#[test]
fn a_slow_reader_keeps_its_jobs_through_a_transfer_a_pause_and_the_stop_of_its_node() {
    let mut cluster = Cluster::new(3, &[]);
    let old = cluster.leader();
    let heir = &cluster.nodes[(old + 1) % 3];
    let client = &mut heir.client();
    fill(client);
    let mut worker = cluster.nodes[old].stuck_client(&POPS);
    wait_for_counts(client, [20, 0]);
    assert!(!client.line(&format!("RAFT.TRANSFER_LEADER {}", heir.id())).is_any_error());
    assert!(client.line("CLIENT PAUSE 60000 WRITE").is_ok());
    sleep(LONG);
    cluster.nodes[old].signal("TERM");
    assert!((0..=POPS.len()).all(|_| !worker.read().is_any_error()));
    wait_for_counts(client, [0, 0]);
}

#[test]
fn the_jobs_of_a_client_that_leaves_follow_their_database() {
    let mut cluster = Cluster::new(2, &[]);
    let client = &mut cluster.client();
    let all = fill(client);
    client.line("SELECT 1");
    fill(client);
    let swapped = cluster.nodes[1].stuck_client(&POPS);
    let flushed =
        cluster.nodes[0].stuck_client(&["SELECT 1", "LPOP queue:list 99", "ZPOPMIN queue:set 99"]);
    wait_for_counts(client, [43, 0]);
    assert!(client.line("FLUSHDB").is_ok() && client.line("SWAPDB 0 1").is_ok());
    drop((swapped, flushed));
    cluster.nodes.iter().for_each(|node| wait_for_counts(&mut node.client(), [0, 20]));
    assert_eq!(content(client), all);
    assert_eq!(cluster.client().line("DBSIZE").int(), 0);
    cluster.assert_alike();
}

#[test]
fn a_cut_over_waits_for_the_unconfirmed_jobs() {
    let mut cluster = Cluster::new(1, &[]);
    let client = &mut cluster.client();
    let all = fill(client);
    let worker = cluster.nodes[0].stuck_client(&POPS);
    wait_for_counts(client, [20, 0]);
    let target = Server::start(Kind::Ours, &[]);
    let [from, to] = [cluster.nodes[0].addr(), target.addr()].map(|addr| addr.to_string());
    let migration =
        std::thread::spawn(move || program::run(&["--migrate", &from, &to, "--cut-over"]));
    wait_until("the source is paused", || {
        let mut writer = cluster.client();
        writer.send(&["DEL", "nothing"]).unwrap();
        migration.is_finished() || writer.receive_raw(1, Duration::from_secs(1)).is_empty()
    });
    drop(worker);
    program::succeeded(&migration.join().unwrap());
    assert_eq!(content(&mut target.client()), all);
}

#[test]
fn the_operator_is_told_where_it_cannot_act() {
    let refusal = |client: &mut Client| client.line("CONFIG SET redeliver-keys jobs").text();
    let single = Server::start(Kind::Ours, &["--redeliver-keys", "jobs"]);
    single.wait_logged("'redeliver-keys' has no effect on a single server");
    assert!(refusal(&mut single.client()).contains("single server"));
    assert_eq!(single.client().info("stats", "redelivery"), "inactive-no-cluster");
    assert!(single.client().line("CONFIG SET redeliver-keys none").is_ok());
    assert_eq!(single.client().info("stats", "redelivery"), "off");

    let mut cluster = Cluster::new(1, &[]);
    let client = &mut cluster.client();
    let all = fill(client);
    let _worker = cluster.nodes[0].stuck_client(&POPS);
    wait_for_counts(client, [20, 0]);
    assert!(!client.line("RAFT.GROUP SPLIT 0").is_any_error());
    assert_eq!(content(client), all);
    assert!(refusal(client).contains("several Raft groups"));
    assert_eq!(client.info("stats", "redelivery"), "inactive-several-groups");
    cluster.nodes[0].wait_logged("'redeliver-keys' has no effect with several Raft groups");
}
