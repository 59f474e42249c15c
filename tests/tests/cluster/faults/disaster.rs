//! Members that lose their majority for good, and members that move to another address.
#![allow(clippy::unwrap_used)]

use std::process::{Command, Output};

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::{Kind, free_port};
use holdfast_tests::wait::wait_until;

fn force_new_cluster(node: &Node) -> Output {
    Command::new(Kind::Ours.binary().unwrap())
        .args(["--dir", node.dir().to_str().unwrap(), "--force-new-cluster", "yes"])
        .output()
        .unwrap()
}

/// Two of three members are gone for good. The third one serves what it has, becomes a cluster of
/// its own, and gets two new members.
#[test]
fn a_survivor_goes_on_alone_and_gets_new_members() {
    let mut cluster = Cluster::new(3, &[]);
    let mut client = cluster.client();
    assert!(client.line("SET k v").is_ok());
    let last = client.line("LOCK.ACQUIRE lock owner 1000000").elements()[0].int();
    cluster.settle();
    let mut survivor = cluster.nodes.remove(1);
    let old = survivor.info("raft_cluster_id").unwrap();
    cluster.nodes.iter_mut().for_each(|node| node.kill());

    // Reads and backups go on when told so, also after a restart.
    for _ in 0..2 {
        let mut client = survivor.client();
        wait_until("the survivor notices", || {
            survivor.info("raft_quorum").as_deref() == Some("no")
        });
        assert!(client.line("CONFIG SET raft-stale-reads yes").is_ok());
        wait_until("stale data is served", || {
            assert!(client.line("READONLY").is_ok());
            client.attempt("GET k").is_some_and(|reply| reply.text() == "v")
        });
        assert!(!client.succeeds("SET k lost"));
        assert!(client.line("SAVE").is_ok());
        survivor.kill();
        survivor.start();
    }

    let told = force_new_cluster(&survivor);
    assert!(!told.status.success(), "on a directory in use: {told:?}");
    assert_eq!(survivor.info("raft_cluster_id").unwrap(), old);
    survivor.kill();
    let told = force_new_cluster(&survivor);
    assert!(told.status.success(), "{told:?}");
    survivor.start();
    let mut renewed = Cluster { nodes: vec![survivor] };
    let mut client = renewed.client();
    assert_ne!(renewed.nodes[0].info("raft_cluster_id").unwrap(), old);
    assert_eq!(renewed.nodes[0].number("raft_members"), 1);
    assert_eq!(client.line("GET k").text(), "v");
    // The lock is still held, and no lost member has given out the next token.
    assert!(client.line("LOCK.ACQUIRE lock other 1000").is_nil());
    let next = client.line("LOCK.ACQUIRE another owner 1000").elements()[0].int();
    assert!(next > last + 1_000_000, "{next} after {last}");

    // One of the lost members comes back after all. It is refused and disturbs nobody.
    let mut dead = cluster.nodes.remove(0);
    dead.start();
    renewed.add(&[]);
    renewed.add(&[]);
    assert!(renewed.client().line("SET k new").is_ok());
    assert!(!dead.client().succeeds("SET k old"));
    renewed.assert_alike();
    assert_eq!(renewed.client().line("GET k").text(), "new");
}

/// Whether the leader knows a member at this port.
fn is_known_at(cluster: &mut Cluster, id: u64, raft_port: u16) -> bool {
    let leader = cluster.leader();
    let member = cluster.nodes[leader].info(&format!("raft_member{id}")).unwrap_or_default();
    member.contains(&format!("raft_addr=127.0.0.1:{raft_port},"))
}

/// Every member gets another port in turn, the leader too. No write is lost.
#[test]
fn members_restart_at_another_address_one_by_one() {
    for count in [2, 3] {
        let mut cluster = Cluster::new(count, &[]);
        for place in 0..count {
            assert!(cluster.client().line("INCR n").int() > 0);
            let node = &mut cluster.nodes[place];
            let id = node.number("raft_node_id");
            assert_eq!(node.stop(), Some(0));
            node.raft_port = free_port();
            let port = node.raft_port;
            node.start();
            wait_until("the members know the new address", || is_known_at(&mut cluster, id, port));
            cluster.settle();
        }
        assert_eq!(cluster.client().line("GET n").text(), count.to_string());
        cluster.assert_alike();
    }
}

#[test]
fn an_operator_can_change_the_address_of_a_member() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let place = (leader + 1) % 3;
    let id = cluster.nodes[place].number("raft_node_id");
    let (port, raft_port) = (cluster.nodes[place].port, cluster.nodes[place].raft_port);
    let mut client = cluster.client();
    let other = cluster.nodes[leader].port;
    for (line, error) in [
        (format!("RAFT.NODE UPDATE {id} nowhere"), "ERR not an address"),
        (format!("RAFT.NODE UPDATE 99 127.0.0.1:{port}"), "ERR there is no node 99"),
        (format!("RAFT.NODE UPDATE {id} 127.0.0.1:{other}"), "ERR node"),
    ] {
        assert!(client.line(&line).is_error(error), "{line}: {:?}", client.line(&line));
    }
    // The same machine under another name.
    let line = format!("RAFT.NODE UPDATE {id} localhost:{port}");
    assert!(client.line(&line).is_ok());
    let known = cluster.nodes[leader].info(&format!("raft_member{id}")).unwrap();
    assert!(known.contains(&format!("raft_addr=localhost:{raft_port},")), "{known}");
    cluster.nodes[place].kill();
    cluster.nodes[place].start();
    assert!(cluster.client().line("SET k v").is_ok());
    cluster.assert_alike();
}
