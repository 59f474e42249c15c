//! Reads, with and without a lease. The simulation counts their round trips.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::Received;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

#[test]
fn a_leader_that_was_paused_through_an_election_tells_no_old_value() {
    let mut cluster = Cluster::new(3, &[]);
    for (setting, value) in [("no", "first"), ("yes", "second")] {
        for node in &cluster.nodes {
            assert!(node.client().cmd(&["CONFIG", "SET", "raft-lease-reads", setting]).is_ok());
        }
        let at = cluster.leader();
        let (leader, follower) = (&cluster.nodes[at], &cluster.nodes[(at + 1) % 3]);
        let mut clients = [leader.client(), leader.client()];
        wait_until("a write", || clients[0].succeeds("SET k old"));
        assert_eq!(follower.client().line("GET k").text(), "old");
        wait_until("the lease follows the setting", || {
            cluster.nodes.iter().any(|node| node.info("raft_read_lease").as_deref() == Some("yes"))
                == (setting == "yes")
        });
        assert_eq!(clients[1].line("GET k").text(), "old");

        leader.signal("STOP");
        wait_until("a write without it", || follower.client().succeeds(&format!("SET k {value}")));
        clients[0].send(&["GET", "k"]).unwrap();
        clients[1].send(&["SET", "k", "never", "NX", "GET"]).unwrap();
        leader.signal("CONT");
        for client in &mut clients {
            match client.receive(TIME_LIMIT) {
                Received::Reply(reply) => assert_eq!(reply.text(), value),
                other => assert_eq!(other, Received::Closed),
            }
        }
    }
}
