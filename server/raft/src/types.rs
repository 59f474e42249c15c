//! The types that openraft is used with.
//!
//! Everything is generic over [`Types`], so that the simulation runs the same code on its own
//! runtime. The server uses [`TypeConfig`]. Types of openraft must not be used outside this crate.

use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::impls::{BoxedErrorSource, InlineBatch, OneshotResponder};
use openraft::{EntryPayload, OptionalSend, RaftTypeConfig};

use super::outcome::Outcome;

/// A member's id, assigned by the cluster and never reused.
pub type NodeId = u64;

/// The id of a Raft group, never reused. Every node is a member of group 0.
pub type GroupId = u32;
pub(crate) type Leader = LeaderId<u64, NodeId>;
pub(crate) type LogId = openraft::LogId<Leader>;
pub(crate) type Vote = openraft::impls::Vote<Leader>;
pub(crate) type Payload = EntryPayload<Batch, NodeId, Member>;
pub(crate) type Entry = openraft::impls::Entry<Leader, Payload>;
pub(crate) type Membership = openraft::Membership<NodeId, Member>;
pub(crate) type StoredMembership = openraft::StoredMembership<Leader, NodeId, Member>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<Leader, NodeId, Member>;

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

/// The encoded proposals of one log entry, see [`super::batch`].
#[derive(Clone, PartialEq, Eq)]
pub struct Batch(pub Bytes);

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

/// A configuration of openraft with our types. Only the async runtime can differ.
pub trait Types:
    RaftTypeConfig<
        D = Batch,
        R = Vec<Outcome>,
        NodeId = NodeId,
        Node = Member,
        Term = u64,
        LeaderId = Leader,
        Vote = Vote,
        Payload = Payload,
        Entry = Entry,
    >
{
}

impl<C> Types for C where
    C: RaftTypeConfig<
            D = Batch,
            R = Vec<Outcome>,
            NodeId = NodeId,
            Node = Member,
            Term = u64,
            LeaderId = Leader,
            Vote = Vote,
            Payload = Payload,
            Entry = Entry,
        >
{
}

/// The configuration of the server: tokio.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Batch;
    type R = Vec<Outcome>;
    type NodeId = NodeId;
    type Node = Member;
    type Term = u64;
    type LeaderId = Leader;
    type Vote = Vote;
    type Payload = Payload;
    type Entry = Entry;
    #[cfg(not(test))]
    type AsyncRuntime = openraft_rt_tokio::TokioRuntime;
    #[cfg(test)]
    type AsyncRuntime = super::sim::nodes::executor::Runtime;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}
