//! While the data is constant, memory does not depend on what a node has done before. `tests/week` has the long run.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

const MIB: usize = 1 << 20;

#[test]
fn a_pipeline_that_builds_and_removes_large_values_piles_none_up() {
    let churn = |client: &mut Client| {
        let fills =
            "for i = 1, 2000 do redis.call('zadd', KEYS[1], i, i .. string.rep('m', 1000)) end";
        assert!(client.cmd(&["EVAL", fills, "1", "source"]).is_nil());
        let round =
            [&["ZUNIONSTORE", "built", "1", "source"][..], &["ZCARD", "built"], &["DEL", "built"]];
        client.send_raw(&round.map(encode).concat().repeat(100)).unwrap();
        assert!((0..300).all(|_| client.read().int() > 0));
    };
    let args = ["--maxmemory", "30mb"];
    let server = Server::start(Kind::Ours, &args);
    churn(&mut server.client());
    let mut cluster = Cluster::new(2, &args);
    churn(&mut cluster.client());
    cluster.catch_up();
    for mut client in cluster.nodes.iter().map(|node| node.client()).chain([server.client()]) {
        let peak: usize = client.info("memory", "used_memory_peak").parse().unwrap();
        assert!(peak < 45 * MIB, "{peak} bytes");
    }
}

#[test]
fn lone_writes_bring_a_snapshot_that_keeps_the_log_and_pipelines_bring_none() {
    let cluster = Cluster::new(1, &["--raft-snapshot-log-size", "2mb"]);
    let node = &cluster.nodes[0];
    let client = &mut node.client();
    let mut write = |depth| {
        for _ in 0..4300 {
            client.send_raw(&encode(&["INCR", "n"]).repeat(depth)).unwrap();
            assert!((0..depth).all(|_| client.read().int() > 0));
        }
    };
    write(1);
    wait_until("there is a snapshot", || node.number("raft_snapshot_index") > 4096);
    let snapshot = node.number("raft_snapshot_index");
    write(5);
    assert_eq!(node.number("raft_snapshot_index"), snapshot);
    assert!(node.number("raft_log_entries") > 8600);
    client.line("BGREWRITEAOF");
    wait_until("the log is purged", || node.number("raft_log_entries") < 1100);
}
