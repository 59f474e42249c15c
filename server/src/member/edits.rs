//! Makes the edits of a member's files changes of the whole cluster, when that member starts.
//!
//! That concerns only users that a command has changed, because the log overrides the files for those.
//! [`Record`] tells what is an edit. Nothing here may stop a start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::{LocalGroup, Refusal};
use holdfast_engine::CommandError;
use holdfast_raft::runtime::threads::run_long;
use tokio::time::{sleep, timeout};

use super::disagreement;
use crate::acl::User;
use crate::acl::edits::Record;
use crate::node::Node;
use crate::settings::shared;

const RETRY: Duration = Duration::from_millis(200);

/// Reads the record of the last start. Call it before the log is applied.
pub(super) fn begin(node: &Node) {
    *node.replica.earlier_users.lock() = Record::read(&node.settings.dir());
}

/// Notes the change of a user in an entry, which this member may have missed while it was down.
pub(super) fn note_entry(node: &Node, index: u64, name_and_rules: &[&[u8]]) {
    let mut record = node.replica.earlier_users.lock();
    if let Some(record) = record.as_mut().filter(|record| record.covers(index))
        && let [name, rules @ ..] = name_and_rules
    {
        let all_rules = [&[&b"reset"[..]], rules].concat();
        let user = node.acl.draft(name, &all_rules).ok().filter(|_| !rules.is_empty());
        record.note(name, user.as_ref());
    }
}

/// For a node that belongs to no cluster. It takes the users of the one that it joins, whatever its files have.
pub(crate) fn forget(node: &Node) {
    let earlier = node.replica.earlier_users.lock().take().unwrap_or_default();
    shared::record_users(node, earlier.renewed(0), &node.acl.in_files().users);
}

/// As [`apply`], for a member that has not caught up yet. It tries until it has succeeded.
pub(crate) async fn apply_later(node: Arc<Node>) {
    let Some(cluster) = node.groups.get() else { return };
    loop {
        disagreement::catch_up(cluster).await;
        if apply(&node, cluster.home()).await.is_ok() {
            return;
        }
        sleep(RETRY).await;
    }
}

/// Puts the edits in force on all members. From then on they count as old. This member must have caught up.
///
/// # Errors
/// If the cluster has not confirmed them. It is safe to try again.
pub(crate) async fn apply(node: &Node, raft: &Arc<LocalGroup>) -> Result<(), CommandError> {
    let changes = changes(node);
    let replaced = Vec::from_iter(changes.iter().filter_map(|(name, _)| node.acl.get(name)));
    if !changes.is_empty() {
        let mut items = Items::default();
        for (name, rules) in &changes {
            let words = std::iter::once(name).chain(rules).map(Vec::as_slice);
            items.user(&Vec::from_iter(words));
        }
        let limit = Duration::from_millis(node.settings.raft_wait_timeout_ms());
        timeout(limit, shared::propose(raft, items)).await.map_err(|_| Refusal::Unknown)??;
        for (name, rules) in &changes {
            let verb = if rules.is_empty() { "removed" } else { "changed" };
            let name = name.escape_ascii();
            tracing::warn!(
                "an edit of this node's files has {verb} the user '{name}' on all members"
            );
        }
        shared::spread_users(raft).await;
    }
    let in_files = &node.acl.in_files().users;
    let mut record = node.replica.earlier_users.lock().take().unwrap_or_default();
    if !changes.is_empty() || !record.is_saved(in_files) {
        record = record.renewed(raft.applied().next_index());
    }
    replaced.iter().for_each(|user| record.forget_passwords(user));
    run_long(|| shared::record_users(node, record, in_files));
    Ok(())
}

/// The new rules of each edited user. One without rules is removed.
fn changes(node: &Node) -> Vec<(Vec<u8>, Vec<Vec<u8>>)> {
    let mut record = node.replica.earlier_users.lock();
    let Some(record) = record.as_mut() else { return Vec::new() };
    let files = node.acl.in_files();
    if let Some(default) = files.users.iter().find(|user| user.is_default())
        && !files.names_default
    {
        record.note_missing_default(&User::new_default(&node.acl.reading()), default);
    }
    let in_files = BTreeMap::from_iter(files.users.iter().map(|user| (&**user.name(), user)));
    let change = |name: Vec<u8>| {
        let in_force = node.acl.get(&name);
        let rules = match in_files.get(&name[..]) {
            Some(user) => record.edit(user, in_force.as_deref())?,
            None => (in_force.is_some() && record.is_deleted(&name)).then(Vec::new)?,
        };
        Some((name, rules))
    };
    node.agreement.logged_users().into_iter().filter_map(change).collect()
}
