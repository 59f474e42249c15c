//! The manual's way from a cluster back to Redis, while clients write on every node.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::{Kind, Server, is_available};
use holdfast_tests::wait::TIME_LIMIT;

/// The manual's commands, with these servers for its hosts. The first node is `new`.
fn procedure(nodes: &[Node], old: &Server) -> String {
    let (_, section) =
        include_str!("../../../../docs/migration.md").split_once("## Go back").unwrap();
    let block = section.split("```").nth(1).unwrap().strip_prefix("sh").unwrap();
    let block = block
        .replace("-h old", &format!("-p {}", old.addr().port()))
        .replace("-h \"$host\"", "-p $host")
        .replace("new 6379", &format!("127.0.0.1 {}", nodes[0].port))
        .replace("redis-cli", &format!("redis-cli -e -p {}", nodes[0].port));
    format!(
        "ssh() {{ :; }}; systemctl() {{ :; }}; OTHERS='{} {}'{block}",
        nodes[1].port, nodes[2].port
    )
}

/// Counts until the connection ends. Returns the last number that was acknowledged.
fn count(mut client: Client) -> i64 {
    let mut last = 0;
    while client.send(&["INCR", "counter"]).is_ok()
        && let Received::Reply(reply) = client.receive(TIME_LIMIT)
    {
        if !reply.is_any_error() {
            last = reply.int();
        }
    }
    last
}

#[test]
fn it_ends_and_loses_no_acknowledged_write() {
    if !is_available(Kind::Oracle) {
        return;
    }
    for (mode, from_leader) in [("standalone", 1), ("cluster", 0)] {
        let old = Server::start(Kind::Oracle, &["--save", ""]);
        let mut cluster = Cluster::new(3, &["--raft-client-mode", mode]);
        let new = (cluster.leader() + from_leader) % 3;
        cluster.nodes.swap(0, new);
        assert_eq!(cluster.client().line("INCR counter").int(), 1);
        let clients = cluster.nodes.iter().map(Node::client);
        let writers = Vec::from_iter(clients.map(|client| std::thread::spawn(|| count(client))));
        let limit = TIME_LIMIT.as_secs().to_string();
        let script = procedure(&cluster.nodes, &old);
        let ran = Command::new("timeout").args([&limit, "sh", "-ec", &script]).output().unwrap();
        assert!(ran.status.success(), "{mode}: {ran:?}");
        cluster.nodes.iter_mut().for_each(|node| assert_eq!(node.stop(), Some(0)));
        let acknowledged = writers.into_iter().map(|writer| writer.join().unwrap()).max().unwrap();
        assert!(old.client().line("INCR counter").int() > acknowledged, "{mode}");
    }
}
