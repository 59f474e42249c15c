//! What locks guarantee, depending on the nodes.

/// What a lock guarantees, weakest first.
#[derive(PartialOrd, Ord, Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Guarantee {
    /// As [`Lease`](Self::Lease), but the majority includes a node that can lose a held lock, so
    /// another owner may get it too. Such a lock is refused unless the program asks for it.
    ///
    /// [`Risk`] lists these nodes. A server that has started within the TTL is one too, unless all
    /// nodes grant.
    BestEffort,
    /// Mutual exclusion as long as clocks run at about the same rate and nothing that the holder
    /// does takes effect after its deadline. A holder that is paused between checking
    /// [`Lease::remaining`](crate::Lease::remaining) and writing can break this.
    Lease,
    /// A lease with a fencing token. A majority of independent Holdfast servers has fenced it: they
    /// now grant only greater tokens. So the tokens of a resource increase from one exclusive
    /// holder to the next, whatever the clocks do. A resource that learns the token of every read
    /// and write, and refuses smaller ones than before, is safe from former holders.
    FencedQuorum,
    /// A lease with a fencing token from the log of one Raft cluster.
    Linearizable,
}

/// Why a node can drop a held lock at any time, and so gives only [`Guarantee::BestEffort`]. Each
/// text ends with what an operator can do about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Risk {
    /// It refuses INFO, or is a proxy, so a restart would go unnoticed.
    #[error(
        "it does not tell its age, so a restart would go unnoticed: give the user +info, and name \
         the server itself instead of a proxy"
    )]
    UnknownAge,
    /// It does not tell whether it evicts classic keys.
    #[error("it does not tell whether it evicts keys: give the user +info")]
    UnknownEviction,
    /// It has `maxmemory`, and a policy other than `noeviction`.
    #[error("it can evict a held lock: set maxmemory-policy to noeviction")]
    Eviction,
    /// It has a replica, which may lack the lock when it takes over.
    #[error(
        "it has a replica, so a failover can lose a held lock: lock on servers without replicas, \
         or on a Holdfast cluster"
    )]
    Replica,
    /// It is named by Sentinels or is a Redis Cluster, which replace a master by its replica.
    #[error(
        "Sentinel and Redis Cluster can lose a held lock in a failover: lock on servers without \
         replicas, or on a Holdfast cluster"
    )]
    Failover,
}
