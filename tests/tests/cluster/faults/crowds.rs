//! Thousands of clients that are ready at once make a node slow, and nothing else. These tests run alone.
#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread::scope;
use std::time::Duration;

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::followers::send;
use holdfast_tests::server::free_port;
use holdfast_tests::wait::wait_until_blocked;
use holdfast_tests::wire::Reply;

/// Few enough for the usual limit on open files.
const CROWD: usize = 800;
/// Longer than `timeout check` in the packaged file of HAProxy, and a fraction of the time that the crowd takes.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// It takes a few milliseconds, which is too short to leave its thread.
const SLOW_WRITE: &str = "for n = 1, 200000 do end return redis.call('incr', KEYS[1])";

fn is_ready(admin_port: u16) -> bool {
    let mut http = TcpStream::connect(("127.0.0.1", admin_port)).unwrap();
    http.set_read_timeout(Some(CHECK_TIMEOUT)).unwrap();
    http.write_all(b"GET /health/ready HTTP/1.0\r\n\r\n").unwrap();
    let mut answer = String::new();
    http.read_to_string(&mut answer).is_ok() && answer.ends_with("\r\n\r\nready\n")
}

fn crowd_at(node: &Node) -> Vec<Client> {
    let mut crowd: Vec<_> = (0..CROWD).map(|_| node.client()).collect();
    crowd.iter_mut().for_each(|client| assert_eq!(client.line("PING").text(), "PONG"));
    crowd
}

/// Each client of a crowd sends a command twice, first at the leader and then at a follower.
fn survive_crowds(prepare: &[&str], command: &[&str]) -> Cluster {
    let admin_ports = [(); 3].map(|()| free_port());
    let mut cluster = Cluster::form(admin_ports.iter().map(|port| {
        let limits = ["--worker-threads", "1", "--raft-wait-timeout", "2000"];
        Node::new(&[&limits[..], &["--admin-port", &port.to_string()]].concat())
    }));
    assert!(!cluster.client().cmd(prepare).is_any_error());
    let leader = cluster.leader();
    let term = cluster.nodes[leader].number("raft_term");
    for node in [leader, (leader + 1) % 3] {
        let mut crowd = crowd_at(&cluster.nodes[node]);
        let twice = encode(command).repeat(2);
        cluster.catch_up();
        scope(|threads| {
            let served = threads.spawn(|| {
                crowd.iter_mut().for_each(|client| client.send_raw(&twice).unwrap());
                for client in &mut crowd {
                    let replies = [client.read(), client.read()];
                    assert!(!replies.iter().any(Reply::is_any_error), "{replies:?}");
                }
            });
            while !served.is_finished() {
                assert_eq!(admin_ports.map(is_ready), [true; 3], "with the crowd at node {node}");
                std::thread::sleep(Duration::from_millis(50));
            }
        });
    }
    assert_eq!(cluster.nodes[leader].number("raft_term"), term);
    cluster
}

#[test]
fn a_crowd_of_slow_commands_costs_no_election_no_health_check_and_no_reply() {
    let mut cluster = survive_crowds(&["SET", "n", "0"], &["EVAL", SLOW_WRITE, "1", "n"]);
    assert_eq!(cluster.client().line("GET n").int(), 4 * CROWD as i64);
}

/// These are long enough to leave their thread, and none of them waits for another's shard.
#[test]
fn a_crowd_of_long_reads_costs_no_election_no_health_check_and_no_reply() {
    let fill =
        "for n = 1, 30000 do for k = 1, 2 do redis.call('sadd', KEYS[k], 'member:' .. n) end end";
    let cluster = survive_crowds(&["EVAL", fill, "2", "a", "b"], &["SINTERCARD", "2", "a", "b"]);
    for node in &cluster.nodes {
        // An idle thread stays for 10 s, so this counts those that the crowd has taken.
        let pid = node.client().info("server", "process_id");
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
        assert!(threads < 50, "{threads} threads");
    }
}

/// The clients of a follower each send a slow write, while their leader begins a snapshot.
fn survive_snapshot(follower_first: &str) {
    let mut cluster = Cluster::new(2, &["--worker-threads", "1", "--raft-wait-timeout", "1000"]);
    let leader = cluster.leader();
    let mut operator = cluster.nodes[leader].client();
    let follower = &cluster.nodes[1 - leader];
    let mut crowd = crowd_at(follower);
    let mut first = follower.client();
    assert!(!first.line(follower_first).is_any_error());
    crowd.iter_mut().for_each(|client| client.send(&["EVAL", SLOW_WRITE, "1", "n"]).unwrap());
    // Whether it may begin does not matter: it has asked for the barrier.
    operator.line("BGSAVE");
    crowd.iter_mut().for_each(|client| assert!(client.read().int() > 0));
    assert_eq!(operator.line("GET n").int(), CROWD as i64);
}

#[test]
fn a_crowd_at_a_follower_gets_its_replies_while_the_leader_begins_a_snapshot() {
    survive_snapshot("PING");
}

/// Under MONITOR, no batch belongs to a sequence.
#[test]
fn so_does_a_crowd_whose_batches_run_alone() {
    survive_snapshot("MONITOR");
}

#[test]
fn script_kill_gets_past_hundreds_of_endless_scripts() {
    let mut cluster = Cluster::new(3, &["--worker-threads", "1"]);
    let at = cluster.leader();
    let mut crowd: Vec<Client> = (0..300).map(|nth| cluster.nodes[nth % 3].client()).collect();
    for (nth, client) in crowd.iter_mut().enumerate() {
        client.send(&["EVAL", "while true do end", "1", &format!("key:{nth}")]).unwrap();
    }
    for node in [at, (at + 1) % 3] {
        // The scripts that have not begun yet take the places of those that were killed.
        std::thread::sleep(Duration::from_secs(2));
        assert!(cluster.nodes[node].client().line("SCRIPT KILL").is_ok());
    }
}

#[test]
fn info_counts_a_crowd_exactly() {
    let cluster = Cluster::new(2, &[]);
    for node in &cluster.nodes {
        let mut observer = node.client();
        let mut crowd = crowd_at(node);
        let lines = ["BLPOP jobs 0", "BLPOP other:jobs 1000", "SUBSCRIBE news", "WATCH a b"];
        for (client, line) in crowd.iter_mut().zip(lines.iter().cycle()) {
            send(client, line);
            if !line.starts_with("BLPOP") {
                client.read();
            }
        }
        let part = CROWD / lines.len();
        wait_until_blocked(&mut observer, 2 * part);
        let fields = [
            "connected_clients",
            "blocked_clients",
            "clients_in_timeout_table",
            "pubsub_clients",
            "watching_clients",
            "total_watched_keys",
        ];
        let counts = |observer: &mut Client| {
            fields.map(|name| observer.info("clients", name).parse::<usize>().unwrap())
        };
        assert_eq!(counts(&mut observer), [CROWD + 1, 2 * part, part, part, part, 2 * part]);
        assert_eq!(observer.info("clients", "total_blocking_keys"), "2");
        assert_eq!(observer.line("CLIENT KILL TYPE pubsub").int(), part as i64);
        assert_eq!(observer.line("CLIENT KILL TYPE normal NODE MYSELF").int(), 3 * part as i64);
        assert_eq!(counts(&mut observer), [1, 0, 0, 0, 0, 0]);
    }
}
