//! Sends batches that may write to the leader, which may be this node. A lone batch is a sequence of one.
//!
//! Invariant: a command is reported as not executed only if it has not run and never will.

mod remote;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use holdfast_blocking::BlockingCommand;
use holdfast_engine::Reply;
use holdfast_engine::error::Outage;
use holdfast_raft::ENTRY_LEN_MAX;
use tokio::time::{Instant, timeout, timeout_at};

use self::remote::{LONG_RUN, Remote, watchdog};
use super::blocked::delegated::{Delegated, Queued};
use super::client::{IfLost, LeaderClient};
use super::recover::{InDoubt, IssuedTicket, Missing, SentBatch};
use super::result::CommandResult;
use super::retry::{self, LeaderLoss};
use crate::REQUEST_TARGET;
use crate::entry::batch::Items;
use crate::entry::outcome::Refusal;
use crate::entry::tickets::SequenceState;
use crate::leader::uncommitted::Uncommitted;
use crate::peers::link::Line;
use crate::peers::links::{LARGE_LEN, Target};
use crate::protocol::message::{Request, SequencedBatch};
use crate::protocol::requests::{Executed, Origin, SubmitBlocking};
use crate::protocol::rpc::{Rpc, RpcError, RpcReply};

/// A sequence takes no more batches after this many commands, so that its positions fit into 32 bits.
const POSITION_MAX: u32 = 1 << 31;

/// An idle connection keeps room for so many batches.
pub(crate) const KEPT_BATCHES: usize = 4;

/// What a sender carries.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Batches {
    /// The batches of the connection with this id, in order. They hold only commands on keys.
    OfConnection(u64),
    /// A single batch, which may also hold settings, users or steps of a transaction across groups.
    Lone(Origin),
}

/// Where the batches run.
enum Destination {
    /// This node leads. The state is `None` once the sequence is broken.
    Here(Option<SequenceState>),
    Elsewhere(Remote),
}

/// From where the reply to a batch comes.
enum Pending {
    /// The batch has run on this node and waits for its commit, or was refused at once.
    Local(Result<Uncommitted, Refusal>),
    /// The leader answers on this line of the link.
    Forwarded(Line),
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
pub(crate) struct Recovery {
    /// One result for each command, in order. If the first command has blocked, there is only its result.
    pub(crate) results: Vec<CommandResult>,
    /// The changes of these commands are in the entries below this index.
    pub(crate) next: u64,
    /// Whether the leader was lost while it had the commands.
    pub(crate) has_lost_leader: bool,
    /// The place of the first command in the leader's queues, if it has blocked and got one.
    pub(crate) queued: Option<Queued>,
}

/// Sends the sequences of one client, one after the other. A sequence is for one leader in one term.
pub(crate) struct SequenceSender {
    client: Arc<LeaderClient>,
    destination: Destination,
    batches: Batches,
    /// The position in the sequence of the next command to be sent.
    position: u32,
    /// The position of the first command that has no outcome yet.
    answered: u32,
    /// When the last batch was answered.
    answered_at: Option<Instant>,
    sent: VecDeque<Sent>,
    sent_len: usize,
    /// Started only once a reply is late, so that an ordinary batch costs no timer.
    watchdog: Option<BoxFuture<'static, ()>>,
    /// Whether the leader has said that a batch was late by its own work, which may be what ends that leader.
    works_long: Arc<AtomicBool>,
}

impl SequenceSender {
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
            works_long: Arc::default(),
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

    /// Whether a batch in flight is known not to have run, so that it must be sent again.
    pub(crate) fn has_refused(&self) -> bool {
        self.sent.iter().any(|sent| matches!(sent.reply, Pending::Local(Err(_))))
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
                Pending::Local(leader.run_next(items.bytes(), sequence))
            }
            _ => self
                .forward(items, waiter)
                .map_or_else(|refusal| Pending::Local(Err(refusal)), Pending::Forwarded),
        };
        let len = if let Pending::Local(ran) = &reply {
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
        // Queueing a blocking command with its first request saves a round trip.
        let may_queue = self.position == 0 && items.count() == 1;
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
            (Pending::Local(Err(refusal)), ..) => return Poll::Ready(Err(refusal.clone())),
            (Pending::Local(Ok(ran)), _, Some(leader)) => {
                return ran.poll_unpin(context).map_ok(|outcomes| leader.executed(outcomes));
            }
            (Pending::Forwarded(line), Destination::Elsewhere(remote), _) => (line, remote),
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
                    || watchdog(&self.client, remote, since, self.sent_len, &self.works_long);
                ready!(self.watchdog.get_or_insert_with(watch).poll_unpin(context));
                None
            }
        };
        self.watchdog = None;
        let reply = answer.ok_or(RpcError::NoReply).and_then(Executed::from_response);
        tracing::debug!(target: REQUEST_TARGET, error = reply.as_ref().err().map(tracing::field::debug), ticket = remote.issued.ticket().number, "returned");
        Poll::Ready(reply.map_err(RpcError::refusal_of_write))
    }

    /// Notes that all commands of the oldest batch are over.
    pub(crate) fn confirm(&mut self) {
        let Sent { ref mut reply, count, len, at } = self.sent[0];
        self.answered += count as u32;
        self.sent_len -= len;
        if let (Pending::Forwarded(line), Destination::Elsewhere(remote)) =
            (reply, &self.destination)
        {
            line.finish();
            remote.issued.forget_below(self.answered);
            let now = *self.answered_at.insert(Instant::now());
            self.works_long.store(false, Relaxed);
            self.client.peers.forwarded().note(count, now - at, true);
        }
        self.sent.pop_front();
    }

    /// Ends the sequence, because `reply` does not complete its oldest batch. `batches` begin with those in flight.
    pub(super) fn break_off<'a>(
        &mut self,
        reply: Result<Executed, Refusal>,
        batches: impl Iterator<Item = SentBatch<'a>>,
    ) -> BoxFuture<'static, Recovery> {
        let forwarded = self.remote().map_or(0, |_| self.sent.len());
        let in_doubt = InDoubt::of(batches.take(forwarded));
        let broken = std::mem::replace(self, Self::new(&self.client, self.batches));
        Box::pin(broken.recover(reply, in_doubt))
    }

    /// Collects the results of all batches in flight: from their replies while those arrive, and then from the log.
    async fn recover(
        mut self,
        mut reply: Result<Executed, Refusal>,
        InDoubt { blocking, mut loss }: InDoubt,
    ) -> Recovery {
        let arrived = self.answered_at.map_or(self.sent[0].at, |at| at.max(self.sent[0].at));
        let is_remote = self.remote().is_some();
        let mut recovery = Recovery::default();
        let mut failed = Vec::new();
        for nth in 0.. {
            let count = self.sent[nth].count;
            match reply {
                Ok(Executed { next, outcomes }) if outcomes.len() == count => {
                    recovery.next = recovery.next.max(next);
                    recovery.results.extend(outcomes.into_iter().map(CommandResult::from));
                }
                Ok(_) | Err(Refusal::Unknown) if is_remote => {
                    self.complete_from_log(&mut recovery, &mut loss, arrived, blocking).await;
                    break;
                }
                reply => {
                    failed.push((nth, recovery.results.len()));
                    let result = retry::after_refusal(reply.err().unwrap_or(Refusal::Unknown));
                    recovery.results.extend(std::iter::repeat_n(result, count));
                }
            }
            // No batch runs behind one that has blocked, so their replies do not matter.
            if let [CommandResult::Blocked(_)] = recovery.results[..] {
                recovery.queued =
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
                recovery.next = recovery.next.max(next);
                let places = first..first + outcomes.len();
                recovery.results.splice(places, outcomes.into_iter().map(CommandResult::from));
            }
        }
        // A lone batch is counted by its caller, once for all its attempts.
        if is_remote && matches!(self.batches, Batches::OfConnection(_)) {
            let ended = recovery.results.iter().filter(|result| !result.needs_retry()).count();
            let has_outcomes = !recovery.results.iter().any(CommandResult::is_given_up);
            self.client.peers.forwarded().note(ended, arrived.elapsed(), has_outcomes);
        }
        if recovery.has_lost_leader {
            retry::give_up_suspects(&mut recovery.results, &loss);
        }
        recovery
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
        let Pending::Forwarded(line) = self.sent.pop_front()?.reply else { return None };
        let Remote { leader, issued, .. } = self.take_remote();
        let delegated =
            line.is_parked().then(|| Delegated::new(&self.client, issued, leader, line))?;
        Some(Queued(Some(Box::new((delegated, command)))))
    }

    /// Finds the results whose replies are lost. If no leader helps in time, they are unknown.
    async fn complete_from_log(
        &mut self,
        recovery: &mut Recovery,
        loss: &mut LeaderLoss,
        arrived: Instant,
        mut blocking: Vec<(usize, BlockingCommand)>,
    ) {
        let Remote { leader, issued, link, .. } = self.take_remote();
        let missing = Missing {
            first: matches!(self.batches, Batches::OfConnection(_)).then_some(self.answered),
            count: self.sent.iter().map(|sent| sent.count).sum(),
        };
        let deadline = arrived + self.client.reply_limit(self.sent_len);
        let recovered = tokio::select! {
            biased;
            recovered = issued.recover(missing) => recovered.ok(),
            () = self.client.peers.time_up(deadline) => None,
        };
        let Some(logged) = recovered else {
            // The log may have the first outcomes of a sequence. A lone batch fails as a whole.
            if let (Some(_), Ok(logged)) = (missing.first, issued.logged(missing)) {
                recovery.results.extend(
                    logged
                        .outcomes
                        .into_iter()
                        .skip(recovery.results.len())
                        .map(CommandResult::from),
                );
                recovery.next = recovery.next.max(logged.next);
            }
            blocking.retain(|(place, _)| *place >= recovery.results.len());
            issued.give_up(missing, blocking);
            return recovery.results.resize(missing.count, retry::after_refusal(Refusal::Unknown));
        };
        recovery.results.resize(missing.count, CommandResult::RETRY);
        for (result, outcome) in recovery.results.iter_mut().zip(logged.outcomes) {
            if result.needs_retry() {
                *result = outcome.into();
            }
        }
        recovery.next = recovery.next.max(logged.next);
        // A leader that has handed over is not lost, and says nothing against these commands.
        let is_alive = link.is_alive() && self.client.peers.answers_probes(leader);
        recovery.has_lost_leader = self.client.known.term() > issued.ticket().term && !is_alive;
        loss.looks_like_crash = self.client.peers.reach().aborts.any_since(arrived)
            || !link.is_alive() && self.works_long.load(Relaxed);
        if is_alive {
            let deadline = self.client.peers.postponed(deadline);
            _ = timeout_at(deadline, self.await_long_replies(&mut recovery.results)).await;
        }
    }

    /// Completes the results that were too long for the log. A former leader that is alive is still sending them.
    async fn await_long_replies(&mut self, mut results: &mut [CommandResult]) {
        let is_lost = |result: &CommandResult| matches!(result.reply(), Some(Reply::Error(error)) if error.outage() == Some(Outage::ReplyLost));
        for Sent { reply, count, .. } in &mut self.sent {
            let (own, later) = results.split_at_mut(*count);
            results = later;
            if let Pending::Forwarded(line) = reply
                && own.iter().any(is_lost)
                && let Some(response) = poll_fn(|context| line.poll_next(context)).await
                && let Ok(Executed { outcomes, .. }) = Executed::from_response(response)
            {
                for (result, outcome) in own.iter_mut().zip(outcomes) {
                    if is_lost(result) && outcome.is_over() {
                        *result = outcome.into();
                    }
                }
            }
        }
    }
}
