//! Whether this replica may take the place of its source, when an operator, the source's Sentinel or its
//! FAILOVER asks for that.
//!
//! Invariant: a promotion that would cost the source data, or leave it without a master, is
//! declined before anything changes.

use std::sync::Arc;

use holdfast_engine::CommandError;

use crate::node::Node;
use crate::node::lost_locks::MESSAGES_DUE;
use crate::node::source::Link;

/// Why this replica must not be promoted; `None` if it may be.
fn objection(node: &Node, link: &Link) -> Option<&'static str> {
    if !node.mode().is_single() {
        // Only a whole cluster can be promoted, and the source would follow one of its nodes.
        Some("it is a member of a cluster")
    } else if node.settings.replica_priority() == 0 {
        Some("its replica-priority is 0")
    } else if !link.may_take_over {
        Some("it lacks data of its master, or its master is older than Redis 7")
    } else if node.settings.source_messages_due_ms() > 0 {
        Some("its master has delayed messages")
    } else {
        None
    }
}

/// Checks that `REPLICAOF NO ONE` loses no delayed message.
///
/// # Errors
/// If the source may still have one.
pub fn check_messages(node: &Node) -> Result<(), CommandError> {
    match node.settings.source_messages_due_ms() {
        0 => Ok(()),
        due_ms => Err(CommandError::new(format!(
            "ERR the master has delayed messages, which a promotion would lose. The last is due in {} s. \
             Add no more, and try again once it has arrived. CONFIG SET {MESSAGES_DUE} 0 gives them up",
            due_ms.saturating_sub(node.clock.date().unix_ms()).div_ceil(1000)
        ))),
    }
}

/// The priority that INFO shows. Sentinel never promotes a replica that has 0.
#[must_use]
pub fn priority(node: &Node, link: &Link) -> u32 {
    if objection(node, link).is_some() { 0 } else { node.settings.replica_priority() }
}

/// `PSYNC history offset FAILOVER`: the source has become a replica of this server, and asks it to
/// be the master.
///
/// # Errors
/// If this server stays a replica. The source then aborts its failover and is the master again.
pub fn take_over(node: &Arc<Node>, history: &[u8]) -> Result<(), CommandError> {
    let link = node.source.link();
    let link = link.ok_or(CommandError::known("ERR PSYNC FAILOVER can't be sent to a master."))?;
    if let Some(reason) = objection(node, &link) {
        tracing::warn!("a failover to this server is declined, because {reason}");
        return Err(CommandError::new(format!("ERR PSYNC FAILOVER is declined: {reason}.")));
    }
    if !history.eq_ignore_ascii_case(link.history.as_bytes()) {
        return Err(CommandError::known("ERR PSYNC FAILOVER replid must match my replid."));
    }
    tracing::warn!("MASTER MODE enabled (failover request from {})", link.address);
    super::follow(node, None);
    Ok(())
}
