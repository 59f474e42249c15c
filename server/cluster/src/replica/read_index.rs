//! How a leader makes sure that it still leads, so that a read is linearizable.
//!
//! A majority must have followed it at some time after the read arrived: by their answers, by a follower's question,
//! or by their promises. The leader then applies everything that was committed by then, and the read runs at the time
//! of its clock.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use holdfast_engine::time::ClockMillis;
use holdfast_raft::peers::voters::Voters;
use holdfast_raft::transport::confirmations::Confirmations;
use holdfast_raft::transport::peer::Network;
use holdfast_raft::types::{HOME_GROUP, Vote};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{RaftMetrics, ReadPolicy, ServerState};

use super::proposer::Proposals;
use crate::entry::batch::Items;
use crate::entry::config::TypeConfig;
use crate::entry::outcome::Refusal;
use crate::host::Environment;
use crate::machine::StateMachine;
use crate::peers::Peers;
use crate::protocol::read_point::{Basis, GetReadPoint};
use crate::state::applied::Applied;
use crate::state::role::Role;

/// A round that takes longer ends, and its reads begin another one if they have time left.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

/// A read by the lease waits this long for entries that are committed, and then asks a majority.
const APPLY_TIMEOUT: Duration = Duration::from_millis(100);

/// How openraft verifies that this node leads. Not by its lease, which never ends and which our votes bypass.
pub(crate) const READ_POLICY: ReadPolicy = ReadPolicy::ReadIndex;

/// The state of a leader that has applied its own first entry, and so knows all that is committed.
struct Standing {
    vote: Vote,
    voters: Voters,
    /// The index after the last committed entry. Followers may have applied that before the leader.
    next: u64,
}

/// What a round needs.
pub(crate) struct Confirmation {
    pub(crate) raft: openraft::Raft<TypeConfig, StateMachine>,
    pub(crate) node: Arc<Environment>,
    pub(crate) applied: Arc<Applied>,
    pub(crate) proposals: Proposals,
    pub(crate) peers: Arc<Peers>,
    pub(crate) network: Network,
    pub(crate) questions: Confirmations,
    pub(crate) metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
}

impl Confirmation {
    /// Whether there is one group.
    pub(crate) fn has_fast_reads(&self) -> bool {
        self.network.group == HOME_GROUP
            && self.node.engine().keyspace().group_rules().has_fast_reads
    }

    /// Whether this node asks for promises while it leads.
    pub(crate) fn wants_lease(&self) -> bool {
        self.node.settings.lease_reads() && self.has_fast_reads() && !self.peers.doubt().is_raised()
    }

    /// Whether this node leads, and the promises of its voters rule out a later leader at this moment.
    pub(crate) fn has_lease(&self) -> bool {
        if !self.wants_lease() {
            return false;
        }
        let seen = self.metrics.borrow_watched();
        let (leader, latest) = (seen.vote.leader_id, Arc::clone(&seen.membership_config));
        let voters = Voters { latest, committed: Arc::clone(&seen.committed_membership_config) };
        drop(seen);
        // In this role it has applied its first entry. A voter that is left alone elects itself in spite of its promise.
        self.applied.role.of(leader) == Some(Role::Leading)
            && !voters.are_changing()
            && voters.contains(leader.node_id)
            && self.network.promises.is_leased(leader, &voters)
    }

    /// As [`Self::round`] on the caller's task, if this leader has a lease. Only for a read of its own data.
    pub(super) async fn by_lease(&self) -> Option<ClockMillis> {
        self.has_lease().then_some(())?;
        // Followers may have shown an entry that runs at its commit, and is not applied here.
        let next = self.network.announced.load(SeqCst);
        if self.applied.next_index() < next {
            Box::pin(tokio::time::timeout(APPLY_TIMEOUT, self.applied.reaches(next))).await.ok()?;
        }
        self.time_to_read().await.ok()
    }

    /// `None` if only openraft can confirm this node.
    async fn standing(&self) -> Option<Standing> {
        if !self.has_fast_reads() || self.peers.doubt().is_raised() {
            return None;
        }
        let standing = self.raft.with_raft_state(|state| {
            let members = &state.membership_state;
            (state.server_state == ServerState::Leader).then(|| Standing {
                vote: *state.vote_ref(),
                voters: Voters {
                    latest: Arc::clone(members.effective()),
                    committed: Arc::clone(members.committed()),
                },
                next: state.local_committed().map_or(0, |last| last.index + 1),
            })
        });
        let standing = standing.await.ok()??;
        (self.applied.last_leader() == Some(standing.vote.leader_id)).then_some(standing)
    }

    /// Waits until a majority has confirmed this leader, and what was committed before is applied.
    async fn confirm(&self) -> Result<(), Refusal> {
        if let Some(Standing { vote, voters, next }) = self.standing().await {
            let is_confirmed = voters.are_majority(|id| id == self.network.id)
                || tokio::select! {
                    biased;
                    yes = self.questions.ask::<TypeConfig>(&self.network, vote, voters) => yes,
                    () = self.applied.role.deposed(vote.leader_id.term) => false,
                };
            if is_confirmed {
                self.applied.reaches(next).await;
                return Ok(());
            }
        }
        Box::pin(self.confirm_by_raft()).await
    }

    /// As [`Self::confirm`], by openraft's heartbeats. It may first wait for one that is in flight.
    async fn confirm_by_raft(&self) -> Result<(), Refusal> {
        let option = LinearizerOption::from(READ_POLICY).with_wait_timeout(ROUND_TIMEOUT);
        let linearizer =
            self.raft.get_read_linearizer(option).await.map_err(|error| match error {
                RaftError::APIError(LinearizableReadError::ForwardToLeader(_)) => {
                    Refusal::NotLeader
                }
                RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => Refusal::NoQuorum,
                RaftError::Fatal(fatal) => Refusal::stopped(fatal),
            })?;
        linearizer.await_ready(&self.raft).await.map(drop).map_err(Refusal::stopped)
    }

    fn time_limit(&self) -> Duration {
        ROUND_TIMEOUT.min(self.node.settings.wait_timeout())
    }

    /// Asks a majority. Returns the time at which to read.
    pub(super) async fn round(self: Arc<Self>) -> Result<ClockMillis, Refusal> {
        let confirmed = tokio::time::timeout(self.time_limit(), self.confirm()).await;
        confirmed.unwrap_or(Err(Refusal::NoQuorum))?;
        self.time_to_read().await
    }

    /// As [`Self::round`] without a message, if this leader and the follower that asks are a majority, or
    /// if it has a lease.
    pub(super) async fn by_question(
        &self,
        question: &GetReadPoint,
    ) -> Option<(ClockMillis, Basis)> {
        let confirmed = async {
            let Standing { vote, voters, next } = self.standing().await?;
            let follows =
                question.vote == Some(vote.leader_id) && !self.peers.is_in_doubt(question.from);
            let agrees = |id| id == self.network.id || follows && id == question.from;
            let basis = match voters.are_majority(agrees) {
                true => Basis::Majority,
                false => self.has_lease().then_some(Basis::Lease)?,
            };
            self.applied.reaches(next).await;
            Some(basis)
        };
        let basis = tokio::time::timeout(self.time_limit(), confirmed).await.ok()??;
        Some((self.time_to_read().await.ok()?, basis))
    }

    /// The time at which to read, at a leader that is confirmed.
    async fn time_to_read(&self) -> Result<ClockMillis, Refusal> {
        let clock = &self.applied.clock;
        if self.applied.role.get() == Role::Preparing
            && clock.reading(self.node.monotonic_us()).is_none()
        {
            // After an outage, the keys that have expired in it are alive until the clock is set forward.
            tokio::time::timeout(self.time_limit(), self.applied.role.prepared())
                .await
                .map_err(|_| Refusal::NoQuorum)?;
        }
        let applied = self.applied.now();
        let now = clock.now(self.node.monotonic_us()).unwrap_or(applied);
        let tenure = self.applied.access.tenure();
        if let Some(tenure) = &tenure {
            // No later command finds a key alive that this read has found expired.
            tenure.advance(now);
        }
        // Without a tenure, a command with an earlier time may still be on its way through the log.
        let keyspace = self.node.engine().keyspace();
        if tenure.is_none()
            && now > applied
            && (keyspace.has_due(now) || keyspace.has_due_fields(now))
        {
            self.proposals.propose(Items::default(), None).await?;
            return Ok(self.applied.now());
        }
        Ok(now.max(applied))
    }
}
