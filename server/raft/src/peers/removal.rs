//! Whether this node was removed from its cluster. It learns that from the leader, which refuses its handshakes and
//! leaves it out of its reports, or it has removed itself as the leader.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::types::NodeId;

/// The leader's refusal of a node that is no member. It is frozen, because a handshake carries only the text.
#[must_use]
pub fn refusal(id: NodeId) -> String {
    format!(
        "node {id} was removed from this cluster: stop it, or delete its Raft directory and let it \
         join anew"
    )
}

/// What this node has learnt of its removal.
#[derive(Debug, Default)]
pub struct Removal(AtomicBool);

impl Removal {
    /// Whether it was removed.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.0.load(Relaxed)
    }

    /// Notes that it was removed.
    pub fn note(&self) {
        self.0.store(true, Relaxed);
    }

    /// Notes why a connection of this node, which has the id `own`, could not be opened.
    pub fn note_failure(&self, own: NodeId, error: &io::Error) {
        if error.kind() == io::ErrorKind::PermissionDenied && error.to_string() == refusal(own) {
            self.note();
        }
    }

    /// Notes that the leader counts this node as a member. One that joins is refused alike until it is added.
    pub fn note_membership(&self) {
        self.0.store(false, Relaxed);
    }
}
