//! Saves the settings and users in force to this node's configuration file.

use std::sync::Arc;

use holdfast_engine::{CommandError, CommandResult};
use holdfast_raft::runtime::threads::run_long;

use super::stored_data;
use crate::acl::file;
use crate::node::Node;
use crate::settings::{profile, shared};

/// The work of CONFIG REWRITE on one node.
///
/// # Errors
/// If the node has no file, or cannot write it.
pub(crate) fn rewrite(node: &Arc<Node>) -> CommandResult {
    if !node.acl.asks_password() || file::replaces_requirepass(&node.acl, &node.settings) {
        // ACL SETUSER may have removed or replaced the password, and a file with both would not start.
        node.config.note_requirepass(b"");
    }
    // If users have a file of their own, this one does not list them.
    let has_users = node.settings.aclfile().is_empty();
    let users = if has_users { file::configuration(&node.acl) } else { Vec::new() };
    let reply = run_long(|| {
        stored_data::prepare_next_start(node)
            .map_err(|error| CommandError::new(format!("ERR Rewriting config file: {error}")))?;
        holdfast_config::rewrite::rewrite(&node.config, &users)
    })?;
    node.agreement.note_saved();
    shared::note_rewritten(node);
    // With Raft the files stay until the log has their content.
    if !node.settings.raft() {
        profile::forget(node, profile::SETTINGS);
        if has_users {
            profile::forget(node, profile::USERS);
        }
    }
    Ok(reply)
}
