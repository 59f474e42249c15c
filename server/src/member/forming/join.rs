//! Joins the cluster of a given member: on command, or by `raft-join`.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::{LocalGroup, OperationError};

use super::enter::{Entering, enrollment, enter};
use super::locate::ask_for_leader;
use crate::node::Node;
use crate::process::restart::{Files, restart};
use crate::settings::profile;

/// Attempts to join a cluster that is electing a leader.
const TRIES_MAX: usize = 20;
const RETRY: Duration = Duration::from_millis(150);
const ASK_ALL_EVERY: Duration = Duration::from_secs(1);

/// Returns the id of this node, or the error for a client.
pub(crate) async fn join(
    node: &Arc<Node>,
    raft: &Arc<LocalGroup>,
    addr: &str,
) -> Result<u64, OperationError> {
    if raft.running().is_none() && !node.replica.engine.keyspace().is_pristine(node.now()) {
        return Err(OperationError::Rejected("this node holds keys, functions or a token of locks, which joining would replace by \
                    those of the cluster: move its dump.rdb away, or start it with an empty directory".into()));
    }
    if raft.running().is_none() {
        profile::check_joining(node)?;
    }
    let mut tries = 0;
    loop {
        tries += 1;
        let joined = match ask_for_leader(node, raft, addr).await {
            Ok((cluster, leader)) => {
                enter(node, Entering::Joins, enrollment(node)?.join(cluster, &leader, None)).await
            }
            Err(error) => Err(error),
        };
        match joined {
            Ok(id) => return Ok(fill(node, id).await?),
            Err(OperationError::Election(_)) if tries < TRIES_MAX => {
                tokio::time::sleep(RETRY).await
            }
            Err(text) => return Err(text),
        }
    }
}

/// Gives a node that has joined its replicas.
async fn fill(node: &Node, id: u64) -> Result<u64, String> {
    if let Some(cluster) = node.groups.get()
        && let Err(text) = cluster.fill_replicas().await
    {
        return Err(format!(
            "UNKNOWN this node has joined as node {id}, but may lack replicas until RAFT.CLUSTER \
             REBALANCE: {text}"
        ));
    }
    Ok(id)
}

/// Tries the addresses in `raft-join` until this node is a member, by them or by a command.
pub(super) async fn join_any(node: Arc<Node>) {
    let addrs = node.settings.raft_join();
    let Some(raft) = node.mode().raft().filter(|_| !addrs.is_empty()) else { return };
    while !raft.has_joined() {
        let mut reasons = Vec::new();
        for addr in addrs.iter().take_while(|_| !raft.has_joined()) {
            match join(&node, raft, addr).await {
                Err(OperationError::NewSeed) => restart(Files::Kept),
                joined => reasons.extend(joined.err().map(|error| error.to_string())),
            }
        }
        node.presence.note(
            (!raft.has_joined())
                .then(|| format!("a cluster among raft-join: {}", reasons.join("; "))),
        );
        tokio::time::sleep(ASK_ALL_EVERY).await;
    }
    node.presence.note(None);
}
