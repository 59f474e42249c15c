//! PUBLISH in a script or a transaction counts the subscribers of all nodes.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::wait::wait_until;

fn subscriber(node: &Node, line: &str) -> Client {
    let mut client = node.client();
    assert!(client.line(line).texts()[0].ends_with("subscribe"));
    client
}

fn by_script(client: &mut Client, command: &str) -> Option<i64> {
    let reply = client.cmd(&["EVAL", "return redis.call(ARGV[1], 'news', 'x')", "0", command]);
    (!reply.is_any_error()).then(|| reply.int())
}

fn by_transaction(client: &mut Client, command: &str) -> i64 {
    assert!(client.line("MULTI").is_ok());
    client.line("INCR {news}:sent");
    client.cmd(&[command, "news", "x"]);
    client.line("EXEC").elements()[1].int()
}

#[track_caller]
fn assert_counted(cluster: &Cluster, command: &str, count: i64) {
    for (at, node) in cluster.nodes.iter().enumerate() {
        let mut client = node.client();
        assert_eq!(by_script(&mut client, command), Some(count), "a script at node {at}");
        assert_eq!(by_transaction(&mut client, command), count, "a transaction at node {at}");
        assert_eq!(client.cmd(&[command, "news", "x"]).int(), count, "a command at node {at}");
    }
}

#[test]
fn a_subscription_counts_from_its_confirmation_to_that_of_its_end() {
    let cluster = Cluster::new(3, &[]);
    assert_counted(&cluster, "PUBLISH", 0);
    let mut subscribers = Vec::new();
    for (before, node) in (0..).zip(&cluster.nodes) {
        subscribers.push(subscriber(node, "SUBSCRIBE news"));
        assert_counted(&cluster, "PUBLISH", 2 * before + 1);
        subscribers.push(subscriber(node, "PSUBSCRIBE n*"));
        subscribers.push(subscriber(node, "SSUBSCRIBE news"));
        assert_counted(&cluster, "PUBLISH", 2 * before + 2);
        assert_counted(&cluster, "SPUBLISH", before + 1);
    }
    for (left, client) in (3..6).rev().zip(subscribers.iter_mut().step_by(3)) {
        client.send(&["UNSUBSCRIBE"]).unwrap();
        while client.read().texts()[0] != "unsubscribe" {}
        assert_counted(&cluster, "PUBLISH", left);
    }
    drop(subscribers);
    let mut client = cluster.nodes[0].client();
    wait_until("closed connections count no more", || {
        ["PUBLISH", "SPUBLISH"].map(|command| by_script(&mut client, command)) == [Some(0); 2]
    });
}

#[test]
fn a_dead_node_counts_nothing_and_a_restarted_one_learns_all_counts() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let (gone, stays) = ((leader + 1) % 3, (leader + 2) % 3);
    let _subscribers = [gone, stays].map(|at| subscriber(&cluster.nodes[at], "SUBSCRIBE news"));
    assert_counted(&cluster, "PUBLISH", 2);
    cluster.nodes[gone].kill();
    let _later = subscriber(&cluster.nodes[stays], "PSUBSCRIBE *ews");
    let mut client = cluster.nodes[stays].client();
    wait_until("the dead node is forgotten", || by_script(&mut client, "PUBLISH") == Some(2));
    cluster.nodes[gone].start();
    cluster.catch_up();
    let id = cluster.nodes[gone].info("raft_node_id").unwrap();
    wait_until("the restarted node leads", || {
        client.cmd(&["RAFT.TRANSFER_LEADER", &id]);
        cluster.leader() == gone
    });
    wait_until("it counts the others' subscribers", || {
        by_script(&mut client, "PUBLISH") == Some(2)
    });
}

#[test]
fn a_confirmation_that_waits_comes_before_the_first_message() {
    let cluster = Cluster::new(3, &[]);
    let (node, is_over) = (&cluster.nodes[0], AtomicBool::new(false));
    let mut publisher = node.client();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                publisher.line("PUBLISH news x");
            }
        });
        let first = scope.spawn(|| (0..200).for_each(|_| drop(subscriber(node, "SUBSCRIBE news"))));
        let outcome = first.join();
        is_over.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });
}
