//! Sends batches that may write to the leader, which may be this node. A lone batch is a sequence of one.
//!
//! Invariant: a command is reported as bounced, and so may be sent again, only if it has not run and never will.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use holdfast_blocking::{BlockingCommand, may_block};
use holdfast_raft::types::NodeId;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::lost::{IssuedTicket, Missing};
use super::{IfLost, LeaderClient, SUSPECTED};
use crate::REQUEST_TARGET;
use crate::entry::batch::{DecodedBatch, Proposal};
use crate::entry::outcome::{End, NOT_RUN, Refusal, is_bounced};
use crate::entry::tickets::Ticket;
use crate::leader::Leader;
use crate::leader::sequence::Sequence;
use crate::peers::REPLY_TIMEOUT;
use crate::peers::link::Link;
use crate::peers::links::{LARGE_LEN, Target};
use crate::protocol::message::{Request, SequencedBatch};
use crate::protocol::requests::{BatchState, Executed, GetBatchState, Origin};
use crate::protocol::rpc::{Rpc, RpcError, RpcReply};

/// A sequence takes no more batches after this many commands, so that its positions fit into 32 bits.
const POSITION_MAX: u32 = 1 << 31;
/// After this time a follower asks whether its proposals are still running.
const LONG_RUN: Duration = Duration::from_millis(500);

/// What a sender carries.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Batches {
    /// Those of the connection with this id, in order. They have only commands on keys.
    OfConnection(u64),
    /// One of any kind.
    Lone(Origin),
}

/// Where the batches run.
enum Destination<'a> {
    Here(&'a Leader, Sequence),
    Elsewhere { leader: NodeId, link: Arc<Link>, takes_large: bool },
}

/// A batch without a reply.
struct Sent {
    items: Bytes,
    count: usize,
    at: Instant,
}

/// What has become of the commands that were in flight when a sequence broke.
#[derive(Default)]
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
    /// Ends the commands that have not run, because they may crash the next leader too.
    pub(crate) fn refuse_rest(&mut self) {
        let rest = self.ends.iter_mut().filter(|end| is_bounced(end));
        rest.for_each(|end| *end = Ok(SUSPECTED.into()));
    }
}

/// One sequence, at the node of its client. It is for one leader in one term.
pub(crate) struct Sender<'a> {
    client: &'a Arc<LeaderClient>,
    destination: Destination<'a>,
    batches: Batches,
    /// `None` for a connection of the leader itself, which loses no reply.
    issued: Option<IssuedTicket>,
    /// The position of the next command, and of the first one without an outcome.
    position: u32,
    answered: u32,
    /// When the last batch was answered.
    answered_at: Option<Instant>,
    sent: VecDeque<Sent>,
    replies: FuturesOrdered<BoxFuture<'a, Result<Executed, Refusal>>>,
    /// Ends if the reply to the oldest batch is not to be expected any more.
    watchdog: Option<BoxFuture<'a, ()>>,
    /// Whether the leader has said that a batch was still running.
    runs_long: Arc<AtomicBool>,
}

impl<'a> Sender<'a> {
    /// Begins a sequence whose first batch has `len` bytes. `None` if no leader can be reached at once.
    pub(crate) async fn open(
        client: &'a Arc<LeaderClient>,
        batches: Batches,
        len: usize,
    ) -> Option<Self> {
        let term = client.known.term();
        let destination = match client.local_leader() {
            Some(leader) => Destination::Here(leader, Sequence::new(term)),
            None => {
                let leader = client.leader_for_writes(term)?;
                let link = tokio::select! {
                    biased;
                    link = client.peers.link(Target::Replica(leader, client.group), len) => link.ok()?,
                    () = client.deposed(leader, IfLost::Retry) => return None,
                };
                Destination::Elsewhere { leader, link, takes_large: len > LARGE_LEN }
            }
        };
        let issued_to = match (&destination, batches) {
            (Destination::Here(..), Batches::OfConnection(_)) => None,
            (Destination::Here(..), Batches::Lone(_)) => Some(client.peers.id()),
            (Destination::Elsewhere { leader, .. }, _) => Some(*leader),
        };
        Some(Self {
            client,
            destination,
            batches,
            issued: issued_to.map(|leader| IssuedTicket::new(client, leader, term)),
            position: 0,
            answered: 0,
            answered_at: None,
            sent: VecDeque::new(),
            replies: FuturesOrdered::new(),
            watchdog: None,
            runs_long: Arc::default(),
        })
    }

    /// Whether a batch of `len` bytes may follow. A large one would hold up the other clients of a link for small ones.
    pub(crate) fn takes(&self, len: usize) -> bool {
        let is_small_link =
            matches!(self.destination, Destination::Elsewhere { takes_large: false, .. });
        self.position < POSITION_MAX && !(is_small_link && len > LARGE_LEN)
    }

    /// Sends a batch of `count` commands that has waited since `at`, when the replies are polled next.
    pub(crate) fn send(&mut self, items: Bytes, count: usize, at: Instant) {
        let Self { position: first, answered, .. } = *self;
        let ticket = self.issued.as_ref().map(IssuedTicket::ticket);
        self.position += count as u32;
        self.sent.push_back(Sent { items: items.clone(), count, at });
        self.replies.push_back(match &mut self.destination {
            &mut Destination::Here(leader, ref mut sequence) => {
                let (origin, place) = match self.batches {
                    Batches::OfConnection(_) => {
                        (Origin::Client, Some(sequence.push(first, answered)))
                    }
                    Batches::Lone(origin) => (origin, None),
                };
                Box::pin(async move { leader.execute(&items, ticket, origin, place).await })
            }
            Destination::Elsewhere { leader, link, .. } => {
                let ticket = ticket.expect("Invariant: what is forwarded has a ticket");
                let request = match self.batches {
                    Batches::OfConnection(connection) => Request::SubmitNext(
                        SequencedBatch { ticket, connection, first, answered },
                        items,
                    ),
                    Batches::Lone(Origin::Turn) => Request::SubmitTurn(ticket, items),
                    Batches::Lone(_) => Request::Submit(ticket, items),
                };
                Box::pin(submit(self.client, Arc::clone(link), *leader, ticket, request))
            }
        });
    }

    fn sent_len(&self) -> usize {
        self.sent.iter().map(|sent| sent.items.len()).sum()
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
        if self.watchdog.is_none() {
            self.watchdog = self.watch();
        }
        let Some(watchdog) = &mut self.watchdog else { return Poll::Pending };
        ready!(watchdog.poll_unpin(context));
        self.watchdog = None;
        Poll::Ready(Some(Err(Refusal::Unknown)))
    }

    /// As [`Self::poll_reply`], while a batch is in flight.
    pub(super) async fn reply(&mut self) -> Result<Executed, Refusal> {
        poll_fn(|context| self.poll_reply(context)).await.expect("Invariant: a batch has a reply")
    }

    fn watch(&self) -> Option<BoxFuture<'a, ()>> {
        let Destination::Elsewhere { leader, ref link, .. } = self.destination else { return None };
        let client = self.client;
        let link = Arc::clone(link);
        let question = GetBatchState(self.issued.as_ref()?.ticket().number);
        let limit = client.reply_limit(self.sent_len());
        let runs_long = Arc::clone(&self.runs_long);
        Some(Box::pin(async move {
            let heard = link.heard();
            tokio::select! {
                biased;
                () = overdue(client, &link, question, limit, &runs_long) => {}
                () = client.deposed(leader, IfLost::Retry) => return,
            }
            if limit >= REPLY_TIMEOUT {
                client.peers.close_if_broken(leader, &link, heard);
            }
        }))
    }

    /// Notes that all commands of the oldest batch are over.
    pub(crate) fn confirm(&mut self) {
        let sent = self.sent.pop_front().expect("Invariant: a reply is for a batch");
        self.answered += sent.count as u32;
        self.answered_at = Some(Instant::now());
        self.runs_long.store(false, Relaxed);
        if let Some(issued) = &self.issued {
            issued.forget_below(self.answered);
            self.client.peers.forwarded().note(sent.count, sent.at.elapsed(), true);
        }
    }

    /// Ends the sequence, because `reply` leaves a command of the oldest batch open.
    pub(crate) async fn break_off(mut self, mut reply: Result<Executed, Refusal>) -> Remains {
        let arrived = self.answered_at.map_or(self.sent[0].at, |at| at.max(self.sent[0].at));
        let is_remote = matches!(self.destination, Destination::Elsewhere { .. });
        let mut remains = Remains::default();
        for nth in 0.. {
            let count = self.sent[nth].count;
            match reply {
                Ok(Executed { next, outcomes }) if outcomes.len() == count => {
                    remains.next = remains.next.max(next);
                    remains.ends.extend(outcomes.into_iter().map(Ok));
                }
                Ok(_) | Err(Refusal::Unknown) if is_remote => {
                    self.recover(&mut remains, arrived).await;
                    break;
                }
                reply => {
                    let refusal = reply.err().unwrap_or(Refusal::Unknown);
                    let end = if refusal.is_passing() { Ok(NOT_RUN) } else { Err(refusal) };
                    remains.ends.extend(std::iter::repeat_n(end, count));
                }
            }
            if nth + 1 == self.sent.len() {
                break;
            }
            reply = self.reply().await;
        }
        // A lone batch is counted with all its attempts.
        if is_remote && matches!(self.batches, Batches::OfConnection(_)) {
            let ended = remains.ends.iter().filter(|end| !is_bounced(end)).count();
            let has_outcomes = remains.ends.iter().all(Result::is_ok);
            self.client.peers.forwarded().note(ended, arrived.elapsed(), has_outcomes);
        }
        remains
    }

    /// Completes `remains` from the log.
    async fn recover(&mut self, remains: &mut Remains, arrived: Instant) {
        let issued = self.issued.take().expect("Invariant: what is forwarded has a ticket");
        let missing = Missing {
            first: matches!(self.batches, Batches::OfConnection(_)).then_some(self.answered),
            count: self.sent.iter().map(|sent| sent.count).sum(),
        };
        let deadline = arrived + self.client.reply_limit(self.sent_len());
        let Ok(Ok(logged)) = timeout_at(deadline, issued.recover(missing)).await else {
            issued.give_up(missing, self.blocking_commands(remains.ends.len()));
            return remains.ends.resize(missing.count, Err(Refusal::Unknown));
        };
        remains.ends.resize(missing.count, Ok(NOT_RUN));
        for (end, outcome) in remains.ends.iter_mut().zip(logged.outcomes) {
            if is_bounced(end) {
                *end = Ok(outcome);
            }
        }
        remains.next = remains.next.max(logged.next);
        remains.has_lost_leader = self.client.known.term() > issued.ticket().term;
        let has_died =
            matches!(&self.destination, Destination::Elsewhere { link, .. } if !link.is_alive());
        remains.is_suspected = self.client.peers.reach().aborts.any_since(arrived)
            || has_died && self.runs_long.load(Relaxed);
    }

    /// The commands in flight from the place `first` on that may block, each with its place.
    fn blocking_commands(&self, first: usize) -> Vec<(usize, BlockingCommand)> {
        let batches = self.sent.iter().flat_map(|sent| DecodedBatch::new(&sent.items, None));
        let items = batches.flat_map(|batch| batch.items).enumerate().skip(first);
        let commands = items.filter(|(_, item)| item.proposal == Proposal::Command);
        let blocking = commands.filter_map(|(nth, item)| {
            let row = holdfast_commands::table().row_of(&item.args)?;
            let args =
                may_block(row, &item.args).then(|| item.args.iter().map(|arg| arg.to_vec()))?;
            Some((
                nth,
                BlockingCommand { row, args: args.collect(), db: item.db, touch: item.touch },
            ))
        });
        blocking.collect()
    }
}

/// Ends once the leader has neither answered a batch nor been at work on it for `limit`. A script may run for longer
/// than anybody waits for a commit. The questions also show whether the connection still carries anything.
async fn overdue(
    client: &LeaderClient,
    link: &Link,
    question: GetBatchState,
    limit: Duration,
    runs_long: &AtomicBool,
) {
    let mut deadline = Instant::now() + limit;
    sleep(LONG_RUN).await;
    while Instant::now() < deadline {
        let next = deadline.min(Instant::now() + client.peers.answer_timeout());
        let response = timeout_at(next, link.ask(question.to_request())).await;
        if let Ok(Ok(state)) = response.map(|response| BatchState::from_response(response?)) {
            runs_long.store(state.is_running, Relaxed);
            if state.is_running {
                deadline = Instant::now() + limit;
            }
        }
        sleep_until(next).await;
    }
}

#[tracing::instrument(target = REQUEST_TARGET, level = "debug", skip_all, fields(group = client.group, ticket = ticket.number))]
async fn submit(
    client: &LeaderClient,
    link: Arc<Link>,
    leader: NodeId,
    ticket: Ticket,
    request: Request,
) -> Result<Executed, Refusal> {
    tracing::debug!(target: REQUEST_TARGET, leader, term = ticket.term, "forwarded");
    let reply = link.ask(request).await.and_then(Executed::from_response);
    tracing::debug!(target: REQUEST_TARGET, error = reply.as_ref().err().map(tracing::field::debug), "returned");
    reply.map_err(RpcError::refusal_of_write)
}
