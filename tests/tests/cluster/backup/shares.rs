//! Restores of groups that together need more memory than any process may use.

use std::process::{Command, Stdio};

use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::process::Process;
use holdfast_tests::server::Kind;
use holdfast_tests::wait::{TIME_LIMIT, wait_until, wait_until_within};

use super::continuous::wait_until_backed_up;
use super::{assert_furnished, end_quarantine, furnish, token};

const KEYS: usize = 1000;
const VALUE_LEN: usize = 128 << 10;
const SHARE_MAX: usize = KEYS * VALUE_LEN * 2 / 3;

/// Restores into the directory of a node. Returns the most anonymous memory that the process was seen to have.
fn restore(backup: &str, node: &Node) -> usize {
    let mut command = Command::new(Kind::Ours.binary().unwrap());
    command.args(["--restore", backup, "--dir"]).arg(node.dir()).stdout(Stdio::null());
    let mut process = command.spawn().unwrap();
    let mut peak_kb = 0;
    wait_until_within(4 * TIME_LIMIT, "the restore has ended", || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap();
        let mut words = status.split_whitespace().skip_while(|word| *word != "RssAnon:");
        peak_kb = peak_kb.max(words.nth(1).map_or(0, |kb| kb.parse().unwrap()));
        process.try_wait().unwrap().is_some()
    });
    assert!(process.wait().unwrap().success());
    peak_kb << 10
}

#[test]
fn no_process_of_a_restore_holds_all_groups() {
    let store = Process::new("store");
    let url = format!("file://{}/backup", store.dir().display());
    let args = ["--backup-url", &url, "--backup-lag", "1", "--raft-replicas", "1"];
    let mut old = Cluster::with_groups(&[Place::default()], 4, &args);
    let mut client = old.client();
    wait_until_backed_up(&mut client);
    // The snapshot lacks these groups.
    (0..4).for_each(|id| assert!(old.nodes[0].operate(&format!("RAFT.GROUP SPLIT {id}")).is_ok()));
    let lease = furnish(&mut client);
    let others =
        ["FEED.CREATE {f}feed PREFIX {f}: MAXLEN 9", "SET {f}:k v", "SET ttl v PXAT 4102444800123"];
    let bulk = (0..KEYS).map(|nth| format!("SETRANGE bulk:{nth} {} x", VALUE_LEN - 1));
    for line in others.map(String::from).into_iter().chain(bulk) {
        assert!(!client.line(&line).is_any_error(), "{line}");
    }
    let last_token = token(&mut client, "last");
    let [keys, entries] = ["DBSIZE", "XLEN {f}feed"].map(|line| client.line(line).int());
    wait_until_backed_up(&mut client);
    drop(old);

    let mut nodes = Vec::from_iter((0..4).map(|_| Node::unstarted(&Place::default(), &Vec::new())));
    let between = nodes.pop().unwrap();
    let file = between.dir().join("dump.rdb").display().to_string();
    for (backup, node) in [(&url, &between), (&file, &nodes[0])] {
        let peak = restore(backup, node);
        assert!(peak < SHARE_MAX, "--restore {backup} took {peak} bytes");
    }
    for name in ["restored.acl", "restored.conf"] {
        std::fs::copy(between.dir().join(name), nodes[0].dir().join(name)).unwrap();
    }
    let peers = Vec::from_iter(nodes.iter().map(|node| node.addr().to_string())).join(" ");
    let args = ["--raft-peers", &peers, "--raft-groups", "12", "--raft-replicas", "1"];
    for node in &mut nodes {
        // Too little, so that the restore stops halfway.
        node.set_args(&[&args[..], &["--maxmemory", "30mb"]].concat());
        node.start();
    }
    wait_until_within(4 * TIME_LIMIT, "a node is full", || {
        nodes[0].log().contains("by itself: OOM")
    });
    let peak_of = |node: &Node| node.client().info("memory", "used_memory_peak").parse::<usize>();
    for node in &nodes {
        assert!(node.client().line("GET bulk:0").is_error("LOADING"));
        assert!(node.client().line("SAVE").is_any_error());
        assert!(peak_of(node).unwrap() < SHARE_MAX);
    }
    nodes[0].kill();
    nodes[1..].iter().for_each(|node| assert!(node.operate("CONFIG SET maxmemory 0").is_ok()));
    nodes[0].set_args(&args);
    nodes[0].start();
    let mut client = nodes[1].client();
    wait_until_within(4 * TIME_LIMIT, "it serves", || client.succeeds("DBSIZE"));
    assert_eq!(client.line("DBSIZE").int(), keys);
    assert_eq!(client.line("STRLEN bulk:7").int(), VALUE_LEN as i64);
    assert_eq!(client.line("PEXPIRETIME ttl").int(), 4_102_444_800_123);
    assert_eq!(client.line("XLEN {f}feed").int(), entries + 1, "only the reset is new");
    end_quarantine(&mut client);
    assert!(token(&mut client, "next") > last_token);
    assert_furnished(&mut client, lease);
    assert!(nodes.iter().all(|node| peak_of(node).unwrap() < SHARE_MAX));
    wait_until("no restart repeats it", || !nodes[0].dir().join("restored.pending").exists());
}
