//! Which members have confirmed this leader since a read began.
//!
//! openraft checks this too, but it matches answers to requests by the end of the log. The answer to an
//! entry then also counts for a later request that only announces a commit. So two answers that were
//! delayed past an election would let a deposed leader serve a stale read. The transport knows which
//! request an answer belongs to, and notes it here.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::watch;

use crate::types::{Membership, NodeId};

/// When an append was sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// The term of its leader.
    pub term: u64,
    /// The last round of reads that had begun.
    pub round: u64,
}

/// The latest append that each member has answered without knowing a later leader.
#[derive(Debug, Default)]
pub struct Confirmations {
    round: AtomicU64,
    answered: watch::Sender<BTreeMap<NodeId, Stamp>>,
}

impl Confirmations {
    /// Begins a round of reads, and returns its number.
    pub fn begin_round(&self) -> u64 {
        self.round.fetch_add(1, SeqCst) + 1
    }

    /// The stamp of an append that is about to be sent.
    pub fn stamp(&self, term: u64) -> Stamp {
        Stamp { term, round: self.round.load(SeqCst) }
    }

    /// Notes that a member has answered the append with this stamp.
    pub fn note(&self, member: NodeId, stamp: Stamp) {
        self.answered.send_if_modified(|answered| {
            let latest = answered.entry(member).or_default();
            std::mem::replace(latest, stamp.max(*latest)) < stamp
        });
    }

    /// Waits until `leader` and the members that have answered in this term, in this round or a later
    /// one, are a majority. During a change of members that means one of the old and one of the new.
    pub async fn majority(&self, leader: NodeId, since: Stamp, members: &Membership) {
        let is_recent = |stamp: &Stamp| stamp.term == since.term && stamp.round >= since.round;
        let is_reached = |answered: &BTreeMap<NodeId, Stamp>| {
            let confirms = |id: &&NodeId| **id == leader || answered.get(id).is_some_and(is_recent);
            let mut configs = members.get_joint_config().iter();
            configs.all(|voters| voters.iter().filter(confirms).count() > voters.len() / 2)
        };
        // Cannot fail, because `self` has the sender.
        let _ = self.answered.subscribe().wait_for(is_reached).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_voters_count_that_answer_in_this_term_and_round() {
        let members = Membership::new_with_defaults(vec![[1, 2, 3].into(), [1, 4, 5].into()], [6]);
        let all = Confirmations::default();
        let early = all.stamp(7);
        let since = Stamp { term: 7, round: all.begin_round() };
        let now = all.stamp(7);
        for (member, stamp) in
            [(2, now), (2, early), (3, now), (6, now), (4, early), (5, all.stamp(8))]
        {
            all.note(member, stamp);
            assert!(all.majority(1, since, &members).now_or_never().is_none(), "{member}");
        }
        all.note(4, now);
        all.note(4, early);
        assert!(all.majority(1, since, &members).now_or_never().is_some());
    }
}
