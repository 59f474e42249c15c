//! Shared settings that a node is given before it founds or joins a cluster.

use holdfast_config::commands;
use holdfast_config::settings::Origin;
use holdfast_engine::command::Args;
use holdfast_engine::{CommandError, CommandResult};

use crate::node::Node;

const ENTERING: CommandError = CommandError::known(
    "TRYAGAIN This node is founding or joining a cluster, whose members share this setting",
);

/// CONFIG SET on a node that belongs to no cluster.
///
/// # Errors
/// As CONFIG SET, and `TRYAGAIN …` while the node becomes a member.
pub fn set(node: &Node, args: Args<'_>, origin: Origin) -> CommandResult {
    let shared = match node.mode().log_time() {
        Some(_) => commands::split(&node.config, args, origin)?.shared,
        None => Vec::new(),
    };
    if shared.is_empty() {
        return commands::set(&node.config, args, origin);
    }
    let early = node.replica.early_settings.try_lock().ok().filter(|_| !node.mode().is_member());
    let mut early = early.ok_or(ENTERING)?;
    let reply = commands::set(&node.config, args, origin)?;
    // A password belongs to the users, which stay this node's own until the log changes them.
    for [name, value] in shared.as_chunks::<2>().0.iter().filter(|[name, _]| name != b"requirepass")
    {
        early.retain(|(other, _)| other != name);
        early.push((name.clone(), value.clone()));
    }
    Ok(reply)
}
