//! `/access`: tells the console whether to ask for a secret, and which of its commands the user may not run.
//!
//! The console sends none of those, so that an open page does not fill ACL LOG.

use hyper::{HeaderMap, Response, StatusCode};
use serde_json::json;

use super::access::{self, Access, Denied};
use super::page::{self, Page};
use super::peer::Peer;
use crate::acl::{self, User};
use crate::node::Node;
use crate::route::table;

/// The path of this page.
pub(super) const PATH: &str = "/access";

/// The name of a command, and sample arguments.
type Sample = (&'static str, &'static [&'static str]);

/// The console does not send it, but shows clients only to users who may.
pub(super) const CLIENT_LIST: Sample = ("CLIENT LIST", &[]);
/// The console's commands.
const COMMANDS: &[Sample] = &[
    ("INFO", &[]),
    CLIENT_LIST,
    ("LOCK.LIST", &["0"]),
    ("LEASE.INFO", &["1"]),
    ("FEED.LIST", &[]),
    ("SLOWLOG GET", &[]),
    ("DEL", &["key"]),
];
/// Those that it sends only to a cluster.
const CLUSTER_COMMANDS: &[Sample] = &[
    ("RAFT.TRANSFER_LEADER", &["1"]),
    ("RAFT.GROUP TRANSFER", &["0", "1"]),
    ("RAFT.NODE REMOVE", &["1"]),
];

/// Answers with 200 even without valid credentials, which are no error here.
pub(super) fn page(node: &Node, peer: &Peer, headers: &HeaderMap) -> Response<Page> {
    let answer = match access::of(node, peer, headers).and_then(Access::user) {
        Ok(user) => json!({
            "signed_in": true,
            "user": user.shown_name(),
            "denied": denied_commands(node, &user),
        }),
        // Typing the secret again would not help with these.
        Err(denied @ (Denied::Host | Denied::DefaultOff | Denied::NoClientPort)) => {
            json!({ "signed_in": false, "reason": denied.reason() })
        }
        Err(_) => json!({ "signed_in": false }),
    };
    page::json(StatusCode::OK, &answer)
}

fn denied_commands(node: &Node, user: &User) -> Vec<&'static str> {
    let of_cluster = if node.settings.raft() { CLUSTER_COMMANDS } else { &[] };
    let denied = COMMANDS.iter().chain(of_cluster).filter(|command| is_denied(user, **command));
    denied.map(|(name, _)| *name).collect()
}

/// Whether `user` may not run a command on any key.
pub(super) fn is_denied(user: &User, (name, sample): Sample) -> bool {
    let words = name.split(' ').chain(sample.iter().copied());
    let args: Vec<&[u8]> = words.map(str::as_bytes).collect();
    let Ok(entry) = table().resolve(&args) else { return true };
    user.check(None, entry.id, entry.row, &args) == Err(acl::Denied::Command)
}
