//! A member's worker polls between the writes of a lone client, and only then.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::{Kind, is_available};
use holdfast_tests::skip_loudly;
use holdfast_tests::wait::wait_until;

/// `raft-poll-time`, long enough for the writes of a debug build on a busy machine.
const POLL_TIME: Duration = Duration::from_millis(100);

fn polled(node: &Node) -> u64 {
    node.info("raft_polled_usec").unwrap().parse().unwrap()
}

/// Sends a hundred pipelines of `len` writes, one after the other. Returns whether `node` polled.
fn polls(leader: &Node, len: usize, node: &Node) -> bool {
    let (mut client, before) = (leader.client(), polled(node));
    for _ in 0..100 {
        client.send_raw("INCR n\r\n".repeat(len).as_bytes()).unwrap();
        (0..len).for_each(|_| assert!(client.read().int() > 0));
    }
    polled(node) > before
}

#[test]
fn it_lasts_as_long_as_a_series_of_small_entries() {
    if !is_available(Kind::Ours) {
        return;
    }
    if std::thread::available_parallelism().unwrap().get() < 2 {
        return skip_loudly("polling: it needs two processors");
    }
    let mut cluster = Cluster::new(2, &["--raft-poll-time", &POLL_TIME.as_micros().to_string()]);
    let at = cluster.leader();
    let (leader, follower) = (&cluster.nodes[at], &cluster.nodes[1 - at]);
    assert!(!polls(leader, 8, leader));
    wait_until("the follower polls", || polls(leader, 1, follower));
    wait_until("the leader polls", || polls(leader, 1, leader));
    wait_until("polling ends with the writes", || {
        let before = polled(leader);
        // Longer than a rest after a stall.
        std::thread::sleep(Duration::from_secs(1) + POLL_TIME);
        polled(leader) == before
    });
    assert!(leader.client().line("CONFIG SET raft-poll-time 0").is_ok());
    assert!(!polls(leader, 1, leader));
}
