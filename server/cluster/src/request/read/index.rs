//! Raft's read index: a read is linearizable once its node has applied all that was committed when the read arrived.
//!
//! A leader confirms its commit index by a heartbeat round or its lease, and a follower asks the leader.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use holdfast_engine::time::ClockMillis;
use tokio::time::{Instant, sleep, timeout};

use crate::REQUEST_TARGET;
use crate::election::Election;
use crate::entry::outcome::Refusal;
use crate::protocol::read_point::{Basis, CommitPoint, GetReadPoint};
use crate::protocol::requests::{GetReadIndex, ReadIndex};
use crate::protocol::rpc::RpcError;
use crate::replica::Replica;
use crate::replica::rounds::HeartbeatRound;
use crate::request::client::{IfLost, LeaderClient};

/// A follower's read goes to the leader after this time if a large value holds up the log here.
const STALL_TIMEOUT: Duration = Duration::from_millis(20);

/// Delay before retrying a read during a change of leader.
const RETRY: Duration = Duration::from_millis(2);

/// If this node does not catch up within this time, the leader runs its reads.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a linearizable read may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadLocation {
    /// On this node, at this time.
    Here(ClockMillis),
    /// On the leader: this node is too far behind.
    AtLeader,
}

/// Whose lease has let reads pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lease {
    Unused,
    Own,
    OfLeader,
}

/// A confirmed read index. It is valid for the reads that had arrived when it was asked for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadState {
    pub(super) point: ReadLocation,
    pub(super) lease: Lease,
    /// Whether the reads may miss the writes of other clients.
    pub(super) is_stale: bool,
}

impl From<ReadLocation> for ReadState {
    fn from(point: ReadLocation) -> Self {
        Self { point, lease: Lease::Unused, is_stale: false }
    }
}

/// The wait of one batch of reads.
pub(crate) enum Barrier {
    Waiting(HeartbeatRound<ReadState>),
    Passed(Result<ReadState, Refusal>),
}

impl Barrier {
    /// Waits for the read index. The barrier keeps its result, so it may be polled again.
    pub(crate) fn poll_passed(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<ReadState, Refusal>> {
        let result = match self {
            Self::Waiting(round) => {
                ready!(round.poll_unpin(context)).unwrap_or(Err(Refusal::NoQuorum))
            }
            Self::Passed(result) => return Poll::Ready(result.clone()),
        };
        tracing::debug!(target: REQUEST_TARGET, ?result, "may read");
        *self = Self::Passed(result.clone());
        Poll::Ready(result)
    }
}

/// Ends once a thread of this replica is stalled, which may be the one that applies the log.
async fn stalled(replica: &Replica) {
    loop {
        tokio::time::sleep(STALL_TIMEOUT).await;
        if replica.engine().keyspace().stalls().any() {
            return;
        }
    }
}

/// Asks the leader from which index and time on a read is linearizable.
async fn ask_leader(
    client: &LeaderClient,
    replica: &Replica,
) -> Result<(ReadIndex, Lease), RpcError> {
    let Some(running) = replica.running().filter(|of| of.confirmation.has_fast_reads()) else {
        return Ok((client.call(&GetReadIndex(), IfLost::Retry).await?, Lease::Unused));
    };
    // Invariant: the vote is taken after the reads have arrived, and the log has a vote before any node is told of it.
    let vote = (!replica.peers().doubt().is_raised()).then(|| running.voted_for());
    let question = GetReadPoint { from: running.id, vote };
    let CommitPoint { committed, now, basis } = client.call(&question, IfLost::Retry).await?;
    if replica.applied().next_index() <= committed.index {
        running.note_committed(committed);
    }
    let lease = if basis == Basis::Lease { Lease::OfLeader } else { Lease::Unused };
    Ok((ReadIndex { next: committed.index + 1, now }, lease))
}

/// Obtains read indexes for one replica.
pub(super) struct ReadIndexSource {
    pub(super) replica: Arc<Replica>,
    pub(super) client: Arc<LeaderClient>,
    pub(super) election: Arc<Election>,
}

impl ReadIndexSource {
    pub(super) async fn by_lease(&self) -> Option<ReadState> {
        let now = self.replica.read_by_lease().await?;
        Some(ReadState { lease: Lease::Own, ..ReadLocation::Here(now).into() })
    }

    /// Obtains one read index for all reads of clients that have arrived by now.
    pub(super) async fn round(self: Arc<Self>) -> Result<ReadState, Refusal> {
        let since = Instant::now();
        if !self.replica.leads() {
            return tokio::select! {
                biased;
                read_state = self.confirm(since) => read_state,
                () = stalled(&self.replica) => Ok(ReadLocation::AtLeader.into()),
            };
        }
        if let Some(read_state) = self.by_lease().await {
            return Ok(read_state);
        }
        match self.replica.hold_round().await {
            Ok(now) => Ok(ReadLocation::Here(now).into()),
            Err(_) => self.confirm(since).await,
        }
    }

    /// Asks a majority or the leader, across elections, for reads that have waited since then.
    pub(super) async fn confirm(&self, since: Instant) -> Result<ReadState, Refusal> {
        self.replica.running().ok_or(Refusal::NoQuorum)?;
        if let Some(refusal) = self.replica.held() {
            return Err(refusal);
        }
        loop {
            let found = match self.replica.leads() {
                true => {
                    self.replica.ask_majority(since).await.map(|now| ReadLocation::Here(now).into())
                }
                false => self.catch_up().await,
            };
            match found {
                Err(Refusal::NotLeader) if !self.replica.wait_left(since).is_zero() => {
                    sleep(RETRY).await
                }
                Err(Refusal::NotLeader) => return Err(Refusal::NoQuorum),
                found => return found,
            }
        }
    }

    /// Waits until this replica has all that the leader had committed when it was asked.
    async fn catch_up(&self) -> Result<ReadState, Refusal> {
        let reply = ask_leader(&self.client, &self.replica).await;
        let (ReadIndex { next, now }, lease) =
            reply.map_err(|error| error.refusal_or(Refusal::NoQuorum))?;
        let is_stuck = self.replica.is_stuck() || self.election.assurance().is_none();
        let limit = if is_stuck { Duration::ZERO } else { CATCH_UP_TIMEOUT };
        let reached = timeout(limit, self.replica.applied().reaches(next)).await;
        let point = reached.map_or(ReadLocation::AtLeader, |()| ReadLocation::Here(now));
        Ok(ReadState { lease, ..point.into() })
    }
}
