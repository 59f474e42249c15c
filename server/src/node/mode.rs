//! Whether a node is in a cluster. This is not stored, because a node can become a member while it runs.

use std::sync::Arc;

use holdfast_cluster::{Applied, LocalGroup, Running};
use holdfast_raft::types::NodeId;

/// What replicates a node's data. A node passes through the last three in this order.
#[derive(Clone, Copy)]
pub enum Mode<'a> {
    /// Nothing does: this is a single server.
    Single,
    /// The data has a log's time, but Raft has not started, as in a start or a restore.
    Opening(&'a Arc<Applied>),
    /// Raft has started, but the node belongs to no cluster yet.
    Unformed(&'a Arc<LocalGroup>),
    /// The node belongs to a cluster.
    Member(&'a Arc<LocalGroup>, &'a Running),
}

impl<'a> Mode<'a> {
    /// Whether it is a single server.
    #[inline]
    #[must_use]
    pub fn is_single(self) -> bool {
        matches!(self, Self::Single)
    }

    /// Whether it belongs to a cluster.
    #[inline]
    #[must_use]
    pub fn is_member(self) -> bool {
        matches!(self, Self::Member(..))
    }

    /// The log's time, unless it is a single server.
    #[inline]
    #[must_use]
    pub fn log_time(self) -> Option<&'a Arc<Applied>> {
        match self {
            Self::Single => None,
            Self::Opening(applied) => Some(applied),
            Self::Unformed(raft) | Self::Member(raft, _) => Some(raft.applied()),
        }
    }

    /// Its Raft, once that has started.
    #[inline]
    #[must_use]
    pub fn raft(self) -> Option<&'a Arc<LocalGroup>> {
        match self {
            Self::Single | Self::Opening(_) => None,
            Self::Unformed(raft) | Self::Member(raft, _) => Some(raft),
        }
    }

    /// Its Raft, if it belongs to a cluster.
    #[inline]
    #[must_use]
    pub fn member(self) -> Option<&'a Arc<LocalGroup>> {
        if let Self::Member(raft, _) = self { Some(raft) } else { None }
    }

    /// Its id, if it belongs to a cluster.
    #[inline]
    #[must_use]
    pub fn member_id(self) -> Option<NodeId> {
        if let Self::Member(_, running) = self { Some(running.id) } else { None }
    }

    /// Whether it leads its group.
    #[inline]
    #[must_use]
    pub fn leads(self) -> bool {
        self.raft().is_some_and(|raft| raft.leads())
    }
}
