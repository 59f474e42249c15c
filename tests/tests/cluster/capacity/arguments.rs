//! A command with over a million arguments, such as a DEL of all that KEYS has returned.
#![allow(clippy::unwrap_used)]

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::wait::wait_until;

const KEYS: usize = 1_100_000;

/// Deletes many keys, of which the first and the last exist, and keeps another.
fn delete_many(node: &Node) {
    let mut client = node.client();
    assert!(client.line(&format!("MSET 1 first {KEYS} last kept value")).is_ok());
    let mut command = vec!["DEL".to_owned()];
    command.extend((1..=KEYS).map(|key| key.to_string()));
    assert_eq!(client.cmd(&command).int(), 2);
}

#[test]
fn one_server_runs_it_and_replays_it_from_the_journal() {
    let mut node = Node::new(&["--raft", "no", "--appendonly", "yes", "--appendfsync", "always"]);
    delete_many(&node);
    node.kill();
    node.start();
    wait_until("it has loaded", || node.client().info("persistence", "loading") == "0");
    assert_eq!(node.client().line("DBSIZE").int(), 1);
}

#[test]
fn a_follower_forwards_it_and_replays_it_from_the_log() {
    let mut cluster = Cluster::new(3, &[]);
    let follower = (cluster.leader() + 1) % 3;
    delete_many(&cluster.nodes[follower]);
    cluster.nodes[follower].kill();
    cluster.nodes[follower].start();
    cluster.assert_alike();
    assert_eq!(cluster.client().line("DBSIZE").int(), 1);
}
