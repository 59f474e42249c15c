//! When the data of a replica may be read, and when what was read may leave the node.

use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::time::ClockMillis;
use tokio::time::Instant;

use super::Replica;
use super::running::Running;
use crate::entry::outcome::Refusal;
use crate::protocol::read_point::{Basis, CommitPoint, GetReadPoint};
use crate::state::disturbances::DataVersion;

/// A node that has not heard of a leader for this long after its start may serve stale data.
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);
/// Delay before a leader without a majority is looked at again.
const QUORUM_RETRY: Duration = Duration::from_millis(10);

impl Replica {
    /// Waits until a read of this leader's data is linearizable, whatever the clocks do. Returns the time at which
    /// to read.
    pub(crate) async fn read_barrier(&self) -> Result<ClockMillis, Refusal> {
        self.ask_majority(Instant::now()).await
    }

    /// The time at which to read, if this leader has a lease.
    pub(crate) async fn read_by_lease(&self) -> Option<ClockMillis> {
        self.may_confirm().ok()?.confirmation.by_lease().await
    }

    /// Whether this node leads, and answers reads without asking a majority.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        self.may_confirm().is_ok_and(|running| running.confirmation.has_lease())
    }

    /// As [`Self::read_barrier`], for a read that has waited since then.
    pub(crate) async fn ask_majority(&self, since: Instant) -> Result<ClockMillis, Refusal> {
        loop {
            match self.confirm_leadership().await {
                // A round that expires keys may have proposed an entry.
                Err(Refusal::NoQuorum | Refusal::Unknown)
                    if self.running().is_some() && !self.wait_left(since).is_zero() =>
                {
                    tokio::time::sleep(QUORUM_RETRY).await;
                }
                Err(Refusal::Unknown) => return Err(Refusal::NoQuorum),
                end => return end,
            }
        }
    }

    /// One attempt of [`Self::read_barrier`].
    pub(crate) async fn confirm_leadership(&self) -> Result<ClockMillis, Refusal> {
        self.may_confirm()?.confirmations.join().await.unwrap_or(Err(Refusal::NoQuorum))
    }

    /// As [`Self::confirm_leadership`], for reads that share a round already.
    pub(crate) async fn hold_round(&self) -> Result<ClockMillis, Refusal> {
        Arc::clone(&self.may_confirm()?.confirmation).round().await
    }

    /// Answers a follower's question for its reads.
    pub(crate) async fn read_point(&self, question: GetReadPoint) -> Result<CommitPoint, Refusal> {
        let at_once = match self.may_confirm() {
            Ok(running) => running.confirmation.by_question(&question).await,
            Err(_) => None,
        };
        let (now, basis) = match at_once {
            Some(confirmed) => confirmed,
            None => (self.read_barrier().await?, Basis::Majority),
        };
        // Taken last, so that it covers everything on which the confirmation relied.
        Ok(CommitPoint { committed: self.applied.last().ok_or(Refusal::NotLeader)?, now, basis })
    }

    /// This node's Raft, if it has reason to believe that a majority follows it.
    fn may_confirm(&self) -> Result<&Running, Refusal> {
        let running = self.running().ok_or(Refusal::NoQuorum)?;
        if !self.leads() {
            return Err(Refusal::NotLeader);
        }
        if let Some(refusal) = self.held() {
            return Err(refusal);
        }
        if !self.has_quorum() {
            return Err(Refusal::NoQuorum);
        }
        Ok(running)
    }

    /// Whether this node may answer clients that accept stale data with what it has. After a
    /// restart it first catches up with the leader. It waits some seconds for that, not for ever,
    /// because the majority may be lost for good.
    pub(crate) fn may_read_stale(&self) -> bool {
        if self.leads() {
            return !self.has_quorum() && self.held().is_none();
        }
        if self.applied.is_loading() {
            return false;
        }
        let is_cut_off = || self.contacts.leader_silent_for(self.started) > CUT_OFF_AFTER;
        self.has_recovered() || self.held().is_none() && is_cut_off()
    }

    /// Whether [`Self::settle_reads`] would wait.
    pub(crate) fn is_uncommitted(&self, marked: u64) -> bool {
        let tenure = self.applied.access.tenure();
        tenure.is_some_and(|tenure| tenure.progress().committed < tenure.seen_by(marked))
    }

    /// Waits until what reads have seen is committed. `mark` was taken before they ran, and `marked` is
    /// the last record that their look-ups have met.
    ///
    /// # Errors
    /// [`Refusal::ReadAgain`] if they must run again, [`Refusal::NoQuorum`] if the commit takes too long.
    pub(crate) async fn settle_reads(
        &self,
        mark: Option<DataVersion>,
        marked: u64,
    ) -> Result<(), Refusal> {
        // Before the mark is compared, because the data is dropped before its tenure is forgotten.
        let tenure = self.applied.access.tenure();
        if mark.is_none() || self.applied.disturbances.mark() != mark {
            return Err(Refusal::ReadAgain);
        }
        let Some(tenure) = tenure else { return Ok(()) };
        let (seen, mut progress) = (tenure.seen_by(marked), tenure.progress());
        if progress.committed < seen {
            progress = tenure
                .settled_within(seen, self.peers.wait_timeout())
                .await
                .ok_or(Refusal::NoQuorum)?;
        }
        let is_true = progress.committed >= seen && !tenure.has_diverged();
        if is_true { Ok(()) } else { Err(Refusal::ReadAgain) }
    }
}
