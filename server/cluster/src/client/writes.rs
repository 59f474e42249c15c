//! Sends batches that may write to the leader, and finds out what became of those whose reply is lost.
//!
//! Invariant: a batch runs at most once. It has a ticket for one term, and gets another only when the log proves that the
//! first has not run and never will.

use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_raft::peers::versions::PROBES_SINCE;
use holdfast_raft::runtime::threads::run_copy;
use holdfast_raft::transport::message as msg;
use holdfast_raft::types::NodeId;
use holdfast_raft::wire::Reader;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::session::Attempts;
use super::{ANSWER_MARGIN, IfLost, LeaderClient, PAUSED_RETRY, RETRY, SUSPECTED};
use crate::REQUEST_TARGET;
use crate::entry::batch::{DecodedBatch, Items};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Bounce, Outcome, Refusal};
use crate::entry::record::Answers;
use crate::entry::tickets::{Open, Ticket, WriteOutcome};
use crate::leader::executor::ExecutionMode;
use crate::peers::REPLY_TIMEOUT;
use crate::peers::link::Link;
use crate::peers::links::Target;
use crate::protocol::message;
use crate::protocol::requests::{
    BatchState, Executed, GetBatchState, GetReadIndex, GetWriteOutcome, Origin, Submit,
};
use crate::protocol::rpc::{Rpc, RpcError, RpcReply};
use crate::replica::Replica;

/// Limit on the delay before a batch is tried again.
const RETRY_MAX: Duration = Duration::from_millis(100);
/// After this time a follower asks whether its proposals are still running.
const LONG_RUN: Duration = Duration::from_millis(500);

/// The outcomes in the records of a ticket.
pub(super) fn outcomes_in(parts: &[Answers]) -> Option<Vec<Outcome>> {
    let mut outcomes = Vec::new();
    for part in parts {
        let mut from = Reader::new(&part.encoded);
        for _ in 0..part.count {
            outcomes.push(message::outcome(&mut from).ok()?);
        }
    }
    Some(outcomes)
}

/// A batch that was sent, and whose reply is lost.
pub(super) struct LostWrite<'a> {
    pub(super) open: &'a Open,
    pub(super) ticket: Ticket,
    /// It was sent after all entries below this index.
    pub(super) sent_after: u64,
    pub(super) arrived: Instant,
}

impl LeaderClient {
    /// Runs a batch at the leader, whichever node that is.
    ///
    /// # Errors
    /// [`Refusal::Unknown`] if there was no leader in time that could tell whether it has run. After any other error
    /// nothing was done, unless its text says otherwise.
    pub fn write<'a>(&'a self, items: &'a Items) -> BoxFuture<'a, Result<Executed, Refusal>> {
        self.write_as(items, Origin::Client)
    }

    pub(crate) fn write_as<'a>(
        &'a self,
        items: &'a Items,
        origin: Origin,
    ) -> BoxFuture<'a, Result<Executed, Refusal>> {
        Box::pin(async move {
            self.counting(items.count(), pin!(self.forward(items, origin, &Attempts::default())))
                .await
        })
    }

    /// As [`Self::write`], for a client's batch that may have been tried before.
    pub(crate) async fn write_after(
        &self,
        items: &Items,
        attempts: &Attempts,
    ) -> Result<Executed, Refusal> {
        let executed =
            self.counting(items.count(), pin!(self.forward(items, Origin::Client, attempts))).await;
        executed.inspect(|executed| self.known.note_answered(executed.next))
    }

    /// The life of a write that is alone, at the node of its client.
    async fn forward(
        &self,
        items: &Items,
        origin: Origin,
        attempts: &Attempts,
    ) -> Result<Executed, Refusal> {
        if let Some(refusal) = self.replica().and_then(Replica::held) {
            return Err(refusal);
        }
        let mut arrived = attempts.since.unwrap_or_else(Instant::now);

        // The leader of the only group needs neither a copy nor a ticket.
        if let Some(leader) = self.local_leader().filter(|leader| !leader.replica().is_partial()) {
            match leader.execute(items.bytes(), None, origin, None).await {
                Err(Refusal::NotLeader | Refusal::NoQuorum)
                    if self.wait_left(arrived).is_zero() =>
                {
                    return Err(Refusal::NoQuorum);
                }
                Err(Refusal::NotLeader | Refusal::NoQuorum | Refusal::Paused) => {}
                result => return result,
            }
        }

        let (count, bytes) =
            (items.count(), run_copy(items.len_bytes(), || Bytes::copy_from_slice(items.bytes())));
        let limit = self.reply_limit(bytes.len());
        let (mut open, mut has_lost_leader) = (self.tickets.open(), attempts.has_lost_leader);
        loop {
            let (ticket, sent_after) =
                (Ticket { number: open.number, term: self.known.term() }, self.known.answered());
            // Boxed, as all that a leader's own writes do not need: each of them would move its bytes.
            match Box::pin(self.submit(Submit { ticket, origin, items: bytes.clone() })).await {
                Ok(executed) if executed.outcomes.len() == count => return Ok(executed),
                Err(Refusal::NotLeader | Refusal::NoQuorum) => {}
                Err(Refusal::Paused) => {
                    arrived = Instant::now();
                    sleep(PAUSED_RETRY).await;
                }
                Ok(_) | Err(Refusal::Unknown) => {
                    let lost = LostWrite { open: &open, ticket, sent_after, arrived };
                    match Box::pin(self.recover_outcome(&lost, arrived + limit)).await? {
                        Some(executed) if executed.outcomes.len() == count => return Ok(executed),
                        // The leader had rejected some commands, and only its reply said which.
                        Some(_) => return Err(Refusal::Unknown),
                        None if self.known.term() > ticket.term
                            && self.runs_only_at_leader(&bytes)
                            && (std::mem::replace(&mut has_lost_leader, true)
                                || self.is_suspected(&lost)) =>
                        {
                            let next =
                                self.replica().map_or(0, |replica| replica.applied().next_index());
                            return Ok(Executed { next, outcomes: vec![SUSPECTED.into(); count] });
                        }
                        // The ticket may have been revoked.
                        None => open = self.tickets.open(),
                    }
                }
                Err(refusal) => return Err(refusal),
            }
            Box::pin(self.find_leader(arrived)).await?;
            if self.wait_left(arrived).is_zero() {
                return Err(self.no_leader());
            }
            sleep(self.retry_delay()).await;
            if attempts.is_withdrawn() {
                return Err(Refusal::NoQuorum);
            }
        }
    }

    /// Grows with an outage, in which thousands of clients may wait. An election leaves it at its least.
    fn retry_delay(&self) -> Duration {
        let reached = self.replica().and_then(Replica::majority_reached);
        reached.map_or(RETRY, |at| (at.elapsed() / 16).clamp(RETRY, RETRY_MAX))
    }

    /// How long the reply to a batch of `len` bytes may take.
    pub(super) fn reply_limit(&self, len: usize) -> Duration {
        self.peers.wait_timeout() + ANSWER_MARGIN + self.extra_wait(len)
    }

    /// The leader of this term. Sent to one that is out of reach, a batch would have an unknown outcome unless that
    /// comes back.
    pub(super) fn reachable_leader(&self, term: u64) -> Option<NodeId> {
        let known = self.known.leadership();
        let leader = known.leader.map(|(id, _)| id);
        leader.filter(|id| known.term == term && !self.peers.is_out_of_reach(*id))
    }

    /// Sends a batch once, to the leader of its ticket's term.
    #[tracing::instrument(target = REQUEST_TARGET, level = "debug", skip_all, fields(group = self.group, ticket = submit.ticket.number))]
    async fn submit(&self, submit: Submit) -> Result<Executed, Refusal> {
        if let Some(leader) = self.local_leader() {
            return Box::pin(leader.execute(
                &submit.items,
                Some(submit.ticket),
                submit.origin,
                None,
            ))
            .await;
        }
        let leader = self.reachable_leader(submit.ticket.term).ok_or(Refusal::NotLeader)?;
        tracing::debug!(target: REQUEST_TARGET, leader, term = submit.ticket.term, "forwarded");
        let if_lost = if self.can_recover_outcomes() { IfLost::Retry } else { IfLost::GiveUp };
        let reply = tokio::select! {
            biased;
            reply = self.await_reply(leader, &submit) => reply,
            () = self.deposed(leader, if_lost) => Err(RpcError::NoReply),
        };
        tracing::debug!(target: REQUEST_TARGET, error = reply.as_ref().err().map(tracing::field::debug), "returned");
        reply.map_err(RpcError::refusal_of_write)
    }

    async fn await_reply(&self, leader: NodeId, submit: &Submit) -> Result<Executed, RpcError> {
        let (request, runs_long) = (submit.to_request(), AtomicBool::new(false));
        let link = self.peers.link(Target::Replica(leader, self.group), &request).await?;
        let (ticket, len) = (submit.ticket.number, submit.items.len());
        let response = tokio::select! {
            biased;
            response = link.ask(request) => response,
            () = self.reply_overdue((leader, &link), (ticket, submit.origin), len, &runs_long) => {
                return Err(RpcError::NoReply);
            }
        };
        if response.is_err() && runs_long.load(Relaxed) {
            self.tickets.suspect(ticket);
        }
        Executed::from_response(response?)
    }

    /// Ends when the reply to a batch of `len` bytes is not to be expected any more. Meanwhile `runs_long` says whether
    /// the leader is still at work on it.
    pub(super) async fn reply_overdue(
        &self,
        (leader, link): (NodeId, &Link),
        (ticket, origin): (u64, Origin),
        len: usize,
        runs_long: &AtomicBool,
    ) {
        let (limit, heard) = (self.reply_limit(len), link.heard());
        let mut deadline = Instant::now() + limit;
        // A script may run for longer than anybody waits for a commit. The questions also show whether
        // the connection still carries anything.
        sleep(LONG_RUN).await;
        while Instant::now() < deadline && self.peers.all_read_records() && origin == Origin::Client
        {
            let next = deadline.min(Instant::now() + self.peers.answer_timeout());
            let response = timeout_at(next, link.ask(GetBatchState(ticket).to_request())).await;
            if let Ok(Ok(state)) = response.map(|response| BatchState::from_response(response?)) {
                runs_long.store(state.is_running, Relaxed);
                if state.is_running {
                    deadline = Instant::now() + limit;
                }
            }
            sleep_until(next).await;
        }
        sleep_until(deadline).await;
        if limit >= REPLY_TIMEOUT {
            self.peers.close_if_broken(leader, link, heard);
        }
    }

    fn runs_only_at_leader(&self, items: &[u8]) -> bool {
        self.peers.all_read_records()
            && DecodedBatch::new(items, None)
                .is_ok_and(|batch| ExecutionMode::of(&batch) == ExecutionMode::Shared)
    }

    /// Whether a batch may have crashed the leader that was lost with it.
    pub(super) fn is_suspected(&self, lost: &LostWrite<'_>) -> bool {
        lost.open.is_suspected() || self.peers.reach().aborts.any_since(lost.arrived)
    }

    /// With members of protocol 1, only a replica can find out what became of a batch.
    fn can_recover_outcomes(&self) -> bool {
        self.local.is_some() || self.peers.all_read_records()
    }

    /// Finds a batch in the log. `None` if it has not run and never will.
    ///
    /// # Errors
    /// [`Refusal::Unknown`] if that cannot be told before the deadline.
    async fn recover_outcome(
        &self,
        lost: &LostWrite<'_>,
        deadline: Instant,
    ) -> Result<Option<Executed>, Refusal> {
        // Whether every entry that may hold it has been looked at.
        let mut is_final = false;
        while self.can_recover_outcomes() {
            match lost.open.outcome() {
                WriteOutcome::Ran(next, outcomes) => return Ok(Some(Executed { next, outcomes })),
                WriteOutcome::Lost => break,
                WriteOutcome::Open if is_final => return Ok(None),
                WriteOutcome::Open => {}
                WriteOutcome::Recorded(next, parts) => {
                    let mut outcomes = outcomes_in(&parts).ok_or(Refusal::Unknown)?;
                    let total = parts.first().ok_or(Refusal::Unknown)?.total as usize;
                    if is_final || outcomes.len() == total {
                        outcomes.resize(
                            total,
                            if self.is_suspected(lost) {
                                SUSPECTED.into()
                            } else {
                                Outcome::Bounced(Bounce::Moved)
                            },
                        );
                        return Ok(Some(Executed { next, outcomes }));
                    }
                }
            }
            is_final = timeout_at(deadline, self.search_log(lost))
                .await
                .map_err(|_| Refusal::Unknown)??;
            if !is_final {
                if Instant::now() >= deadline {
                    break;
                }
                sleep(RETRY).await;
            }
        }
        Err(Refusal::Unknown)
    }

    /// Gives a ticket all that any entry will ever have for it. Returns `false` if no leader has answered.
    pub(super) async fn search_log(&self, lost: &LostWrite<'_>) -> Result<bool, Refusal> {
        if let Some(replica) = self.replica() {
            let Some(next) = self.end_of(replica, lost.ticket).await else { return Ok(false) };
            replica.applied().reaches(next).await;
            return Ok(true);
        }
        let request = GetWriteOutcome {
            number: lost.ticket.number,
            term: lost.ticket.term,
            from: lost.sent_after,
        };
        let Ok(found) = self.call(&request, IfLost::Retry).await else { return Ok(false) };
        let (next, parts) = found.ok_or(Refusal::Unknown)?;
        parts.iter().for_each(|answers| self.tickets.add(answers, next));
        Ok(true)
    }

    /// Asks the leader for an index from which on no entry runs proposals with this ticket.
    async fn end_of(&self, replica: &Replica, ticket: Ticket) -> Option<u64> {
        let (known, running) = (self.known.leadership(), replica.running()?);
        let (id, member) = known.leader?;
        if known.term > ticket.term {
            if known.here {
                return replica.read_barrier().await.ok().map(|_| replica.applied().next_index());
            }
            return Some(self.call(&GetReadIndex(), IfLost::Retry).await.ok()?.next);
        }
        if known.here || self.peers.spoken().with(id) < Some(PROBES_SINCE) {
            return None;
        }
        let (mut peer, mut leader) =
            (running.network.peer(id, Some(&member)), self.known.follow_leader());
        let put = |out: &mut Vec<u8>| (ticket.number, ticket.term).put(out);
        tokio::select! {
            biased;
            next = peer.ask(msg::REVOKE, msg::REVOKED, self.peers.wait_timeout(), put, u64::decoded) => {
                next.ok()
            }
            _ = leader.wait_for(|known| *known != Some(id)) => None,
        }
    }
}
