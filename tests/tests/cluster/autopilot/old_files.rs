//! Nodes whose configuration is older than their cluster's, and what a cluster takes from that of its founders.

use std::fs;

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::program::{run, succeeded};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

use super::{assert_waits_for, formed, planned, wait_until_whole};

fn start_with(node: &mut Node, peers: &str, options: &str) {
    node.set_args(&Vec::from_iter(
        ["--raft-peers", peers].into_iter().chain(options.split_whitespace()),
    ));
    node.start();
}

fn value(node: &Node, name: &str) -> String {
    node.client().cmd(&["CONFIG", "GET", name]).texts().remove(1)
}

#[test]
fn a_newcomer_with_an_outdated_line_waits_outside_and_names_it() {
    let (mut cluster, peers) = planned(3, &[]);
    let dir = cluster.nodes[0].dir().display().to_string();
    for name in ["old", "new"] {
        fs::write(format!("{dir}/{name}.key"), name.repeat(20)).unwrap();
    }
    let current = format!(
        "--maxmemory 1gb --maxmemory-policy volatile-lru --admin-token hush1 \
         --metrics-token hush2 --backup-url file://{dir}/new --backup-key-file {dir}/new.key"
    );
    cluster.nodes.iter_mut().for_each(|node| start_with(node, &peers, &current));
    wait_until_whole(&mut cluster);
    let node = &mut cluster.nodes[2];
    node.wipe();
    for (outdated, told) in [
        (
            "--maxmemory 64mb",
            "'maxmemory 64mb' would lower the limit of the whole cluster, which has 'maxmemory 1gb'",
        ),
        ("--maxmemory-policy noeviction", "the members have 'maxmemory-policy volatile-lru'"),
        ("--raft-client-mode cluster", "the members have 'raft-client-mode standalone'"),
        ("--raft-outage error", "the members have 'raft-outage disconnect'"),
        ("--raft-lease-reads yes", "the members have 'raft-lease-reads no'"),
        ("--tls-auth-clients no", "the members have 'tls-auth-clients yes'"),
        ("--admin-token hush3", "'admin-token' differs"),
        ("--metrics-token hush4", "'metrics-token' differs"),
        ("--requirepass hush5", "'requirepass' or the user 'default' differs"),
        (&format!("--backup-url file://{dir}/old"), "'backup-url' differs"),
        (&format!("--backup-key-file {dir}/old.key"), "the key in 'backup-key-file' differs"),
    ] {
        start_with(node, &peers, &format!("{current} {outdated}"));
        node.wait_logged(told);
        assert!(!node.dir().join("raft/identity").exists(), "{outdated}");
        assert!(!node.log().contains("hush"), "{outdated}");
    }
    start_with(node, peers.split_once(' ').unwrap().1, &current);
    assert_waits_for(node, "'raft-peers' stands for 2 nodes, and the cluster has 3");

    // A higher limit harms nobody.
    start_with(node, &peers, &format!("{current} --maxmemory 2gb"));
    wait_until_whole(&mut cluster);
}

#[test]
fn lines_that_the_log_overrides_keep_nobody_out() {
    let (mut cluster, _) = formed(3, &["--raft-lease-reads", "yes", "--user", "ann", "on", ">old"]);
    for line in ["CONFIG SET raft-lease-reads no", "ACL SETUSER ann resetpass >new"] {
        assert!(cluster.nodes[0].operate(line).is_ok());
    }
    cluster.nodes[2].wipe();
    cluster.nodes[2].start();
    wait_until_whole(&mut cluster);
    assert_eq!(value(&cluster.nodes[2], "raft-lease-reads"), "no");
    assert!(cluster.nodes[2].client().line("AUTH ann old").is_error("WRONGPASS"));
}

#[test]
fn founders_that_differ_form_a_cluster_and_warn() {
    let (mut cluster, peers) = planned(3, &[]);
    let options = ["--maxmemory 1gb", "--maxmemory 500mb", "--raft-client-mode cluster"];
    for (node, options) in cluster.nodes.iter_mut().zip(options) {
        start_with(node, &peers, options);
    }
    wait_until_whole(&mut cluster);
    cluster
        .nodes
        .iter()
        .for_each(|node| node.wait_logged("the members differ in 'raft-client-mode'"));
}

#[test]
fn join_refuses_a_node_into_which_the_data_does_not_fit() {
    let mut cluster = Cluster::new(1, &[]);
    assert!(!cluster.client().line("SETRANGE large 20000000 x").is_any_error());
    let small = Node::new(&["--maxmemory", "16mb"]);
    let refusal = cluster.join(&small).text();
    assert!(refusal.contains("'maxmemory 16mb' would lower the limit"), "{refusal}");
    assert!(cluster.client().line("SET k v").is_ok());
}

#[test]
fn a_restore_names_the_lines_that_are_older_than_its_backup() {
    let old = Server::start(Kind::Ours, &["--set-max-intset-entries", "9"]);
    for line in ["SETRANGE large 20000000 x", "SAVE"] {
        assert!(!old.client().line(line).is_any_error());
    }
    let outdated =
        ["--maxmemory", "16mb", "--raft-lease-reads", "yes", "--set-max-intset-entries", "5"];
    let (mut cluster, _) = planned(3, &outdated);
    let file = old.dir().join("dump.rdb");
    let dir = cluster.nodes[0].dir().to_str().unwrap();
    succeeded(&run(&["--restore", file.to_str().unwrap(), "--dir", dir]));
    cluster.start_all();
    cluster.nodes[0]
        .wait_logged(r#"'raft-lease-reads yes' of this node's configuration overrides "no""#);
    for node in &cluster.nodes {
        assert_waits_for(node, "'maxmemory 16mb'");
        assert!(node.client().line("CONFIG SET maxmemory 200mb").is_ok());
    }
    wait_until_whole(&mut cluster);
    assert!(cluster.client().line("SET k v").is_ok());
    assert_eq!(value(&cluster.nodes[1], "set-max-intset-entries"), "5");
}

#[test]
fn a_new_cluster_takes_its_shared_settings_from_its_founders() {
    let args = ["--compat-version", "8", "--hash-max-listpack-entries", "1"];
    let (by_peers, _) = formed(3, &args);
    for mut cluster in [by_peers, Cluster::new(2, &args)] {
        assert_eq!(cluster.client().line("HSET h a 1 b 2").int(), 2);
        for node in &cluster.nodes {
            assert_eq!(node.client().line("OBJECT ENCODING h").text(), "hashtable");
            assert_eq!(node.client().info("server", "redis_version"), "8.0.0");
            assert!(!node.log().contains("compat-version"), "{}", node.log());
        }
        let node = &mut cluster.nodes[1];
        node.set_args(&["--hash-max-listpack-entries", "2", "--set-max-intset-entries", "3"]);
        node.start();
        node.wait_logged(
            r#"'hash-max-listpack-entries' is "1" in the cluster, which wins over "2""#,
        );
        node.wait_logged("CONFIG SET set-max-intset-entries VALUE changes it");
        wait_until("the log has set it again", || value(node, "compat-version") == "8");
    }
}
