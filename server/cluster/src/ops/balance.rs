//! Chooses the nodes and leaders of groups, so that each node has about as many as any other.
//!
//! It counts groups, not their keys or their load. Group 0 is on every node and keeps its leader.

use std::collections::BTreeSet;

use holdfast_raft::types::{GroupId, NodeId};

use crate::groups::map::GroupView;
use crate::groups::message::Order;

/// The node with the fewest groups among `nodes`.
pub(crate) fn emptiest<'a>(
    nodes: impl Iterator<Item = &'a NodeId>,
    views: &[GroupView],
) -> Option<NodeId> {
    nodes.copied().min_by_key(|node| held(views, *node))
}

fn held(views: &[GroupView], node: NodeId) -> usize {
    views.iter().filter(|view| view.voters.contains(&node)).count()
}

fn led(views: &[GroupView], node: NodeId) -> usize {
    views.iter().filter(|view| view.leader == node).count()
}

/// The orders that spread the groups over `nodes`. A group gets new replicas before it loses any.
pub(crate) fn orders(
    views: &[GroupView],
    nodes: &BTreeSet<NodeId>,
    replicas: usize,
) -> Vec<(GroupId, Order)> {
    let (mut wanted, replicas) = (views.to_vec(), replicas.min(nodes.len()));
    wanted.iter_mut().for_each(|view| view.voters.retain(|node| nodes.contains(node)));
    let movable: Vec<usize> = (0..views.len()).filter(|nth| views[*nth].id != 0).collect();
    // In rounds over all groups, so that the groups do not all leave the same nodes.
    while movable.iter().filter(|nth| improve_voters(&mut wanted, **nth, nodes, replicas)).count()
        > 0
    {}
    while movable.iter().filter(|nth| improve_leader(&mut wanted, **nth)).count() > 0 {}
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
fn improve_voters(
    views: &mut [GroupView],
    nth: usize,
    nodes: &BTreeSet<NodeId>,
    replicas: usize,
) -> bool {
    let voters = &views[nth].voters;
    let fullest = voters.iter().copied().max_by_key(|node| held(views, *node));
    match (fullest, emptiest(nodes.difference(voters), views)) {
        (_, Some(to)) if voters.len() < replicas => views[nth].voters.insert(to),
        (Some(from), _) if voters.len() > replicas => views[nth].voters.remove(&from),
        (Some(from), Some(to)) if held(views, from) > held(views, to) + 1 => {
            views[nth].voters.remove(&from) && views[nth].voters.insert(to)
        }
        _ => false,
    }
}

/// Gives a group another leader, if that is better. Returns whether it was.
fn improve_leader(views: &mut [GroupView], nth: usize) -> bool {
    let GroupView { voters, leader, .. } = &views[nth];
    let best = voters.iter().copied().min_by_key(|node| led(views, *node));
    let is_better =
        |best: &NodeId| !voters.contains(leader) || led(views, *leader) > led(views, *best) + 1;
    let Some(best) = best.filter(is_better) else { return false };
    views[nth].leader = best;
    true
}

#[cfg(test)]
mod tests {
    use holdfast_engine::slots::SlotRange;

    use super::*;
    use crate::state::directory::FIRST_ENTRY;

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
                learners: BTreeSet::new(),
                members_at: FIRST_ENTRY,
            };
            let mut views: Vec<GroupView> = (0..groups).map(view).collect();
            let nodes: BTreeSet<NodeId> = (1..=after).collect();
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
                nodes.iter().flat_map(|one| nodes.iter().map(|other| (*one, *other)))
            {
                assert!(held(&views, one) <= held(&views, other) + 1, "{views:?}");
                assert!(led(&views, one) <= led(&views, other) + 2, "{views:?}");
            }
            assert_eq!(orders(&views, &nodes, 3), []);
        }
    }
}
