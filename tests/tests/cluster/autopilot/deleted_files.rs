//! Members whose files are deleted or renamed while they run.

use std::fs;
use std::process::Command;

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::program::{run, succeeded};
use holdfast_tests::server::free_port;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

use super::{assert_waits_for, page, planned, wait_until_whole};

const GONE: &str = "files of this node are gone";
const SAVED: &str = "has saved its data in";

/// Gives a node the `dir` `data`, which does not hold its log.
fn start_in_data(node: &mut Node, args: &[&str]) {
    let data = node.dir().join("data");
    fs::create_dir(&data).unwrap();
    node.set_args(&[&["--dir", data.to_str().unwrap()], args].concat());
    node.start();
}

fn formed_in_data(args: &[&str]) -> Cluster {
    let (mut cluster, peers) = planned(3, &[]);
    for node in &mut cluster.nodes {
        start_in_data(node, &[&["--raft-peers", &peers], args].concat());
    }
    wait_until_whole(&mut cluster);
    cluster
}

/// A cluster of one member without `raft-peers`.
fn alone_in_data(args: &[&str]) -> Node {
    let mut node = planned(1, &[]).0.nodes.remove(0);
    start_in_data(&mut node, args);
    assert!(!node.client().line("RAFT.CLUSTER INIT").is_any_error());
    node
}

fn shell(node: &Node, line: &str) {
    let status = Command::new("sh").args(["-ec", line]).current_dir(node.dir()).status();
    assert!(status.unwrap().success(), "{line}");
}

fn write(node: &Node, keys: std::ops::Range<i64>) {
    let mut client = node.client();
    for key in keys {
        wait_until("the write is acknowledged", || client.succeeds(&format!("SET {key} v")));
    }
}

/// Asks for a snapshot, which needs the directory. The node may end before it answers.
fn provoke(node: &Node) {
    let mut client = node.client();
    wait_until("the node is old enough to restart itself", || {
        client.info("server", "uptime_in_seconds").parse::<u64>().unwrap() >= 2
    });
    client.send(&["BGREWRITEAOF"]).unwrap();
    client.receive(TIME_LIMIT);
}

fn restore(node: &Node, folder: &str) {
    let [folder, data] = [folder, "data"].map(|name| node.dir().join(name).display().to_string());
    succeeded(&run(&["--restore", &folder, "--dir", &data]));
}

fn lose_all_files(groups: &str) {
    let mut cluster = formed_in_data(&["--raft-groups", groups]);
    write(&cluster.nodes[0], 0..100);
    let token = cluster.client().line("LOCK.ACQUIRE lock owner 600000").elements()[0].int();
    assert!(cluster.nodes[0].operate("ACL SETUSER ann on >secret").is_ok());
    let deletions = ["rm -r data", "rm -r data/*", "find data -type f -delete"];
    cluster.nodes.iter().zip(deletions).for_each(|(node, deletion)| shell(node, deletion));
    cluster.nodes.iter().for_each(|node| node.wait_logged(GONE));
    write(&cluster.nodes[0], 100..200);
    provoke(&cluster.nodes[0]);
    cluster.nodes[0].wait_logged(SAVED);
    cluster.nodes[0].kill();
    // The first file lacks these.
    write(&cluster.nodes[1], 200..337);
    provoke(&cluster.nodes[1]);
    cluster.nodes[1].wait_logged("founds none");
    assert_eq!(cluster.nodes[2].stop(), Some(0));

    // Without its empty directories, each node would pass for a new one.
    shell(&cluster.nodes[2], "cd data/raft; rm -rf log snapshot groups");
    for nth in [0, 2] {
        cluster.nodes[nth].start();
    }
    cluster.nodes.iter().for_each(|node| assert_waits_for(node, "has belonged"));
    assert!(cluster.nodes[0].client().line("RAFT.CLUSTER INIT FORCE").text().contains("rescued"));

    let folder = cluster.nodes[0].dir().join("rescued");
    for node in &mut cluster.nodes {
        node.kill();
        shell(
            node,
            &format!("mkdir -p {0}; mv data/raft/rescued/* {0}; rm -r data/raft", folder.display()),
        );
    }
    restore(&cluster.nodes[0], "rescued");
    cluster.start_all();
    wait_until_whole(&mut cluster);
    let mut client = cluster.nodes[2].client();
    assert_eq!(client.line("DBSIZE").int(), 337 + 1, "the keys and the lock");
    crate::backup::end_quarantine(&mut client);
    assert!(client.line("LOCK.ACQUIRE next owner 1000").elements()[0].int() > token);
    wait_until("the user is back", || client.line("AUTH ann secret").is_ok());
}

#[test]
fn members_that_have_all_lost_their_files_save_every_write_and_found_nothing() {
    lose_all_files("1");
}

#[test]
fn the_saved_files_of_several_groups_are_restored_together() {
    lose_all_files("3");
}

#[test]
fn one_member_refills_by_itself_even_if_it_cannot_save() {
    let mut cluster = formed_in_data(&[]);
    write(&cluster.nodes[0], 0..10);
    shell(&cluster.nodes[1], "rm -r data");
    provoke(&cluster.nodes[1]);
    cluster.nodes[1].wait_logged("complete again");
    wait_until_whole(&mut cluster);
    shell(
        &cluster.nodes[1],
        "test ! -e data/raft/rescued; ls data/raft/set-aside/rescued/*.rdb >&2",
    );

    shell(&cluster.nodes[2], "rm -r data/raft; mkdir data/raft; touch data/raft/rescued");
    provoke(&cluster.nodes[2]);
    cluster.nodes[2].wait_logged("ends without saving");
    wait_until_whole(&mut cluster);
    cluster.assert_alike();
}

#[test]
fn the_only_member_does_not_end_before_it_has_saved() {
    let mut node = alone_in_data(&[]);
    write(&node, 0..10);
    shell(&node, "rm -r data/raft; mkdir data/raft; touch data/raft/rescued");
    node.signal("TERM");
    node.wait_logged("does not end until it has saved");
    shell(&node, "rm data/raft/rescued");
    assert_eq!(node.wait_exit(TIME_LIMIT), Some(0));
    shell(&node, "mv data/raft/rescued .");
    restore(&node, "rescued");
    node.start();
    assert!(!node.client().line("RAFT.CLUSTER INIT").is_any_error());
    assert_eq!(node.client().line("DBSIZE").int(), 10);
}

#[test]
fn the_alert_outlasts_a_crash_after_which_the_node_founds_nothing() {
    let admin_port = free_port();
    let mut node = alone_in_data(&["--admin-port", &admin_port.to_string()]);
    let shows = |value: u8| {
        page(admin_port, "/metrics").contains(&format!("\nholdfast_files_deleted {value}"))
    };
    assert!(shows(0));
    shell(&node, "rm -r data/raft");
    wait_until("the metric shows it", || shows(1));
    assert!(page(admin_port, "/status").contains(GONE));
    node.start();
    assert!(node.client().line("RAFT.CLUSTER INIT").text().contains("were deleted"));
    assert!(shows(1));
}

#[test]
fn a_renamed_directory_takes_further_segments_and_snapshots() {
    let mut node = alone_in_data(&[]);
    shell(&node, "mv data moved");
    node.wait_logged("was renamed");
    let (mut client, value) = (node.client(), "v".repeat(1 << 20));
    // A segment has 64 MiB.
    (0..70).for_each(|_| assert!(client.cmd(&["SET", "large", &value]).is_ok()));
    let last = node.number("raft_applied_index");
    wait_until("a snapshot has all writes", || {
        client.line("BGREWRITEAOF");
        node.number("raft_snapshot_index") >= last
    });
    assert_eq!(client.line("INCR n").int(), 1);
    assert_eq!(node.stop(), Some(0));
    assert!(!node.log().contains(GONE) && !node.log().contains("Raft has stopped"));
    shell(&node, "test ! -e data; mv moved data");
    node.start();
    wait_until("it has its data", || node.client().line("GET n").text() == "1");
}

#[test]
fn a_copy_in_the_place_of_the_files_counts_as_a_deletion() {
    let mut node = alone_in_data(&[]);
    write(&node, 0..10);
    shell(&node, "cp -a data copy; rm -r data; mv copy data");
    node.wait_logged(GONE);
    write(&node, 10..20);
    assert_eq!(node.stop(), Some(0));
    assert!(node.log().contains(SAVED) && !node.log().contains("complete again"));
    shell(&node, "mv data old");
    restore(&node, "old/raft/rescued");
    node.start();
    assert!(!node.client().line("RAFT.CLUSTER INIT").is_any_error());
    assert_eq!(node.operate("DBSIZE").int(), 20);
}
