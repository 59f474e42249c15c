//! The handles of a replica's openraft, and what its metrics tell.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_engine::time::ClockMillis;
use holdfast_raft::log::LogStore;
use holdfast_raft::peers::addresses::RoundTrips;
use holdfast_raft::runtime::tasks;
use holdfast_raft::transport::acknowledged::Acknowledged;
use holdfast_raft::transport::peer::Network;
use holdfast_raft::transport::transfer::Transfer;
use holdfast_raft::types::{LeaderId, LogId, Member, NodeId, Vote};
use holdfast_store::durations::Durations;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, RaftMetrics};
use tokio::time::Instant;

use super::proposer::Proposals;
use super::read_index::Confirmation;
use super::rounds::SharedRounds;
use crate::entry::config::TypeConfig;
use crate::error::{OperationError, refused};
use crate::machine::StateMachine;
use crate::machine::held::Hold;
use crate::state::snapshot::Store;

/// The id of no node. A vote for it only raises the term, and any candidate of that term outranks it.
pub(crate) const NOBODY: NodeId = 0;
/// Maximum time for writing the first snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// A replica's Raft, once its node belongs to a cluster.
pub struct Running {
    /// The id of this node.
    pub id: NodeId,
    /// The id of the cluster.
    pub cluster: u64,
    pub(crate) raft: openraft::Raft<TypeConfig, StateMachine>,
    pub(crate) metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    pub(crate) log: LogStore,
    pub(crate) network: Network,
    pub(crate) acknowledged: Acknowledged,
    pub(crate) snapshots: Arc<Store>,
    /// Whether this node has stopped applying the log.
    pub(crate) hold: Arc<Hold>,
    /// How long the entries that this replica has proposed took until their outcomes.
    pub commits: Arc<Durations>,
    /// How long answers of members take: those of all members if this node leads, else the leader's.
    pub round_trips: RoundTrips,
    pub(crate) receiving: Transfer,
    pub(crate) proposals: Proposals,
    pub(crate) confirmation: Arc<Confirmation>,
    pub(super) confirmations: SharedRounds<ClockMillis>,
    pub(super) is_ending: AtomicBool,
}

impl Running {
    /// Records that the process ends on request.
    pub fn end(&self) {
        self.is_ending.store(true, Relaxed);
        self.hold.end();
    }

    /// Whether the process is being stopped.
    pub(crate) fn is_ending(&self) -> bool {
        self.is_ending.load(Relaxed)
    }

    /// Whether this node has stopped applying the log.
    pub(crate) fn is_held(&self) -> bool {
        self.hold.get().is_some()
    }

    /// Whether Raft has not stopped.
    pub(crate) fn is_running(&self) -> bool {
        self.metrics.borrow_watched().running_state.is_ok()
    }

    pub(crate) fn voter_ids(&self) -> Vec<NodeId> {
        self.metrics.borrow_watched().membership_config.membership().voter_ids().collect()
    }

    /// The index of the last entry in the snapshot; 0 if there is none.
    pub(crate) fn snapshot_index(&self) -> u64 {
        self.metrics.borrow_watched().snapshot.as_ref().map_or(0, |id| id.index)
    }

    /// The leader or candidate that this replica has last voted for.
    pub(crate) fn voted_for(&self) -> LeaderId {
        self.log.end().0.map_or(LeaderId { term: 0, node_id: NOBODY }, |vote| vote.leader_id)
    }

    /// Makes this replica refuse all leaders before `leader`, as if it had voted for that one. A leader
    /// steps down by this.
    pub(crate) async fn raise_vote(&self, leader: LeaderId) {
        if leader <= self.voted_for() {
            return;
        }
        // openraft would take a vote for this node as its candidacy.
        let own = leader.node_id == self.id;
        let leader_id =
            if own { LeaderId { term: leader.term + 1, node_id: NOBODY } } else { leader };
        let last = LogId { leader_id, index: u64::MAX };
        let request = VoteRequest::new(Vote { leader_id, committed: false }, Some(last));
        // Fails only if Raft has stopped.
        let _ = self.vote_despite_lease(request).await;
    }

    /// Lets openraft decide on a vote as if the current leader had sent the candidate. That overrides
    /// the leader's lease, which in our configuration would never end.
    pub(crate) async fn vote_despite_lease(
        &self,
        mut request: VoteRequest<TypeConfig>,
    ) -> io::Result<VoteResponse<TypeConfig>> {
        request.leadership_transfer_from = self.log.end().0;
        loop {
            let answer = self.raft.vote(request.clone()).await.map_err(io::Error::other)?;
            if answer.vote_granted || request.leadership_transfer_from == Some(answer.vote) {
                return Ok(answer);
            }
            // The log did not have openraft's latest vote yet.
            request.leadership_transfer_from = Some(answer.vote);
        }
    }

    /// Has openraft truncate the entries that a snapshot of this leader contradicts, where it would not notice them:
    /// in a shorter log whose last term is later than the snapshot's.
    pub(crate) async fn truncate_later_tail(&self, vote: Vote, snapshot: LogId) {
        let Some(index) = self.log.later_tail(snapshot) else { return };
        let prev_log_id = Some(LogId { index, ..snapshot });
        let request =
            AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
        // The answer is a conflict. If it is a later vote, the snapshot is refused too.
        let _ = self.raft.append_entries(request).await;
    }

    /// Promises a leader to help no candidate for a while. Returns `false` if this replica has voted for another.
    pub(crate) fn promise(&self, leader: LeaderId) -> bool {
        self.voted_for() == leader && self.network.promises.give(leader)
    }

    /// Ends this node's leadership of `term`. openraft has no call for it.
    pub(crate) async fn step_down(&self, term: u64) {
        self.raise_vote(LeaderId { term: term + 1, node_id: NOBODY }).await;
    }

    /// The age of the last message of this leader that a majority has answered.
    pub(crate) fn majority_silent_for(&self, seen: &RaftMetrics<TypeConfig>) -> Duration {
        let voters = seen.membership_config.membership().get_joint_config();
        if voters.iter().flatten().all(|id| *id == self.id) {
            return Duration::ZERO;
        }
        seen.last_quorum_acked.as_ref().map_or(Duration::MAX, |at| at.elapsed())
    }

    /// Whether a member has answered a heartbeat that this leader has sent within `time`.
    pub(crate) fn is_answered_by(&self, id: NodeId, time: Duration) -> bool {
        let seen = self.metrics.borrow_watched();
        let sent = seen.heartbeat.as_ref().and_then(|all| all.get(&id)?.as_ref());
        sent.is_some_and(|sent| openraft::Instant::elapsed(&**sent) < time)
    }

    /// Whether a member lacks entries of this leader.
    pub(crate) fn has_entries_for(&self, id: NodeId) -> bool {
        let seen = self.metrics.borrow_watched();
        let matched = seen.replication.as_ref().and_then(|all| all.get(&id));
        matched.is_some_and(|matched| matched.map(|entry| entry.index) < seen.last_log_index)
    }

    /// The voters, and the addresses of all members.
    pub(crate) fn voters(&self) -> (BTreeSet<NodeId>, BTreeMap<NodeId, Member>) {
        let seen = self.metrics.borrow_watched();
        let membership = seen.membership_config.membership();
        let members = membership.nodes().map(|(id, member)| (*id, member.clone()));
        (membership.voter_ids().collect(), members.collect())
    }

    /// Members that have acknowledged a heartbeat sent since `began`.
    pub(crate) fn answered_since(&self, began: Instant) -> BTreeSet<NodeId> {
        let seen = self.metrics.borrow_watched();
        let heartbeats = seen.heartbeat.iter().flatten();
        let answered = heartbeats.filter(|(_, sent)| {
            let sent = sent.as_ref();
            sent.is_some_and(|sent| openraft::Instant::elapsed(&**sent) <= began.elapsed())
        });
        answered.map(|(id, _)| *id).chain([self.id]).collect()
    }

    /// The members that answer within `limit`. Returns early once they are `enough`.
    pub(crate) async fn answering(
        &self,
        limit: Duration,
        enough: impl Fn(&BTreeSet<NodeId>) -> bool,
    ) -> BTreeSet<NodeId> {
        let began = Instant::now();
        let mut metrics = self.raft.metrics();
        let look = async {
            while !enough(&self.answered_since(began)) && metrics.changed().await.is_ok() {}
        };
        let _ = tokio::time::timeout(limit, look).await;
        self.answered_since(began)
    }

    /// Writes a snapshot of all that is applied, and purges the log up to it.
    pub(crate) async fn snapshot_now(&self) -> Result<(), OperationError> {
        // Entry 0 names the members, entry 1 is the leader's first.
        let applied = self.raft.wait(Some(SNAPSHOT_TIMEOUT));
        let applied = applied.applied_index_at_least(Some(1), "the first entries").await;
        let index = applied.map_err(refused)?.last_applied.map_or(1, |id| id.index);
        self.raft.trigger().snapshot().await.map_err(refused)?;
        let wait = self.raft.wait(Some(SNAPSHOT_TIMEOUT));
        let written = wait.metrics(
            |seen| seen.snapshot.as_ref().is_some_and(|id| id.index >= index),
            "the first snapshot",
        );
        written.await.map_err(refused)?;
        self.raft.trigger().purge_log(index).await.map_err(refused)
    }

    /// Gives openraft the commit index of a heartbeat that it need not answer, if that is news.
    pub(crate) fn note_commit(&self, heartbeat: AppendEntriesRequest<TypeConfig>) {
        if self.acknowledged.is_new_commit(heartbeat.leader_commit) {
            let raft = self.raft.clone();
            tasks::spawn(async move { drop(raft.append_entries(heartbeat).await) });
        }
    }

    /// Notes an entry that the leader's answer to a read calls committed. The append that says so may be
    /// waiting for the answers to earlier ones.
    pub(crate) fn note_committed(&self, entry: LogId) {
        let vote = Vote { leader_id: entry.leader_id, committed: true };
        if self.acknowledged.covers(vote, None) && self.log.end().0 == Some(vote) {
            let (entries, leader_commit) = (Vec::new(), Some(entry));
            self.note_commit(AppendEntriesRequest {
                vote,
                prev_log_id: None,
                entries,
                leader_commit,
            });
        }
    }

    /// Whether an append asks nothing but what this replica has acknowledged to the same leader before,
    /// as a heartbeat does. Every read waits for one, so it is answered without openraft's tasks.
    ///
    /// Invariant: the log has the vote for a later leader before anybody is told of it. So such an
    /// answer confirms no leader that may have been replaced.
    pub(crate) fn has_acknowledged(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        request.entries.is_empty()
            && self.acknowledged.covers(request.vote, request.prev_log_id)
            && self.log.end().0 == Some(request.vote)
            && self.is_running()
    }
}
