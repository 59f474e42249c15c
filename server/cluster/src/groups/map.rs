//! Which group owns which slots, which nodes hold it, and who leads it, as far as a node knows.
//!
//! No log holds the map. Each fact in it is committed in the log of its own group, and only moves in
//! one direction: between two shifts by a merge a group only gives up slots at its end, and shifts, leaders and
//! memberships are ordered. So nodes can merge what they know in any order, and a group stays
//! reachable while any other has no majority, also group 0.

use std::collections::BTreeSet;

use holdfast_engine::slots::{SLOTS, SlotRange};
use holdfast_raft::types::{GroupId, HOME_GROUP, LogId, NodeId};
use holdfast_raft::wire::{Malformed, Reader};

use super::local::Group;
use crate::entry::codec::Wire;
use crate::replica::Replica;

/// Maximum number of groups in a cluster.
pub const GROUPS_MAX: usize = 64;

/// What is known of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupView {
    /// Its id.
    pub id: GroupId,
    /// Its slots.
    pub slots: SlotRange,
    /// The term of `leader`.
    pub term: u64,
    /// Its leader, or the last known one; 0 if none was known yet.
    pub leader: NodeId,
    /// The members that vote.
    pub voters: BTreeSet<NodeId>,
    /// The members that are catching up.
    pub learners: BTreeSet<NodeId>,
    /// The committed entry that names these members.
    pub(crate) members_at: LogId,
    /// How often a merge had shifted its slots.
    pub(crate) shifts: u32,
}

/// Set in the encoded id if the number of shifts follows. It is left out while it is 0.
const SHIFTED: GroupId = 1 << 31;

impl Wire for GroupView {
    fn put(&self, out: &mut Vec<u8>) {
        match self.shifts {
            0 => self.id.put(out),
            shifts => (self.id | SHIFTED, shifts).put(out),
        }
        (self.slots, (self.term, self.leader)).put(out);
        self.voters.put(out);
        self.learners.put(out);
        self.members_at.put(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let id = GroupId::read(from)?;
        Ok(Self {
            id: id & !SHIFTED,
            shifts: if id & SHIFTED == 0 { 0 } else { Wire::read(from)? },
            slots: Wire::read(from)?,
            term: Wire::read(from)?,
            leader: Wire::read(from)?,
            voters: Wire::read(from)?,
            learners: Wire::read(from)?,
            members_at: Wire::read(from)?,
        })
    }
}

impl GroupView {
    /// What a replica knows of its group; `None` while it has no data.
    pub(crate) fn of(replica: &Replica) -> Option<Self> {
        let members = replica.applied().position().membership;
        let known = replica.known().leadership();
        let (term, leader) = known.leader.map_or((0, 0), |(id, _)| (known.term, id));
        let (shifts, slots) = replica.engine().keyspace().shifted_slots();
        Some(Self {
            id: replica.group(),
            shifts,
            slots: Some(slots).filter(|slots| *slots != SlotRange::NONE)?,
            term,
            leader,
            voters: members.membership().voter_ids().collect(),
            learners: members.membership().non_write_voter_ids().collect(),
            members_at: (*members.log_id())?,
        })
    }

    /// Whether the node is a member.
    #[must_use]
    pub fn has(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }

    /// Whether it is the group that every node holds, so that its members are the nodes and its replicas never move.
    #[must_use]
    pub fn is_home(&self) -> bool {
        self.id == HOME_GROUP
    }

    /// Takes over what is newer in another view of the same group.
    pub(crate) fn merge(&mut self, other: Self) {
        if (other.shifts, self.slots.end) > (self.shifts, other.slots.end) {
            (self.shifts, self.slots) = (other.shifts, other.slots);
        }
        (self.term, self.leader) = (self.term, self.leader).max((other.term, other.leader));
        if other.members_at > self.members_at {
            self.members_at = other.members_at;
            (self.voters, self.learners) = (other.voters, other.learners);
        }
    }
}

/// A group, and the way to it.
#[derive(Clone, PartialEq)]
pub struct Route {
    /// The group.
    pub view: GroupView,
    /// The way to it.
    pub group: Group,
}

impl Route {
    /// This node if it has a replica, or else the leader.
    pub(crate) fn nearest(&self) -> NodeId {
        self.group.local().map_or(self.view.leader, |own| own.peers().id())
    }
}

/// The known groups, in the order of their slots. Just after a split some slots may be missing.
#[derive(Default, PartialEq)]
pub struct Map {
    routes: Vec<Route>,
    /// Groups that a merge has left without slots. They still tell their decisions.
    emptied: Vec<Route>,
    /// A checksum of the views.
    pub(crate) sum: u32,
}

impl Map {
    pub(crate) fn new(mut routes: Vec<Route>) -> Self {
        routes.sort_by_key(|route| route.view.slots.first);
        let mut bytes = Vec::new();
        routes.iter().for_each(|route| route.view.put(&mut bytes));
        let emptied = routes.extract_if(.., |route| route.view.slots.is_empty()).collect();
        let mut end = SLOTS;
        for route in routes.iter_mut().rev() {
            // A new group proves that the old one has given up its slots.
            route.view.slots.end = route.view.slots.end.min(end);
            end = route.view.slots.first;
        }
        Self { routes, emptied, sum: crc32fast::hash(&bytes) }
    }

    /// The groups.
    #[must_use]
    pub fn routes(&self) -> &[Route] {
        &self.routes
    }

    /// The id and the slots of each group.
    pub(crate) fn owners(&self) -> Vec<(GroupId, SlotRange)> {
        self.routes.iter().map(|route| (route.view.id, route.view.slots)).collect()
    }

    /// The groups, and those without slots.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Route> {
        self.routes.iter().chain(&self.emptied)
    }

    /// The group with this id.
    #[must_use]
    pub fn group(&self, id: GroupId) -> Option<&Route> {
        self.all().find(|route| route.view.id == id)
    }

    /// The group that owns a slot.
    #[must_use]
    pub fn owner(&self, slot: u16) -> Option<&Route> {
        self.place_of(slot).map(|place| &self.routes[place])
    }

    /// The place of a slot's owner among the routes.
    pub(crate) fn place_of(&self, slot: u16) -> Option<usize> {
        let place = self.routes.partition_point(|route| route.view.slots.end <= slot);
        self.routes.get(place)?.view.slots.contains(slot).then_some(place)
    }

    /// Whether the owner of every slot is known.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let lens = self.routes.iter().map(|route| route.view.slots.end - route.view.slots.first);
        lens.sum::<u16>() == SLOTS
    }
}
