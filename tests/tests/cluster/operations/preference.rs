//! `raft-preferred-zone` as an operator uses it. The simulation has the nodes that fail.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::wait::{wait_until, wait_until_within};

use super::upgrade::make_leader;

fn state(node: &Node) -> String {
    let status = node.client().line("RAFT.STATUS");
    let pair = status.elements().chunks(2).find(|pair| pair[0].text() == "preferred_zone_state");
    pair.unwrap()[1].text()
}

fn wait_for_state(cluster: &Cluster, wanted: &str) {
    wait_until(wanted, || cluster.nodes.iter().all(|node| state(node).contains(wanted)));
}

fn prefer(node: &Node, zone: &str) {
    assert!(node.client().cmd(&["CONFIG", "SET", "raft-preferred-zone", zone]).is_ok());
}

#[test]
fn the_leader_moves_to_the_preferred_zone_unless_an_operator_has_moved_it_away() {
    let zones = ["a", "b", "c"].into_iter();
    let mut cluster = Cluster::form(zones.map(|zone| Node::new(&["--availability-zone", zone])));
    wait_for_state(&cluster, "off");
    prefer(&cluster.nodes[1], "mars");
    wait_for_state(&cluster, "no voter has this availability-zone");
    cluster.nodes[0].wait_logged("raft-preferred-zone is \"mars\", but no voter");

    make_leader(&mut cluster, 0);
    prefer(&cluster.nodes[1], "c");
    // On a busy machine a slow disk can begin the 30 s anew.
    wait_until_within(Duration::from_secs(120), "zone c leads", || {
        std::thread::sleep(Duration::from_millis(200));
        state(&cluster.nodes[0]) == "met"
    });
    assert_eq!(cluster.leader(), 2);

    make_leader(&mut cluster, 1);
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    wait_for_state(&cluster, "an operator's transfer holds for another 5");
    prefer(&cluster.nodes[0], "c");
    wait_for_state(&cluster, "node 3 must stay healthy");
    prefer(&cluster.nodes[0], "");
    wait_for_state(&cluster, "off");
}

#[test]
fn several_groups_ignore_it_with_a_warning() {
    let node = Node::new(&["--availability-zone", "a", "--raft-preferred-zone", "a"]);
    assert!(node.client().line("RAFT.CLUSTER INIT GROUPS 2").text().starts_with("OK"));
    node.wait_logged("but it is ignored with several Raft groups");
    assert_eq!(state(&node), "it is ignored with several Raft groups");
}
