//! A publisher that reconnects to another node must not overtake the messages that it has left behind.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use holdfast_tests::client::Received;
use holdfast_tests::cluster::Place;
use holdfast_tests::followers::followers;
use holdfast_tests::rig::Rig;
use holdfast_tests::wait::TIME_LIMIT;

/// The publisher sends these commands at the subscriber's node, which lacks its last message.
fn assert_disconnects(commands: &str) {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    let late = followers(&mut rig.cluster)[0];
    let mut publisher = rig.cluster.client();
    let mut subscriber = rig.cluster.nodes[late].client();
    subscriber.line("SUBSCRIBE news");
    assert_eq!(publisher.line("PUBLISH news 1").int(), 1);
    assert_eq!(subscriber.read().elements()[2].text(), "1");
    // The node can still call the others, but gets none of their requests.
    let host = rig.net().unwrap().addr(late).to_string();
    let port = rig.cluster.nodes[late].raft_port.to_string();
    for other in [(late + 1) % 3, (late + 2) % 3] {
        let space = rig.net().unwrap().space(other);
        let rule = ["-n", &space, "rule", "add", "to", &host, "dport", &port, "blackhole"];
        assert!(Command::new("ip").args(rule).status().unwrap().success());
    }
    assert_eq!(publisher.line("PUBLISH news 2").int(), 0);
    let mut moved = rig.cluster.nodes[late].client();
    moved.send_raw(commands.as_bytes()).unwrap();
    assert_eq!(subscriber.receive(TIME_LIMIT), Received::Closed);
}

#[test]
fn a_subscriber_at_its_new_node_is_disconnected_before_it_sees_a_gap() {
    assert_disconnects("PUBLISH news 3\r\n");
}

#[test]
fn a_message_behind_a_read_leaves_no_gap_either() {
    assert_disconnects("GET key\r\nPUBLISH news 3\r\n");
}
