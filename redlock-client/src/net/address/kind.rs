//! The kinds of nodes: one server, or several that act as one.

/// What a node is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NodeKind {
    Server,
    /// A Raft cluster. Connections go to its leader.
    Cluster,
    /// A master and its replicas. Connections go to the master that Sentinels name.
    Sentinel,
    /// A Redis Cluster. Connections go to the master that has the slot of the locks.
    RedisCluster,
}

impl NodeKind {
    /// Whether a replica that lacks the latest writes can take over.
    pub(crate) fn may_forget(self) -> bool {
        matches!(self, Self::Sentinel | Self::RedisCluster)
    }

    /// Comes before every key. Keys with the same text in braces are in the same slot of a Redis
    /// Cluster, so one connection is enough, and several resources can be locked together.
    pub(crate) fn key_tag(self) -> &'static str {
        if self == Self::RedisCluster { "{redlock}" } else { "" }
    }
}
