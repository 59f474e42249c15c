//! The types with which a cluster runs openraft.

use holdfast_raft::types::{Batch, Entry, LeaderId, Member, Membership, NodeId, Payload, Vote};
use openraft::impls::{BoxedErrorSource, InlineBatch, OneshotResponder};
use openraft::{ChangeMembers, OptionalSend, RaftTypeConfig};

use super::outcome::Outcome;

/// The configuration of the server: tokio.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Batch;
    type R = Vec<Outcome>;
    type NodeId = NodeId;
    type Node = Member;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = ChangeMembers<NodeId, Member>;
    type Payload = Payload;
    type Entry = Entry;
    #[cfg(not(test))]
    type AsyncRuntime = openraft_rt_tokio::TokioRuntime;
    #[cfg(test)]
    type AsyncRuntime = holdfast_raft::sim::executor::Runtime;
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
