//! Names the leader of a cluster as the master, and publishes Sentinel's events when it or the members change.
//!
//! Invariant: while the last master answers, subscribers hear of the next one only after the last
//! one has answered their writes and holds back further ones. They repeat what is unanswered.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_cluster::LocalGroup;
use holdfast_raft::types::NodeId;

use super::events::{self, Event, Health, NEW_REPLICA, Named, Role, SWITCH_MASTER};
use crate::member::peers;
use crate::node::Node;
use crate::node::sentinel::is_on;
use crate::task;

/// How often to look for a new address of the leader, and for lost members. A new leader is noticed at once.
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
    let mut named: Option<Named> = None;
    let mut health = None;
    loop {
        let leader = raft.known().leadership().leader;
        if let Some(new) = leader.filter(|leader| Some(leader) != named.as_ref()) {
            switch(&node, &raft, named.as_ref(), &new).await;
            named = Some(new);
        }
        let master = named.as_ref().filter(|_| is_on(&node.settings));
        health = master.map(|master| publish_health(&node, &raft, master, health.as_ref()));
        if let Ok(Err(_)) = tokio::time::timeout(LOOK_EVERY, changes.changed()).await {
            return;
        }
    }
}

/// Names `new` as the master instead of `old`.
async fn switch(node: &Node, raft: &LocalGroup, old: Option<&Named>, new: &Named) {
    let old = old.filter(|old| is_on(&node.settings) && old.1.client_addr != new.1.client_addr);
    let Some(old) = old else { return node.sentinel.set_master(new.0) };
    let is_heard = |channel: &str| node.pubsub.receiver_count(channel.as_bytes()) > 0;
    if (is_heard(SWITCH_MASTER) || is_heard(NEW_REPLICA)) && !is_lost(raft, old.0) {
        peers::ask_to_hold_writes(node, raft, old.0).await;
    }
    node.sentinel.set_master(new.0);
    events::publish_switch(node, old, new);
}

/// Publishes what has changed since `before`, and returns the present state.
fn publish_health(
    node: &Node,
    raft: &LocalGroup,
    master: &Named,
    before: Option<&Health>,
) -> Health {
    let status = raft.monitor.status();
    let health = Health::of(&status, master.0);
    for Event { channel, role, id } in
        before.map(|before| health.events_since(before)).unwrap_or_default()
    {
        // SENTINEL REPLICAS names no follower that calls itself a master.
        let is_named = role != Role::Replica || node.shows_cluster();
        if is_named && let Some(other) = status.members.iter().find(|member| member.id == id) {
            events::publish(node, channel, role, &(id, other.member.clone()), master);
        }
    }
    health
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
