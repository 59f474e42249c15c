//! Finds the leader of one group, which may be this node, and sends it the requests that need no ticket.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use holdfast_engine::Reply;
use holdfast_engine::slots::SlotRange;
use holdfast_raft::extra_time;
use holdfast_raft::types::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use super::retry::{self, PAUSED_RETRY, RETRY};
use crate::entry::batch::Items;
use crate::entry::outage_errors::SUSPECTED;
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::tickets::Tickets;
use crate::leader::LeaderHandle;
use crate::peers::links::Target;
use crate::peers::{Peers, REPLY_TIMEOUT};
use crate::protocol::message::{Request, Response};
use crate::protocol::requests::{GetReplication, Query, Replication, RunCommand};
use crate::protocol::rpc::{Rpc, RpcError, RpcReply};
use crate::replica::Replica;
use crate::replica::known_leader::KnownLeader;
use crate::state::given_up::GivenUp;

/// A follower waits this much longer for the outcome of a proposal than the leader does.
const ANSWER_MARGIN: Duration = Duration::from_secs(1);
/// How long to wait for the answer of a leader that has lost leadership, if nobody else can tell.
const OLD_LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// What happens if the reply to a request is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfLost {
    /// It changes nothing, so it is sent again, if need be to the next leader.
    Retry,
    /// What became of it stays unknown.
    GiveUp,
}

/// A node's handle on the leader of one group.
pub struct LeaderClient {
    pub(super) group: GroupId,
    pub(super) peers: Arc<Peers>,
    pub(super) known: Arc<KnownLeader>,
    pub(super) tickets: Arc<Tickets>,
    pub(super) given_up: Arc<GivenUp>,
    /// Runs batches while this node leads. It is `None` if the node has no replica of the group.
    pub(super) local: Option<Arc<LeaderHandle>>,
    /// When the large requests so far should have been transferred, in µs since the start of the process.
    sent_by_us: AtomicU64,
}

impl LeaderClient {
    /// Creates the client for a group of which this node has no replica.
    pub(crate) fn remote(group: GroupId, peers: &Arc<Peers>, given_up: Arc<GivenUp>) -> Self {
        let (known, tickets, sent_by_us) = Default::default();
        Self { group, peers: Arc::clone(peers), known, tickets, given_up, local: None, sent_by_us }
    }

    /// Creates the client for a group of which this node has a replica.
    pub(crate) fn beside(leader: &Arc<LeaderHandle>, given_up: Arc<GivenUp>) -> Self {
        let replica = leader.replica();
        let (known, tickets) = (Arc::clone(replica.known()), Arc::clone(replica.tickets()));
        Self {
            known,
            tickets,
            local: Some(Arc::clone(leader)),
            ..Self::remote(replica.group(), replica.peers(), given_up)
        }
    }

    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    pub(crate) fn given_up(&self) -> Arc<GivenUp> {
        Arc::clone(&self.given_up)
    }

    /// What this node knows about who leads.
    #[must_use]
    pub fn known(&self) -> &KnownLeader {
        &self.known
    }

    pub(super) fn replica(&self) -> Option<&Replica> {
        self.local.as_ref().map(|leader| &**leader.replica())
    }

    /// The leader, if it is on this node.
    pub(crate) fn local_leader(&self) -> Option<&Arc<LeaderHandle>> {
        self.local.as_ref().filter(|leader| leader.replica().leads())
    }

    /// How long a command that has waited since `since` goes on waiting for a leader.
    pub(crate) fn wait_left(&self, since: Instant) -> Duration {
        retry::time_left(self.replica(), &self.peers, since)
    }

    /// How much longer a request of `len` bytes may take. It may have to wait behind a large one that
    /// this node has sent before.
    pub(super) fn extra_wait(&self, len: usize) -> Duration {
        let now_us = self.peers.started().elapsed().as_micros() as u64;
        let own_us = now_us + extra_time(len).as_micros() as u64;
        Duration::from_micros(self.sent_by_us.fetch_max(own_us, Relaxed).max(own_us) - now_us)
    }

    /// How long the reply to a batch of `len` bytes may take.
    pub(super) fn reply_limit(&self, len: usize) -> Duration {
        self.peers.wait_timeout() + ANSWER_MARGIN + self.extra_wait(len)
    }

    /// The leader of this term, if it is another node that may be sent a write. One that is out of reach would leave the
    /// outcome unknown, and one that has not revoked what this node has given up might run that later.
    pub(super) fn leader_for_writes(&self, term: u64) -> Option<NodeId> {
        let id = self.known.other_in(term)?;
        (!self.peers.is_out_of_reach(id) && !self.given_up.may_run_in(self.group, term))
            .then_some(id)
    }

    /// Tries to get what a sequence of batches of `len` bytes needs: a tenure of this node, or a link to the leader.
    pub(crate) async fn prepare(&self, len: usize) {
        if let Some(leader) = self.local_leader() {
            return leader.executor().prepare_tenure().await;
        }
        let Some(leader) = self.leader_for_writes(self.known.term()) else { return };
        tokio::select! {
            biased;
            _ = self.peers.link(Target::Replica(leader, self.group), len) => {}
            () = self.deposed(leader, IfLost::Retry) => {}
        }
    }

    /// Whether a write that this node has given up may still take effect.
    pub(crate) fn has_unrevoked(&self) -> bool {
        self.given_up.may_run_in(self.group, self.known.term())
    }

    /// Waits until no write that this node has given up can take effect any more.
    pub(crate) async fn wait_for_revocations(&self) -> Result<(), Refusal> {
        let since = Instant::now();
        while self.has_unrevoked() {
            if self.wait_left(since).is_zero() {
                return Err(self.no_leader());
            }
            sleep(RETRY).await;
        }
        Ok(())
    }

    /// Waits until a leader is known, for a command that has waited since `since`.
    pub(super) async fn find_leader(&self, since: Instant) -> Result<NodeId, Refusal> {
        if let Some(error) = self.replica().and_then(Replica::failure) {
            return Err(Refusal::stopped(error));
        }
        loop {
            match self.known.wait_for_leader(self.wait_left(since)).await.leader {
                Some((id, _)) => return Ok(id),
                None if self.wait_left(since).is_zero() => return Err(self.no_leader()),
                // The disks stall, and with them the election.
                None => sleep(RETRY).await,
            }
        }
    }

    /// A node that cannot write its log cannot follow a new leader either.
    pub(super) fn no_leader(&self) -> Refusal {
        self.replica().and_then(|replica| replica.disks().refusal()).unwrap_or(Refusal::NoQuorum)
    }

    /// Ends once `leader` is deposed. A request that cannot be repeated gets a moment longer for its reply.
    pub(super) async fn deposed(&self, leader: NodeId, if_lost: IfLost) {
        let _ = self.known.follow_leader().wait_for(|known| *known != Some(leader)).await;
        if if_lost == IfLost::GiveUp {
            sleep(OLD_LEADER_TIMEOUT).await;
        }
    }

    /// Ends once a leader of a later term is known.
    pub(super) async fn succeeded(&self, term: u64) {
        let mut leader = self.known.follow_leader();
        let _ = leader.wait_for(|leader| leader.is_some() && self.known.term() > term).await;
    }

    /// Counts the commands that `work` sends, unless this node leads.
    pub(super) async fn counting<T>(
        &self,
        commands: usize,
        work: Pin<&mut impl Future<Output = Result<T, Refusal>>>,
    ) -> Result<T, Refusal> {
        let began = self.local_leader().is_none().then(Instant::now);
        let result = work.await;
        if let Some(began) = began {
            self.peers.forwarded().note(commands, began.elapsed(), result.is_ok());
        }
        result
    }

    /// Asks the leader, across elections.
    ///
    /// # Errors
    /// [`Refusal::NotLeader`] if this node leads, so that the caller must do the work.
    pub(crate) async fn call<Q: Rpc>(
        &self,
        request: &Q,
        if_lost: IfLost,
    ) -> Result<Q::Reply, RpcError> {
        Q::Reply::from_response(self.exchange(request.to_request(), if_lost).boxed().await?)
    }

    /// Asks the known leader, once.
    pub(crate) async fn call_once<Q: Rpc>(
        &self,
        leader: NodeId,
        request: &Q,
    ) -> Result<Q::Reply, RpcError> {
        Q::Reply::from_response(
            self.exchange_with(leader, request.to_request(), IfLost::Retry).await?,
        )
    }

    async fn exchange(&self, request: Request, if_lost: IfLost) -> Result<Response, Refusal> {
        let (mut since, may_retry) = (Instant::now(), if_lost == IfLost::Retry);
        loop {
            let leader = self.find_leader(since).await?;
            if self.local_leader().is_some() {
                return Err(Refusal::NotLeader);
            }
            match self.exchange_with(leader, request.clone(), if_lost).await {
                Ok(Response::Refused(Refusal::Paused)) => {
                    since = Instant::now();
                    sleep(PAUSED_RETRY).await;
                    continue;
                }
                Ok(Response::Refused(Refusal::NotLeader)) | Err(RpcError::NotSent) => {}
                Ok(Response::Refused(Refusal::NoQuorum | Refusal::Unknown)) | Err(_)
                    if may_retry => {}
                response => return response.map_err(|_| Refusal::Unknown),
            }
            if self.wait_left(since).is_zero() {
                return Err(Refusal::NoQuorum);
            }
            sleep(RETRY).await;
        }
    }

    async fn exchange_with(
        &self,
        leader: NodeId,
        request: Request,
        if_lost: IfLost,
    ) -> Result<Response, RpcError> {
        let limit = match if_lost {
            IfLost::Retry => REPLY_TIMEOUT,
            IfLost::GiveUp => self.peers.wait_timeout() + ANSWER_MARGIN,
        };
        let (to, limit) =
            (Target::Replica(leader, self.group), limit + self.extra_wait(request.len_bytes()));
        tokio::select! {
            biased;
            response = self.peers.exchange(to, request, limit) => response,
            () = self.deposed(leader, if_lost) => Err(RpcError::NoReply),
        }
    }

    /// Has the leader run reads, if its group owns exactly `slots`. Returns one outcome per read.
    pub(crate) async fn read_at_leader(
        &self,
        slots: SlotRange,
        reads: &Items,
    ) -> Result<Vec<Outcome>, Refusal> {
        let (query, leader) = (
            Query { slots, items: Bytes::copy_from_slice(reads.bytes()) },
            self.known.follow_leader(),
        );
        let first = *leader.borrow();
        let aborted =
            self.peers.reach().aborts.next(|id| [first, *leader.borrow()].contains(&Some(id)));
        let read = async {
            tokio::select! {
                biased;
                () = aborted => Ok(vec![SUSPECTED.into(); reads.count()]),
                reply = self.call(&query, IfLost::Retry) => {
                    let outcomes = reply.map_err(|error| error.refusal_or(Refusal::NoQuorum))?.outcomes;
                    if outcomes.len() == reads.count() { Ok(outcomes) } else { Err(Refusal::NoQuorum) }
                }
            }
        };
        self.counting(reads.count(), pin!(read)).await
    }

    /// Runs a command of the server on the leader.
    ///
    /// # Errors
    /// When there is no leader, or what became of the command is unknown.
    pub fn run_at_leader(&self, args: Vec<Vec<u8>>) -> BoxFuture<'_, Result<Reply, Refusal>> {
        let run = async {
            self.call(&RunCommand(args), IfLost::GiveUp)
                .await
                .map_err(|error| error.refusal_or(Refusal::Unknown))
        };
        Box::pin(async { self.counting(1, pin!(run)).await })
    }

    /// How many followers have the log up to `index`; 0 means the last index that the leader has applied.
    ///
    /// # Errors
    /// When there is no leader.
    pub async fn replication(&self, index: u64) -> Result<Replication, Refusal> {
        match self.local_leader() {
            Some(leader) => leader.replica().replication(index),
            None => self
                .call(&GetReplication(index), IfLost::Retry)
                .await
                .map_err(|error| error.refusal_or(Refusal::NoQuorum)),
        }
    }
}
