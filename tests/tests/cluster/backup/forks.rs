//! Copies of one server or cluster with the same `backup-url`, and a store that loses objects.

use std::fs;
use std::path::Path;
use std::process::Command;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::process::Process;
use holdfast_tests::program::{restored, run, succeeded};
use holdfast_tests::wait::wait_until;

use super::continuous::{assert_refused, wait_until_backed_up};

const SINGLE: [&str; 4] = ["--raft", "no", "--appendonly", "yes"];

/// One server with a journal, or a cluster of one node, with its backup in a directory.
struct Production {
    node: Node,
    args: Vec<String>,
    url: String,
    store: Process,
}

impl Production {
    fn start(mode: &[&str]) -> Self {
        let store = Process::new("store");
        let url = format!("file://{}/backup", store.dir().display());
        let args = [mode, &["--backup-url", &url, "--backup-lag", "1"]].concat();
        let node =
            if mode.is_empty() { Cluster::new(1, &args).nodes.remove(0) } else { Node::new(&args) };
        set(&node, "common");
        Self { node, args: args.into_iter().map(str::to_owned).collect(), url, store }
    }

    /// Pauses the node, and copies its directory.
    fn pause_and_copy(&self) -> Node {
        let mut copy = Node::unstarted(&Place::default(), &Vec::new());
        copy.set_args(&self.args.iter().map(String::as_str).collect::<Vec<_>>());
        self.node.signal("STOP");
        succeeded(
            &Command::new("cp").arg("-aT").args([self.node.dir(), copy.dir()]).output().unwrap(),
        );
        copy
    }

    fn restored(&self, args: &[&str]) -> String {
        restored(&[&[&*self.url], args].concat()).client().line("GET k").text()
    }

    /// Both sides know of the fork, each has its own data, and the operator can end the alarm.
    fn assert_forked(&mut self, mut drill: Node) {
        set(&self.node, "production");
        let [own, other] = [&self.node, &drill].map(|node| {
            wait_for_error(&mut node.client(), "has forked");
            node.wait_logged("has forked");
            node.client().info("persistence", "backup_branch")
        });
        drill.kill();
        assert_refused(&run(&["--verify-backup", &self.url]), &format!(":{} in", drill.port));
        assert!(succeeded(&run(&["--list-backups", &self.url])).contains("branch 2, last written"));
        self.node.start();
        set(&self.node, "restarted");
        assert_eq!(self.restored(&["--branch", &own]), "restarted");
        succeeded(&run(&["--retire-branch", &self.url, "--branch", &other]));
        assert_eq!(
            [self.restored(&[]), self.restored(&["--branch", &other])],
            ["restarted", "drill"]
        );
        wait_for_no_error(&mut self.node.client());
    }
}

fn set(node: &Node, value: &str) {
    wait_until("the node serves", || node.client().succeeds(&format!("SET k {value}")));
    wait_until_backed_up(&mut node.client());
}

pub(super) fn wait_for_error(client: &mut Client, text: &str) {
    wait_until(text, || client.info("persistence", "backup_error").contains(text));
}

pub(super) fn wait_for_no_error(client: &mut Client) {
    wait_until("the error has ended", || client.info("persistence", "backup_error").is_empty());
}

/// Runs a test for one server and for a cluster, side by side.
fn in_each_mode(test: fn(Production)) {
    std::thread::scope(|scope| {
        scope.spawn(|| test(Production::start(&SINGLE)));
        test(Production::start(&[]));
    });
}

#[test]
fn an_older_copy_gets_a_branch_of_its_own() {
    in_each_mode(|mut production| {
        let mut drill = production.pause_and_copy();
        production.node.signal("CONT");
        set(&production.node, "later");
        drill.start();
        set(&drill, "drill");
        production.assert_forked(drill);
        assert_eq!(production.node.client().info("persistence", "backup_branch"), "1");
    });
}

/// Such a copy cannot be told from a restart, until the original writes again.
#[test]
fn a_copy_that_continues_the_backup_is_noticed_by_the_original() {
    in_each_mode(|mut production| {
        let mut drill = production.pause_and_copy();
        drill.start();
        set(&drill, "drill");
        production.node.signal("CONT");
        production.assert_forked(drill);
    });
}

/// The last name in a directory.
fn last_in(dir: &Path) -> std::path::PathBuf {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    // The others are uploads that have not ended.
    paths.filter(|path| !path.to_str().unwrap().contains('#')).max().unwrap()
}

#[test]
fn a_store_that_loses_objects_gets_a_new_snapshot() {
    in_each_mode(|production| {
        let (node, dir) = (&production.node, production.store.dir().join("backup"));
        for (nth, folder) in ["parts", "records", ""].into_iter().enumerate() {
            match folder {
                "" => fs::rename(&dir, dir.with_file_name("gone")).unwrap(),
                _ => fs::remove_file(last_in(&last_in(&dir.join(folder)))).unwrap(),
            }
            wait_until("the loss is logged", || node.log().matches("has lost data").count() > nth);
            set(node, &nth.to_string());
            assert_eq!(production.restored(&[]), nth.to_string(), "{folder}");
            wait_for_no_error(&mut node.client());
        }
    });
}
