//! Clients of Redis Sentinel find the leader of a cluster, and hear when it changes.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::Received;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::{Kind, is_available};
use holdfast_tests::wait::wait_until;

#[test]
fn every_node_names_the_leader_and_announces_the_next_one() {
    if !is_available(Kind::Ours) {
        return;
    }
    // Nodes look for the leader four times a second, and must have seen the first one.
    let mut cluster = Cluster::new(3, &["--sentinel", "yes", "--raft-election-timeout", "600"]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let old = cluster.nodes[leader].addr().port().to_string();
    let mut client = cluster.nodes[follower].client();
    let mut port = || client.line("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").texts()[1].clone();
    assert_eq!(port(), old);
    let mut subscriber = cluster.nodes[follower].client();
    subscriber.line("SUBSCRIBE +switch-master");
    cluster.nodes[leader].kill();
    wait_until("another leader is named", || port() != old);
    let new = port();
    let Received::Reply(message) = subscriber.receive(Duration::from_secs(10)) else {
        panic!("no message");
    };
    assert_eq!(message.texts()[2], format!("mymaster 127.0.0.1 {old} 127.0.0.1 {new}"));
    for (line, count) in [("REPLICAS", 2), ("SENTINELS", 2)] {
        let told = client.line(&format!("SENTINEL {line} mymaster"));
        assert_eq!(told.elements().len(), count, "{line}: {told:?}");
    }
    wait_until("the dead node is not counted", || {
        client.line("SENTINEL CKQUORUM mymaster").text().starts_with("OK 2 usable Sentinels")
    });
}
