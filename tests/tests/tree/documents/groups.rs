//! Runs the procedures for several Raft groups while clients run transactions across groups. Before a
//! procedure that answers a fault, the test causes that fault.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Instant;

use holdfast_tests::appends::{Appends, assert_whole};
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::wait::wait_until;

use super::blocks;
use super::hosts::Hosts;

/// Enough keys that each group has some.
const KEYS: usize = 200;
/// The cluster that is split has the data of the last release.
const UPGRADE: &str = "for host in a b c; do
    ssh $host apt-get install ./holdfast.deb
    until redis-cli -h $host INFO raft | grep -q raft_caught_up:yes; do sleep 1; done
done";

/// Runs all procedures of the page, on hosts that belong to no cluster yet.
pub(super) fn run(page: &str, hosts: &mut Hosts) {
    let mut procedures: BTreeMap<&str, &str> =
        page.split("\n### ").skip(1).map(|procedure| procedure.split_once('\n').unwrap()).collect();
    let mut follow = |hosts: &mut Hosts, title: &str| {
        let text = procedures.remove(title).unwrap_or_else(|| panic!("no procedure '{title}'"));
        let began = Instant::now();
        blocks(text).iter().for_each(|block| hosts.run_well(block));
        println!("{title}: {:?}", began.elapsed());
    };
    found_with_the_last_release(hosts);
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key{number}")).collect();
    assert!(hosts.cluster.nodes[0].operate(&format!("MSET {} v", keys.join(" v "))).is_ok());
    let addrs: Vec<_> = hosts.cluster.nodes.iter().map(Node::addr).collect();
    let appends = Appends::begin(&addrs, 2);
    appends.goes_on();

    hosts.run_well(UPGRADE);
    follow(hosts, "From one group to several");
    appends.goes_on();
    follow(hosts, "Colocate an application");
    follow(hosts, "Merge groups");
    appends.goes_on();
    follow(hosts, "Add nodes");
    assert_spread(&mut hosts.cluster, 6);
    appends.goes_on();
    follow(hosts, "Back up all groups");
    take_a_majority(&mut hosts.cluster, &keys);
    follow(hosts, "A group without a majority");
    hosts.cluster.groups();
    appends.goes_on();
    follow(hosts, "Drain and remove a node");
    assert_replicas(&mut hosts.cluster, 5);
    hosts.cluster.nodes[4].kill();
    follow(hosts, "A node that is lost for good");
    assert_replicas(&mut hosts.cluster, 4);
    appends.goes_on();
    println!("{:?}", appends.end(addrs[3]));
    hosts.cluster.assert_groups_alike();

    hosts.cluster.nodes[2..4].iter_mut().for_each(|node| node.kill());
    follow(hosts, "Restore all groups");
    assert_replicas(&mut hosts.cluster, 3);
    assert_whole(addrs[1]);
    let found = hosts.cluster.nodes[1].operate(&format!("EXISTS {}", keys.join(" ")));
    assert_eq!(found.int(), KEYS as i64);
    assert!(procedures.values().all(|text| blocks(text).is_empty()), "a procedure has not run");
}

/// Without an earlier release, this one stands in for it.
fn found_with_the_last_release(hosts: &mut Hosts) {
    if let Some(previous) = std::env::var_os("HOLDFAST_PREVIOUS_SERVER_BIN") {
        for node in &mut hosts.cluster.nodes[..3] {
            node.kill();
            node.use_program(Some(PathBuf::from(&previous)));
            node.start();
        }
    }
    hosts.run_well("redis-cli -h a RAFT.CLUSTER INIT");
    hosts.run_well("for host in b c; do redis-cli -h $host RAFT.CLUSTER JOIN a:6379; done");
}

#[track_caller]
fn assert_replicas(cluster: &mut Cluster, nodes: usize) {
    let groups = cluster.groups();
    assert_eq!((groups.len(), groups[0].voters.len()), (8, nodes), "{groups:?}");
    for group in &groups[1..] {
        assert_eq!(group.voters.len(), 3, "{groups:?}");
        assert!(group.voters.iter().all(|id| groups[0].voters.contains(id)), "{groups:?}");
    }
}

fn assert_spread(cluster: &mut Cluster, nodes: usize) {
    assert_replicas(cluster, nodes);
    assert!(cluster.groups().iter().map(|group| group.leader).collect::<BTreeSet<_>>().len() >= 3);
    wait_until("old replicas are gone", || {
        cluster.nodes.iter().all(|node| (4..=5).contains(&node.number("raft_groups_held")))
    });
}

/// Kills two voters of a group, and checks that each group serves if it still has a majority.
fn take_a_majority(cluster: &mut Cluster, keys: &[String]) {
    let groups = cluster.groups();
    // The first node has the least id, and stays.
    let lost = &groups[1].voters[1..];
    cluster.nodes.iter_mut().filter(|node| lost.contains(&node.id())).for_each(|node| node.kill());
    let node = &cluster.nodes[0];
    let write = |(first, last): (i64, i64)| {
        let slot = |key: &String| i64::from(redis_protocol::redis_keyslot(key.as_bytes()));
        let key = keys.iter().find(|key| (first..=last).contains(&slot(key))).unwrap();
        node.operate(&format!("SET {key} v"))
    };
    wait_until("the group refuses writes", || write(groups[1].slots).is_error("CLOSED"));
    for group in &groups {
        if group.id == 0 || !lost.iter().all(|id| group.voters.contains(id)) {
            wait_until("the other groups serve", || write(group.slots).is_ok());
        }
    }
}
