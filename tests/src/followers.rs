//! Steps of tests whose clients are connected to followers.

use std::time::Duration;

use crate::client::{Client, Received, encode};
use crate::cluster::{Cluster, Node};
use crate::wait::{wait_until, wait_until_blocked};
use crate::wire::Reply;

/// Time limit, far longer than an election takes.
pub const SOON: Duration = Duration::from_secs(20);

/// Runs a check on a cluster of three nodes.
pub fn with_three(check: impl FnOnce(&mut Cluster)) {
    let mut cluster = Cluster::new(3, &[]);
    cluster.settle();
    check(&mut cluster);
}

/// Returns the indices of the followers.
#[must_use]
pub fn followers(cluster: &mut Cluster) -> Vec<usize> {
    let leader = cluster.leader();
    (0..cluster.nodes.len()).filter(|place| *place != leader).collect()
}

/// Sends a command, given as words.
///
/// # Panics
/// If the connection is closed.
pub fn send(client: &mut Client, line: &str) {
    client.send(&line.split(' ').collect::<Vec<_>>()).expect("an open connection");
}

/// Waits for a reply. `what` names it if none comes.
///
/// # Panics
/// If none comes.
pub fn receive(client: &mut Client, what: &str) -> Reply {
    match client.receive(SOON) {
        Received::Reply(reply) => reply,
        Received::Closed => panic!("{what}: closed"),
        Received::Nothing => panic!("{what}: no reply"),
    }
}

/// Waits until a node has `count` blocked clients.
///
/// # Panics
/// If that takes too long.
#[track_caller]
pub fn until_blocked(node: &Node, count: usize) {
    wait_until_blocked(&mut node.client(), count);
}

/// Waits until `count` clients of other nodes are queued at the leader.
///
/// # Panics
/// If that takes too long.
#[track_caller]
pub fn until_parked(cluster: &mut Cluster, count: u64) {
    let leader = cluster.leader();
    wait_until(&format!("{count} clients of other nodes are queued at the leader"), || {
        cluster.nodes[leader].number("raft_waiting_clients_of_members") == count
    });
}

/// Repeats a command, if necessary on a new connection, until there is a leader. Returns its reply.
///
/// # Panics
/// If no leader answers in time.
#[track_caller]
pub fn insist(client: &mut Client, line: &str) -> Reply {
    let mut reply = None;
    wait_until(&format!("a leader answers {line}"), || {
        reply = client.attempt(line).filter(|reply| !reply.is_error("CLUSTERDOWN"));
        reply.is_some()
    });
    reply.expect("a reply")
}

/// Sends commands with one write.
///
/// # Panics
/// If the connection is closed.
pub fn in_one_packet(client: &mut Client, lines: &[&str]) {
    let commands = lines.iter().flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>()));
    client.send_raw(&commands.collect::<Vec<_>>()).expect("sending");
}
