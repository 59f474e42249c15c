//! A subscriber on another node gets messages in order and without a gap, or is disconnected.
#![allow(clippy::unwrap_used)]

use std::time::{Duration, Instant};

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::followers::followers;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

const BY_SCRIPT: &str = "return redis.call('publish', 'news', ARGV[1])";

fn subscribe(node: &Node) -> Client {
    let mut client = node.client();
    assert_eq!(client.line("SUBSCRIBE news").texts()[0], "subscribe");
    client
}

/// Reads the messages 0, 1, 2 and so on, until there are `count` or the server closes the
/// connection. Returns whether it has.
#[track_caller]
fn gets_all_or_is_closed(subscriber: &mut Client, count: usize) -> bool {
    for number in 0..count {
        match subscriber.receive(TIME_LIMIT) {
            Received::Reply(message) => assert_eq!(message.texts()[2], number.to_string()),
            Received::Closed => return true,
            Received::Nothing => {
                panic!("message {number} of {count} is missing, and nothing says so")
            }
        }
    }
    false
}

/// Publishes further numbers for a time.
fn publish_for(time: Duration, count: &mut usize, mut publish: impl FnMut(&str) -> bool) {
    let began = Instant::now();
    while began.elapsed() < time {
        assert!(publish(&count.to_string()));
        *count += 1;
    }
}

#[test]
fn the_answer_to_a_message_behind_a_read_reaches_a_read_from_the_end_of_a_stream() {
    let mut cluster = Cluster::new(3, &[]);
    let followers = followers(&mut cluster);
    let (mut requests, mut worker) = (subscribe(&cluster.nodes[followers[0]]), cluster.client());
    // The asker's node waits for this one, so the answer is there before that node looks at the next command.
    cluster.nodes[followers[1]].signal("STOP");
    let mut asker = cluster.client();
    let commands = b"GET key\r\nPUBLISH news 0\r\nXREAD BLOCK 0 STREAMS answers $\r\n";
    asker.send_raw(commands).unwrap();
    assert!(!gets_all_or_is_closed(&mut requests, 1));
    worker.line("XADD answers 1-1 field value");
    assert!(asker.read().is_nil());
    assert_eq!(asker.read().int(), 1);
    assert_eq!(asker.read().elements()[0].elements()[0].text(), "answers");
}

#[test]
fn messages_keep_their_order_while_the_subscribers_node_is_slow() {
    let cluster = Cluster::new(3, &[]);
    let (mut publisher, mut subscriber) = (cluster.nodes[0].client(), subscribe(&cluster.nodes[2]));
    let mut publish = |text: &str| !publisher.cmd(&["PUBLISH", "news", text]).is_any_error();
    let mut count = 0;
    for paused_ms in [700, 1300] {
        cluster.nodes[2].signal("STOP");
        publish_for(Duration::from_millis(paused_ms), &mut count, &mut publish);
        cluster.nodes[2].signal("CONT");
        publish_for(Duration::from_millis(200), &mut count, &mut publish);
    }
    gets_all_or_is_closed(&mut subscriber, count);
    let mut again = subscribe(&cluster.nodes[2]);
    wait_until("a new subscriber is counted", || publisher.line("PUBLISH news 0").int() > 0);
    assert!(!gets_all_or_is_closed(&mut again, 1));
}

#[test]
fn a_subscriber_is_disconnected_if_the_publishers_node_dies_while_its_own_is_paused() {
    let mut cluster = Cluster::new(3, &[]);
    let (mut publisher, mut subscriber) = (cluster.nodes[1].client(), subscribe(&cluster.nodes[0]));
    cluster.nodes[0].signal("STOP");
    for number in 0..3 {
        assert_eq!(publisher.line(&format!("PUBLISH news {number}")).int(), 0);
    }
    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    cluster.nodes[0].signal("CONT");
    assert!(gets_all_or_is_closed(&mut subscriber, 3));
}

#[test]
fn a_subscriber_is_disconnected_if_a_snapshot_replaces_the_entry_of_a_message() {
    let mut cluster = Cluster::new(3, &["--raft-snapshot-log-size", "1mb"]);
    let leader = cluster.leader();
    let (mut client, mut subscriber) =
        (cluster.nodes[leader].client(), subscribe(&cluster.nodes[(leader + 1) % 3]));
    cluster.nodes[(leader + 1) % 3].signal("STOP");
    // More entries than the leader keeps behind a snapshot, and than sockets hold.
    let (padding, mut count) = ("x".repeat(2000), 0);
    while cluster.nodes[leader].number("raft_snapshot_index") <= 4_000 {
        for _ in 0..250 {
            let reply = client.cmd(&["EVAL", BY_SCRIPT, "0", &count.to_string(), &padding]);
            assert!(!reply.is_any_error(), "{reply:?}");
            count += 1;
        }
    }
    cluster.nodes[(leader + 1) % 3].signal("CONT");
    gets_all_or_is_closed(&mut subscriber, count);
}

#[test]
fn a_node_without_a_replica_gets_a_groups_messages_or_disconnects_its_subscribers() {
    let args = ["--raft-replicas", "1"];
    let mut cluster = Cluster::with_groups(&vec![Place::default(); 3], 2, &args);
    // The key `a` is in the second group.
    let holder = cluster.groups()[1].leader;
    let (inside, outside): (Vec<&Node>, _) = cluster.nodes.iter().partition(|of| of.id() == holder);
    let paused = outside.last().unwrap();
    let (mut client, mut subscriber) = (inside[0].client(), subscribe(paused));
    let mut publish = |text: &str| !client.cmd(&["EVAL", BY_SCRIPT, "1", "a", text]).is_any_error();
    let mut count = 0;
    paused.signal("STOP");
    publish_for(Duration::from_secs(5), &mut count, &mut publish);
    paused.signal("CONT");
    publish_for(Duration::from_millis(200), &mut count, &mut publish);
    gets_all_or_is_closed(&mut subscriber, count);
}
