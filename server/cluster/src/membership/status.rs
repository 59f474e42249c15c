//! What RAFT.STATUS and INFO show of a cluster.

use holdfast_raft::peers::contacts::{Lag, Own};
use holdfast_raft::types::{Member, NodeId};

use crate::VERSION;
use crate::machine::held::Held;

/// A member, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its id.
    pub id: NodeId,
    /// Its addresses.
    pub member: Member,
    /// Whether it votes.
    pub voter: bool,
    /// What it lacks of the log, if known.
    pub lag: Option<Lag>,
    /// What it has told about itself.
    pub own: Own,
    /// Milliseconds since the leader last heard from it; `None` if this node does not know.
    pub silent_ms: Option<u64>,
    /// The node through which this one reaches it, if their direct link has failed.
    pub relay: Option<NodeId>,
    /// Whether it has been silent for too long and counts as lost.
    pub is_lost: bool,
}

impl MemberStatus {
    pub(crate) fn has_other_release(&self) -> bool {
        !self.own.version.is_empty() && self.own.version != VERSION
    }
}

/// What RAFT.STATUS and INFO show.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    /// `leader`, `follower`, `candidate`, `learner`, or `none` outside a cluster.
    pub role: &'static str,
    /// The id of this node.
    pub id: NodeId,
    /// The id of the cluster.
    pub cluster: u64,
    /// The term.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<(NodeId, Member)>,
    /// The leader, or the last known one.
    pub last_leader: Option<NodeId>,
    /// The last entry of the log.
    pub last_index: u64,
    /// The last entry known to be committed.
    pub commit_index: u64,
    /// The last entry applied.
    pub applied_index: u64,
    /// The last entry in the snapshot.
    pub snapshot_index: u64,
    /// Entries in the log, and bytes of those in memory.
    pub log: (usize, usize),
    /// The version of the protocol between members that new entries have.
    pub protocol: u8,
    /// The cluster's clock less this node's wall clock.
    pub clock_offset_ms: i64,
    /// The members.
    pub members: Vec<MemberStatus>,
    /// Whether there is a leader that reaches a majority now.
    pub quorum: bool,
    /// Where this node has stopped applying the log, if it has.
    pub held: Option<Held>,
    /// Why Raft has stopped or waits, if it does.
    pub failed: Option<String>,
}

impl Status {
    /// A member that has last told of another release than this node's.
    #[must_use]
    pub fn member_of_other_release(&self) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.has_other_release())
    }
}

/// What has happened to the data of a node's replicas since it started.
#[derive(Debug, Clone, Copy, Default)]
pub struct DataCounts {
    /// How often a deposed leader has loaded its data again.
    pub reloads: u64,
    /// How many replies have waited for a commit, although their commands changed nothing.
    pub unchanged_waits: u64,
    /// How many shards were compared with a leader's.
    pub compared_shards: u64,
    /// How often they have differed.
    pub differences: u64,
    /// The greatest part of the time in which a leader now holds writes back for a slow follower.
    pub slowed_percent: u8,
}
