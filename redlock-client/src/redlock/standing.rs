//! Which grants prove that nobody else holds a lock. No I/O, no clock.
//!
//! Two quorums share a node, but that helps only if the node remembers. One that has started within
//! the last TTL may have lost a lock that is still held, so it counts only if all nodes grant. New
//! servers therefore work at once, and one node that remembers is enough to refuse a second holder.

use std::time::Duration;

use crate::base::{NodeCause, Risk};

/// What the grant of a node is worth.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Standing {
    Reliable,
    /// Locks that it has lost in a restart may be held for this much longer.
    Young(Duration),
    /// Locks that it has lost in a failover may be held for this much longer. Unlike a young node,
    /// it is known to have replaced one that had locks, so not even all grants make up for it.
    FailedOver(Duration),
    /// It can drop a held lock at any time.
    Forgetful(Risk),
}

impl Standing {
    /// Whether its grant counts if all nodes grant.
    pub(crate) fn can_count(self) -> bool {
        matches!(self, Self::Reliable | Self::Young(_))
    }

    /// The time until its grant counts by itself, in whole milliseconds; `None` if never.
    pub(crate) fn wait(self) -> Option<Duration> {
        match self {
            Self::Reliable => Some(Duration::ZERO),
            Self::Young(left) | Self::FailedOver(left) => {
                Some(Duration::from_millis(u64::try_from(left.as_millis() + 1).unwrap_or(u64::MAX)))
            }
            Self::Forgetful(_) => None,
        }
    }

    /// Why its grant does not count by itself.
    pub(crate) fn objection(self) -> Option<NodeCause> {
        match self {
            Self::Reliable => None,
            Self::Young(_) => self.wait().map(NodeCause::Young),
            Self::FailedOver(_) => self.wait().map(NodeCause::FailedOver),
            Self::Forgetful(risk) => Some(NodeCause::Forgetful(risk)),
        }
    }
}

/// Whether the grants of these nodes exclude every other holder.
pub(crate) fn is_exclusive(
    standings: &[Standing],
    has_granted: impl Fn(usize) -> bool,
    quorum: usize,
) -> bool {
    let is_unanimous = (0..standings.len()).all(&has_granted);
    let counts = |node: &usize| match standings[*node] {
        Standing::Reliable => has_granted(*node),
        Standing::Young(_) => is_unanimous,
        Standing::FailedOver(_) | Standing::Forgetful(_) => false,
    };
    (0..standings.len()).filter(counts).count() >= quorum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn young_nodes_count_only_if_all_grant_and_forgetful_ones_never() {
        // Each letter is a reliable, young or forgetful node. Capitals have granted.
        for (letters, is_enough) in [
            ("RRy", true),
            ("RYr", false),
            ("YYr", false),
            ("YYY", true),
            ("YYYrr", false),
            ("RRRyy", true),
            ("Y", true),
            ("F", false),
            ("RFr", false),
            ("RFY", true),
            ("RFF", false),
        ] {
            let standing = |letter| match letter {
                'r' | 'R' => Standing::Reliable,
                'y' | 'Y' => Standing::Young(Duration::MAX),
                _ => Standing::Forgetful(Risk::Eviction),
            };
            let standings: Vec<_> = letters.chars().map(standing).collect();
            let has_granted = |node: usize| letters.as_bytes()[node].is_ascii_uppercase();
            let quorum = crate::base::quorum(letters.len());
            assert_eq!(is_exclusive(&standings, has_granted, quorum), is_enough, "{letters}");
        }
    }
}
