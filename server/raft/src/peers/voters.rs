//! The voters whose word counts for a read.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::types::{NodeId, StoredMembership};

/// The configurations in force at a leader.
#[derive(Debug, Clone)]
pub struct Voters {
    /// The last membership in its log.
    pub latest: Arc<StoredMembership>,
    /// The last one that is committed.
    pub committed: Arc<StoredMembership>,
}

impl Voters {
    /// The voters of all configurations, some of them several times.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.configurations().flatten().copied()
    }

    /// Whether a node votes in any configuration.
    pub fn contains(&self, id: NodeId) -> bool {
        self.configurations().any(|voters| voters.contains(&id))
    }

    fn configurations(&self) -> impl Iterator<Item = &BTreeSet<NodeId>> {
        // Every read by the lease passes here, and the two are nearly always the same.
        let is_same = Arc::ptr_eq(&self.latest, &self.committed);
        let committed =
            if is_same { &[][..] } else { self.committed.membership().get_joint_config() };
        self.latest.membership().get_joint_config().iter().chain(committed)
    }

    /// Whether a change of members is under way.
    pub fn are_changing(&self) -> bool {
        self.latest.log_id() != self.committed.log_id()
            || self.latest.membership().get_joint_config().len() > 1
    }

    /// Whether the nodes that agree are a majority of every configuration. Learners do not count.
    pub fn are_majority(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        self.configurations()
            .all(|voters| voters.iter().filter(|id| agrees(**id)).count() > voters.len() / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Member, Membership};

    fn membership(configurations: &[&[NodeId]]) -> Arc<StoredMembership> {
        let voters = configurations.iter().map(|ids| ids.iter().copied().collect()).collect();
        let nodes =
            std::collections::BTreeMap::from_iter((1..=5).map(|id| (id, Member::default())));
        Arc::new(StoredMembership::new(None, Membership::new(voters, nodes).expect("members")))
    }

    #[test]
    fn a_majority_is_one_of_every_configuration() {
        let committed = membership(&[&[1, 2, 3]]);
        let settled = Voters { latest: Arc::clone(&committed), committed };
        assert!(settled.are_majority(|id| [1, 3].contains(&id)));
        assert!(!settled.are_majority(|id| [1, 4, 5].contains(&id)), "learners");
        let joint = Voters { latest: membership(&[&[1, 2, 3], &[1, 2, 3, 4]]), ..settled };
        assert!(!joint.are_majority(|id| [1, 3].contains(&id)));
        assert!(joint.are_majority(|id| [1, 3, 4].contains(&id)));
    }
}
