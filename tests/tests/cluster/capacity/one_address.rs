//! CONFIG SET of a memory limit through one member, as a client behind a proxy sends it.
#![allow(clippy::unwrap_used)]

use std::fs;

use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::feeds::run;
use holdfast_tests::followers::followers;
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::wait::wait_until;

use super::memory::refused;
use crate::operations::upgrade::previous_release;

const SMALL: [&str; 2] = ["--maxmemory", "16mb"];

fn values(cluster: &Cluster, name: &str) -> Vec<String> {
    let value = |node: &Node| node.client().cmd(&["CONFIG", "GET", name]).texts().remove(1);
    cluster.nodes.iter().map(value).collect()
}

/// Takes every member well beyond [`SMALL`], whatever else it counts.
fn fill(node: &Node) {
    let mut client = node.client();
    assert_eq!(refused(&mut client, 20, "SET cache:# $", 1000), 0);
    assert_eq!(client.line("SETRANGE large 20000000 x").int(), 20_000_001);
    wait_until("writes are refused", || client.line("SET k v").is_error("OOM"));
}

#[test]
fn a_higher_limit_or_a_policy_lets_a_full_cluster_take_writes_at_once() {
    let mut cluster = Cluster::new(3, &SMALL);
    for at in [cluster.leader(), followers(&mut cluster)[0]] {
        let mut client = cluster.nodes[at].client();
        fill(&cluster.nodes[at]);
        run(&mut client, "CONFIG SET maxmemory 64mb;SET k v");
        assert_eq!(values(&cluster, "maxmemory"), ["67108864"; 3]);

        run(&mut client, "CONFIG SET maxmemory 16mb");
        assert_eq!(values(&cluster, "maxmemory"), ["16777216"; 3]);
        assert!(client.line("SET k v").is_error("OOM"));
        run(&mut client, "CONFIG SET maxmemory-policy allkeys-lru;SET k v");
        wait_until("the large key is evicted", || client.line("EXISTS large").int() == 0);

        run(&mut client, "MULTI;CONFIG SET maxmemory-policy noeviction lua-time-limit 77");
        assert_eq!(client.line("EXEC").texts(), ["OK"]);
        assert_eq!(values(&cluster, "maxmemory-policy"), ["noeviction"; 3]);
        assert_eq!(values(&cluster, "busy-reply-threshold"), ["77"; 3]);
    }
}

#[test]
fn a_member_that_restarts_bounds_the_cluster_by_its_own_file_until_the_next_change() {
    let mut cluster = Cluster::new(3, &SMALL);
    let (mut client, follower) = (cluster.client(), followers(&mut cluster)[0]);
    fill(&cluster.nodes[follower]);
    assert_eq!(cluster.nodes[follower].stop(), Some(0));
    run(&mut client, "CONFIG SET maxmemory 64mb");
    cluster.nodes[follower].start();
    wait_until("the leader obeys the follower", || {
        client.info("memory", "maxmemory_enforced") == "16777216"
    });
    assert!(client.line("SET k v").is_error("OOM"));
    wait_until("the same command reaches it", || {
        client.line("CONFIG SET maxmemory 64mb").is_ok() && client.line("SET k v").is_ok()
    });
}

#[test]
fn with_several_groups_each_member_has_its_own_limit() {
    let cluster = Cluster::with_groups(&vec![Place::default(); 2], 2, &SMALL);
    run(&mut cluster.nodes[1].client(), "CONFIG SET maxmemory 32mb maxmemory-policy volatile-ttl");
    run(&mut cluster.nodes[0].client(), "CONFIG SET maxmemory 0;CONFIG SET maxmemory 64mb");
    assert_eq!(values(&cluster, "maxmemory"), ["67108864", "33554432"]);
    assert_eq!(values(&cluster, "maxmemory-policy"), ["volatile-ttl"; 2]);
}

#[test]
fn node_by_node_works_beside_the_previous_release() {
    let Some(program) = previous_release() else { return };
    let old = Place { program: Some(program), ..Place::default() };
    let cluster = Cluster::at(&[old, Place::default()], &SMALL);
    fill(&cluster.nodes[1]);
    for node in cluster.nodes.iter().rev() {
        run(&mut node.client(), "CONFIG SET maxmemory 64mb");
    }
    assert_eq!(values(&cluster, "maxmemory"), ["67108864"; 2]);
    run(&mut cluster.nodes[1].client(), "SET k v");
}

#[test]
fn config_rewrite_saves_the_limit_on_all_members_and_touches_no_other_file() {
    const LINES: &str = "raft yes\nraft-secret shared\nmaxmemory 16mb\n";
    let mut servers = [(); 2].map(|()| {
        let mut server = Server::start(Kind::Ours, &[]);
        let path = server.dir().join("member.conf");
        fs::write(&path, LINES).unwrap();
        let port = free_port().to_string();
        server.start_again(&[path.to_str().unwrap(), "--raft-port", &port]).unwrap();
        server
    });
    let (mut client, file) = (servers[0].client(), servers[1].dir().join("member.conf"));
    run(&mut client, "RAFT.CLUSTER INIT");
    let join = format!("RAFT.CLUSTER JOIN {}", servers[0].addr());
    wait_until("it has joined", || servers[1].client().succeeds(&join));
    run(&mut client, "CONFIG SET timeout 300;CONFIG REWRITE");
    assert_eq!(fs::read_to_string(&file).unwrap(), LINES);
    let edited = format!("{LINES}maxclients 777\n");
    fs::write(&file, &edited).unwrap();
    run(&mut client, "CONFIG SET maxmemory 64mb;CONFIG REWRITE");
    assert_eq!(fs::read_to_string(&file).unwrap(), edited.replace("16mb", "64mb"));

    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    run(&mut client, "CONFIG SET maxmemory 32mb");
    let reply = client.line("CONFIG REWRITE");
    assert!(reply.is_error("ERR Rewriting config file"), "{reply:?}");
    assert!(reply.text().contains("(node 2 at"), "{reply:?}");

    servers[1].crash();
    run(&mut client, "CONFIG SET maxmemory 48mb");
    let reply = client.line("CONFIG REWRITE");
    assert!(
        reply.text().contains(&format!("no answer from node 2 at {}", servers[1].addr())),
        "{reply:?}"
    );
    let own = fs::read_to_string(servers[0].dir().join("member.conf")).unwrap();
    assert!(own.contains("maxmemory 48mb"), "{own}");
}
