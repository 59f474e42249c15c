//! Compares what should be with what is. It looks at nothing but its input, so a new leader goes on where the last
//! one has stopped.
//!
//! Invariant: a group loses a voter only while it has more than it should.

use std::collections::BTreeMap;

use holdfast_raft::types::{GroupId, NodeId};

use crate::groups::balance::{Choice, Zones};
use crate::groups::map::GroupView;
use crate::settings::Autopilot;

/// How a node is, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    /// Silent for `raft-replace-after`.
    Lost,
    Silent,
    /// It answers, and lacks data.
    Behind,
    /// It may be flapping, so it only gets replicas that are missing.
    Recent,
    Steady,
}

/// One change, in the order of urgency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// A group with this number of voters has one too many.
    Remove(GroupId, NodeId, usize),
    /// A group lacks a voter.
    Add(GroupId, NodeId),
    /// A lost node that votes nowhere leaves the cluster.
    Forget(NodeId),
    /// As `Add`, for a node that is better than one of the voters.
    Spread(GroupId, NodeId),
    Lead(GroupId, NodeId),
    Split(GroupId, u16),
}

/// What is.
#[derive(Debug, Clone)]
pub(super) struct Facts {
    pub(super) pilot: Autopilot,
    pub(super) replicas: usize,
    /// With their zones.
    pub(super) nodes: BTreeMap<NodeId, (Health, String)>,
    pub(super) views: Vec<GroupView>,
}

impl Facts {
    fn nodes_from(&self, least: Health) -> Zones {
        self.nodes
            .iter()
            .filter(|(_, of)| of.0 >= least)
            .map(|(id, of)| (*id, of.1.clone()))
            .collect()
    }

    /// Whether no node is coming or going.
    pub(super) fn is_calm(&self) -> bool {
        self.nodes.values().all(|(health, _)| matches!(health, Health::Lost | Health::Steady))
    }

    /// The number of voters that a group should have, and of those that are not lost.
    pub(super) fn voters(&self, view: &GroupView) -> (usize, usize) {
        let counted = view
            .voters
            .iter()
            .filter(|id| self.nodes.get(id).is_some_and(|of| of.0 > Health::Lost));
        (
            if view.is_home() { self.pilot.voters_among(self.nodes.len()) } else { self.replicas },
            counted.count(),
        )
    }

    /// The changes that could be made next, the most urgent one first. Only groups that `is_free` picks change.
    pub(super) fn steps(&self, is_free: impl Fn(&GroupView) -> bool) -> Vec<Step> {
        let mut steps: Vec<Step> = self
            .views
            .iter()
            .filter(|view| is_free(view))
            .filter_map(|view| self.step_of(view))
            .collect();
        let is_replaced = |(id, of): &(&NodeId, &(Health, String))| {
            of.0 == Health::Lost && self.views.iter().all(|view| !view.voters.contains(id))
        };
        steps.extend(
            self.nodes
                .iter()
                .find(is_replaced)
                .filter(|_| self.nodes.len() > self.pilot.expect)
                .map(|(id, _)| Step::Forget(*id)),
        );
        steps.sort_unstable();
        steps
    }

    fn step_of(&self, view: &GroupView) -> Option<Step> {
        let (ready, counted, (wanted, count)) =
            (self.nodes_from(Health::Recent), self.nodes_from(Health::Silent), self.voters(view));
        let choice = Choice { view, views: &self.views, nodes: &ready };
        if view.voters.len() > wanted {
            let choice = if count < view.voters.len() {
                Choice { nodes: &counted, ..choice }
            } else {
                choice
            };
            return choice.to_remove().map(|node| Step::Remove(view.id, node, view.voters.len()));
        }
        let added = choice.to_add().filter(|_| count < wanted).map(|node| Step::Add(view.id, node));
        let spread = || choice.to_swap_in().map(|node| Step::Spread(view.id, node));
        let led = || choice.to_lead().map(|node| Step::Lead(view.id, node));
        added.or_else(|| self.is_calm().then(|| spread().or_else(led))?)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use holdfast_engine::slots::SlotRange;

    use super::*;
    use crate::state::multi::directory::FIRST_ENTRY;

    /// Eight groups on node 1, and a node for each letter, which is its zone.
    fn founded(zones: &str, expect: usize) -> Facts {
        let view = |id| GroupView {
            id,
            shifts: 0,
            slots: SlotRange::ALL,
            term: 1,
            leader: 1,
            voters: [1].into(),
            learners: [].into(),
            members_at: FIRST_ENTRY,
        };
        let nodes = (1..).zip(zones.chars().map(|zone| (Health::Steady, zone.into()))).collect();
        Facts {
            pilot: Autopilot { expect, replace_after: None, split_len: 0, is_paused: false },
            replicas: 3,
            nodes,
            views: (0..8).map(view).collect(),
        }
    }

    /// Returns the number of steps.
    fn settle(facts: &mut Facts) -> usize {
        for count in 0..200 {
            match facts.steps(|_| true).first().copied() {
                Some(Step::Add(group, node) | Step::Spread(group, node)) => {
                    assert!(facts.views[group as usize].voters.insert(node))
                }
                Some(Step::Remove(group, node, voters)) => {
                    assert!(voters > 3 && facts.views[group as usize].voters.remove(&node))
                }
                Some(Step::Lead(group, node)) => facts.views[group as usize].leader = node,
                Some(Step::Forget(node)) => drop(facts.nodes.remove(&node)),
                Some(Step::Split(..)) | None => return count,
            }
        }
        panic!("it does not come to rest: {facts:?}")
    }

    fn set(facts: &mut Facts, node: NodeId, health: Health) -> usize {
        facts.nodes.entry(node).and_modify(|of| of.0 = health);
        settle(facts)
    }

    #[test]
    fn replicas_end_up_in_as_many_zones_as_there_are() {
        for zones in ["abc", "aabc", "aabbcc", "aaaaabc", "aaaab", "aaabbbccc"] {
            let mut facts = founded(zones, 3);
            // The nodes come one by one, so that groups must leave their first ones.
            for node in std::mem::take(&mut facts.nodes) {
                facts.nodes.extend([node]);
                settle(&mut facts);
            }
            for view in &facts.views {
                let used: BTreeSet<_> = view.voters.iter().map(|id| &facts.nodes[id].1).collect();
                assert_eq!(used.len(), zones.chars().collect::<BTreeSet<_>>().len(), "{facts:?}");
                assert_eq!(view.voters.len(), if view.id == 0 && zones.len() >= 5 { 5 } else { 3 });
            }
        }
    }

    #[test]
    fn only_a_lost_node_is_replaced_and_only_by_a_spare() {
        for (zones, expect, left) in
            [("abc", 3, 3), ("abcd", 3, 3), ("abcd", 4, 4), ("abcde", 3, 5), ("abcabc", 6, 6)]
        {
            let mut facts = founded(zones, expect);
            settle(&mut facts);
            for health in [Health::Silent, Health::Behind, Health::Recent, Health::Silent] {
                assert_eq!(set(&mut facts, 2, health), 0);
            }
            set(&mut facts, 2, Health::Lost);
            assert_eq!(facts.nodes.len(), left);
            assert!(
                facts.views[1..]
                    .iter()
                    .all(|view| view.voters.len() == 3 && view.has(2) == (zones.len() == 3))
            );
            assert_eq!(set(&mut facts, 2, Health::Recent), 0);
        }
    }
}
