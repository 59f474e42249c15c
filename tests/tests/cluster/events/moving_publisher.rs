//! A publisher that reconnects to another node must not overtake the messages that it has left behind.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Place};
use holdfast_tests::followers::followers;
use holdfast_tests::rig::Rig;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

/// Lets a node miss the publisher's second message. Returns a subscriber there that has the first.
fn miss_a_message(rig: &mut Rig, late: usize) -> Client {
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
    subscriber
}

/// The publisher sends these commands at the subscriber's node, which lacks its last message.
fn assert_disconnects(commands: &str) {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    let late = followers(&mut rig.cluster)[0];
    let mut subscriber = miss_a_message(&mut rig, late);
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

#[test]
fn a_client_that_subscribes_only_after_a_missed_message_stays_however_old_its_connection_is() {
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    let late = followers(&mut rig.cluster)[0];
    let mut pool: Vec<_> = (0..10).map(|_| rig.cluster.nodes[late].client()).collect();
    pool.iter_mut().for_each(|client| assert!(client.succeeds("PING")));
    miss_a_message(&mut rig, late);
    // The message counts as missed when its sender gives up, which can be after a subscription.
    assert!(pool.iter_mut().any(|client| {
        client.succeeds("SUBSCRIBE news")
            && rig.cluster.nodes[late].client().succeeds("PUBLISH news 3")
            && matches!(client.receive(TIME_LIMIT), Received::Reply(_))
    }));
}

#[test]
fn a_message_that_has_arrived_late_is_no_gap() {
    let mut cluster = Cluster::new(3, &[]);
    let [late, witness] = followers(&mut cluster)[..] else { panic!("two followers") };
    let mut publisher = cluster.client();
    let mut subscriber = cluster.nodes[late].client();
    subscriber.line("SUBSCRIBE news");
    assert_eq!(publisher.line("PUBLISH news 1").int(), 1);
    cluster.nodes[late].signal("STOP");
    assert_eq!(publisher.line("PUBLISH news 2").int(), 0);
    cluster.nodes[late].signal("CONT");
    // Its publisher waits for the node again once the backlog has arrived.
    wait_until("the node has all messages", || publisher.line("PUBLISH news 3").int() == 1);
    // The witness would learn that by itself within a quarter of a second. On a slow machine the test only gets weaker.
    assert!(cluster.nodes[witness].client().succeeds("PUBLISH news last"));
    while subscriber.read().texts()[2] != "last" {}
}
