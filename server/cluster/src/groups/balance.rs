//! Chooses the nodes and leaders of groups: the replicas of a group in different zones, and then about as many on
//! each node as on any other.
//!
//! It counts groups, not their keys or their load. Group 0 is on every node and keeps its leader.

use std::collections::BTreeMap;

use holdfast_raft::types::{GroupId, HOME_GROUP, NodeId};

use crate::groups::map::GroupView;
use crate::groups::orders::Order;

/// Nodes with their zones. One without a zone shares it with no other.
pub(crate) type Zones = BTreeMap<NodeId, String>;

fn held(views: &[GroupView], node: NodeId) -> usize {
    views.iter().filter(|view| !view.is_home() && view.voters.contains(&node)).count()
}

fn led(views: &[GroupView], node: NodeId) -> usize {
    views.iter().filter(|view| view.leader == node).count()
}

/// The choices for one group among these nodes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Choice<'a> {
    pub(crate) view: &'a GroupView,
    pub(crate) views: &'a [GroupView],
    pub(crate) nodes: &'a Zones,
}

impl Choice<'_> {
    /// How bad a node is as a voter, in the place of `replaced`: the other voters in its zone, and its other groups.
    fn cost(self, node: NodeId, replaced: NodeId) -> (usize, usize) {
        let zone = self.nodes.get(&node).filter(|zone| !zone.is_empty());
        let beside = self
            .view
            .voters
            .iter()
            .filter(|id| **id != replaced && zone.is_some() && self.nodes.get(id) == zone);
        let others = if self.view.is_home() {
            0
        } else {
            held(self.views, node) - usize::from(self.view.voters.contains(&node))
        };
        (beside.count(), others)
    }

    fn outsiders(self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied().filter(move |node| !self.view.voters.contains(node))
    }

    /// The best node for a further voter.
    pub(crate) fn to_add(self) -> Option<NodeId> {
        self.outsiders().min_by_key(|node| self.cost(*node, *node))
    }

    /// The voter that is missed least. Those that are not among the nodes come first.
    pub(crate) fn to_remove(self) -> Option<NodeId> {
        self.view.voters.iter().copied().max_by_key(|node| {
            (!self.nodes.contains_key(node), self.cost(*node, *node), *node != self.view.leader)
        })
    }

    /// A node that would be better than some voter. Invariant: adding it, and then removing [`Self::to_remove`],
    /// lowers the sum of all costs. So repeating that comes to an end.
    pub(crate) fn to_swap_in(self) -> Option<NodeId> {
        let is_better = |to: &NodeId| {
            self.view.voters.iter().any(|from| self.cost(*to, *from) < self.cost(*from, *from))
        };
        self.outsiders().filter(is_better).min_by_key(|node| self.cost(*node, *node))
    }

    /// A better leader.
    pub(crate) fn to_lead(self) -> Option<NodeId> {
        let GroupView { id, voters, leader, .. } = self.view;
        let best = voters
            .iter()
            .copied()
            .filter(|node| self.nodes.contains_key(node))
            .min_by_key(|node| led(self.views, *node))?;
        (*id != HOME_GROUP
            && (!voters.contains(leader) || led(self.views, *leader) > led(self.views, best) + 1))
            .then_some(best)
    }
}

/// The orders that spread the groups over `nodes`. A group gets new replicas before it loses any.
pub(crate) fn orders(views: &[GroupView], nodes: &Zones, replicas: usize) -> Vec<(GroupId, Order)> {
    let (mut wanted, replicas) = (views.to_vec(), replicas.min(nodes.len()));
    wanted.iter_mut().for_each(|view| view.voters.retain(|node| nodes.contains_key(node)));
    let movable: Vec<usize> = (0..views.len()).filter(|nth| !views[*nth].is_home()).collect();
    // In rounds over all groups, so that the groups do not all leave the same nodes.
    while movable.iter().filter(|nth| improve_voters(&mut wanted, **nth, nodes, replicas)).count()
        > 0
    {}
    while movable.iter().filter(|nth| improve_leader(&mut wanted, **nth, nodes)).count() > 0 {}
    let (mut orders, voters_min) = (Vec::new(), replicas as u32);
    for (now, wanted) in movable.into_iter().map(|nth| (&views[nth], &wanted[nth])) {
        let added = wanted.voters.difference(&now.voters).map(|node| Order::Add { node: *node });
        let leader = (wanted.leader != now.leader).then_some(Order::Lead { node: wanted.leader });
        let removed = now
            .voters
            .difference(&wanted.voters)
            .map(|node| Order::Remove { node: *node, voters_min });
        orders.extend(added.chain(leader).chain(removed).map(|order| (now.id, order)));
    }
    orders
}

/// Adds, removes or replaces one voter of a group, if that is better. Returns whether it was.
fn improve_voters(views: &mut [GroupView], nth: usize, nodes: &Zones, replicas: usize) -> bool {
    let (choice, count) = (Choice { view: &views[nth], views, nodes }, views[nth].voters.len());
    let added = if count < replicas {
        choice.to_add()
    } else {
        choice.to_swap_in().filter(|_| count == replicas)
    };
    views[nth].voters.extend(added);
    let removed = Choice { view: &views[nth], views, nodes }
        .to_remove()
        .filter(|_| views[nth].voters.len() > replicas);
    removed.is_some_and(|node| views[nth].voters.remove(&node)) || added.is_some()
}

/// Gives a group another leader, if that is better. Returns whether it was.
fn improve_leader(views: &mut [GroupView], nth: usize, nodes: &Zones) -> bool {
    Choice { view: &views[nth], views, nodes }
        .to_lead()
        .map(|best| views[nth].leader = best)
        .is_some()
}

#[cfg(test)]
mod tests {
    use holdfast_engine::slots::SlotRange;

    use super::*;
    use crate::state::multi::directory::FIRST_ENTRY;

    #[test]
    fn groups_end_up_evenly_spread_and_then_stay() {
        for (groups, before, after) in [(8, 3, 6), (8, 6, 6), (64, 1, 5), (2, 3, 3), (5, 1, 2)] {
            let view = |id| GroupView {
                shifts: 0,
                id,
                slots: SlotRange::ALL,
                term: 1,
                leader: 1,
                voters: (1..=if id == 0 { after } else { before }).collect(),
                learners: [].into(),
                members_at: FIRST_ENTRY,
            };
            let mut views: Vec<GroupView> = (0..groups).map(view).collect();
            let nodes: Zones = (1..=after).map(|id| (id, String::new())).collect();
            for (id, order) in orders(&views, &nodes, 3) {
                let view = &mut views[id as usize];
                match order {
                    Order::Add { node } => assert!(view.voters.insert(node)),
                    Order::Remove { node, .. } => assert!(view.voters.remove(&node)),
                    Order::Lead { node } => view.leader = node,
                    Order::Skip { .. } => unreachable!(),
                }
                assert!(view.voters.contains(&view.leader));
            }
            assert!(views[1..].iter().all(|view| view.voters.len() == nodes.len().min(3)));
            for (one, other) in
                nodes.keys().flat_map(|one| nodes.keys().map(|other| (*one, *other)))
            {
                assert!(held(&views, one) <= held(&views, other) + 1, "{views:?}");
                assert!(led(&views, one) <= led(&views, other) + 2, "{views:?}");
            }
            assert_eq!(orders(&views, &nodes, 3), []);
        }
    }
}
