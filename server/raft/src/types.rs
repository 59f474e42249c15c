//! The types that openraft is used with.
//!
//! Everything is generic over [`Types`], because the state machine chooses its answers, and a simulation
//! its runtime.

use std::fmt;

use bytes::Bytes;
use openraft::{EntryPayload, RaftTypeConfig};

/// A member's id, assigned by the cluster and never reused.
pub type NodeId = u64;

/// The id of a Raft group, never reused.
pub type GroupId = u32;

/// The group that every node holds. A cluster begins with it.
pub const HOME_GROUP: GroupId = 0;
/// A term and the node that leads it, or stands for it.
pub type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, NodeId>;
/// The index of an entry, and the leader that has made it.
pub type LogId = openraft::LogId<LeaderId>;
/// Whom a member has voted for.
pub type Vote = openraft::impls::Vote<LeaderId>;
/// What an entry holds.
pub type Payload = EntryPayload<Batch, Membership>;
/// An entry of the log.
pub type Entry = openraft::impls::Entry<LeaderId, Payload>;
/// The voters and learners of a group.
pub type Membership = openraft::Membership<NodeId, Member>;
/// A membership, and the entry that names it.
pub type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
/// The last entry in a snapshot, and the membership then.
pub type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;

/// The addresses of a member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Member {
    /// `host:port` for the other members.
    pub raft_addr: String,
    /// `host:port` for clients.
    pub client_addr: String,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.client_addr)
    }
}

/// The content of one log entry, which only the state machine understands.
#[derive(Clone, PartialEq, Eq)]
pub struct Batch(pub Bytes);

/// Its address marks [`Batch::unloaded`], so no stored or received bytes can pass for that.
static UNLOADED: [u8; 1] = [0];

impl Batch {
    /// Stands for content that was left in the log, see [`LogStore::loaded`](crate::log::LogStore::loaded).
    pub(crate) fn unloaded() -> Self {
        Self(Bytes::from_static(&UNLOADED))
    }

    pub(crate) fn is_unloaded(&self) -> bool {
        std::ptr::eq(&self.0[..], &UNLOADED[..])
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Batch({} bytes)", self.0.len())
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A configuration of openraft with our types. Only the answers and the async runtime can differ.
pub trait Types:
    RaftTypeConfig<
        D = Batch,
        NodeId = NodeId,
        Node = Member,
        Term = u64,
        LeaderId = LeaderId,
        Vote = Vote,
        Membership = Membership,
        Payload = Payload,
        Entry = Entry,
    >
{
}

impl<C> Types for C where
    C: RaftTypeConfig<
            D = Batch,
            NodeId = NodeId,
            Node = Member,
            Term = u64,
            LeaderId = LeaderId,
            Vote = Vote,
            Membership = Membership,
            Payload = Payload,
            Entry = Entry,
        >
{
}

#[cfg(test)]
openraft::declare_raft_types!(
    pub(crate) TypeConfig: D = Batch, R = (), Node = Member, AsyncRuntime = openraft_rt_tokio::TokioRuntime,
);
