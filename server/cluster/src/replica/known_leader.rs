//! Who leads a group, as far as this node knows. A replica learns it from Raft, any other node from gossip.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Duration;

use holdfast_raft::types::{Member, NodeId};
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::state::applied::ERA_TERMS;

/// Who leads, as this node knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if one is known.
    pub leader: Option<(NodeId, Member)>,
    /// Whether that is this node.
    pub here: bool,
    /// Its term.
    pub term: u64,
}

/// The known leader of one group.
#[derive(Default)]
pub struct KnownLeader {
    current: RwLock<Leadership>,
    /// Clients still see it while another one is being elected.
    last: RwLock<Option<(NodeId, Member)>>,
    term: AtomicU64,
    changes: watch::Sender<Option<NodeId>>,
    /// The index after the last entry that a client of this node knows of.
    answered: AtomicU64,
}

impl KnownLeader {
    /// Returns whether it is news. If so, `adapt` gets the earlier state before anybody sees the new one.
    pub(crate) fn update(&self, now: &Leadership, adapt: impl FnOnce(&Leadership)) -> bool {
        let mut current = self.current.write();
        if *current == *now {
            return false;
        }
        if now.term / ERA_TERMS > current.term / ERA_TERMS {
            // Entries that clients know of may have been lost with a majority.
            self.answered.store(0, Relaxed);
        }
        // Stored before the role, because a thread that finds itself leading then reads the term.
        self.term.store(now.term, Release);
        adapt(&current);
        if now.leader.is_some() {
            self.last.write().clone_from(&now.leader);
        }
        current.clone_from(now);
        drop(current);
        self.changes.send_replace(now.leader.as_ref().map(|(id, _)| *id));
        true
    }

    /// The term of the leader that this node knows, or knew last.
    pub(crate) fn term(&self) -> u64 {
        self.term.load(Acquire)
    }

    /// Who leads, as far as this node knows.
    #[must_use]
    pub fn leadership(&self) -> Leadership {
        self.current.read().clone()
    }

    /// The leader of this term, if that is another node.
    pub(crate) fn other_in(&self, term: u64) -> Option<NodeId> {
        let known = self.current.read();
        known.leader.as_ref().filter(|_| known.term == term && !known.here).map(|(id, _)| *id)
    }

    /// The leader, or the last known one while there is none.
    #[must_use]
    pub fn last_leader(&self) -> Option<(NodeId, Member)> {
        self.last.read().clone()
    }

    /// Waits until a leader is known, or until `limit` is over.
    pub(crate) async fn wait_for_leader(&self, limit: Duration) -> Leadership {
        let mut changed = self.changes.subscribe();
        let known = async {
            loop {
                let leadership = self.leadership();
                if leadership.leader.is_some() {
                    return leadership;
                }
                if changed.changed().await.is_err() {
                    return leadership;
                }
            }
        };
        tokio::time::timeout(limit, known).await.unwrap_or_default()
    }

    /// A channel with the id of the leader, updated at each change.
    #[must_use]
    pub fn follow_leader(&self) -> watch::Receiver<Option<NodeId>> {
        self.changes.subscribe()
    }

    /// Notes that a client of this node knows of the entries below `next`.
    pub fn note_answered(&self, next: u64) {
        self.answered.fetch_max(next, Relaxed);
    }

    /// The index after the last entry that a client of this node knows of.
    #[must_use]
    pub fn answered(&self) -> u64 {
        self.answered.load(Relaxed)
    }
}
