//! Founds a cluster with this node's data and settings.

use std::sync::Arc;

use holdfast_cluster::RaftNode;
use holdfast_store::quarantine::HOW_TO_END;

use crate::lifecycle::shared_settings::{Entering, enter};
use crate::node::{Node, steady_us};

/// `local` is an address at which this node was reached. Returns the id of the cluster, or the error for a client.
pub(crate) async fn found(
    node: &Node,
    raft: &Arc<RaftNode>,
    local: &str,
    groups: usize,
) -> Result<u64, String> {
    let left_ms = node.quarantine.left_ms(steady_us());
    if left_ms > 0 && raft.running().is_none() {
        return Err(format!(
            "QUARANTINE {left_ms} locks granted before the restart may still be held, and a \
             cluster would not know of them; {HOW_TO_END}"
        ));
    }
    let id = enter(node, Entering::Founds, raft.init(local)).await?;
    if let Some(cluster) = node.groups.get().filter(|_| groups > 1) {
        cluster
            .divide(groups)
            .await
            .map_err(|text| format!("UNKNOWN the cluster exists, but lacks groups: {text}"))?;
    }
    Ok(id)
}
