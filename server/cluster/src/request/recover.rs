//! Finds out what became of commands whose reply is lost: a lone batch, a sequence, or a waiter.
//!
//! Invariant: a command counts as not run only if the log proves that it has not, and never will.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_blocking::BlockingCommand;
use holdfast_raft::runtime::tasks;
use holdfast_raft::transport::message as msg;
use holdfast_raft::types::NodeId;
use holdfast_raft::wire::Reader;
use tokio::time::timeout;

use super::client::{IfLost, LeaderClient};
use super::retry::{LeaderLoss, RETRY};
use crate::entry::batch::{DecodedBatch, Items};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::record::Answers;
use crate::entry::tickets::{Open, Ticket, WriteOutcome};
use crate::leader::mode::ExecutionMode;
use crate::leader::waiter::if_blocking;
use crate::protocol::requests::{Executed, GetReadIndex, GetWriteOutcome};
use crate::replica::{Replica, receipts};
use crate::state::given_up::GIVE_BACK_TIMEOUT;

/// Thousands of commands may wait for a leader, so each asks less and less often.
pub(super) const RETRY_MAX: Duration = Duration::from_millis(400);

/// A batch that was in flight when its sequence broke.
pub(super) struct SentBatch<'a> {
    pub(super) items: &'a Items,
    /// Whether an earlier leader was lost while it had this batch.
    pub(super) has_lost_leader: bool,
}

/// What recovery needs to know about the forwarded commands. The commands themselves stay with their pipeline.
pub(super) struct InDoubt {
    /// The commands that may have taken a job or a lock, each with its place among all.
    pub(super) blocking: Vec<(usize, BlockingCommand)>,
    /// The evidence against the commands, in case their leader turns out to be lost.
    pub(super) loss: LeaderLoss,
}

impl InDoubt {
    pub(super) fn of<'a>(batches: impl Iterator<Item = SentBatch<'a>>) -> Self {
        let mut loss =
            LeaderLoss { is_repeated: false, looks_like_crash: false, run_only_at_leader: false };
        let mut blocking = Vec::new();
        let mut first = 0;
        for SentBatch { items, has_lost_leader } in batches {
            loss.is_repeated |= has_lost_leader;
            let Ok(batch) = DecodedBatch::new(items.bytes(), None) else { continue };
            loss.run_only_at_leader |= ExecutionMode::of(&batch) == ExecutionMode::Shared;
            let placed = (first..).zip(&batch.items);
            blocking.extend(placed.filter_map(|(place, item)| Some((place, if_blocking(item)?))));
            first += batch.items.len();
        }
        Self { blocking, loss }
    }
}

/// The commands of a ticket that have no outcome.
#[derive(Debug, Clone, Copy)]
pub(super) struct Missing {
    /// The position of the first one, if they are part of a sequence.
    pub(super) first: Option<u32>,
    pub(super) count: usize,
}

impl Missing {
    /// Which of the missing commands has made the record with these answers. Of a lone batch that is known only if one
    /// record holds all its answers.
    fn place_of(self, answers: &Answers) -> Option<usize> {
        match self.first {
            Some(first) => Some(answers.total.checked_sub(first + 1)? as usize),
            None => (answers.count as usize == self.count).then(|| self.count - 1),
        }
    }
}

fn outcomes_of(answers: &Answers) -> Option<Vec<Outcome>> {
    let mut from = Reader::new(&answers.encoded);
    (0..answers.count).map(|_| Outcome::read(&mut from).ok()).collect()
}

/// A ticket of this node for the present term. While it exists, the state machine keeps its outcomes.
pub(super) struct IssuedTicket {
    client: Arc<LeaderClient>,
    open: Open,
    /// Kept here, because a replica that is removed from its group forgets who leads.
    leader: NodeId,
    term: u64,
    /// No entry below this index has the ticket.
    issued_after: u64,
}

impl IssuedTicket {
    pub(super) fn new(client: &Arc<LeaderClient>, leader: NodeId, term: u64) -> Self {
        let issued_after = client.known.answered();
        Self { client: Arc::clone(client), open: client.tickets.open(), leader, term, issued_after }
    }

    pub(super) fn ticket(&self) -> Ticket {
        Ticket { number: self.open.number, term: self.term }
    }

    /// Whether this node has applied a record with the ticket.
    pub(super) fn has_record(&self) -> bool {
        matches!(self.open.outcome(), WriteOutcome::Recorded(..))
    }

    /// Forgets the outcomes of a sequence below this position.
    pub(super) fn forget_below(&self, position: u32) {
        self.open.forget_below(position);
    }

    /// The outcomes of the first missing commands. The others have not run. Waits for a leader without a limit.
    ///
    /// # Errors
    /// [`Refusal::Unknown`] if the log cannot tell, as when a snapshot has replaced its entries.
    pub(super) async fn recover(&self, missing: Missing) -> Result<Executed, Refusal> {
        let logged = self.logged(missing)?;
        if logged.outcomes.len() == missing.count {
            return Ok(logged);
        }
        let next = self.revoke().await;
        if let Some(replica) = self.client.replica() {
            replica.applied().reaches(next).await;
        }
        self.logged(missing)
    }

    /// Revokes the ticket in the background, because its client is told that the outcome is unknown. What `blocking` commands,
    /// each with its place among the missing ones, have taken is given back.
    pub(super) fn give_up(self, missing: Missing, blocking: Vec<(usize, BlockingCommand)>) {
        let unrevoked = self.client.given_up.enter(self.client.group, self.ticket());
        let settle = async move {
            self.revoke().await;
            drop(unrevoked);
            if blocking.is_empty() {
                return;
            }
            let mut blocking = BTreeMap::from_iter(blocking);
            let mut give_back = |place: usize, outcome: &Outcome| {
                if let Some(command) = blocking.remove(&place) {
                    self.client.given_up.give_back(&command, outcome);
                }
            };
            if let Ok(Executed { outcomes, .. }) = self.recover(missing).await {
                outcomes.iter().enumerate().for_each(|(place, outcome)| give_back(place, outcome));
            } else if let Some(replica) = self.client.replica() {
                // A snapshot has replaced the records here, but other members keep their replies.
                for answers in receipts::of_ticket(replica, self.ticket()).await {
                    if let Some(place) = missing.place_of(&answers)
                        && let Some([.., outcome]) = outcomes_of(&answers).as_deref()
                    {
                        give_back(place, outcome);
                    }
                }
            }
        };
        tasks::spawn(async { _ = timeout(GIVE_BACK_TIMEOUT, settle).await });
    }

    /// The outcomes that this node has from the log so far.
    pub(super) fn logged(&self, Missing { first, count }: Missing) -> Result<Executed, Refusal> {
        let (next, parts) = match self.open.outcome() {
            WriteOutcome::Open => (0, Vec::new()),
            WriteOutcome::Recorded(next, parts) => (next, parts),
            WriteOutcome::Ran(next, outcomes) if outcomes.len() == count => {
                return Ok(Executed { next, outcomes });
            }
            WriteOutcome::Ran(..) | WriteOutcome::Lost => return Err(Refusal::Unknown),
        };
        let mut outcomes = Vec::new();
        for part in &parts {
            outcomes.extend(outcomes_of(part).ok_or(Refusal::Unknown)?);
        }
        match (parts.last(), first) {
            (Some(last), Some(first)) => {
                let wanted = last.total.saturating_sub(first) as usize;
                outcomes.drain(..outcomes.len().checked_sub(wanted).ok_or(Refusal::Unknown)?);
            }
            // Without positions, only the full count of answers shows which command has which.
            (Some(last), None) if last.total as usize != count => return Err(Refusal::Unknown),
            _ => {}
        }
        Ok(Executed { next, outcomes })
    }

    /// Makes sure that nothing runs with the ticket any more. Returns an index above all its entries.
    async fn revoke(&self) -> u64 {
        let mut delay = RETRY;
        loop {
            let mut changes = self.client.known.follow_leader();
            let next = match self.client.replica() {
                Some(replica) => self.try_revoke(replica).await,
                None => self.fetch_answers().await,
            };
            if let Some(next) = next {
                return next;
            }
            let _ = timeout(delay, changes.changed()).await;
            delay = RETRY_MAX.min(delay * 2);
        }
    }

    /// Has the leader revoke the ticket and search its own log, because this node has no replica to look in.
    async fn fetch_answers(&self) -> Option<u64> {
        let Ticket { number, term } = self.ticket();
        let request = GetWriteOutcome { number, term, from: self.issued_after };
        let found = self.client.call(&request, IfLost::Retry).await.ok()?;
        let next = found.as_ref().map_or(0, |(next, _)| *next);
        self.open.set(
            found.map_or(WriteOutcome::Lost, |(_, parts)| WriteOutcome::Recorded(next, parts)),
        );
        Some(next)
    }

    async fn try_revoke(&self, replica: &Replica) -> Option<u64> {
        let client = &self.client;
        let known = client.known.leadership();
        // A ticket expires with its term, so a later leader need only tell where its log ends.
        if known.leader.is_some() && known.term > self.term {
            if known.here {
                return replica.read_barrier().await.ok().map(|_| replica.applied().next_index());
            }
            return Some(client.call(&GetReadIndex(), IfLost::Retry).await.ok()?.next);
        }
        if client.peers.is_out_of_reach(self.leader) {
            return None;
        }
        let mut peer = replica.running()?.network.peer(self.leader, None);
        let put = |out: &mut Vec<u8>| self.ticket().put(out);
        let limit = client.peers.wait_timeout();
        tokio::select! {
            biased;
            next = peer.ask(msg::REVOKE, msg::REVOKED, limit, put, u64::decoded) => next.ok(),
            () = client.succeeded(self.term) => None,
        }
    }
}
