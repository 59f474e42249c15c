//! What a node without `raft-secret` proves to be told where the leader is: a password of the cluster.
//!
//! It keeps a server that lacks the password from joining. The Raft port has its own guard, which does not change with
//! the passwords (`holdfast_raft::transport::local`), so a member never needs this proof to stay one. With TLS, that
//! guard is the cluster's id, which the answer to this proof contains. A certificate is none, because clients have one too.

use holdfast_config::settings::TlsMode;
use holdfast_raft::transport::handshake::Secret;

use crate::acl::User;
use crate::node::Node;
use crate::route::table;

pub(crate) const WRONG_PASSWORD: &str =
    "WRONGPASS without raft-secret, a node needs a password of the cluster to join it";
/// What a joining node makes of that error.
pub(super) const ADVICE: &str = "its clients must log in, and this node has another password or none: start it \
                                 with the current requirepass or users, or give all nodes a raft-secret";

pub(crate) fn proof_of(secret: &Secret) -> u64 {
    secret.derive(b"locate the leader")
}

/// One proof for each password that works on this node, beginning with those of `default`. There is none if members
/// have a secret.
pub(super) fn proofs(node: &Node) -> Vec<u64> {
    if !node.settings.raft_secret().is_empty() {
        return Vec::new();
    }
    let mut users = node.acl.all();
    users.retain(|user| user.is_enabled() && !user.passwords().is_empty());
    // With TLS the node may belong to anybody, so the password of an application must not do.
    if node.settings.raft_tls() != TlsMode::No && users.iter().any(|user| is_operator(user)) {
        users.retain(|user| is_operator(user));
    }
    users.sort_by_key(|user| !user.is_default());
    let hashes = users.iter().flat_map(|user| user.passwords());
    hashes.map(|hash| proof_of(&Secret::new(hash))).collect()
}

fn is_operator(user: &User) -> bool {
    table().allows(user, &[b"RAFT.CLUSTER", b"JOIN", b""])
}

/// Whether a node that has sent these proofs has shown a password, or needs none.
pub(crate) fn admits(node: &Node, sent: &[u64]) -> bool {
    let own = proofs(node);
    own.is_empty()
        || node.acl.default_user().is_open()
        || own.iter().any(|proof| sent.contains(proof))
}
