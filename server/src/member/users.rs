//! Tells the operator of a member which users of its files are not in effect, and what to run.
//!
//! A user that a command has changed is in the cluster's log, and the files then count only by their
//! [edits](super::edits). Otherwise a member with an old file would bring back a revoked password.

use std::sync::Arc;
use std::time::Duration;

use crate::acl::User;
use crate::node::Node;

/// How often to look whether the node has caught up.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The users that a node's own configuration and `aclfile` define.
pub(super) struct Configured(Vec<Arc<User>>);

impl Configured {
    /// The users of a node that has applied no entry yet.
    pub(super) fn of(node: &Node) -> Self {
        Self(node.acl.all())
    }

    /// Waits until the node has the cluster's users, and logs how they differ from these.
    pub(super) async fn compare_when_caught_up(self, node: Arc<Node>) {
        while !node.mode().raft().is_some_and(|raft| raft.monitor.has_caught_up())
            || node.replica.earlier_users.lock().is_some()
        {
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
