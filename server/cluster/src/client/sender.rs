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
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use holdfast_blocking::BlockingCommand;
use holdfast_raft::ENTRY_LEN_MAX;
use holdfast_raft::types::NodeId;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::delegated::{Delegated, Queued};
use super::lost::{IssuedTicket, Missing};
use super::{IfLost, LeaderClient, SUSPECTED};
use crate::REQUEST_TARGET;
use crate::entry::batch::{DecodedBatch, Items};
use crate::entry::outcome::{End, NOT_RUN, Outcome, Refusal, is_bounced};
use crate::entry::tickets::SequenceState;
use crate::leader::uncommitted::Uncommitted;
use crate::leader::waiter::if_blocking;
use crate::peers::REPLY_TIMEOUT;
use crate::peers::link::{Line, Link};
use crate::peers::links::{LARGE_LEN, Target};
use crate::protocol::message::{Request, SequencedBatch};
use crate::protocol::requests::{BatchState, Executed, GetBatchState, Origin, SubmitBlocking};
use crate::protocol::rpc::{Rpc, RpcError, RpcReply};

/// A sequence takes no more batches after this many commands, so that its positions fit into 32 bits.
const POSITION_MAX: u32 = 1 << 31;
/// After this time a follower asks whether its proposals are still running.
const LONG_RUN: Duration = Duration::from_millis(500);

/// An idle connection keeps room for so many batches.
pub(crate) const KEPT_BATCHES: usize = 4;

/// What a sender carries.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Batches {
    /// Those of the connection with this id, in order. They have only commands on keys.
    OfConnection(u64),
    /// One of any kind.
    Lone(Origin),
}

/// The way to another node that leads.
struct Remote {
    leader: NodeId,
    link: Arc<Link>,
    takes_large: bool,
    issued: IssuedTicket,
}

/// Where the batches run.
enum Destination {
    /// `None` once the sequence is broken.
    Here(Option<SequenceState>),
    Elsewhere(Remote),
}

/// From where the reply to a batch comes.
enum Pending {
    Held(Result<Uncommitted, Refusal>),
    Asked(Line),
}

/// A batch without a reply.
struct Sent {
    reply: Pending,
    count: usize,
    /// The bytes of its commands if it was forwarded, and else of its replies.
    len: usize,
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
    /// Set if the first one waits in the leader's queues.
    pub(crate) queued: Option<Queued>,
}

impl Remains {
    /// Ends the commands that have not run, because they may crash the next leader too.
    pub(crate) fn refuse_rest(&mut self) {
        let rest = self.ends.iter_mut().filter(|end| is_bounced(end));
        rest.for_each(|end| *end = Ok(SUSPECTED.into()));
    }
}

/// One sequence after the other, at the node of their client. Each is for one leader in one term.
pub(crate) struct Sender {
    client: Arc<LeaderClient>,
    destination: Destination,
    batches: Batches,
    /// The position of the next command, and of the first one without an outcome.
    position: u32,
    answered: u32,
    /// When the last batch was answered.
    answered_at: Option<Instant>,
    sent: VecDeque<Sent>,
    sent_len: usize,
    /// Only for a batch whose reply is late.
    watchdog: Option<BoxFuture<'static, ()>>,
    /// Whether the leader has said that a batch was still running.
    runs_long: Arc<AtomicBool>,
}

impl Sender {
    pub(crate) fn new(client: &Arc<LeaderClient>, batches: Batches) -> Self {
        Self {
            client: Arc::clone(client),
            destination: Destination::Here(None),
            batches,
            position: 0,
            answered: 0,
            answered_at: None,
            sent: VecDeque::new(),
            sent_len: 0,
            watchdog: None,
            runs_long: Arc::default(),
        }
    }

    /// Begins a sequence whose first batch has `len` bytes. `None` if no leader can be reached at once.
    pub(crate) fn open(&mut self, len: usize) -> Option<()> {
        assert!(self.sent.is_empty(), "Invariant: a connection has one sequence at a time");
        let client = &self.client;
        let term = client.known.term();
        self.destination = match (client.local_leader(), self.batches) {
            (Some(leader), Batches::OfConnection(_)) if leader.replica().runs_ahead() => {
                Destination::Here(Some(SequenceState::new(term)))
            }
            _ => {
                let leader = client.leader_for_writes(term)?;
                let link = client.peers.link_if_open(Target::Replica(leader, client.group), len)?;
                let issued = IssuedTicket::new(client, leader, term);
                Destination::Elsewhere(Remote {
                    leader,
                    link,
                    takes_large: len > LARGE_LEN,
                    issued,
                })
            }
        };
        (self.position, self.answered) = (0, 0);
        Some(())
    }

    /// Ends a sequence whose batches are all confirmed.
    pub(crate) fn close(&mut self) {
        self.destination = Destination::Here(None);
        self.sent.shrink_to(KEPT_BATCHES);
    }

    fn remote(&self) -> Option<&Remote> {
        if let Destination::Elsewhere(remote) = &self.destination { Some(remote) } else { None }
    }

    /// The number of batches in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.sent.len()
    }

    /// The bytes of the replies that wait for their commit on this node.
    pub(crate) fn held_len(&self) -> usize {
        if self.remote().is_some() { 0 } else { self.sent_len }
    }

    /// Whether a batch of `len` bytes may follow. A large one would hold up the other clients of a link for small ones.
    pub(crate) fn takes(&self, len: usize) -> bool {
        self.position < POSITION_MAX
            && self.remote().is_none_or(|remote| remote.takes_large || len <= LARGE_LEN)
    }

    /// Runs or forwards a batch that has waited since `at`. If it has a `waiter`, the leader may queue its last command for
    /// the user of that name.
    pub(crate) fn send(&mut self, items: &Items, waiter: Option<&[u8]>, at: Instant) {
        let reply = match (&mut self.destination, &self.client.local) {
            (Destination::Here(sequence), Some(leader)) => {
                Pending::Held(leader.run_next(items.bytes(), sequence))
            }
            _ => self
                .forward(items, waiter)
                .map_or_else(|refusal| Pending::Held(Err(refusal)), Pending::Asked),
        };
        let len = if let Pending::Held(ran) = &reply {
            ran.as_ref().map_or(0, Uncommitted::weight)
        } else {
            items.len_bytes()
        };
        self.position += items.count() as u32;
        self.sent_len += len;
        self.sent.push_back(Sent { reply, count: items.count(), len, at });
    }

    fn forward(&self, items: &Items, waiter: Option<&[u8]>) -> Result<Line, Refusal> {
        let &Remote { leader, ref link, ref issued, .. } =
            self.remote().expect("Invariant: a sequence is open");
        if items.len_bytes() > ENTRY_LEN_MAX {
            return Err(Refusal::TooLarge);
        }
        let ticket = issued.ticket();
        let place = |connection| SequencedBatch {
            ticket,
            connection,
            first: self.position,
            answered: self.answered,
        };
        let may_queue =
            self.position == 0 && items.count() == 1 && !link.is_of_older_release.load(Relaxed);
        let line = match (self.batches, waiter) {
            (Batches::OfConnection(id), Some(user)) if may_queue => {
                let [user, items] = [user, items.bytes()].map(Bytes::copy_from_slice);
                link.send(&SubmitBlocking { batch: place(id), user, items }.to_request(), &[])
            }
            (Batches::OfConnection(id), _) => {
                link.send(&Request::SubmitNext(place(id), Bytes::new()), items.bytes())
            }
            (Batches::Lone(Origin::Turn), _) => {
                link.send(&Request::SubmitTurn(ticket, Bytes::new()), items.bytes())
            }
            (Batches::Lone(_), _) => {
                link.send(&Request::Submit(ticket, Bytes::new()), items.bytes())
            }
        };
        tracing::debug!(target: REQUEST_TARGET, leader, term = ticket.term, ticket = ticket.number, "forwarded");
        // Later batches may have to wait behind a large one.
        if items.len_bytes() > LARGE_LEN {
            self.client.extra_wait(items.len_bytes());
        }
        link.watch(|| {
            let client = Arc::clone(&self.client);
            Box::pin(
                async move { _ = timeout(LONG_RUN, client.deposed(leader, IfLost::Retry)).await },
            )
        });
        line.map_err(RpcError::refusal_of_write)
    }

    /// The reply to the oldest batch. [`Self::confirm`] or [`Self::break_off`] must follow.
    pub(crate) fn poll_reply(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Executed, Refusal>> {
        self.poll_nth(0, context)
    }

    fn poll_nth(
        &mut self,
        nth: usize,
        context: &mut Context<'_>,
    ) -> Poll<Result<Executed, Refusal>> {
        let Sent { reply, at, .. } = &mut self.sent[nth];
        let (line, remote) = match (reply, &self.destination, &self.client.local) {
            (Pending::Held(Err(refusal)), ..) => return Poll::Ready(Err(refusal.clone())),
            (Pending::Held(Ok(ran)), _, Some(leader)) => {
                return ran.poll_unpin(context).map_ok(|outcomes| leader.executed(outcomes));
            }
            (Pending::Asked(line), Destination::Elsewhere(remote), _) => (line, remote),
            _ => unreachable!("Invariant: a batch goes where its sequence does"),
        };
        let answer = match line.poll_next(context) {
            Poll::Ready(answer) => answer,
            Poll::Pending if !line.is_alarmed() => return Poll::Pending,
            Poll::Pending => {
                let since = self.answered_at.map_or(*at, |answered| answered.max(*at));
                // A lone batch may have waited for a leader before it was sent, and the alarm takes no longer than this.
                let since = since.max(Instant::now().checked_sub(LONG_RUN).unwrap_or(since));
                let watch =
                    || watchdog(&self.client, remote, since, self.sent_len, &self.runs_long);
                ready!(self.watchdog.get_or_insert_with(watch).poll_unpin(context));
                None
            }
        };
        self.watchdog = None;
        let reply = answer.ok_or(RpcError::NoReply).and_then(Executed::from_response);
        tracing::debug!(target: REQUEST_TARGET, error = reply.as_ref().err().map(tracing::field::debug), ticket = remote.issued.ticket().number, "returned");
        if line.is_parked() && matches!(reply, Err(RpcError::Failed(_))) {
            remote.link.is_of_older_release.store(true, Relaxed);
            return Poll::Ready(Err(Refusal::NotSent));
        }
        Poll::Ready(reply.map_err(RpcError::refusal_of_write))
    }

    /// Notes that all commands of the oldest batch are over.
    pub(crate) fn confirm(&mut self) {
        let Sent { ref mut reply, count, len, at } = self.sent[0];
        self.answered += count as u32;
        self.sent_len -= len;
        if let (Pending::Asked(line), Destination::Elsewhere(remote)) = (reply, &self.destination) {
            line.finish();
            remote.issued.forget_below(self.answered);
            let now = *self.answered_at.insert(Instant::now());
            self.runs_long.store(false, Relaxed);
            self.client.peers.forwarded().note(count, now - at, true);
        }
        self.sent.pop_front();
    }

    /// Ends the sequence, because `reply` leaves a command of the oldest batch open. `batches` begin with those in flight.
    pub(crate) fn break_off<'a>(
        &mut self,
        reply: Result<Executed, Refusal>,
        batches: impl Iterator<Item = &'a Items>,
    ) -> BoxFuture<'static, Remains> {
        let forwarded = self.remote().map_or(0, |_| self.sent.len());
        let blocking = blocking_commands(batches.take(forwarded));
        let broken = std::mem::replace(self, Self::new(&self.client, self.batches));
        Box::pin(broken.remains(reply, blocking))
    }

    async fn remains(
        mut self,
        mut reply: Result<Executed, Refusal>,
        blocking: Vec<(usize, BlockingCommand)>,
    ) -> Remains {
        let arrived = self.answered_at.map_or(self.sent[0].at, |at| at.max(self.sent[0].at));
        let is_remote = self.remote().is_some();
        let mut remains = Remains::default();
        let mut failed = Vec::new();
        for nth in 0.. {
            let count = self.sent[nth].count;
            match reply {
                Ok(Executed { next, outcomes }) if outcomes.len() == count => {
                    remains.next = remains.next.max(next);
                    remains.ends.extend(outcomes.into_iter().map(Ok));
                }
                Ok(_) | Err(Refusal::Unknown) if is_remote => {
                    self.recover(&mut remains, arrived, blocking).await;
                    // The connection looks whether its client is still there before anything is sent again.
                    self.client.peers.outages().note_interruption();
                    tokio::task::yield_now().await;
                    break;
                }
                reply => {
                    failed.push((nth, remains.ends.len()));
                    let refusal = reply.err().unwrap_or(Refusal::Unknown);
                    let end = if refusal.is_passing() { Ok(NOT_RUN) } else { Err(refusal) };
                    remains.ends.extend(std::iter::repeat_n(end, count));
                }
            }
            // No batch runs behind one that waits, so their replies do not matter.
            if let [Ok(Outcome::Wait(_))] = remains.ends[..] {
                remains.queued =
                    blocking.into_iter().next().and_then(|(_, command)| self.take_queued(command));
                break;
            }
            if nth + 1 == self.sent.len() {
                break;
            }
            reply = poll_fn(|context| self.poll_nth(nth + 1, context)).await;
        }
        // A batch whose commit was late may have got it while later ones waited.
        for (nth, first) in failed.into_iter().filter(|_| !is_remote) {
            let reply = poll_fn(|context| self.poll_nth(nth, context)).await;
            if let Ok(Executed { next, outcomes }) = reply {
                remains.next = remains.next.max(next);
                remains.ends.splice(first..first + outcomes.len(), outcomes.into_iter().map(Ok));
            }
        }
        // A lone batch is counted with all its attempts.
        if is_remote && matches!(self.batches, Batches::OfConnection(_)) {
            let ended = remains.ends.iter().filter(|end| !is_bounced(end)).count();
            let has_outcomes = remains.ends.iter().all(Result::is_ok);
            self.client.peers.forwarded().note(ended, arrived.elapsed(), has_outcomes);
        }
        remains
    }

    fn take_remote(&mut self) -> Remote {
        let Destination::Elsewhere(remote) =
            std::mem::replace(&mut self.destination, Destination::Here(None))
        else {
            unreachable!("Invariant: the sequence was forwarded")
        };
        remote
    }

    /// The place that the oldest request has taken for its command, which has found nothing.
    fn take_queued(&mut self, command: BlockingCommand) -> Option<Queued> {
        let Pending::Asked(line) = self.sent.pop_front()?.reply else { return None };
        let Remote { leader, issued, .. } = self.take_remote();
        let delegated =
            line.is_parked().then(|| Delegated::new(&self.client, issued, leader, line))?;
        Some(Queued(Some(Box::new((delegated, command)))))
    }

    /// Completes `remains` from the log.
    async fn recover(
        &mut self,
        remains: &mut Remains,
        arrived: Instant,
        mut blocking: Vec<(usize, BlockingCommand)>,
    ) {
        let Remote { issued, link, .. } = self.take_remote();
        let missing = Missing {
            first: matches!(self.batches, Batches::OfConnection(_)).then_some(self.answered),
            count: self.sent.iter().map(|sent| sent.count).sum(),
        };
        let deadline = arrived + self.client.reply_limit(self.sent_len);
        let Ok(Ok(logged)) = timeout_at(deadline, issued.recover(missing)).await else {
            // The log may have the first outcomes of a sequence. A lone batch fails as a whole.
            if let (Some(_), Ok(logged)) = (missing.first, issued.logged(missing)) {
                remains.ends.extend(logged.outcomes.into_iter().skip(remains.ends.len()).map(Ok));
                remains.next = remains.next.max(logged.next);
            }
            blocking.retain(|(place, _)| *place >= remains.ends.len());
            issued.give_up(missing, blocking);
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
        remains.is_suspected = self.client.peers.reach().aborts.any_since(arrived)
            || !link.is_alive() && self.runs_long.load(Relaxed);
    }
}

/// The commands that may block, each with its place.
fn blocking_commands<'a>(
    batches: impl Iterator<Item = &'a Items>,
) -> Vec<(usize, BlockingCommand)> {
    let batches = batches.flat_map(|items| DecodedBatch::new(items.bytes(), None));
    let items = batches.flat_map(|batch| batch.items).enumerate();
    items.filter_map(|(nth, item)| Some((nth, if_blocking(&item)?))).collect()
}

/// Ends once the leader is deposed, or has neither answered batches of `len` bytes nor been at work on them for too long.
/// A script may run for longer than anybody waits for a commit. The questions also show whether the link still carries
/// anything.
fn watchdog(
    client: &Arc<LeaderClient>,
    &Remote { leader, ref link, ref issued, .. }: &Remote,
    since: Instant,
    len: usize,
    runs_long: &Arc<AtomicBool>,
) -> BoxFuture<'static, ()> {
    let client = Arc::clone(client);
    let link = Arc::clone(link);
    let runs_long = Arc::clone(runs_long);
    let question = GetBatchState(issued.ticket().number);
    let limit = client.reply_limit(len);
    Box::pin(async move {
        let overdue = async {
            let heard = link.heard();
            let mut deadline = since + limit;
            sleep_until(since + LONG_RUN).await;
            while Instant::now() < deadline {
                let next = deadline.min(Instant::now() + client.peers.answer_timeout());
                let response = timeout_at(next, link.ask(question.to_request())).await;
                if let Ok(Ok(state)) = response.map(|response| BatchState::from_response(response?))
                {
                    runs_long.store(state.is_running, Relaxed);
                    if state.is_running {
                        deadline = Instant::now() + limit;
                    }
                }
                sleep_until(next).await;
            }
            if limit >= REPLY_TIMEOUT {
                client.peers.close_if_broken(leader, &link, heard);
            }
        };
        tokio::select! {
            biased;
            () = overdue => {}
            () = client.deposed(leader, IfLost::Retry) => {}
        }
    })
}
