//! Creates a node, and loads its data.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::state::marks;
use holdfast_config::Config;
use holdfast_store::claim::Claims;

use super::restart::{Files, restart};
use super::{feeds, groups, import, limits, raft, saves};
use crate::acl::Catalogue;
use crate::node::{Node, random_u64};
use crate::route::{memory, table};

/// Creates a node without clients. Its process has locked the directories in `claims`.
#[must_use]
pub fn node(config: Config, claims: Claims) -> Arc<Node> {
    let hash_seed = match config.settings().raft() {
        // All members must keep their keys in the same order. If the seed cannot be read, the start
        // of Raft fails and says so.
        true => raft::seed(config.settings()).unwrap_or_default(),
        false => random_u64(),
    };
    node_with_seed(config, claims, hash_seed)
}

/// As [`node`], with the seed that determines the order of keys.
pub fn node_with_seed(config: Config, claims: Claims, hash_seed: u64) -> Arc<Node> {
    let commands = (Catalogue::new(table().rows()), table().names().len());
    let node = Arc::new(Node::new(config, claims, hash_seed, commands));
    node.replica.engine.keyspace().tell_to(Arc::clone(&node.backlog) as _);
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
    let has_peers = !node.settings.raft_peers().is_empty();
    if let Some(error) = started.as_ref().err().filter(|error| has_peers && error.is_damage()) {
        tracing::error!("Raft could not be started: {error}");
        tracing::warn!(
            "with raft-peers no command is needed: this node sets its files aside and joins anew, once the others have a majority"
        );
        restart(Files::SetAside);
    }
    started.map_err(|error| format!("Raft could not be started: {error}"))?;
    groups::start(node);
    wait_for_data_or_leader(node);
    before_data();
    if has_peers && marks::is_returning(&raft::raft_dir(&node.settings)) {
        // Other files are backups, or from before the node's first membership.
        return Ok(());
    }
    let is_member = node.replica.raft().is_some_and(|raft| raft.running().is_some());
    saves::load_at_start(node)
        .and_then(|()| if is_member { Ok(()) } else { feeds::open(node) })
        .map_err(|error| format!("Fatal error loading the data set: {error}. Exiting."))?;
    import::start(node);
    if !is_member {
        memory::warn_if_data_does_not_fit(node);
    }
    Ok(())
}

/// A member that has neither its data nor a leader to forward to answers `LOADING`, as Redis does.
fn wait_for_data_or_leader(node: &Node) {
    const POLL_INTERVAL: Duration = Duration::from_millis(5);
    let Some(raft) = node.replica.raft() else { return };
    while raft.applied().is_restarting() && !raft.monitor.sees_quorum() {
        raft::end_if_stopped(node);
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Whether this member has not read the cluster's users yet, and knows only those of its own configuration.
#[must_use]
pub fn lacks_users(node: &Node) -> bool {
    is_starting(node) && !node.replica.log_time().is_some_and(|applied| applied.has_users())
}

/// Whether Raft has not started on this member yet.
#[must_use]
pub fn is_starting(node: &Node) -> bool {
    node.replica.log_time().is_some() && node.groups.get().is_none()
}
