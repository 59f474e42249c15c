//! Founds a cluster with this node's data and settings.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_cluster::{LocalGroup, OperationError};
use holdfast_store::quarantine::HOW_TO_END;

use super::enter::{Entering, enrollment, enter};
use super::predecessor::Lookup;
use crate::node::{Node, steady_us, tokens};
use crate::persistence::deleted_files;
use crate::settings::{placement, profile};

/// `local` is an address at which this node was reached. Returns the id of the cluster, or the error for a client.
pub(crate) async fn found(
    node: &Arc<Node>,
    raft: &Arc<LocalGroup>,
    local: &str,
    groups: usize,
) -> Result<u64, OperationError> {
    let left_ms = node.quarantine.left_ms(steady_us());
    if left_ms > 0 && raft.running().is_none() {
        return Err(format!(
            "QUARANTINE {left_ms} locks granted before the restart may still be held, and a \
             cluster would not know of them; {HOW_TO_END}"
        )
        .into());
    }
    if raft.running().is_none() {
        deleted_files::check_founding(node)?;
        pass_old_tokens(node).await;
        profile::begin_founding(node).map_err(|error| format!("ERR {error}"))?;
    }
    let id = enter(node, Entering::Founds, enrollment(node)?.init(local)).await?;
    // A leader begins a counter at its first grant, but not in a command that spans groups, which every member runs.
    if let Some((cluster, token)) = node.groups.get().zip(tokens::beginning(node))
        && !cluster.settings_sync().raise_tokens(token).await
    {
        tracing::warn!("the counter of fencing tokens is left to begin at the first lock");
    }
    placement::share(node).await.map_err(|text| {
        format!("UNKNOWN the cluster exists, but lacks its colocated prefixes: {text}")
    })?;
    if let Some(cluster) = node.groups.get().filter(|_| groups > 1) {
        cluster
            .operator()
            .divide(groups)
            .await
            .map_err(|text| format!("UNKNOWN the cluster exists, but lacks groups: {text}"))?;
    }
    Ok(id)
}

/// Raises the tokens above those in `backup-url`, whose holders may still be at work.
async fn pass_old_tokens(node: &Node) {
    match Lookup::default().find(&node.settings).await {
        Ok(None) => {}
        Ok(Some(predecessor)) => {
            let floor = predecessor.token_floor(node.clock.date());
            node.replica.engine.keyspace().locks().raise_token(floor);
            tracing::warn!(
                "backup-url has the backup of an earlier cluster, so tokens begin above {floor}. The new \
                 cluster needs another backup-url"
            );
        }
        Err(why) => tracing::warn!(
            "backup-url cannot be read: {why}. If an earlier cluster had tokens above the time in \
             microseconds, CONFIG SET lock-token-floor above them"
        ),
    }
}

/// RAFT.CLUSTER INIT under `raft-peers`. The nodes found a cluster as soon as their rules allow it, so this only
/// waits for that. Returns the id of the cluster, or the error for a client.
pub(crate) async fn wait_for_founding(
    node: &Node,
    raft: &LocalGroup,
    groups: usize,
) -> Result<u64, String> {
    /// Several surveys of the peers, and a founding.
    const TIMEOUT: Duration = Duration::from_secs(2);
    const LOOK_EVERY: Duration = Duration::from_millis(20);
    if groups != node.settings.raft_groups() {
        return Err(
            "ERR with raft-peers the directive raft-groups gives the number of groups".into()
        );
    }
    let began = Instant::now();
    while !raft.has_joined() {
        if began.elapsed() > TIMEOUT {
            return Err(format!(
                "ERR this node has raft-peers, and waits for {}. If you are sure that no cluster exists, \
                 add FORCE: two clusters would grant the same locks",
                node.presence.waits_for().unwrap_or_else(|| node.settings.raft_peers().join(", "))
            ));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(raft.monitor.status().cluster)
}
