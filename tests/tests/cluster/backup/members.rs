//! What the settings of each member mean for the backup.

use std::process::Command;

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::process::Process;
use holdfast_tests::program::restored;
use holdfast_tests::wait::wait_until;

use super::continuous::{moment, wait_until_backed_up};
use crate::operations::agreement::differing;

fn url_of(store: &Process, prefix: &str) -> String {
    format!("file://{}/{prefix}", store.dir().display())
}

fn wait_for_error(node: &Node, text: &str) {
    wait_until(text, || node.client().info("persistence", "backup_error").contains(text));
}

#[test]
fn a_node_vouches_only_for_what_its_own_url_and_key_restore() {
    let store = Process::new("store");
    let [right, wrong] = ["1", "2"].map(|digit| {
        let path = store.dir().join(digit);
        std::fs::write(&path, digit.repeat(64)).unwrap();
        path.display().to_string()
    });
    let own = [("backup", &right), ("bakcup", &right), ("backup", &wrong)];
    let mut cluster = Cluster::form(own.into_iter().map(|(prefix, key)| {
        let url = url_of(&store, prefix);
        // No other node may lead before it is asked to.
        let patient = ["--raft-election-timeout", "2000", "--backup-lag", "1"];
        Node::new(&[patient, ["--backup-url", &url, "--backup-key-file", key]].concat())
    }));
    wait_until_backed_up(&mut cluster.client());
    wait_for_error(&cluster.nodes[1], "lacks what the leader has uploaded");
    wait_for_error(&cluster.nodes[2], "cannot read the backup");
    let age_s = |node: &Node| -> f64 {
        node.client().info("persistence", "backup_age_seconds").parse().unwrap()
    };
    assert!(cluster.nodes[1..].iter().all(|node| age_s(node) < 0.0));

    wait_until("node 2 leads", || {
        !cluster.nodes[0].operate("RAFT.TRANSFER_LEADER 2").is_any_error()
    });
    wait_until_backed_up(&mut cluster.nodes[1].client());
    wait_for_error(&cluster.nodes[0], "lacks what the leader has uploaded");
    assert!(age_s(&cluster.nodes[0]) > 0.9, "its own URL ends with its leadership");
}

#[test]
fn the_longest_retention_of_any_member_holds() {
    let store = Process::new("store");
    let url = url_of(&store, "backup");
    let common = ["--backup-url", &url, "--backup-lag", "1", "--backup-interval", "1"];
    let mut cluster = differing(&common, &["--backup-retention", "1"], &[]);
    let mut client = cluster.client();
    assert!(client.line("SET k early").is_ok());
    wait_until_backed_up(&mut client);
    let early = moment(&mut client);
    let snapshots = || -> usize {
        cluster.nodes.iter().map(|node| node.log().matches("has a snapshot of").count()).sum()
    };
    let before = snapshots();
    wait_until("the leader has pruned", || snapshots() > before + 3);
    assert_eq!(restored(&[&url, "--until", &early]).client().line("GET k").text(), "early");
}

#[test]
fn passwords_reach_the_log_and_the_backup_only_as_hashes() {
    let store = Process::new("store");
    let url = url_of(&store, "backup");
    let mut cluster = Cluster::new(1, &["--backup-url", &url, "--backup-lag", "1"]);
    let mut client = cluster.client();
    wait_until_backed_up(&mut client);
    let lines = "CONFIG SET requirepass sesame1;MULTI;SET k v;ACL SETUSER ann on >sesame2;\
                 CONFIG SET requirepass sesame3 backup-interval 1;AUTH sesame1;EXEC;\
                 CONFIG SET primaryauth sesame4;MULTI;CONFIG SET masterauth sesame5;EXEC";
    for line in lines.split(';') {
        assert!(!client.line(line).is_any_error(), "{line}");
    }
    wait_until_backed_up(&mut client);
    let node = &mut cluster.nodes[0];
    node.kill();
    let found =
        Command::new("grep").args(["-rl", "sesame"]).args([store.dir(), node.dir()]).output();
    let own_file = format!("{}/raft/masterauth\n", node.dir().display());
    assert_eq!(String::from_utf8(found.unwrap().stdout).unwrap(), own_file);
    assert!(restored(&[&url]).client().line("AUTH sesame3").is_ok());

    node.set_args(&["--backup-url", &url, "--requirepass", "sesame3"]);
    node.start();
    let mut client = node.client();
    wait_until("it serves", || client.line("AUTH sesame3").is_ok());
    assert_eq!(client.line("CONFIG GET requirepass").texts()[1], "sesame3");
    wait_until("it has kept masterauth", || {
        client.line("CONFIG GET masterauth").texts()[1] == "sesame5"
    });
}
