//! Saves the settings and users in force to this node's configuration file.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use holdfast_config::words;
use holdfast_engine::{CommandError, CommandResult};
use holdfast_raft::runtime::threads::run_long;

use super::stored_data;
use crate::acl::{User, edits, file};
use crate::node::Node;
use crate::settings::profile;

/// The work of CONFIG REWRITE on one node.
///
/// # Errors
/// If the node has no file, or cannot write it.
pub(crate) fn rewrite(node: &Arc<Node>) -> CommandResult {
    if !node.acl.asks_password() || file::replaces_requirepass(&node.acl, &node.settings) {
        // ACL SETUSER may have removed or replaced the password, which the file must not bring back.
        node.config.note_requirepass(b"");
    }
    // If users have a file of their own, this one does not list them.
    let has_users = node.settings.aclfile().is_empty();
    let reply = run_long(|| {
        let failed = |error| CommandError::new(format!("ERR Rewriting config file: {error}"));
        let users = if has_users { user_lines(node) } else { Vec::new() };
        stored_data::prepare_next_start(node).map_err(failed)?;
        if !has_users || users.iter().any(|line| line.starts_with(b"user default ")) {
            file::record_passwords(&node.acl, &node.persist.dir()).map_err(failed)?;
        }
        if node.settings.raft() {
            edits::note_rewritten(&node.settings.dir());
        }
        holdfast_config::rewrite::rewrite(&node.config, &users)
    })?;
    // With Raft the files stay until the log has their content.
    if !node.settings.raft() {
        profile::forget(node, profile::SETTINGS);
        if has_users {
            profile::forget(node, profile::USERS);
        }
    }
    Ok(reply)
}

/// A member adds no user that the log has: a tool that writes the file anew would then seem to remove it.
fn user_lines(node: &Node) -> Vec<Vec<u8>> {
    let content = node.config.path().and_then(|path| fs::read(path).ok()).unwrap_or_default();
    let lines =
        content.split(|byte| *byte == b'\n').filter_map(|line| words::split(line.trim_ascii()));
    let named = BTreeSet::from_iter(lines.filter_map(|words| match &words[..] {
        [directive, name, ..] if directive.eq_ignore_ascii_case(b"user") => Some(name.clone()),
        _ => None,
    }));
    let is_written = |user: &Arc<User>| {
        user.is_default()
            || named.contains(&**user.name())
            || !node.agreement.is_user_logged(user.name())
    };
    file::configuration(&node.acl, &Vec::from_iter(node.acl.all().into_iter().filter(is_written)))
}
