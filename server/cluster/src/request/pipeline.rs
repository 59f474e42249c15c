//! The commands of one connection that have no reply yet. Its next batch does not wait for them.
//!
//! Batches that may write are in flight together as a *sequence*. Reads wait for their barriers together, and then run
//! in order. Everything else, and whatever must be sent again, runs alone through [`Router::run`].
//!
//! Invariant: commands take effect in the order in which they were pushed, and their results are returned in that order.

pub(crate) mod backlog;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use holdfast_engine::slots::SlotRange;
use holdfast_raft::runtime::tasks;
use tokio::time::Instant;

use self::backlog::{Backlog, Batch, Overlap};
use super::blocked::delegated::Queued;
use super::forward::{Batches, Recovery, SequenceSender};
use super::read::index::Barrier;
use super::recover::SentBatch;
use super::result::CommandResult;
use super::retry::{self, Attempts};
use super::router::{Router, Routing};
use super::session::{Access, Position, SendControl, Sending};
use crate::entry::batch::Items;
use crate::entry::outcome::{Outcome, Refusal};
use crate::protocol::requests::Executed;

/// A pipeline takes no further batch while it has this many commands, or the bytes below.
const COUNT_MAX: usize = 2048;
const LEN_MAX: usize = 1 << 20;
/// A node is crowded while all its pipelines together have this many commands.
const CROWDED_COUNT: usize = 1 << 16;

/// What the oldest commands are doing. Only the rare stages allocate a future.
enum Stage {
    /// Nothing is in flight.
    Idle,
    /// A sequence waits until this node's tenure has begun, or the link to the leader is open.
    Preparing(BoxFuture<'static, ()>),
    /// Batches that may write are in flight together.
    Sequence,
    /// The sequence has broken, and the results of so many batches are being recovered.
    Recovering(BoxFuture<'static, Recovery>, usize),
    /// The oldest commands were not executed, and must be sent again on the slow path.
    Retrying,
    /// One batch runs on the slow path.
    Alone(BoxFuture<'static, (Batch, Position, Vec<CommandResult>)>),
    /// Reads wait for their read index, and then run on this node.
    Reads,
    /// So many reads wait for a commit, or for the leader to answer some of them.
    Settling(BoxFuture<'static, Result<(Vec<Outcome>, bool), Refusal>>, usize),
}

/// The unanswered commands of one connection.
pub struct Pipeline {
    router: Arc<Router>,
    control: Arc<SendControl>,
    backlog: Backlog,
    /// The number of commands that have no result yet.
    count: usize,
    stage: Stage,
    sender: SequenceSender,
    /// The waits for a read index, one for each of the oldest batches while those are reads.
    barriers: VecDeque<Barrier>,
    /// How many batches may be in flight. It shrinks when a sequence breaks, so that a pipeline of commands that all
    /// block is not sent again for each.
    window: usize,
    /// When the pipeline last made progress. All its commands time out from then, not one after the other.
    progress_at: Option<Instant>,
    queued: Option<Queued>,
}

impl Pipeline {
    /// Creates an empty pipeline.
    #[must_use]
    pub fn new(router: &Arc<Router>) -> Self {
        Self {
            router: Arc::clone(router),
            control: Arc::default(),
            backlog: Backlog::default(),
            count: 0,
            stage: Stage::Idle,
            sender: SequenceSender::new(&router.client, Batches::OfConnection(tasks::random())),
            barriers: VecDeque::new(),
            window: COUNT_MAX,
            progress_at: None,
            queued: None,
        }
    }

    /// Whether batches can be in flight together now: there is one group.
    #[must_use]
    pub fn overlaps(&self) -> bool {
        self.router.several().is_none()
    }

    /// Whether the node has so many commands that each connection should take only a few. Otherwise thousands of them
    /// fill the memory during an outage, and their turns keep everybody else waiting.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.router.unanswered.load(Relaxed) >= CROWDED_COUNT
    }

    /// Whether another batch may be pushed. Behind one that runs alone, it would only wait for a commit of its own.
    #[must_use]
    pub fn has_room(&self) -> bool {
        let is_stalled =
            matches!(self.stage, Stage::Recovering(..) | Stage::Retrying | Stage::Alone(_));
        self.count == 0
            || !is_stalled
                && !self.is_crowded()
                && self.count < COUNT_MAX
                && self.backlog.len_bytes() < LEN_MAX
    }

    /// Whether the connection may stop polling, to wait for a slow client. Batches in flight would hold up others.
    #[must_use]
    pub fn may_pause(&self) -> bool {
        self.sender.in_flight() == 0
            && !matches!(self.stage, Stage::Preparing(_) | Stage::Recovering(..) | Stage::Alone(_))
    }

    /// The bytes of the replies that wait for their commit on this node.
    #[must_use]
    pub fn held_len(&self) -> usize {
        self.sender.held_len()
    }

    /// The bytes that the leader keeps for it, if all its writes would run without it. `None` while some are not sent.
    #[must_use]
    pub fn handed_over_len(&self) -> Option<usize> {
        let batches = self.backlog.batches();
        let mut unsent = batches.iter().skip(self.sender.in_flight());
        let is_sent = matches!(self.stage, Stage::Sequence | Stage::Reads | Stage::Settling(..))
            && !self.sender.has_refused()
            && unsent.all(|batch| batch.access != Access::Write);
        is_sent.then(|| self.backlog.len_bytes())
    }

    /// Appends a batch that is not empty. Only its last command may block.
    pub fn push(&mut self, access: Access, items: Items, overlap: Overlap) {
        self.count += items.count();
        self.router.unanswered.fetch_add(items.count(), Relaxed);
        self.backlog.push(access, items, overlap);
    }

    /// Returns an empty batch that reuses the buffer of an answered one.
    pub fn spare_items(&mut self) -> Items {
        self.backlog.take_spare()
    }

    /// Lets the connection stop the commands that are not in flight. The others still get their results.
    #[must_use]
    pub fn control(&self) -> &SendControl {
        &self.control
    }

    /// The place in the leader's queues of the command that has just blocked.
    pub fn take_queued(&mut self) -> Option<Queued> {
        self.queued.take()
    }

    /// Sends what may be sent, and returns the final results of the oldest commands, or `None` if there is no command.
    ///
    /// Only this function drives the pipeline, so it must be called after each push. Once a command has blocked, nothing
    /// is in flight until the next call.
    pub fn poll_results(
        &mut self,
        context: &mut Context<'_>,
        position: &mut Position,
    ) -> Poll<Option<Vec<CommandResult>>> {
        while self.count > 0 {
            let since = *self.progress_at.get_or_insert_with(Instant::now);
            let results = match &mut self.stage {
                Stage::Idle | Stage::Retrying => {
                    self.stage = self.begin(position, since);
                    continue;
                }
                Stage::Preparing(prepare) => {
                    ready!(prepare.poll_unpin(context));
                    self.stage = self.begin(position, since);
                    continue;
                }
                Stage::Sequence => ready!(self.poll_sequence(context, position, since)),
                &mut Stage::Recovering(ref mut recovery, sent) => {
                    let recovery = ready!(recovery.poll_unpin(context));
                    self.resume(recovery, sent, position)
                }
                Stage::Alone(run) => {
                    let (batch, after, results) = ready!(run.poll_unpin(context));
                    *position = after;
                    self.backlog.put_back(batch);
                    self.stage = Stage::Idle;
                    results
                }
                Stage::Reads => ready!(self.poll_reads(context, position)),
                &mut Stage::Settling(ref mut reads, count) => {
                    let reads = ready!(reads.poll_unpin(context));
                    self.end_reads(reads, count, position)
                }
            };
            if !results.is_empty() {
                return Poll::Ready(Some(self.remove(results, position)));
            }
        }
        Poll::Ready(None)
    }

    /// Decides how the oldest batch runs: in a sequence at the leader, as reads on this node, or on the slow path.
    fn begin(&mut self, position: &Position, since: Instant) -> Stage {
        self.barriers.clear();
        let Router { replica, client, .. } = &*self.router;
        let may_overlap = !matches!(self.stage, Stage::Retrying)
            && self.control.sending() == Sending::Allowed
            && self.overlaps()
            && replica.running().is_some()
            && replica.held().is_none();
        let len = self.backlog.batches()[0].items.len_bytes();
        let follows_unknown =
            || position.demand(0, Access::Read).follows_unknown && client.has_unrevoked();
        match self.backlog.shared_access().filter(|_| may_overlap) {
            Some(Access::Write) if self.sender.open(len).is_some() => Stage::Sequence,
            Some(Access::Write) if matches!(self.stage, Stage::Idle) => {
                let client = Arc::clone(client);
                Stage::Preparing(Box::pin(async move { client.prepare(len).await }))
            }
            Some(Access::Read) if !follows_unknown() => Stage::Reads,
            _ => self.run_alone(position.clone(), since),
        }
    }

    /// Removes the commands that have these results.
    fn remove(
        &mut self,
        mut results: Vec<CommandResult>,
        position: &mut Position,
    ) -> Vec<CommandResult> {
        if results.iter().any(CommandResult::is_unknown) {
            position.note_unknown();
            results.resize(self.count, retry::behind_unknown());
        }
        #[cfg(test)]
        results.iter().for_each(crate::sim::replies::note_result);
        self.count -= results.len();
        self.router.unanswered.fetch_sub(results.len(), Relaxed);
        self.backlog.remove(results.len());
        if self.count == 0 {
            self.stage = Stage::Idle;
        }
        if self.count == 0 || !results.iter().all(CommandResult::is_given_up) {
            self.progress_at = None;
        }
        results
    }

    fn note_written(&self, next: u64, position: &mut Position) {
        if next > 0 {
            self.router.replica.known().note_answered(next);
            position.raise(0, next);
        }
    }

    /// Sends as many batches as the window allows, and waits for the reply to the oldest.
    fn poll_sequence(
        &mut self,
        context: &mut Context<'_>,
        position: &mut Position,
        since: Instant,
    ) -> Poll<Vec<CommandResult>> {
        let Self { sender, backlog, .. } = self;
        while sender.in_flight() < self.window
            && self.control.sending() == Sending::Allowed
            && let Some(batch) = backlog.next_of_sequence(sender.in_flight())
            && sender.takes(batch.items.len_bytes())
        {
            let at = if sender.in_flight() == 0 { since } else { Instant::now() };
            sender.send(&batch.items, batch.waiter.as_deref(), at);
        }
        let count = backlog.batches()[0].items.count();
        match ready!(sender.poll_reply(context)) {
            Ok(Executed { next, outcomes })
                if outcomes.len() == count && outcomes.iter().all(Outcome::is_over) =>
            {
                sender.confirm();
                if sender.in_flight() == 0 {
                    sender.close();
                    self.stage = Stage::Idle;
                }
                self.window += 1;
                self.note_written(next, position);
                Poll::Ready(outcomes.into_iter().map(CommandResult::from).collect())
            }
            reply => {
                let sent = sender.in_flight();
                let batches = backlog.batches().iter().map(|batch| SentBatch {
                    items: &batch.items,
                    has_lost_leader: batch.has_lost_leader,
                });
                self.stage = Stage::Recovering(sender.break_off(reply, batches), sent);
                Poll::Ready(Vec::new())
            }
        }
    }

    /// Goes on after a sequence has broken with so many batches in flight.
    fn resume(
        &mut self,
        recovery: Recovery,
        sent: usize,
        position: &mut Position,
    ) -> Vec<CommandResult> {
        let Recovery { mut results, next, has_lost_leader, queued } = recovery;
        if has_lost_leader {
            self.backlog.note_lost_leader(sent);
        }
        let in_flight = results.len();
        retry::keep_final(&mut results);
        // The commands behind one that has blocked are no failure, and begin a new sequence after its wait.
        let must_retry =
            results.len() < in_flight && !results.last().is_some_and(CommandResult::is_blocked);
        self.stage = if must_retry { Stage::Retrying } else { Stage::Idle };
        self.window = 1;
        self.queued = queued;
        self.note_written(next, position);
        results
    }

    /// Runs reads on this node, until a write follows them. Those that have not run by then travel with it, so that
    /// it need not wait for them.
    fn poll_reads(
        &mut self,
        context: &mut Context<'_>,
        position: &mut Position,
    ) -> Poll<Vec<CommandResult>> {
        if self.backlog.shared_access() != Some(Access::Read) {
            self.stage = Stage::Idle;
            return Poll::Ready(Vec::new());
        }
        let reader = &self.router.reader;
        while self.backlog.has_read_at(self.barriers.len()) {
            self.barriers.push_back(reader.enqueue());
        }
        let mut read_state = ready!(self.barriers[0].poll_passed(context));
        let mut passed = 1;
        // The barrier of a later batch is one for the earlier batches, too.
        while let Some(Poll::Ready(later)) =
            self.barriers.get_mut(passed).map(|barrier| barrier.poll_passed(context))
        {
            read_state = later;
            passed += 1;
        }
        let items = self.backlog.items_until_block(passed);
        let count = items.count();
        let demand = position.demand(0, Access::Read);
        let run = |read_state| reader.run(read_state, SlotRange::ALL, demand, items.bytes(), count);
        let read_state =
            if reader.must_park(items.bytes()) { Err(Refusal::MustRunAlone) } else { read_state };
        let reads = match read_state.map(|read_state| reader.try_finish(run(read_state))) {
            Ok(Ok(outcomes)) => Ok((outcomes, false)),
            Ok(Err(here)) => {
                let reader = Arc::clone(reader);
                let items = items.into_owned();
                let finish = async move { reader.finish(here, SlotRange::ALL, &items).await };
                self.stage = Stage::Settling(Box::pin(finish), count);
                return Poll::Ready(Vec::new());
            }
            Err(refusal) => Err(refusal),
        };
        Poll::Ready(self.end_reads(reads, count, position))
    }

    /// Goes on after the first of `count` reads have run, see `Reader::finish`.
    fn end_reads(
        &mut self,
        reads: Result<(Vec<Outcome>, bool), Refusal>,
        count: usize,
        position: &mut Position,
    ) -> Vec<CommandResult> {
        let (results, has_asked_leader): (Vec<CommandResult>, _) = match reads {
            Ok((outcomes, has_asked_leader)) => {
                // The reply to a query lacks the index at which a wait would begin.
                let is_final = |result: &CommandResult| {
                    !(result.needs_retry() || has_asked_leader && result.is_blocked())
                };
                (
                    outcomes.into_iter().map(CommandResult::from).take_while(is_final).collect(),
                    has_asked_leader,
                )
            }
            Err(Refusal::NotLeader | Refusal::MustRunAlone) => (Vec::new(), true),
            Err(refusal) => (vec![refusal.into(); count], true),
        };
        self.barriers.drain(..self.backlog.batches_within(results.len()));
        self.stage = match results.last() {
            None => Stage::Retrying,
            // The reads behind it take effect after the wait, so they need later barriers.
            Some(last) if last.is_blocked() => {
                self.note_written(self.router.replica.applied().next_index(), position);
                Stage::Idle
            }
            // The leader's data may be newer than the barriers so far demand of this node.
            Some(_) if has_asked_leader => Stage::Idle,
            Some(_) => Stage::Reads,
        };
        results
    }

    /// Runs the oldest batch, with those behind it that can join it, across elections.
    fn run_alone(&mut self, mut position: Position, since: Instant) -> Stage {
        let batch = self.backlog.take_joined();
        let Batch { access, has_lost_leader, may_block, .. } = batch;
        // A read that blocks needs the leader's index, which only the reply to a write has.
        let access = if may_block { Access::Write } else { access };
        let refusal = match self.control.sending() {
            Sending::Withdrawn => Some(Refusal::Withdrawn),
            _ if self.router.client.wait_left(since).is_zero() => Some(Refusal::NoQuorum),
            _ => None,
        };
        let router = Arc::clone(&self.router);
        let control = Arc::clone(&self.control);
        let attempts =
            Attempts { since: Some(since), has_lost_leader, control: Some(Arc::clone(&control)) };
        Stage::Alone(Box::pin(async move {
            let order = router.pipeline_order();
            let routing = Routing { order, access, position: &mut position, attempts };
            let results = match refusal {
                None => router.run_in(routing, &batch.items).await,
                Some(refusal) => vec![refusal.into(); batch.items.count()],
            };
            control.end_pause();
            (batch, position, results)
        }))
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        self.router.unanswered.fetch_sub(self.count, Relaxed);
    }
}
