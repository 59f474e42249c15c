//! The first step: creates the node, applies its configuration and binds its ports. It reads no data.

use std::sync::Arc;

use holdfast_config::Config;
use holdfast_store::claim::Claims;

use super::directories::claim_dirs;
use super::image;
use crate::acl::{self, Catalogue};
use crate::member::raft;
use crate::net::bind::Listeners;
use crate::node::{Node, random_u64};
use crate::process::descriptors;
use crate::route::table;
use crate::settings::{limits, profile, tls};

/// Returns the node, and its sockets, which accept no client yet.
pub(super) fn prepare(config: Config) -> Result<(Arc<Node>, Listeners), String> {
    // Comes before anything is read from these directories.
    let claims = claim_dirs(&config)?;
    let node = node(config, claims);
    descriptors::begin(&node)?;
    acl::file::begin(&node.acl, &node.config, &node.persist.dir())
        .map_err(|error| format!("Aborting Redis startup because of ACL errors: {error}"))?;
    if node.acl.in_files().names_default {
        acl::file::record_passwords(&node.acl, &node.persist.dir())
            .map_err(|error| error.to_string())?;
    }
    profile::begin(&node)?;
    image::warn_if_protected(&node);
    image::publish_address(&node);
    tls::begin(&node).map_err(|error| format!("Failed to configure TLS: {error}"))?;
    let listeners = Listeners::bind(&node).map_err(|error| error.to_string())?;
    Ok((node, listeners))
}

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
