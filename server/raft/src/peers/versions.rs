//! Versions of the protocol between members, by which two releases work together.
//!
//! One number covers all that members exchange: requests and answers, entries of the log,
//! snapshots, and what a command does when its entry is applied. Each side of a connection tells
//! the versions that it speaks, and both use the newest one that they share. An entry is for all
//! members, so it has the newest version that every one of them speaks ([`Spoken`]). That version
//! never goes back, because new members apply earlier entries too.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::types::NodeId;

/// The versions that a node speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Versions {
    /// The oldest one.
    pub oldest: u8,
    /// The newest one.
    pub newest: u8,
}

/// The versions that this release speaks with other members: its own, and the newest one of the release before it.
/// Stored entries and snapshots of all versions are read, and so are the entries of a leader of that release.
pub const OURS: Versions = Versions { oldest: 6, newest: 6 };

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.oldest == self.newest {
            true => write!(f, "version {}", self.newest),
            false => write!(f, "versions {} to {}", self.oldest, self.newest),
        }
    }
}

impl Versions {
    /// These versions without those before `entries`, the version of the log's entries.
    #[must_use]
    pub fn since(self, entries: u8) -> Self {
        Self { oldest: self.oldest.max(entries), ..self }
    }

    /// The newest version that a connecting node and this one share.
    ///
    /// # Errors
    /// A text for the operators of both, if they share none.
    pub fn shared_with(self, connecting: Self) -> Result<u8, String> {
        let newest = self.newest.min(connecting.newest);
        if newest >= self.oldest.max(connecting.oldest) {
            return Ok(newest);
        }
        let older = if connecting.newest < self.newest { "connecting node" } else { "other one" };
        Err(format!(
            "the connecting node speaks {connecting} of the protocol between members, and the other \
             one {self}: install a newer release on the {older}. A release works with the one before \
             it, so upgrade all members to each release in turn, or stop all members and upgrade them together"
        ))
    }
}

/// The version in which this node talks with each member. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Spoken(Arc<RwLock<BTreeMap<NodeId, u8>>>);

impl Spoken {
    /// Notes the version of a new connection to a member.
    pub fn note(&self, id: NodeId, version: u8) {
        self.0.write().insert(id, version);
    }

    /// The version in which this node talks with a member; `None` if it has not been heard of.
    pub fn with(&self, id: NodeId) -> Option<u8> {
        self.0.read().get(&id).copied()
    }

    /// The newest version that all these members speak; `None` if one has not been heard of.
    pub fn by_all(&self, mut members: impl Iterator<Item = NodeId>) -> Option<u8> {
        let spoken = self.0.read();
        members.try_fold(OURS.newest, |newest, id| Some(newest.min(*spoken.get(&id)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn versions(oldest: u8, newest: u8) -> Versions {
        Versions { oldest, newest }
    }

    #[test]
    fn neighbouring_releases_share_the_older_ones_version() {
        let ours = versions(2, 3);
        assert_eq!(ours.shared_with(ours), Ok(3));
        assert_eq!(ours.shared_with(versions(1, 2)), Ok(2), "a release older");
        assert_eq!(ours.shared_with(versions(3, 4)), Ok(3), "a release newer");
    }

    #[test]
    fn without_a_shared_version_the_text_names_both_and_the_node_to_upgrade() {
        let ours = versions(2, 3);
        let text = ours.shared_with(versions(1, 1)).unwrap_err();
        assert!(text.contains("speaks version 1 of"), "{text}");
        assert!(text.contains("the other one versions 2 to 3: install"), "{text}");
        assert!(text.contains("newer release on the connecting node"), "{text}");
        let text = ours.shared_with(versions(4, 5)).unwrap_err();
        assert!(text.contains("speaks versions 4 to 5 of"), "{text}");
        assert!(text.contains("newer release on the other one"), "{text}");
    }

    #[test]
    fn an_older_release_is_no_neighbour_once_entries_are_newer() {
        let ours = versions(1, 2);
        assert_eq!(ours.since(1).shared_with(versions(1, 1)), Ok(1));
        assert!(ours.since(2).shared_with(versions(1, 1)).is_err());
        assert_eq!(ours.since(2).shared_with(versions(2, 3)), Ok(2));
    }

    #[test]
    fn the_oldest_member_decides_and_a_silent_one_holds_back() {
        let spoken = Spoken::default();
        assert_eq!(spoken.by_all([].into_iter()), Some(OURS.newest), "this node is alone");
        spoken.note(2, OURS.newest);
        assert_eq!(spoken.by_all([2, 3].into_iter()), None);
        spoken.note(3, 0);
        assert_eq!(spoken.by_all([2, 3].into_iter()), Some(0));
        spoken.note(3, OURS.newest);
        assert_eq!(spoken.by_all([2, 3].into_iter()), Some(OURS.newest));
    }
}
