//! Problems between members are logged with a remedy, and not again at every attempt.
#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::wait::wait_until;
use holdfast_tests::{no_tcp_info, skip};

/// Waits until a node has logged `text`. Then gives the members time for more attempts, and checks
/// that it was not logged at each of them.
#[track_caller]
fn logged_once(node: &Node, text: &str) {
    node.wait_logged(text);
    let elections = Duration::from_millis(1500);
    std::thread::sleep(elections);
    let count = node.log().lines().filter(|line| line.contains(text)).count();
    // There may be one line for each of the other two members.
    assert!(count <= 2, "'{text}' is logged {count} times");
}

#[test]
fn a_wrong_secret_is_logged_on_both_sides() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let place = (leader + 1) % 3;
    assert_eq!(cluster.nodes[place].stop(), Some(0));
    cluster.nodes[place].set_args(&["--raft-secret", "mistyped"]);
    cluster.nodes[place].start();
    logged_once(&cluster.nodes[place], "does not know this node's raft-secret");
    let text = "it must be the same on all members";
    assert!(cluster.nodes[place].log().contains(text));
    logged_once(&cluster.nodes[leader], "does not know this node's raft-secret");
    cluster.nodes[place].stop();
    cluster.nodes[place].set_args(&[]);
    cluster.nodes[place].start();
    cluster.assert_alike();
}

#[test]
fn a_member_that_was_removed_while_it_was_down_says_so() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let place = (leader + 1) % 3;
    let id = cluster.nodes[place].number("raft_node_id").to_string();
    cluster.nodes[place].kill();
    let removed = cluster.client().cmd(&["RAFT.NODE", "REMOVE", &id]);
    assert!(removed.is_ok(), "{removed:?}");
    cluster.nodes[place].start();
    let text = format!("node {id} was removed from this cluster: stop it, or delete its Raft");
    logged_once(&cluster.nodes[place], &text);
}

#[test]
fn a_member_that_is_down_and_needs_a_snapshot_is_logged_once() {
    let mut cluster = Cluster::new(3, &["--raft-snapshot-log-size", "1mb"]);
    let leader = cluster.leader();
    cluster.nodes[(leader + 1) % 3].kill();
    let (text, value) = ("sending a snapshot to node", "x".repeat(100_000));
    let mut client = cluster.nodes[leader].client();
    wait_until("the log no longer has what it lacks", || {
        client.cmd(&["SET", "k", &value]);
        cluster.nodes[leader].log().contains(text)
    });
    logged_once(&cluster.nodes[leader], text);
}

#[test]
fn unknown_clients_of_the_raft_port_are_logged() {
    let node = Node::new(&[]);
    // A health check connects and sends nothing. That is not logged.
    drop(TcpStream::connect(("127.0.0.1", node.raft_port)).unwrap());
    for _ in 0..5 {
        let mut stream = TcpStream::connect(("127.0.0.1", node.raft_port)).unwrap();
        stream.write_all(b"*1\r\n$4\r\nPING\r\n").unwrap();
    }
    logged_once(&node, "127.0.0.1 connects to the Raft port");
    let log = node.log();
    assert!(log.contains(&format!("clients connect to port {}", node.port)), "{log}");
}

#[test]
fn an_ordinary_restart_raises_no_alarm() {
    let mut cluster = Cluster::new(1, &[]);
    assert!(cluster.client().line("ACL SETUSER worker on >secret").is_ok());
    let node = &mut cluster.nodes[0];
    assert_eq!(node.stop(), Some(0));
    node.start();
    // A member that has greeted, and has given up while this one was starting.
    let mut member = TcpStream::connect(("127.0.0.1", node.raft_port)).unwrap();
    member.write_all(&[&b"HFR\x02"[..], &[0; 63]].concat()).unwrap();
    member.shutdown(Shutdown::Write).unwrap();
    assert!(member.read_to_end(&mut Vec::new()).unwrap() > 0);
    node.wait_logged("the user 'worker'");
    assert_eq!(node.stop(), Some(0));
    let log = node.log();
    assert_eq!(["raft-secret", "DELUSER"].map(|alarm| log.contains(alarm)), [false; 2], "{log}");
}

#[test]
fn a_kernel_without_figures_of_tcp_is_reported_and_the_member_serves() {
    const WARNING: &str = "does not tell what TCP has delivered";
    let dir = tempfile::tempdir().unwrap();
    let environment = match no_tcp_info::environment(dir.path()) {
        Ok(environment) => environment,
        Err(why) => return skip::unsupported(&format!("a kernel without TCP_INFO: {why}")),
    };
    no_tcp_info::impose(dir.path());
    let cluster = Cluster::form([Node::within(&environment, &[]), Node::new(&[])].into_iter());
    assert!(cluster.nodes.iter().all(|node| node.client().line("SET k v").is_ok()));
    cluster.nodes[0].wait_logged(WARNING);
    assert!(!cluster.nodes[1].log().contains(WARNING));
}
