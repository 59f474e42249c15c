//! What the CLUSTER subcommands report about the members and their connections.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{CLUSTER_MODE, Cluster};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

/// Returns the ids of the members from CLUSTER NODES, with the master's first.
fn ids(client: &mut Client) -> Vec<String> {
    let nodes = client.line("CLUSTER NODES").text();
    let mut lines: Vec<&str> = nodes.lines().collect();
    lines.sort_by_key(|line| !line.contains("master - "));
    lines.iter().map(|line| line.split(' ').next().unwrap().to_owned()).collect()
}

/// LOCK.INFO runs on the leader, whichever node the holder is connected to.
#[test]
fn every_leader_knows_the_clients_that_hold_locks() {
    let mut cluster = Cluster::new(3, &[]);
    let mut holders: Vec<Client> = cluster.nodes.iter().map(|node| node.client()).collect();
    for (number, holder) in holders.iter_mut().enumerate() {
        assert!(holder.line(&format!("CLIENT SETNAME worker-{number}")).is_ok());
        assert!(!holder.line(&format!("LOCK.ACQUIRE lock:{number} me 600000")).is_any_error());
    }
    for _ in 0..2 {
        for (number, holder) in holders.iter().enumerate() {
            let addr = holder.local_addr().unwrap().to_string();
            wait_until("the leader knows the holder", || {
                let told =
                    format!("{:?}", cluster.client().line(&format!("LOCK.INFO lock:{number}")));
                told.contains(&addr) && told.contains(&format!("worker-{number}"))
            });
        }
        // The next leader knows them, too.
        let before = cluster.leader();
        let moved = cluster.nodes[before].client().line("RAFT.TRANSFER_LEADER");
        assert!(!moved.is_any_error(), "{moved:?}");
        wait_until("another node leads", || cluster.leader() != before);
    }
}

#[test]
fn cluster_tells_of_replicas_links_and_losses() {
    let mut cluster = Cluster::new(3, &CLUSTER_MODE);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.client().line("SET k v");
    cluster.settle();
    let shard = cluster.client().line("CLUSTER MYSHARDID").text();
    assert_eq!(shard.len(), 40);
    for node in [leader, follower] {
        let mut client = cluster.nodes[node].client();
        let ids = ids(&mut client);
        assert_eq!(client.line("CLUSTER MYSHARDID").text(), shard);
        for name in ["REPLICAS", "SLAVES"] {
            let replicas = client.cmd(&["CLUSTER", name, &ids[0]]);
            let replicas: BTreeSet<String> = replicas
                .elements()
                .iter()
                .map(|line| line.text().split(' ').next().unwrap().to_owned())
                .collect();
            assert_eq!(replicas, ids[1..].iter().cloned().collect::<BTreeSet<_>>());
        }
        let reply = client.cmd(&["CLUSTER", "REPLICAS", &ids[1]]);
        assert!(reply.is_error("ERR The specified node is not a master"), "{reply:?}");
        for name in ["REPLICAS", "COUNT-FAILURE-REPORTS"] {
            let reply = client.cmd(&["CLUSTER", name, "nosuch"]);
            assert!(reply.is_error("ERR Unknown node nosuch"), "{reply:?}");
        }
        assert_eq!(client.cmd(&["CLUSTER", "COUNT-FAILURE-REPORTS", &ids[2]]).int(), 0);
        assert!(client.line("CLUSTER HELP").elements().len() > 10);
        assert!(client.line("CLUSTER ADDSLOTS 1").is_error("ERR not supported"));
        // Each link leads to another member. The leader has opened links to all of them.
        let me = client.line("CLUSTER MYID").text();
        let links = client.line("CLUSTER LINKS");
        let mut to = BTreeSet::new();
        for link in links.elements() {
            let fields: Vec<String> = link.elements().iter().map(Reply::text).collect();
            let names: Vec<&str> = fields.iter().step_by(2).map(String::as_str).collect();
            assert_eq!(
                names,
                [
                    "direction",
                    "node",
                    "create-time",
                    "events",
                    "send-buffer-allocated",
                    "send-buffer-used"
                ]
            );
            assert!(ids.contains(&fields[3]) && fields[3] != me, "{fields:?}");
            if fields[1] == "to" {
                to.insert(fields[3].clone());
            }
        }
        if node == leader {
            assert_eq!(to, ids[1..].iter().cloned().collect::<BTreeSet<_>>());
        }
    }
    let lost = (leader + 2) % 3;
    let id = cluster.nodes[lost].client().line("CLUSTER MYID").text();
    cluster.nodes[lost].kill();
    let mut client = cluster.nodes[leader].client();
    wait_until("the lost member is reported", || {
        client.cmd(&["CLUSTER", "COUNT-FAILURE-REPORTS", &id]).int() == 1
    });
}
