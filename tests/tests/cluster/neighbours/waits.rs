//! While no follower can sync, what changes nothing is answered unless it looks at an uncommitted change.

use std::time::Duration;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Place};
use holdfast_tests::followers::followers;
use holdfast_tests::slow_disk;
use holdfast_tests::wait::wait_until;

use super::{many_keys, run, send};

/// Ways to look at the keys `#:lock`, which exists, and `#:gone`, which does not. Only the last reply shows them.
const LOOKS: [&str; 10] = [
    "GET #:lock",
    "MGET absent #:gone",
    "SET #:lock other NX PX 9000",
    "DEL #:gone",
    "LPOP #:lock",
    "MULTI; GET absent; EXISTS #:gone; EXEC",
    "EVAL return(redis.call('get',ARGV[1])) 0 #:lock",
    "EVAL_RO return(redis.call('get',ARGV[1])) 0 #:gone",
    "LOCK.RELEASE #:gone owner",
    "WATCH #:gone",
];

/// Whether a follower sends this to the leader. It answers the others from data that is all committed.
fn is_forwarded(look: &str) -> bool {
    !["GET", "MGET", "EVAL_RO", "WATCH"].iter().any(|read| look.starts_with(read))
}

fn look_while_syncs_are_held(lease_reads: &str) {
    let place = Place { slow_disk: true, ..Place::default() };
    if !place.is_possible() {
        return;
    }
    let mut cluster = Cluster::at(&vec![place; 3], &["--raft-lease-reads", lease_reads]);
    let leader = cluster.leader();
    let others = followers(&mut cluster);
    let client = &mut cluster.client();
    run(client, "MSET calm:lock owner busy:gone 1");
    let expected = LOOKS.map(|look| run(client, &look.replace('#', "calm")));
    cluster.catch_up();
    let [leader, follower] = [leader, others[0]].map(|node| &cluster.nodes[node]);
    let waited = || leader.number("raft_unchanged_replies_waited");

    others.iter().for_each(|node| slow_disk::stall(cluster.nodes[*node].dir()));
    // The reply to this write is ahead of the others on the follower's link.
    let mut writer = follower.client();
    let pages = many_keys("page").replace(' ', " 1 ");
    send(&mut writer, &format!("MULTI; MSET {pages} 1 busy:lock owner; DEL busy:gone; EXEC"));
    wait_until("it has run", || client.info("keyspace", "db0").starts_with("keys=202"));

    let before = waited();
    let mut held: Vec<(Client, _)> = Vec::new();
    for (look, expected) in LOOKS.iter().zip(&expected) {
        for node in [leader].into_iter().chain(is_forwarded(look).then_some(follower)) {
            let mut client = node.client();
            assert_eq!(run(&mut client, &look.replace('#', "calm")), *expected, "{look}");
            let count = send(&mut client, &look.replace('#', "busy"));
            (1..count).for_each(|_| drop(client.read()));
            held.push((client, expected));
        }
    }
    wait_until("INFO counts just those that wait", || waited() == before + held.len() as u64);
    for (client, _) in &mut held {
        assert!(matches!(client.receive(Duration::from_millis(1)), Received::Nothing));
    }
    others.iter().for_each(|node| slow_disk::set_delay(cluster.nodes[*node].dir(), 0));
    for (mut client, expected) in held {
        assert_eq!(client.read(), *expected);
    }
}

#[test]
fn only_looks_at_uncommitted_changes_wait_with_a_lease() {
    look_while_syncs_are_held("yes");
}

#[test]
fn only_looks_at_uncommitted_changes_wait_without_a_lease() {
    look_while_syncs_are_held("no");
}
