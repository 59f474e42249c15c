//! Clusters with `raft-peers`, to which no test gives a command that founds, joins or repairs.
#![allow(clippy::unwrap_used)]

mod deleted_files;
mod forming;
mod healing;
mod mistakes;
mod old_files;

use std::collections::BTreeSet;
use std::io::Write;

use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::wait::{TIME_LIMIT, is_true_within, wait_until};

/// Nodes that do not run yet, and the list of their addresses.
fn planned(count: usize, args: &[&str]) -> (Cluster, String) {
    let mut nodes: Vec<_> =
        (0..count).map(|_| Node::unstarted(&Place::default(), &Vec::new())).collect();
    let peers = nodes.iter().map(|node| node.addr().to_string()).collect::<Vec<_>>().join(" ");
    nodes.iter_mut().for_each(|node| node.set_args(&[&["--raft-peers", &peers], args].concat()));
    (Cluster { nodes }, peers)
}

fn formed(count: usize, args: &[&str]) -> (Cluster, String) {
    let (mut cluster, peers) = planned(count, args);
    cluster.nodes.iter_mut().for_each(Node::start);
    wait_until_whole(&mut cluster);
    (cluster, peers)
}

/// The answer of an admin port to `/health/ready`, with its head.
pub(crate) fn readiness(port: u16) -> String {
    page(port, "/health/ready")
}

/// The answer of an admin port, with its head.
pub(crate) fn page(port: u16, route: &str) -> String {
    let mut http = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
    http.write_all(format!("GET {route} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes()).unwrap();
    std::io::read_to_string(http).unwrap()
}

/// A part of RAFT.AUTOPILOT STATUS: 3 for what it waits for, 5 for what it has done.
fn status(node: &Node, part: usize) -> String {
    node.client().line("RAFT.AUTOPILOT STATUS").elements()[part].texts().join("\n")
}

#[track_caller]
fn assert_waits_for(node: &Node, text: &str) {
    assert!(is_true_within(TIME_LIMIT, || status(node, 3).contains(text)), "{}", status(node, 3));
}

/// Waits until the running nodes have caught up, and are all the voters that each group should have.
#[track_caller]
fn wait_until_whole(cluster: &mut Cluster) {
    let nodes = cluster.alive();
    wait_until("the cluster is whole", || {
        let ids: BTreeSet<_> =
            nodes.iter().map(|node| node.number("raft_node_id") as i64).collect();
        let wanted = |group| if group == 0 && nodes.len() >= 5 { 5 } else { 3 };
        nodes.iter().all(|node| {
            ["raft_caught_up", "raft_quorum"]
                .iter()
                .all(|field| node.info(field).as_deref() == Some("yes"))
                && node.groups().iter().all(|of| {
                    of.voters.len() == wanted(of.id) && of.voters.iter().all(|id| ids.contains(id))
                })
        })
    });
}
