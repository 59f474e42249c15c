//! Turns a node into a member: drops its own shared settings, starts its Raft, and proposes those of a founder.
//!
//! Invariant: from the first entry on, a setting that decides what entries do has its default or a
//! value from the log. Otherwise members that apply the same log would hold different data. So a
//! node drops its own values before its Raft starts, and a founder then proposes them.

use std::sync::Arc;

use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::{Enrollment, OperationError};
use holdfast_config::commands;
use holdfast_config::settings::Origin;
use holdfast_config::table::rows;

use crate::member::logins;
use crate::node::Node;
use crate::node::mode::Mode;
use crate::settings::{limits, masterauth, shared};

/// How a node becomes a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entering {
    /// RAFT.CLUSTER INIT: its settings become the cluster's.
    Founds,
    /// RAFT.CLUSTER JOIN: it takes the cluster's.
    Joins,
}

/// Runs `start_raft`, which founds or joins a cluster, with the defaults in force.
///
/// # Errors
/// Those of `start_raft`, and if a founder's settings cannot be proposed.
pub(super) async fn enter<T>(
    node: &Arc<Node>,
    how: Entering,
    start_raft: impl Future<Output = Result<T, OperationError>>,
) -> Result<T, OperationError> {
    let mut early = node.replica.early_settings.lock().await;
    let Mode::Unformed(raft) = node.mode() else {
        return start_raft.await;
    };
    let dropped = node.config.use_defaults(|row| row.is_reset_on_members);
    limits::hand_over(node, &node.settings);
    if how == Entering::Joins {
        logins::distrust(node);
    }
    let started = start_raft.await;
    if !node.mode().is_member() {
        for (name, value) in early.iter() {
            // Cannot fail: the value was in force before.
            let _ = commands::set(&node.config, &[name, value], Origin::Local);
        }
        return started;
    }
    if node.persist.journal.is_on() {
        // From here on the Raft log keeps the data set.
        node.persist.stop_journal(&node.replica.engine);
    }
    if started.is_ok() {
        node.persist.retire_files();
    }
    let early = std::mem::take(&mut *early);
    if how == Entering::Joins || started.is_err() {
        for name in dropped {
            tracing::warn!(
                "CONFIG SET of '{name}' is undone: the members of a cluster share it. Send it again \
                 to change it on all of them"
            );
        }
        return started;
    }
    let mut items = Items::default();
    for row in rows().iter().filter(|row| row.is_set_at_founding()) {
        if let Some(value) = node.agreement.configured(row.name) {
            items.settings(&[row.name.as_bytes(), value]);
        }
    }
    // These come last, because CONFIG SET overrides the configuration.
    let mut source_password = None;
    for pair in early {
        let mut pair: [Vec<u8>; 2] = pair.into();
        source_password = masterauth::take_out(&mut pair).or(source_password);
        items.settings(&[&pair[0], &pair[1]]);
    }
    if items.count() > 0 {
        shared::propose(raft, items).await.map_err(|error| {
            format!("UNKNOWN the cluster exists, but may lack this node's shared settings: {error}")
        })?;
    }
    if let Some(password) = source_password {
        masterauth::spread(node, raft, password).await;
    }
    started
}

/// What makes this node a member.
///
/// # Errors
/// While its Raft is being started.
pub(super) fn enrollment(node: &Node) -> Result<&Arc<Enrollment>, OperationError> {
    Ok(&node.groups.get().ok_or(OperationError::NoCluster)?.enrollment)
}
