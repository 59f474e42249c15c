//! What a node knows of links that carry heartbeats, but no entries. `node::stuck` keeps it up to date.

use std::collections::BTreeSet;

use holdfast_raft::peers::vitals::Vitals;
use holdfast_raft::types::NodeId;

use super::Peers;

/// Ends each warning about such a link.
pub(crate) const LIKELY_CAUSE: &str = "Large packets are probably lost: compare the MTU of the machines with that of \
                                       the network between them";

impl Peers {
    /// The leaders that say that their entries do not reach this node, or no majority.
    pub(crate) fn stuck_senders(&self) -> Vec<NodeId> {
        let mut ids = self.addresses.ids();
        ids.retain(|id| {
            self.reach.vitals(*id, Vitals::has_stuck_entries) == Some(true)
                && self.answers_probes(*id)
        });
        ids
    }

    /// The nodes that this node's entries have not reached, and the leaders whose entries do not get through to it.
    #[must_use]
    pub fn stuck_links(&self) -> BTreeSet<NodeId> {
        let mut ids = self.reach.stalls.blocked();
        ids.extend(self.stuck_senders());
        ids
    }

    /// Whether either end has found the link to a node blocked, or that node lacks it altogether.
    pub(crate) fn has_poor_link_to(&self, id: NodeId) -> bool {
        self.reach.stalls.blocked().contains(&id)
            || self.reach.vitals(id, |vitals| vitals.unreached.contains(&self.id())) == Some(true)
    }
}
