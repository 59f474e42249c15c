//! Copies of the members' disks that start beside the members, with the same secret.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::process::Command;

use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::program::{run, succeeded};
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

/// A node that does not run yet, with other ports and a copy of the member's directory.
fn copy_of(member: &Node) -> Node {
    let copy = Node::unstarted(&Place::default(), &Vec::new());
    member.signal("STOP");
    let copied =
        Command::new("cp").arg("-a").arg(member.dir().join("raft")).arg(copy.dir()).output();
    member.signal("CONT");
    succeeded(&copied.unwrap());
    copy
}

fn set(node: &Node, value: &str) {
    wait_until("the node serves", || node.client().succeeds(&format!("SET job {value}")));
}

fn assert_has(node: &Node, value: &str) {
    wait_until(value, || node.client().line("GET job").text() == value);
}

fn assert_refuses_to_run(copy: &mut Node) {
    copy.spawn();
    assert_eq!(copy.wait_exit(TIME_LIMIT), Some(1));
    let log = copy.log();
    assert!(log.contains("is a copy of node") && log.contains("--force-new-cluster"), "{log}");
}

fn assert_all_are_in_place(cluster: &mut Cluster) {
    let leader = cluster.leader();
    let status = cluster.nodes[leader].client().line("INFO raft").text();
    for node in &cluster.nodes {
        assert!(status.contains(&format!("raft_addr=127.0.0.1:{},", node.raft_port)), "{status}");
    }
}

#[test]
fn a_copy_of_a_member_that_answers_never_acts_in_its_name() {
    let mut cluster = Cluster::new(3, &[]);
    set(&cluster.nodes[0], "production");
    let mut copies: Vec<_> = cluster.nodes.iter().map(copy_of).collect();
    for (copy, member) in copies.iter_mut().zip(&cluster.nodes) {
        assert_refuses_to_run(copy);
        member.wait_logged(&format!("127.0.0.1:{} was started with a copy", copy.port));
    }
    assert_all_are_in_place(&mut cluster);

    // A service manager starts the copy again and again, also while the member restarts.
    cluster.nodes[1].kill();
    assert_refuses_to_run(&mut copies[1]);
    cluster.nodes[1].start();
    assert_has(&cluster.nodes[1], "production");
    assert!(!cluster.nodes[1].log().contains("with a copy"));

    // The log names this step for a copy that is meant to replace its member.
    cluster.nodes[2].kill();
    fs::remove_file(copies[2].dir().join("raft/copy")).unwrap();
    cluster.nodes[2] = copies.remove(2);
    cluster.nodes[2].start();
    cluster.nodes[2].wait_logged("all members know this node's new address");
    assert_has(&cluster.nodes[2], "production");
    assert_all_are_in_place(&mut cluster);
}

/// Without `raft-announce`, such a cluster names the original's address as that of its leader.
#[test]
fn a_node_that_joins_the_cluster_of_a_copy_does_not_end_up_in_the_original() {
    let cluster = Cluster::new(1, &[]);
    let member = &cluster.nodes[0];
    set(member, "production");
    let mut copy = copy_of(member);
    succeeded(&run(&["--dir", copy.dir().to_str().unwrap(), "--force-new-cluster", "yes"]));
    copy.start();
    copy.wait_logged("all members know this node's new address");
    set(&copy, "staging");
    let update = format!("RAFT.NODE UPDATE 1 {} 127.0.0.1:{}", member.addr(), member.raft_port);
    assert!(copy.client().line(&update).is_ok());

    let reply = Node::new(&[]).client().line(&format!("RAFT.CLUSTER JOIN {}", copy.addr()));
    assert!(reply.text().contains("belongs to another cluster"), "{reply:?}");
    assert_eq!(member.client().info("raft", "raft_members"), "1");
    assert_has(member, "production");
}
