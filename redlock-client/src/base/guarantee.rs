//! What locks guarantee, depending on the nodes.

/// What a lock guarantees, weakest first.
#[derive(PartialOrd, Ord, Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Guarantee {
    /// As [`Lease`](Self::Lease), but the majority includes a node that can lose a held lock, so
    /// another owner may get it too. Such a lock is refused unless the program asks for it.
    ///
    /// These are nodes behind Sentinels or a Redis Cluster, whose replicas lag, and servers that evict
    /// classic keys. A server that has started within the TTL is one too, unless all nodes grant.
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
