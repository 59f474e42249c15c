//! Clusters of several Raft groups.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod bad_input;
mod clients;
mod faults;
mod leases;
mod operations;
mod order;
mod outsider;
mod programs;
mod recovery;
mod relocation;
mod tracking;

use std::net::SocketAddr;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{CLUSTER_MODE, Cluster, Node, OUTAGE_ERRORS, Place};
use holdfast_tests::wire::Reply;
use parking_lot::Mutex;

/// Runs one check at a time, because each has many Rafts.
fn alone(check: impl FnOnce()) {
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE.lock();
    check();
}

fn form(nodes: usize, groups: usize, args: &[&str]) -> Cluster {
    let mut cluster = Cluster::with_groups(&vec![Place::default(); nodes], groups, args);
    assert_eq!(cluster.groups().len(), groups);
    cluster
}

/// Three nodes and four groups, of which only the last node holds the last. While it is down, the nodes tell
/// which slots have failed, and whether a command has run.
fn form_with_lone_group() -> Cluster {
    let mut cluster = form(3, 4, &[["--raft-replicas", "1"], CLUSTER_MODE, OUTAGE_ERRORS].concat());
    operate(&cluster.nodes[0], &format!("RAFT.GROUP MOVE 3 FROM 1 TO {}", cluster.nodes[2].id()));
    cluster.groups();
    cluster
}

fn addrs(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.nodes.iter().map(Node::addr).collect()
}

#[track_caller]
fn operate(node: &Node, line: &str) {
    let reply = node.operate(line);
    assert!(reply.text().starts_with("OK"), "{line}: {reply:?}");
}

/// Sends a command, and does not wait for its reply.
fn begin(node: &Node, line: &str) -> Client {
    let mut client = node.client();
    client.send(&line.split(' ').collect::<Vec<_>>()).unwrap();
    client
}

/// Sends commands that are separated by `;`, and compares the last reply, or the beginning of an
/// error. The elements of an array are separated by spaces.
#[track_caller]
fn expect(client: &mut Client, lines: &str, wanted: &str) {
    let replies: Vec<Reply> = lines.split(';').map(|line| client.line(line)).collect();
    let got = flat(replies.last().unwrap());
    assert!(got == wanted || wanted.starts_with('-') && got.starts_with(wanted), "{lines}: {got}");
}

fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Array(elements) | Reply::Push(elements) => {
            elements.iter().map(flat).collect::<Vec<_>>().join(" ")
        }
        Reply::Nil | Reply::NilArray => "nil".to_owned(),
        other => other.text(),
    }
}
