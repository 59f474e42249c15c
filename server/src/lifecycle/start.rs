//! Creates a node, and loads its data.

use std::sync::Arc;

use holdfast_config::Config;
use holdfast_store::claim::Claims;

use super::{groups, limits, raft, saves};
use crate::acl::Catalogue;
use crate::node::{Node, random_u64};
use crate::route::table;

/// Creates a node without clients. Its process has locked the directories in `claims`.
#[must_use]
pub fn node(config: Config, claims: Claims) -> Arc<Node> {
    let hash_seed = match config.settings().raft() {
        // All members must keep their keys in the same order. If the seed cannot be read, the start
        // of Raft fails and says so.
        true => raft::seed(config.settings()).unwrap_or_default(),
        false => random_u64(),
    };
    let commands = (Catalogue::new(table().rows()), table().names().len());
    let node = Arc::new(Node::new(config, claims, hash_seed, commands));
    node.replica.engine.keyspace().feed_to(Arc::clone(&node.backlog) as _);
    node.quarantine.claim_with(Arc::clone(&node.persist.claims));
    limits::keep(&node);
    node.refresh_events();
    node
}

/// Starts Raft, if the node runs it, and loads the data. Blocks its thread, which must have entered
/// the runtime. `before_data` is called between the two.
///
/// # Errors
/// The reason, as a text for the operator.
pub fn load(node: &Arc<Node>, before_data: impl FnOnce()) -> Result<(), String> {
    let started = tokio::runtime::Handle::current().block_on(raft::start(node));
    started.map_err(|error| format!("Raft could not be started: {error}"))?;
    groups::start(node);
    before_data();
    saves::load_at_start(node)
        .map_err(|error| format!("Fatal error loading the data set: {error}. Exiting."))
}

/// Whether Raft is still reading this node's snapshots and logs. They also hold users and settings,
/// so until then the node knows only those of its own files.
#[must_use]
pub fn is_starting(node: &Node) -> bool {
    node.replica.log_time().is_some() && node.groups.get().is_none()
}
