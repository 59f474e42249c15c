//! Batches of one connection that are on their way to the leader together. `leader::sequence` runs them in order.
//!
//! Invariant: a command is reported as bounced, and so is sent again, only if no command after it has had an effect.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use holdfast_raft::types::NodeId;
use tokio::time::{Instant, sleep, timeout_at};

use crate::REQUEST_TARGET;
use crate::client::writes::{LostWrite, outcomes_in};
use crate::client::{IfLost, LeaderClient, RETRY};
use crate::entry::outcome::{Bounce, End, Outcome, Refusal};
use crate::entry::tickets::{Open, Ticket, WriteOutcome};
use crate::leader::Leader;
use crate::leader::sequence::Sequence;
use crate::peers::link::Link;
use crate::peers::links::{LARGE_LEN, Target};
use crate::protocol::message::{Request, SequencedBatch};
use crate::protocol::requests::{Executed, Origin};
use crate::protocol::rpc::{RpcError, RpcReply};

/// A sequence takes no more batches after this many commands, so that its positions fit into 32 bits.
const POSITION_MAX: u32 = 1 << 31;
const NOT_RUN: End = Ok(Outcome::Bounced(Bounce::Moved));

/// Where a sequence runs.
enum Destination<'a> {
    Here(&'a Leader, Sequence),
    Elsewhere { leader: NodeId, link: Arc<Link>, open: Open, takes_large: bool },
}

/// A batch without a reply.
struct Sent {
    count: usize,
    len: usize,
    at: Instant,
}

/// What has become of the commands that were in flight when a sequence broke.
pub(crate) struct Remains {
    /// One for each. Those that are bounced have not run.
    pub(crate) ends: Vec<End>,
    /// Their changes are in the entries below this index.
    pub(crate) next: u64,
    /// Whether the leader was lost with them.
    pub(crate) has_lost_leader: bool,
    /// Whether one of them may have crashed it.
    pub(crate) is_suspected: bool,
}

impl Remains {
    /// The error of commands that may have crashed a leader.
    pub(crate) const SUSPECTED: holdfast_engine::CommandError = crate::client::SUSPECTED;
}

/// One sequence, at the node of its client. It is for one leader in one term.
pub(crate) struct SequenceSender<'a> {
    client: &'a LeaderClient,
    destination: Destination<'a>,
    connection: u64,
    term: u64,
    /// The position of the next command, and of the first one without an outcome.
    position: u32,
    answered: u32,
    /// When the last batch was answered.
    answered_at: Instant,
    sent: VecDeque<Sent>,
    replies: FuturesOrdered<BoxFuture<'a, Result<Executed, Refusal>>>,
    /// Ends if the reply to the oldest batch is not to be expected any more.
    watchdog: Option<BoxFuture<'a, ()>>,
    /// Whether the leader has said that a batch was still running.
    runs_long: Arc<AtomicBool>,
}

impl<'a> SequenceSender<'a> {
    /// Begins a sequence whose first batch is `first`. `None` if no leader can be reached at once.
    pub(crate) async fn open(
        client: &'a LeaderClient,
        connection: u64,
        first: &Bytes,
    ) -> Option<Self> {
        let term = client.known.term();
        let destination = match client.local_leader() {
            Some(leader) => Destination::Here(leader, Sequence::new(term)),
            None => {
                let (leader, ticket) = (client.reachable_leader(term)?, Ticket { number: 0, term });
                let like = Request::Submit(ticket, first.clone());
                let link = tokio::select! {
                    biased;
                    link = client.peers.link(Target::Replica(leader, client.group), &like) => link.ok()?,
                    () = client.deposed(leader, IfLost::Retry) => return None,
                };
                let (open, takes_large) = (client.tickets.open(), first.len() > LARGE_LEN);
                Destination::Elsewhere { leader, link, open, takes_large }
            }
        };
        let (position, answered, sent, replies, watchdog, runs_long) = Default::default();
        Some(Self {
            client,
            destination,
            connection,
            term,
            position,
            answered,
            answered_at: Instant::now(),
            sent,
            replies,
            watchdog,
            runs_long,
        })
    }

    /// Whether a batch of `len` bytes may follow. A large one would hold up the other clients of a link for small ones.
    pub(crate) fn takes(&self, len: usize) -> bool {
        let is_small_link =
            matches!(self.destination, Destination::Elsewhere { takes_large: false, .. });
        self.position < POSITION_MAX && !(is_small_link && len > LARGE_LEN)
    }

    /// Sends a batch of `count` commands, when the replies are polled next.
    pub(crate) fn send(&mut self, items: Bytes, count: usize) {
        let (first, answered) = (self.position, self.answered);
        self.position += count as u32;
        self.sent.push_back(Sent { count, len: items.len(), at: Instant::now() });
        self.replies.push_back(match &mut self.destination {
            Destination::Here(leader, sequence) => {
                let (leader, place) = (*leader, sequence.push(first, answered));
                Box::pin(
                    async move { leader.execute(&items, None, Origin::Client, Some(place)).await },
                )
            }
            Destination::Elsewhere { leader, link, open, .. } => {
                let (ticket, connection) =
                    (Ticket { number: open.number, term: self.term }, self.connection);
                let batch = SequencedBatch { ticket, connection, first, answered, items };
                Box::pin(submit(Arc::clone(link), *leader, batch))
            }
        });
    }

    /// The reply to the oldest batch; `None` if none is in flight. [`Self::confirm`] or [`Self::break_off`] must follow.
    pub(crate) fn poll_reply(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Executed, Refusal>>> {
        if let Poll::Ready(reply) = self.replies.poll_next_unpin(context) {
            self.watchdog = None;
            return Poll::Ready(reply);
        }
        let Destination::Elsewhere { leader, link, open, .. } = &self.destination else {
            return Poll::Pending;
        };
        let watchdog = self.watchdog.get_or_insert_with(|| {
            let (client, leader, link, ticket) = (self.client, *leader, Arc::clone(link), open.number);
            let len = self.sent.iter().map(|sent| sent.len).sum();
            let runs_long = Arc::clone(&self.runs_long);
            Box::pin(async move {
                tokio::select! {
                    biased;
                    () = client.reply_overdue((leader, &link), (ticket, Origin::Client), len, &runs_long) => {}
                    () = client.deposed(leader, IfLost::Retry) => {}
                }
            })
        });
        ready!(watchdog.poll_unpin(context));
        self.watchdog = None;
        Poll::Ready(Some(Err(Refusal::Unknown)))
    }

    /// Notes that all commands of the oldest batch are over.
    pub(crate) fn confirm(&mut self) {
        let sent = self.sent.pop_front().expect("Invariant: a reply is for a batch");
        self.answered += sent.count as u32;
        self.answered_at = Instant::now();
        self.runs_long.store(false, Relaxed);
        if let Destination::Elsewhere { open, .. } = &self.destination {
            open.forget_below(self.answered);
            self.client.peers.forwarded().note(sent.count, sent.at.elapsed(), true);
        }
    }

    /// Ends the sequence, because `reply` leaves a command of the oldest batch open.
    pub(crate) async fn break_off(mut self, reply: Result<Executed, Refusal>) -> Remains {
        let (counts, arrived): (Vec<_>, _) = (
            self.sent.iter().map(|sent| sent.count).collect(),
            self.sent[0].at.max(self.answered_at),
        );
        let is_remote = matches!(self.destination, Destination::Elsewhere { .. });
        let mut remains =
            Remains { ends: Vec::new(), next: 0, has_lost_leader: false, is_suspected: false };
        let mut reply = Some(reply);
        for &count in &counts {
            let reply = match reply.take() {
                Some(reply) => Some(reply),
                None => std::future::poll_fn(|context| self.poll_reply(context)).await,
            };
            match reply.expect("Invariant: a batch has a reply") {
                Ok(Executed { next, outcomes }) if outcomes.len() == count => {
                    remains.next = remains.next.max(next);
                    remains.ends.extend(outcomes.into_iter().map(Ok));
                }
                Err(Refusal::NotLeader | Refusal::NoQuorum | Refusal::Paused) => {
                    remains.ends.extend(std::iter::repeat_n(NOT_RUN, count));
                }
                Ok(_) | Err(Refusal::Unknown) if is_remote => break,
                reply => remains.ends.extend(std::iter::repeat_n(
                    Err(reply.err().unwrap_or(Refusal::Unknown)),
                    count,
                )),
            }
        }
        let count = counts.iter().sum();
        if remains.ends.len() < count {
            self.recover(&mut remains, count, arrived).await;
        }
        let is_bounced = |end: &End| matches!(end, Ok(Outcome::Bounced(_)));
        let overtaken = remains.ends.iter().rposition(|end| !is_bounced(end)).unwrap_or(0);
        for end in remains.ends[..overtaken].iter_mut().filter(|end| is_bounced(end)) {
            *end = Err(Refusal::NoQuorum);
        }
        if is_remote {
            let ended = remains.ends.iter().filter(|end| !is_bounced(end)).count();
            self.client.peers.forwarded().note(
                ended,
                arrived.elapsed(),
                remains.ends.iter().all(Result::is_ok),
            );
        }
        remains
    }

    /// Completes `remains` to `count` commands from the log. What it has no record of has had no effect.
    async fn recover(&mut self, remains: &mut Remains, count: usize, arrived: Instant) {
        let Destination::Elsewhere { open, .. } = &self.destination else {
            unreachable!("Invariant: a leader loses none of its own replies")
        };
        let ticket = Ticket { number: open.number, term: self.term };
        let lost = LostWrite { open, ticket, sent_after: 0, arrived };
        let deadline =
            arrived + self.client.reply_limit(self.sent.iter().map(|sent| sent.len).sum());
        let Some((next, logged)) =
            logged_outcomes(self.client, &lost, self.answered, deadline).await
        else {
            return remains.ends.resize(count, Err(Refusal::Unknown));
        };
        remains.ends.resize(count, NOT_RUN);
        for (end, outcome) in
            remains.ends.iter_mut().zip(logged).filter(|(end, _)| **end == NOT_RUN)
        {
            *end = Ok(outcome);
        }
        remains.next = remains.next.max(next);
        remains.has_lost_leader = self.client.known.term() > self.term;
        let has_run_long = self.runs_long.load(Relaxed);
        let has_died =
            matches!(&self.destination, Destination::Elsewhere { link, .. } if !link.is_alive());
        remains.is_suspected = self.client.is_suspected(&lost) || has_run_long && has_died;
    }
}

/// The outcomes that the log will ever have from the position `answered` on, and the index after them. `None` if that
/// cannot be told before the deadline.
async fn logged_outcomes(
    client: &LeaderClient,
    lost: &LostWrite<'_>,
    answered: u32,
    deadline: Instant,
) -> Option<(u64, Vec<Outcome>)> {
    while !timeout_at(deadline, client.search_log(lost)).await.ok()?.ok()? {
        if Instant::now() >= deadline {
            return None;
        }
        sleep(RETRY).await;
    }
    match lost.open.outcome() {
        WriteOutcome::Open => Some((0, Vec::new())),
        WriteOutcome::Recorded(next, parts) => {
            let (mut outcomes, end) =
                (outcomes_in(&parts)?, parts.last().map_or(0, |part| part.total));
            let known = outcomes.len().checked_sub(end.saturating_sub(answered) as usize)?;
            Some((next, outcomes.split_off(known)))
        }
        WriteOutcome::Ran(..) | WriteOutcome::Lost => None,
    }
}

#[tracing::instrument(target = REQUEST_TARGET, level = "debug", skip_all, fields(group = 0, ticket = batch.ticket.number))]
async fn submit(
    link: Arc<Link>,
    leader: NodeId,
    batch: SequencedBatch,
) -> Result<Executed, Refusal> {
    tracing::debug!(target: REQUEST_TARGET, leader, term = batch.ticket.term, "forwarded");
    let reply = link.ask(Request::SubmitNext(batch)).await.and_then(Executed::from_response);
    tracing::debug!(target: REQUEST_TARGET, error = reply.as_ref().err().map(tracing::field::debug), "returned");
    reply.map_err(RpcError::refusal_of_write)
}
