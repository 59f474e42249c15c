//! Names the leader of a cluster as the master, and publishes `+switch-master` when it changes.
//!
//! Invariant: while the last master answers, subscribers hear of the next one only after the last
//! one has answered their writes and holds back further ones. They repeat what is unanswered.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_cluster::LocalGroup;
use holdfast_raft::types::{Member, NodeId};

use super::entrance::Entrance;
use crate::member::peers;
use crate::node::Node;
use crate::node::sentinel::is_on;
use crate::task;

/// The channel that clients of Sentinel subscribe to.
const SWITCH_MASTER: &[u8] = b"+switch-master";
/// How often to look for a new address of the leader. A new leader is noticed at once.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How often the other members are asked for their ports, which a restart may change.
const PORTS_EVERY: Duration = Duration::from_secs(1);

/// Starts the tasks of a node with Raft. They end with the process.
pub fn start(node: &Arc<Node>) {
    if let Some(raft) = node.mode().raft() {
        task::spawn(follow_leader(Arc::clone(node), Arc::clone(raft)));
        task::spawn(follow_ports(Arc::clone(node), Arc::clone(raft)));
    }
}

async fn follow_leader(node: Arc<Node>, raft: Arc<LocalGroup>) {
    let mut changes = raft.known().follow_leader();
    let mut named: Option<(NodeId, Member)> = None;
    loop {
        let leader = raft.known().leadership().leader;
        if let Some(new) = leader.filter(|leader| Some(leader) != named.as_ref()) {
            switch(&node, &raft, named.as_ref(), &new).await;
            named = Some(new);
        }
        if let Ok(Err(_)) = tokio::time::timeout(LOOK_EVERY, changes.changed()).await {
            return;
        }
    }
}

/// Names `new` as the master instead of `old`.
async fn switch(
    node: &Node,
    raft: &LocalGroup,
    old: Option<&(NodeId, Member)>,
    new: &(NodeId, Member),
) {
    let old = old.filter(|old| is_on(&node.settings) && old.1.client_addr != new.1.client_addr);
    let Some(old) = old else { return node.sentinel.set_master(new.0) };
    if node.pubsub.receiver_count(SWITCH_MASTER) > 0 && !is_lost(raft, old.0) {
        peers::ask_to_hold_writes(node, raft, old.0).await;
    }
    node.sentinel.set_master(new.0);
    let name = String::from_utf8_lossy(&node.settings.sentinel_master_name()).into_owned();
    node.pubsub.publish_each(SWITCH_MASTER, |client_id| {
        let client = node.clients.get(client_id);
        let entrance = client.map_or(Entrance::Plain, |client| Entrance::of(node, &client));
        let (old_host, old_port) = entrance.server(node, old.0, &old.1);
        let (host, port) = entrance.server(node, new.0, &new.1);
        format!("{name} {old_host} {old_port} {host} {port}").into_bytes()
    });
}

fn is_lost(raft: &LocalGroup, id: NodeId) -> bool {
    raft.monitor.status().members.iter().any(|member| member.id == id && member.is_lost)
}

/// Keeps the ports of the other members up to date, while a client may need them.
async fn follow_ports(node: Arc<Node>, raft: Arc<LocalGroup>) {
    let (node, raft, settings) = (&*node, &*raft, &node.settings);
    loop {
        if is_on(settings) && (settings.tls_port() != 0 || settings.sentinel_port() != 0) {
            let status = raft.monitor.status();
            let others = status.members.iter().filter(|one| one.id != status.id && !one.is_lost);
            join_all(others.map(|other| async move {
                if let Some(ports) = peers::ask_for_ports(node, raft, other.id).await {
                    node.sentinel.set_ports(other.id, ports);
                }
            }))
            .await;
        }
        tokio::time::sleep(PORTS_EVERY).await;
    }
}
