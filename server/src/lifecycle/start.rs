//! Creates a node.

use std::sync::Arc;

use holdfast_config::Config;
use holdfast_store::claim::Claims;

use super::{limits, raft};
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
