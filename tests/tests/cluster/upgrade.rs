//! Members of the last release and of this one work together while a cluster is upgraded.
//!
//! `scripts/previous-release` builds the server of the last release. Without one, this release stands
//! in for it, and only the procedure is tested.
#![allow(clippy::unwrap_used)]

use std::path::PathBuf;

use holdfast_tests::appends::Appends;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::load::Load;
use holdfast_tests::server::{Kind, is_available};
use holdfast_tests::skip_loudly;
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

/// A long timeout, so that no leader loses its leadership on a busy machine.
const ARGS: &[&str] = &["--raft-election-timeout", "1000"];

fn places(program: Option<PathBuf>) -> Vec<Place> {
    vec![Place { program, ..Place::default() }; 3]
}

fn previous_release() -> Option<PathBuf> {
    let previous = std::env::var_os("HOLDFAST_PREVIOUS_SERVER_BIN").map(PathBuf::from);
    if previous.is_none() {
        skip_loudly("a cluster of two releases: HOLDFAST_PREVIOUS_SERVER_BIN is not set");
    }
    previous
}

/// Every member takes writes, and each of these reaches the others. Setting a value twice is
/// harmless, so a write is repeated if a change of leader gets in its way.
fn write_everywhere(cluster: &Cluster, value: &mut i64) {
    for writer in &cluster.nodes {
        *value += 1;
        let script = format!("EVAL return(redis.call('set',KEYS[1],ARGV[1])) 1 n {value}");
        wait_until("the member takes a write", || writer.operate(&script).is_ok());
        for reader in &cluster.nodes {
            let mut read = Reply::Nil;
            wait_until("the member serves a read", || {
                read = reader.operate("GET n");
                !read.is_any_error()
            });
            assert_eq!(read.int(), *value);
        }
    }
}

fn upgrade(node: &mut Node) {
    assert_eq!(node.stop(), Some(0), "{}", node.log());
    node.use_program(None);
    node.start();
    wait_until("the member has caught up", || {
        node.info("raft_caught_up").as_deref() == Some("yes")
    });
}

fn make_leader(cluster: &mut Cluster, wanted: usize) {
    let transfer = format!("RAFT.TRANSFER_LEADER {}", cluster.nodes[wanted].id());
    wait_until("leadership is transferred", || {
        let leader = cluster.leader();
        leader == wanted || {
            let _ = cluster.nodes[leader].operate(&transfer);
            false
        }
    });
}

#[test]
fn members_are_upgraded_one_by_one_under_writes() {
    if !is_available(Kind::Ours) {
        return;
    }
    let mut cluster = Cluster::at(&places(previous_release()), ARGS);
    let token = cluster.client().line("LOCK.ACQUIRE lock owner 1000000").elements()[0].int();
    let load = Load::begin(cluster.nodes.iter().map(Node::addr).collect(), None);
    let mut value = 0;
    for upgraded in 0..cluster.nodes.len() {
        upgrade(&mut cluster.nodes[upgraded]);
        // The new release leads the old one, and then follows it.
        for leader in [upgraded, cluster.nodes.len() - 1] {
            make_leader(&mut cluster, leader);
            write_everywhere(&cluster, &mut value);
            assert_eq!(cluster.client().line("LOCK.RENEW lock owner 1000000").int(), token);
        }
    }
    load.end(cluster.nodes[0].addr());
    // Every member shows the release of each.
    let version = format!("version={}", env!("CARGO_PKG_VERSION"));
    for node in &cluster.nodes {
        for id in 1..=3 {
            wait_until("the releases are known", || {
                let member = node.info(&format!("raft_member{id}")).unwrap_or_default();
                member.contains(&version) && member.contains(",lag=0,")
            });
        }
    }
    cluster.assert_alike();
}

#[test]
fn members_of_eight_groups_are_upgraded_under_transactions() {
    if !is_available(Kind::Ours) {
        return;
    }
    let mut cluster = Cluster::with_groups(&places(previous_release()), 8, ARGS);
    cluster.groups();
    let addrs: Vec<_> = cluster.nodes.iter().map(Node::addr).collect();
    let appends = Appends::begin(&addrs, 3);
    let mut value = 0;
    for upgraded in 0..cluster.nodes.len() {
        upgrade(&mut cluster.nodes[upgraded]);
        // Both releases then lead groups, and take part in each other's transactions.
        cluster.rebalance();
        write_everywhere(&cluster, &mut value);
        appends.goes_on();
    }
    println!("{:?}", appends.end(addrs[0]));
    cluster.assert_groups_alike();
}
