//! Clients that wait for a shard need no thread each, and a node that reloads holds up nobody.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::{Client, Received, encode};
use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

/// The script must not end the waits by BUSY.
const ARGS: &[&str] = &["--busy-reply-threshold", "60000", "--worker-threads", "2"];

/// Finds a key that a running script does not block. Shards are random, and the clients that wait for one
/// also hold up the shard of that number in every other database.
fn key_of_a_free_shard(connect: impl Fn() -> Client) -> String {
    let is_free = |key: &String| {
        let mut probe = connect();
        probe.send(&["GET", key]).unwrap();
        !matches!(probe.receive(Duration::from_secs(2)), Received::Nothing)
    };
    (0..10).map(|nth| format!("cold:{nth}")).find(is_free).expect("the script blocks every key")
}

/// Lets 450 clients wait for the key of an endless script, which runs in the process `pid`.
fn crowd_a_key(pid: u32, connect: impl Fn(usize) -> Client) {
    let (mut runner, mut other) = (connect(0), connect(0));
    let [mut writer, mut reader] = [0, 1].map(&connect);
    assert!(writer.line("SELECT 1").is_ok() && reader.line("SELECT 1").is_ok());
    let kinds: [&[&[&str]]; 6] = [
        &[&["INCR", "hot"]],
        &[&["GET", "hot"]],
        &[&["WATCH", "hot"]],
        &[&["INFO"]],
        &[&["MEMORY", "STATS"]],
        &[&["MULTI"], &["INCR", "hot"], &["EXEC"]],
    ];
    let mut crowd: Vec<Client> = (0..450).map(|nth| connect(nth / kinds.len())).collect();
    assert!(other.line("SET hot 0").is_ok());
    runner.send(&["EVAL", "while true do end", "1", "hot"]).unwrap();
    assert!(matches!(runner.receive(Duration::from_millis(300)), Received::Nothing));
    let cold = key_of_a_free_shard(|| connect(0));
    for (client, commands) in crowd.iter_mut().zip(kinds.iter().cycle()) {
        client
            .send_raw(&commands.iter().flat_map(|args| encode(args)).collect::<Vec<_>>())
            .unwrap();
    }
    for count in 1..=30 {
        assert_eq!(other.line("PING").text(), "PONG");
        assert_eq!(writer.cmd(&["INCR", &cold]).int(), count);
        assert_eq!(reader.cmd(&["GET", &cold]).int(), count);
        std::thread::sleep(Duration::from_millis(50));
    }
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    assert!(threads < 50, "{threads} threads");
    assert!(other.line("SCRIPT KILL").is_ok());
    for (client, commands) in crowd.iter_mut().zip(kinds.iter().cycle()) {
        commands.iter().for_each(|_| assert!(!client.read().is_any_error()));
    }
    assert_eq!(other.line("GET hot").int(), 150);
}

#[test]
fn hundreds_of_clients_wait_for_a_script_on_one_server() {
    let server = Server::start(Kind::Ours, ARGS);
    crowd_a_key(server.pid(), |_| server.client());
}

#[test]
fn hundreds_of_clients_wait_for_a_script_without_an_election() {
    let mut cluster = Cluster::new(3, ARGS);
    let at = cluster.leader();
    let (leader, term) = (&cluster.nodes[at], cluster.nodes[at].number("raft_term"));
    crowd_a_key(leader.pid(), |nth| cluster.nodes[(at + nth) % 3].client());
    assert_eq!((leader.number("raft_term"), leader.number("raft_reloads")), (term, 0));
}

#[test]
fn a_node_that_reloads_says_so_answers_and_is_the_last_choice() {
    let mut cluster = Cluster::new(3, ARGS);
    // Of two successors with equal logs, the one with the greater id would be chosen.
    assert!(!cluster.client().line("RAFT.TRANSFER_LEADER 3").is_any_error());
    assert_eq!(cluster.leader(), 2);
    let [mut client, mut reader] = [(); 2].map(|()| cluster.nodes[2].client());
    assert!(client.line("SET k v").is_ok());
    // The data cannot be dropped while this reads it, so the reload lasts.
    reader.send(&["EVAL_RO", "while true do end", "1", "held"]).unwrap();
    assert!(matches!(reader.receive(Duration::from_millis(300)), Received::Nothing));
    // A leader that has ended its term for a panic might win the next one.
    assert!(client.line("CONFIG SET raft-election-timeout 1000").is_ok());
    let panics = "redis.call('set', KEYS[1], 1) redis.call('debug', 'panic')";
    assert!(client.cmd(&["EVAL", panics, "1", "k"]).is_any_error());
    wait_until("it reloads", || cluster.nodes[2].number("raft_reloads") == 1);
    assert_eq!(client.info("raft", "raft_caught_up"), "no");
    assert_eq!(client.line("INCR n").int(), 1);
    // Each would wait 5 s for the write, which is longer than a reply may take here.
    for command in [&["SELECT", "0"][..], &["AUTH", "default", "any"]] {
        client.send_raw(&encode(command).repeat(10)).unwrap();
        assert_eq!(client.receive_raw(50, Duration::from_secs(20)), b"+OK\r\n".repeat(10));
    }
    // For the next probe.
    std::thread::sleep(Duration::from_millis(500));
    let leader = cluster.leader();
    cluster.nodes[leader].stop();
    assert_eq!(cluster.leader(), 1 - leader);
    assert_eq!(client.line("INCR n").int(), 2);
}
