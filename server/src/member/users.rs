//! Tells the operator of a member which users of its files are not in effect, and what to run.
//!
//! A user that a command has changed is in the cluster's log, and from then on only the log counts.
//! If files overrode it, a member with an old file would bring back a revoked password.
//! So an old file gets a warning, and an edit that would have no effect stops the start.

use std::sync::Arc;
use std::time::Duration;

use crate::acl::User;
use crate::acl::edits::Record;
use crate::node::Node;

/// How often to look whether the node has caught up.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Checks that the users in force have every edit of this member's files.
///
/// # Errors
/// Names the users, and the command that changes them.
pub(crate) fn check_edits(node: &Node) -> Result<(), String> {
    let in_files = node.acl.at_start();
    let mut ignored = in_files.to_vec();
    match Record::read(&node.settings.dir()) {
        Some(record) => {
            ignored.retain(|user| record.is_edited(user, node.acl.get(user.name()).as_deref()));
            let is_missing = |user: &User| in_files.iter().all(|own| own.name() != user.name());
            let deleted = |user: &Arc<User>| record.is_deleted(user.name()) && is_missing(user);
            ignored.extend(node.acl.all().into_iter().filter(deleted));
        }
        // Any difference may be old, but a password must not hide that the cluster is open to all.
        None => ignored.retain(|user| {
            user.is_default() && !user.admits_everybody() && !node.acl.asks_password()
        }),
    }
    if ignored.is_empty() {
        return Ok(());
    }
    let commands = match node.settings.aclfile().is_empty() {
        true => "ACL SETUSER NAME reset RULES, or ACL DELUSER NAME",
        false => "ACL LOAD",
    };
    Err(format!(
        "what this node's files say of {} would have no effect, because a command has changed \
         that in the cluster. Make the same change on a running member, with CONFIG SET \
         requirepass PASSWORD or {commands}, and start this node again. If no member runs, undo \
         the edit until then",
        names(&ignored)
    ))
}

/// The users that a node's own configuration and `aclfile` define.
pub(super) struct Configured(Vec<Arc<User>>);

impl Configured {
    /// The users of a node that has applied no entry yet.
    pub(super) fn of(node: &Node) -> Self {
        Self(node.acl.all())
    }

    /// Waits until the node has the cluster's users, and logs how they differ from these.
    pub(super) async fn compare_when_caught_up(self, node: Arc<Node>) {
        while !node.mode().raft().is_some_and(|raft| raft.monitor.has_caught_up()) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let aclfile = node.settings.aclfile();
        match aclfile.is_empty() {
            true => self.compare_with_directives(&node),
            false => self.compare_with_aclfile(&node, &String::from_utf8_lossy(&aclfile)),
        }
    }

    /// The users that the cluster has changed or removed.
    fn overridden(&self, node: &Node) -> Vec<Arc<User>> {
        let is_in_effect =
            |user: &User| node.acl.get(user.name()).is_some_and(|it| it.line() == user.line());
        self.0.iter().filter(|user| !is_in_effect(user)).cloned().collect()
    }

    /// The users that only the cluster has.
    fn added(&self, node: &Node) -> Vec<Arc<User>> {
        let mut users = node.acl.all();
        users.retain(|user| self.0.iter().all(|own| own.name() != user.name()));
        users
    }

    fn compare_with_aclfile(&self, node: &Node, path: &str) {
        let differences = [
            ("has changed or removed", self.overridden(node)),
            ("still has, and the file lacks,", self.added(node)),
        ];
        for (how, users) in differences.iter().filter(|(_, users)| !users.is_empty()) {
            tracing::warn!(
                "WARNING the aclfile {path} is not in effect: the cluster {how} {}. Run ACL LOAD on \
                 this node to give all members the users of the file, or ACL SAVE to write those of \
                 the cluster into it",
                names(users)
            );
        }
    }

    fn compare_with_directives(&self, node: &Node) {
        let lines = node.config.users();
        let has_line = |user: &Arc<User>| lines.iter().any(|line| *line.name == **user.name());
        // Without a line, it is `default` with the password of `requirepass`.
        let (with_line, without): (Vec<_>, Vec<_>) =
            self.overridden(node).into_iter().partition(has_line);
        if without.iter().any(|user| user.passwords() != node.acl.default_user().passwords()) {
            tracing::warn!(
                "WARNING 'requirepass' of this node's configuration is not in effect: the cluster \
                 has other passwords for the user 'default'. Log in with one of those and run CONFIG \
                 SET requirepass PASSWORD to change it on all members, or correct the configuration"
            );
        }
        if !with_line.is_empty() {
            tracing::warn!(
                "WARNING the 'user' lines of this node's configuration are not in effect: the \
                 cluster has changed or removed {}. Run ACL SETUSER NAME reset RULES to change a \
                 user on all members, or CONFIG REWRITE to write those of the cluster into the file",
                names(&with_line)
            );
        }
        let added = self.added(node);
        if !added.is_empty() {
            // This is how a cluster usually gets its users.
            tracing::info!("ACL commands have given the cluster {}", names(&added));
        }
    }
}

fn names(users: &[Arc<User>]) -> String {
    let names: Vec<String> = users.iter().map(|user| format!("'{}'", user.shown_name())).collect();
    format!("the user{} {}", if names.len() == 1 { "" } else { "s" }, names.join(", "))
}
