//! A log entry that crashes every member that applies it. The members stop before it and report it,
//! agree to skip it, and continue with equal data.
//!
//! A leader logs only what a command has changed, so these tests get such an entry from a REPLICAOF source.
#![allow(clippy::unwrap_used)]

use std::io::Write;
use std::net::TcpListener;
use std::time::Duration;

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::mock_source::{send_as_source, with_snapshot};
use holdfast_tests::wait::{wait_until, wait_until_within};

/// A script that crashes the process. Its entry is applied on every member and at every start.
const POISON: &str = "redis.call('SET', KEYS[1], 'half done') redis.call('DEBUG', 'SEGFAULT')";
/// A script that crashes the process by a panic in Rust.
const PANIC: &str = "redis.call('SET', KEYS[1], 'half done') redis.call('DEBUG', 'PANIC')";

/// Lets the cluster replicate a source with the key `k`, which then sends a script that crashes members.
fn poison(cluster: &mut Cluster, script: &str) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut client = cluster.client();
    assert!(client.line(&format!("REPLICAOF 127.0.0.1 {port}")).is_ok());
    let keys = (1..200).flat_map(|number| encode(&["SET", &format!("key:{number}"), "v"]));
    let mut source = send_as_source(&listener, &with_snapshot(&keys.collect::<Vec<_>>()));
    wait_until("the keys have arrived", || client.line("DBSIZE").text() == "200");
    cluster.settle();
    source.write_all(&encode(&["EVAL", script, "1", "poisoned"])).unwrap();
    wait_until("a node has crashed", || cluster.nodes.iter_mut().any(|node| !node.is_alive()));
}

/// Lets the cluster take the writes of clients again.
fn promote(client: &mut Client) {
    wait_until("the source is given up", || client.line("REPLICAOF NO ONE").is_ok());
}

fn held_at(node: &Node) -> Option<u64> {
    node.info("raft_held_entry")?.parse().ok().filter(|index| *index > 0)
}

/// Restarts nodes that have ended, as a service manager does, until all are held: they run, but
/// stop before the entry. Returns the number of starts.
fn restart_until_held(nodes: &mut [Node]) -> usize {
    let mut starts = 0;
    // Each node crashes and starts several times.
    wait_until_within(Duration::from_secs(60), "all nodes are held", || {
        for node in &mut *nodes {
            if !node.is_alive() {
                node.spawn();
                starts += 1;
            }
        }
        nodes.iter().all(|node| held_at(node).is_some())
    });
    starts
}

#[test]
fn an_entry_that_ends_every_member_is_left_out_by_all() {
    let mut cluster = Cluster::new(3, &[]);
    poison(&mut cluster, POISON);
    // The last member runs until there is a majority again, which commits the entry.
    let starts = restart_until_held(&mut cluster.nodes);
    assert!(starts <= 9, "{starts} starts: an entry is applied twice more at most");
    let index = held_at(&cluster.nodes[0]).unwrap();
    for node in &cluster.nodes {
        assert_eq!(held_at(node), Some(index));
        assert!(node.info("raft_held_command").unwrap().starts_with("EVAL redis.call("));
        let told = node.client().line("GET key:1").text();
        assert!(told.contains("MISCONF this node stopped before entry"), "{told}");
        assert!(told.contains(&format!("RAFT.ENTRY SKIP {index} leaves the entry out")), "{told}");
        assert!(node.client().line("SET k v").is_error("READONLY"), "it still has its source");
        let mut client = node.client();
        assert!(client.line("CONFIG SET raft-client-mode cluster").is_ok());
        assert!(client.line("CLUSTER INFO").text().contains("cluster_state:fail"));
        assert!(node.log().contains("has ended the process 2 times"), "{}", node.log());
    }
    // Held nodes still vote, so there is a leader. Only the entry at which they are held can be
    // skipped.
    let leader = cluster.leader();
    let mut operator = cluster.nodes[(leader + 1) % 3].client();
    wait_until("the leader saves what is left", || cluster.nodes[leader].client().succeeds("SAVE"));
    assert!(cluster.nodes[leader].client().line("BGSAVE").is_error("CLUSTERDOWN"));
    assert!(operator.line("SAVE").is_error("CLUSTERDOWN"));
    assert!(operator.line("RAFT.ENTRY SKIP 1").is_error("ERR this node stopped before entry"));
    let skipped = operator.line(&format!("RAFT.ENTRY SKIP {index}"));
    assert!(skipped.is_ok(), "{skipped:?}");
    wait_until("no node is held", || cluster.nodes.iter().all(|node| held_at(node).is_none()));
    let mut client = cluster.client();
    assert!(client.line("GET poisoned").is_nil(), "nothing of it was done");
    assert_eq!(client.line("DBSIZE").int(), 200);
    promote(&mut client);
    assert!(client.line("SET after skip").is_ok());
    cluster.assert_alike();
    // The entry stays skipped, after a restart and on a new member.
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes {
        node.start();
    }
    assert_eq!(cluster.client().line("GET after").text(), "skip");
    cluster.add(&[]);
    cluster.assert_alike();
    assert_eq!(cluster.client().line("DBSIZE").int(), 201);
}

#[test]
fn a_member_that_can_apply_the_entry_leads_and_it_is_not_left_out() {
    // Scripts may not crash the third node, so the entry is harmless there.
    let nodes = [&[][..], &[], &["--enable-debug-command", "local"]];
    let mut cluster = Cluster::form(nodes.into_iter().map(Node::new));
    poison(&mut cluster, POISON);
    wait_until("two nodes have crashed", || {
        cluster.nodes[..2].iter_mut().all(|node| !node.is_alive())
    });
    let _ = restart_until_held(&mut cluster.nodes[..2]);
    wait_until("the third node leads", || {
        cluster.nodes[2].info("raft_role").as_deref() == Some("leader")
            && cluster.nodes[2].info("raft_quorum").as_deref() == Some("yes")
    });
    let index = held_at(&cluster.nodes[0]).unwrap();
    let mut client = cluster.nodes[2].client();
    promote(&mut client);
    assert!(client.line("SET k w").is_ok(), "two that keep the log are a majority with it");
    let told = client.line(&format!("RAFT.ENTRY SKIP {index}")).text();
    assert!(told.contains("applies the log, so no entry is left out"), "{told}");
    // Replace a held node as the error text says.
    let mut replaced = cluster.nodes.remove(0);
    let id = replaced.number("raft_node_id").to_string();
    assert!(client.cmd(&["RAFT.NODE", "REMOVE", &id]).is_ok());
    replaced.kill();
    std::fs::remove_dir_all(replaced.dir().join("raft")).unwrap();
    replaced.start();
    // Unless it gets a snapshot, it applies the entry again. So do not let scripts crash it.
    replaced.stop();
    replaced.set_args(&["--enable-debug-command", "local"]);
    replaced.start();
    assert!(cluster.join(&replaced).text().starts_with("OK"));
    assert_eq!(replaced.client().line("GET k").text(), "w");
}

#[test]
fn a_panic_counts_as_a_crash_and_a_repaired_node_can_retry() {
    let mut cluster = Cluster::new(1, &[]);
    poison(&mut cluster, PANIC);
    assert!(cluster.nodes[0].log().contains("panicked: the process ends"));
    let starts = restart_until_held(&mut cluster.nodes);
    assert!(starts <= 2, "{starts} starts: a panic names its entry at once");
    let index = held_at(&cluster.nodes[0]).unwrap();
    // Remove the cause of the crash, as an upgrade would. The node stays held until RAFT.ENTRY
    // RETRY.
    let node = &mut cluster.nodes[0];
    assert_eq!(node.stop(), Some(0));
    node.set_args(&["--enable-debug-command", "local"]);
    node.start();
    assert_eq!(held_at(node), Some(index));
    assert!(node.client().line(&format!("RAFT.ENTRY RETRY {index}")).is_ok());
    assert_eq!(held_at(node), None);
    assert_eq!(cluster.client().line("GET poisoned").text(), "half done");
    promote(&mut cluster.client());
    assert!(cluster.client().line("SET k after").is_ok());
    let node = &mut cluster.nodes[0];
    node.kill();
    node.start();
    assert_eq!(cluster.client().line("GET k").text(), "after");
}
