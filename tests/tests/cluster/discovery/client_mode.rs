//! What a member tells its clients that it is (`raft-client-mode`), and the ids of clients.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{CLUSTER_MODE, Cluster, Node};
use holdfast_tests::wait::{wait_until, wait_until_blocked};

const DISABLED: &str = "ERR This instance has cluster support disabled";

/// The mode and the role in the reply of HELLO.
fn greeting(client: &mut Client) -> [String; 2] {
    let reply = client.line("HELLO");
    let fields = reply.elements();
    let place = |name| fields.iter().position(|field| field.text() == name).unwrap();
    ["mode", "role"].map(|name| fields[place(name) + 1].text())
}

#[test]
fn by_default_every_node_is_a_plain_master() {
    let cluster = Cluster::new(3, &[]);
    for node in &cluster.nodes {
        let mut client = node.client();
        assert_eq!(client.info("server", "redis_mode"), "standalone");
        assert_eq!(client.info("cluster", "cluster_enabled"), "0");
        assert_eq!(client.info("replication", "role"), "master");
        assert_eq!(client.info("replication", "connected_slaves"), "0");
        assert_eq!(greeting(&mut client), ["standalone", "master"]);
        let role = client.line("ROLE");
        assert_eq!(role.elements()[0].text(), "master");
        assert!(role.elements()[2].elements().is_empty(), "{role:?}");
        for name in ["SLOTS", "SHARDS", "NODES", "INFO", "MYID", "KEYSLOT a", "HELP"] {
            assert!(client.line(&format!("CLUSTER {name}")).is_error(DISABLED), "{name}");
        }
        for line in ["READONLY", "READWRITE", "ASKING"] {
            assert!(client.line(line).is_error(DISABLED), "{line}");
        }
        assert!(client.line("MSET a 1 b 2").is_ok());
        assert_eq!(client.line("MGET a b").texts(), ["1", "2"]);
        assert_eq!(client.info("raft", "raft_members"), "3");
    }
    // READONLY chooses stale reads, and leads to no MOVED.
    for node in &cluster.nodes {
        let mut client = node.client();
        assert!(client.line("CONFIG SET raft-stale-reads yes").is_ok());
        assert!(client.line("READONLY").is_ok());
        assert!(client.line("SET a 3").is_ok());
    }
}

#[test]
fn the_mode_is_a_setting_of_each_node() {
    let mut cluster = Cluster::new(2, &CLUSTER_MODE);
    let leader = cluster.leader();
    let mut client = cluster.nodes[1 - leader].client();
    assert_eq!(greeting(&mut client), ["cluster", "replica"]);
    assert_eq!(client.line("CLUSTER SLOTS").elements().len(), 1);
    assert!(client.line("SET a 1").is_error("MOVED"));
    assert!(client.line("CONFIG SET raft-client-mode standalone").is_ok());
    assert!(client.line("SET a 1").is_ok());
    assert_eq!(greeting(&mut cluster.nodes[leader].client()), ["cluster", "master"]);
}

#[test]
fn a_client_is_unblocked_and_killed_through_any_node() {
    let start = |mode| Node::new(&["--raft-client-mode", mode]);
    let nodes = ["cluster", "standalone", "cluster"].map(start);
    let mut early = nodes[1].client();
    let early_id = early.line("CLIENT ID").int();
    let mut cluster = Cluster::form(nodes.into_iter());
    let mut ids = BTreeSet::from([early_id]);
    for (here, there) in [(0, 1), (1, 2), (2, 0)] {
        let (mut waiter, mut other) = (cluster.nodes[here].client(), cluster.nodes[there].client());
        let id = waiter.line("CLIENT ID").int();
        assert!(ids.insert(id) && ids.insert(other.line("CLIENT ID").int()), "{ids:?}");
        assert!(id < 1 << 53, "JavaScript cannot hold {id}");
        assert_eq!(other.line(&format!("CLIENT UNBLOCK {id}")).int(), 0);
        waiter.send(&["BLPOP", "queue", "0"]).unwrap();
        wait_until_blocked(&mut cluster.nodes[here].client(), 1);
        wait_until("it is unblocked", || {
            other.line(&format!("CLIENT UNBLOCK {id} ERROR")).int() == 1
        });
        assert!(waiter.read().is_error("UNBLOCKED"));

        assert!(other.line("MULTI").is_ok());
        other.line(&format!("CLIENT KILL ID {id}"));
        assert!(other.line("EXEC").elements()[0].is_error("ERR a client of another node"));
        assert_eq!(other.line(&format!("CLIENT KILL ID {id} TYPE pubsub")).int(), 0);
        let near_id = cluster.nodes[there].client().line("CLIENT ID").int() + 1000;
        assert_eq!(other.line(&format!("CLIENT KILL ID {id} {near_id}")).int(), 1);
        assert!(waiter.closed_within(Duration::from_secs(30)));
        assert_eq!(other.line(&format!("CLIENT KILL ID {id}")).int(), 0);
    }
    // It has connected before its node had an id.
    let mut other = cluster.nodes[0].client();
    assert_eq!(other.line(&format!("CLIENT KILL ID {early_id}")).int(), 1);
    assert!(early.closed_within(Duration::from_secs(30)));

    let id = cluster.nodes[2].client().line("CLIENT ID").int();
    cluster.nodes[2].kill();
    assert!(other.line(&format!("CLIENT KILL ID {id}")).is_error("UNKNOWN node 3"));
}

#[test]
fn ipv6_hosts_have_no_brackets() {
    // A cluster of one never connects to its own address.
    let cluster = Cluster::new(1, &[CLUSTER_MODE, ["--raft-announce", "[::1]"]].concat());
    let (mut client, port) = (cluster.nodes[0].client(), cluster.nodes[0].port);
    let slots = client.line("CLUSTER SLOTS");
    assert_eq!(slots.elements()[0].elements()[2].elements()[0].text(), "::1");
    let shards = client.line("CLUSTER SHARDS");
    let node = shards.elements()[0].elements()[3].elements()[0].elements();
    assert_eq!([node[5].text(), node[7].text()], ["::1", "::1"]);
    let nodes = client.line("CLUSTER NODES").text();
    assert!(nodes.contains(&format!(" ::1:{port}@")), "{nodes}");
}
