//! Raft groups as the shards of Redis Cluster.
//!
//! A group's leader is the master of its slots, and its other voters are replicas. In Redis a node
//! belongs to one shard. So CLUSTER NODES shows a node that leads any group as a master, and any
//! other node as a replica of the leader of group 0.

use holdfast_cluster::Route;
use holdfast_cluster::membership::status::{MemberStatus, Status};
use holdfast_engine::slots::SlotRange;

use crate::node::Node;

/// A Raft group that has had a leader.
pub(super) struct Shard<'a> {
    pub(super) slots: SlotRange,
    /// During an election this is the last leader, because clients that find no slots give up.
    pub(super) leader: &'a MemberStatus,
    pub(super) followers: Vec<&'a MemberStatus>,
    /// Whether it has a leader that reaches a majority.
    pub(super) is_up: bool,
}

impl<'a> Shard<'a> {
    /// All shards in the order of their slots. `status` is that of group 0.
    pub(super) fn all(node: &Node, status: &'a Status) -> Vec<Self> {
        let Some(cluster) = node.groups.get() else { return Vec::new() };
        let of_route = |route @ Route { view, .. }: &Route| {
            let follows =
                |one: &&MemberStatus| one.id != view.leader && view.voters.contains(&one.id);
            Some(Self {
                slots: view.slots,
                leader: status.members.iter().find(|one| one.id == view.leader)?,
                followers: status.members.iter().filter(follows).collect(),
                is_up: cluster.gossip.is_up(route) && (!view.is_home() || status.held.is_none()),
            })
        };
        cluster.groups.look().routes().iter().filter_map(of_route).collect()
    }

    /// The leader, then the followers.
    pub(super) fn members(&self) -> impl Iterator<Item = &'a MemberStatus> {
        std::iter::once(self.leader).chain(self.followers.iter().copied())
    }

    /// As [`Shard::members`], without lost followers, so that no client connects to them.
    pub(super) fn reachable(&self) -> impl Iterator<Item = &'a MemberStatus> {
        self.members().filter(|member| member.id == self.leader.id || !member.is_lost)
    }
}
