//! A node may have subscribers before the members of its cluster know of it.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::wait::TIME_LIMIT;

fn subscriber_at(node: &Node) -> Client {
    let mut subscriber = node.client();
    assert_eq!(subscriber.line("SUBSCRIBE news").elements()[2].int(), 1);
    subscriber
}

#[test]
fn a_subscriber_that_has_missed_a_message_before_its_node_joined_is_disconnected() {
    let mut cluster = Cluster::new(2, &[]);
    let mut publisher = cluster.client();
    for publishes_again in [false, true] {
        let node = Node::new(&[]);
        let mut subscriber = subscriber_at(&node);
        assert_eq!(publisher.line("PUBLISH news missed").int(), 0);
        assert!(cluster.join(&node).text().starts_with("OK"));
        if publishes_again {
            publisher.line("PUBLISH news later");
        }
        assert_eq!(subscriber.receive(TIME_LIMIT), Received::Closed);
        cluster.nodes.push(node);
    }
}

#[test]
fn a_subscriber_that_has_missed_nothing_stays() {
    let mut cluster = Cluster::new(2, &[]);
    let mut publisher = cluster.client();
    assert_eq!(publisher.line("PUBLISH news old").int(), 0);
    // The new node learns the age of that message, which the time in transit makes look smaller.
    std::thread::sleep(Duration::from_secs(1));
    let node = Node::new(&[]);
    let mut subscriber = subscriber_at(&node);
    assert!(cluster.join(&node).text().starts_with("OK"));
    assert_eq!(publisher.line("PUBLISH news new").int(), 1);
    assert_eq!(subscriber.read().elements()[2].text(), "new");
}
