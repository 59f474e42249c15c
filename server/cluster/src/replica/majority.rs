//! What the probes say of the majority on which a replica depends: whether its disks stall, and whether it is stopping.

use std::time::Duration;

use holdfast_raft::peers::vitals::Vitals;
use holdfast_raft::types::NodeId;

use super::Replica;
use super::timers::STALLED_AFTER;
use crate::peers::Peers;

/// The voters of a replica's group, as this node hears them.
pub struct Majority<'a> {
    replica: &'a Replica,
    peers: &'a Peers,
}

impl<'a> Majority<'a> {
    /// Looks at the voters of this replica.
    #[must_use]
    pub fn of(replica: &'a Replica) -> Self {
        Self { replica, peers: replica.peers() }
    }

    /// Whether a majority of the voters passes `test`.
    fn is_majority(&self, test: impl Fn(NodeId) -> bool) -> bool {
        let voters = self.replica.running().map(|running| running.voter_ids()).unwrap_or_default();
        voters.iter().filter(|id| test(**id)).count() > voters.len() / 2
    }

    /// Whether another node answers, and its last probe passes `test`.
    fn has_told(&self, id: NodeId, test: impl FnOnce(&Vitals) -> bool) -> bool {
        self.peers.answers_probes(id) && self.peers.reach().vitals(id, test) == Some(true)
    }

    /// Lets no command time out while this node hears a majority, but too few of their disks work. No other node would
    /// serve its client better, and a library that is disconnected sends its write again. It is called at each probe.
    pub(crate) fn postpone_limits_in_stall(&self) {
        let Some(running) = self.replica.running() else { return };
        let answers = |id| id == running.id || self.peers.answers_probes(id);
        let can_sync = |id| match id == running.id {
            true => running.log.activity().sync_time() < STALLED_AFTER,
            false => self.has_told(id, |of| Duration::from_micros(of.sync_us) < STALLED_AFTER),
        };
        if self.peers.settings().disconnects_at_outage()
            && self.replica.group_rules().home_decides_outages
            && !self.is_majority(can_sync)
            && self.is_majority(answers)
        {
            let until = self.peers.postpone_limits();
            if let Some(tenure) = self.replica.applied().access.tenure() {
                tenure.postpone_deadlines(until);
            }
        }
    }

    /// Whether another member has workers, and no majority would be left to confirm their jobs once this node has stopped.
    #[must_use]
    pub fn is_needed_for_jobs(&self) -> bool {
        let has_workers = |id| self.has_told(id, |of| of.unreached.contains(&Vitals::HAS_WORKERS));
        self.peers.addresses().ids().into_iter().any(has_workers)
            && !self.is_majority(|id| self.has_told(id, Vitals::stays))
    }

    /// Whether there are other voters, and all have said that they stop.
    #[must_use]
    pub fn do_all_others_stop(&self) -> bool {
        let mut others =
            self.replica.running().map(|running| running.voter_ids()).unwrap_or_default();
        others.retain(|id| *id != self.peers.id());
        let stops = |id: &NodeId| self.peers.reach().vitals(*id, Vitals::stays) == Some(false);
        !others.is_empty() && others.iter().all(stops)
    }
}
