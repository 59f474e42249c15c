//! The commands of one connection that have no reply yet. Its next batch does not wait for them.
//!
//! Batches that may write are in flight together as a *sequence*. Reads wait for their barriers together, and then run
//! in order. Everything else, and whatever must be sent again, runs alone through [`Router::run`].
//!
//! Invariant: commands take effect in the order in which they were pushed, and their ends are returned in that order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use holdfast_engine::slots::SlotRange;
use holdfast_raft::runtime::tasks;
use tokio::time::Instant;

use super::backlog::{Backlog, Batch, Overlap};
use super::{FOLLOWS_UNKNOWN, Router, Routing, is_unknown};
use crate::client::delegated::Queued;
use crate::client::read_points::Barrier;
use crate::client::sender::{Batches, Remains, Sender};
use crate::client::session::{Access, Attempts, Position, Presence};
use crate::entry::batch::Items;
use crate::entry::outcome::{End, Outcome, Refusal, is_bounced};
use crate::groups::local::LocalGroup;
use crate::protocol::requests::Executed;

/// A pipeline takes no further batch while it has this many commands, or the bytes below.
const COUNT_MAX: usize = 2048;
const LEN_MAX: usize = 1 << 20;
/// A node is crowded while all its pipelines together have this many commands.
const CROWDED_COUNT: usize = 1 << 16;

/// What the oldest commands are doing. Only the rare stages have a future.
enum Stage {
    Idle,
    /// They wait for the tenure or the link of their sequence.
    Preparing(BoxFuture<'static, ()>),
    Sequence,
    /// Finds out what has become of so many batches of a sequence.
    Broken(BoxFuture<'static, Remains>, usize),
    /// They must be sent again, alone.
    Bounced,
    Alone(BoxFuture<'static, (Batch, Position, Vec<End>)>),
    Reads,
    /// So many reads wait for a commit, or for the leader.
    Settling(BoxFuture<'static, Result<(Vec<Outcome>, bool), Refusal>>, usize),
}

/// The unanswered commands of one connection.
pub struct Pipeline {
    router: Arc<Router>,
    home: Arc<LocalGroup>,
    presence: Arc<Presence>,
    backlog: Backlog,
    /// The number of its commands.
    count: usize,
    stage: Stage,
    sender: Sender,
    /// One for each of the oldest batches, while those are reads.
    barriers: VecDeque<Barrier>,
    /// How many batches may be in flight. It shrinks when a sequence breaks, so that a pipeline of commands that all
    /// block is not sent again for each.
    window: usize,
    /// Since when no command has had an outcome. Those that wait give up together, not one after the other.
    progress_at: Option<Instant>,
    queued: Option<Queued>,
}

impl Pipeline {
    /// An empty one.
    #[must_use]
    pub fn new(router: &Arc<Router>) -> Self {
        let home = router.groups.home();
        Self {
            router: Arc::clone(router),
            home: Arc::clone(home),
            presence: Arc::default(),
            backlog: Backlog::default(),
            count: 0,
            stage: Stage::Idle,
            sender: Sender::new(&home.client, Batches::OfConnection(tasks::random())),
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
        let is_stalled = matches!(self.stage, Stage::Broken(..) | Stage::Bounced | Stage::Alone(_));
        self.count == 0
            || !is_stalled
                && !self.is_crowded()
                && self.count < COUNT_MAX
                && self.backlog.len_bytes() < LEN_MAX
    }

    /// Whether the next ends may be asked for much later. Batches in flight could hold up other clients meanwhile.
    #[must_use]
    pub fn may_pause(&self) -> bool {
        self.sender.in_flight() == 0
            && !matches!(self.stage, Stage::Preparing(_) | Stage::Broken(..) | Stage::Alone(_))
    }

    /// The bytes of the replies that wait for their commit on this node.
    #[must_use]
    pub fn held_len(&self) -> usize {
        self.sender.held_len()
    }

    /// Appends a batch that is not empty. Only its last command may block.
    pub fn push(&mut self, access: Access, items: Items, overlap: Overlap) {
        self.count += items.count();
        self.router.unanswered.fetch_add(items.count(), Relaxed);
        self.backlog.push(access, items, overlap);
    }

    /// No commands, in the buffer of a batch that has ended.
    pub fn spare_items(&mut self) -> Items {
        self.backlog.take_spare()
    }

    /// Whether its client is still there.
    #[must_use]
    pub fn presence(&self) -> &Presence {
        &self.presence
    }

    /// Ends the commands that have not been sent, because their client is gone. The others still get their ends.
    pub fn abandon(&mut self) {
        self.presence.leave();
        self.backlog.abandon();
    }

    /// The place in the leader's queues of the command that has just ended with [`Outcome::Wait`].
    pub fn take_queued(&mut self) -> Option<Queued> {
        self.queued.take()
    }

    /// The ends of the oldest commands; none is a bounce. `None` if there is no command. After [`Outcome::Wait`], nothing
    /// is in flight until the next call. To be called after each push.
    pub fn poll_ends(
        &mut self,
        context: &mut Context<'_>,
        position: &mut Position,
    ) -> Poll<Option<Vec<End>>> {
        while self.count > 0 {
            let since = *self.progress_at.get_or_insert_with(Instant::now);
            let ends = match &mut self.stage {
                Stage::Idle | Stage::Bounced => {
                    self.stage = self.begin(position, since);
                    continue;
                }
                Stage::Preparing(prepare) => {
                    ready!(prepare.poll_unpin(context));
                    self.stage = self.begin(position, since);
                    continue;
                }
                Stage::Sequence => ready!(self.poll_sequence(context, position, since)),
                &mut Stage::Broken(ref mut remains, sent) => {
                    let remains = ready!(remains.poll_unpin(context));
                    self.resume(remains, sent, position)
                }
                Stage::Alone(run) => {
                    let (batch, after, ends) = ready!(run.poll_unpin(context));
                    *position = after;
                    self.backlog.put_back(batch);
                    self.stage = Stage::Idle;
                    ends
                }
                Stage::Reads => ready!(self.poll_reads(context, position)),
                &mut Stage::Settling(ref mut reads, count) => {
                    let reads = ready!(reads.poll_unpin(context));
                    self.end_reads(reads, count, position)
                }
            };
            if !ends.is_empty() {
                return Poll::Ready(Some(self.remove(ends, position)));
            }
        }
        Poll::Ready(None)
    }

    /// Decides how the oldest batch runs.
    fn begin(&mut self, position: &Position, since: Instant) -> Stage {
        self.barriers.clear();
        let home = &self.home;
        let may_overlap = !matches!(self.stage, Stage::Bounced)
            && !self.backlog.is_abandoned()
            && !self.presence.is_withheld()
            && self.overlaps()
            && home.running().is_some()
            && home.held().is_none();
        let len = self.backlog.batches()[0].items.len_bytes();
        let follows_unknown =
            || position.demand(0, Access::Read).follows_unknown && home.client.has_unrevoked();
        match self.backlog.shared_access().filter(|_| may_overlap) {
            Some(Access::Write) if self.sender.open(len).is_some() => Stage::Sequence,
            Some(Access::Write) if matches!(self.stage, Stage::Idle) => {
                let client = Arc::clone(&home.client);
                Stage::Preparing(Box::pin(async move { client.prepare(len).await }))
            }
            Some(Access::Read) if !follows_unknown() => Stage::Reads,
            _ => self.run_alone(position.clone(), since),
        }
    }

    /// Removes the commands that have these ends.
    fn remove(&mut self, mut ends: Vec<End>, position: &mut Position) -> Vec<End> {
        if ends.iter().any(is_unknown) {
            position.note_unknown();
            ends.resize(self.count, Ok(FOLLOWS_UNKNOWN.into()));
        }
        #[cfg(test)]
        ends.iter().for_each(crate::sim::replies::note_result);
        self.count -= ends.len();
        self.router.unanswered.fetch_sub(ends.len(), Relaxed);
        self.backlog.remove(ends.len());
        if self.count == 0 {
            self.stage = Stage::Idle;
        }
        if self.count == 0 || ends.iter().any(Result::is_ok) {
            self.progress_at = None;
        }
        ends
    }

    fn note_written(&self, next: u64, position: &mut Position) {
        if next > 0 {
            self.home.known().note_answered(next);
            position.raise(0, next);
        }
    }

    /// The life of a write at the node of its client, if nothing goes wrong.
    fn poll_sequence(
        &mut self,
        context: &mut Context<'_>,
        position: &mut Position,
        since: Instant,
    ) -> Poll<Vec<End>> {
        let Self { sender, backlog, .. } = self;
        while sender.in_flight() < self.window
            && !self.presence.is_withheld()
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
                Poll::Ready(outcomes.into_iter().map(Ok).collect())
            }
            reply => {
                let sent = sender.in_flight();
                let batches = backlog.batches().iter().map(|batch| &batch.items);
                self.stage = Stage::Broken(sender.break_off(reply, batches), sent);
                Poll::Ready(Vec::new())
            }
        }
    }

    /// Goes on after a sequence has broken with so many batches in flight.
    fn resume(&mut self, mut remains: Remains, sent: usize, position: &mut Position) -> Vec<End> {
        let lose = |was: bool, batch: &mut Batch| {
            was | std::mem::replace(&mut batch.has_lost_leader, true)
        };
        if remains.has_lost_leader
            && (self.backlog.batches_mut().take(sent).fold(false, lose) || remains.is_suspected)
        {
            remains.refuse_rest();
        }
        let Remains { mut ends, next, queued, .. } = remains;
        let in_flight = ends.len();
        ends.truncate(ends.iter().rposition(|end| !is_bounced(end)).map_or(0, |last| last + 1));
        // Invariant: a command is sent again only if no command after it has had an effect.
        ends.iter_mut().filter(|end| is_bounced(end)).for_each(|end| *end = Err(Refusal::NoQuorum));
        let must_retry = ends.len() < in_flight && !ends.last().is_some_and(is_wait);
        self.stage = if must_retry { Stage::Bounced } else { Stage::Idle };
        self.window = 1;
        self.queued = queued;
        self.note_written(next, position);
        ends
    }

    /// Runs reads on this node, until a write follows them. Those that have not run by then travel with it, so that
    /// it need not wait for them.
    fn poll_reads(&mut self, context: &mut Context<'_>, position: &mut Position) -> Poll<Vec<End>> {
        if self.backlog.shared_access() != Some(Access::Read) {
            self.stage = Stage::Idle;
            return Poll::Ready(Vec::new());
        }
        let reader = &self.home.reader;
        while self.backlog.has_read_at(self.barriers.len()) {
            self.barriers.push_back(reader.enqueue());
        }
        let mut clearance = ready!(self.barriers[0].poll_passed(context));
        let mut passed = 1;
        // The barrier of a later batch is one for the earlier batches, too.
        while let Some(Poll::Ready(later)) =
            self.barriers.get_mut(passed).map(|barrier| barrier.poll_passed(context))
        {
            clearance = later;
            passed += 1;
        }
        let items = self.backlog.items_until_block(passed);
        let count = items.count();
        let run = |clearance| {
            reader.run(clearance, SlotRange::ALL, position.demand(0, Access::Read), items.bytes())
        };
        let clearance =
            if reader.must_park(items.bytes()) { Err(Refusal::MustRunAlone) } else { clearance };
        let reads = match clearance.map(|clearance| reader.try_finish(run(clearance))) {
            Ok(Ok(outcomes)) => Ok((outcomes, false)),
            Ok(Err(here)) => {
                let home = Arc::clone(&self.home);
                let items = items.into_owned();
                let finish = async move { home.reader.finish(here, SlotRange::ALL, &items).await };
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
    ) -> Vec<End> {
        let (ends, has_left): (Vec<End>, _) = match reads {
            Ok((outcomes, has_left)) => {
                // The reply to a query lacks the index at which a wait would begin.
                let is_final = |end: &End| !(is_bounced(end) || has_left && is_wait(end));
                (outcomes.into_iter().map(Ok).take_while(is_final).collect(), has_left)
            }
            Err(Refusal::NotLeader | Refusal::MustRunAlone) => (Vec::new(), true),
            Err(refusal) => (vec![Err(refusal); count], true),
        };
        self.barriers.drain(..self.backlog.batches_within(ends.len()));
        self.stage = match ends.last() {
            None => Stage::Bounced,
            // The reads behind it take effect after the wait, so they need later barriers.
            Some(last) if is_wait(last) => {
                self.note_written(self.home.applied().next_index(), position);
                Stage::Idle
            }
            // The leader's data may be newer than the barriers so far demand of this node.
            Some(_) if has_left => Stage::Idle,
            Some(_) => Stage::Reads,
        };
        ends
    }

    /// Runs the oldest batch, with those behind it that can join it, across elections.
    fn run_alone(&mut self, mut position: Position, since: Instant) -> Stage {
        let batch = self.backlog.take_joined();
        let Batch { access, has_lost_leader, may_block, .. } = batch;
        // A read that blocks needs the leader's index, which only the reply to a write has.
        let access = if may_block { Access::Write } else { access };
        let may_run = !self.backlog.is_abandoned() && !self.home.wait_left(since).is_zero();
        let router = Arc::clone(&self.router);
        let presence = Arc::clone(&self.presence);
        let is_blocking = may_block && batch.items.count() == 1;
        let attempts = Attempts {
            since: Some(since),
            has_lost_leader,
            client: Some(Arc::clone(&presence)),
            is_blocking,
        };
        Stage::Alone(Box::pin(async move {
            let order = router.groups.settings().pipeline_order();
            let routing = Routing { order, access, position: &mut position, attempts };
            let ends = match may_run {
                true => router.run_in(routing, &batch.items).await,
                false => vec![Err(Refusal::NoQuorum); batch.items.count()],
            };
            presence.end_pause();
            (batch, position, ends)
        }))
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        self.router.unanswered.fetch_sub(self.count, Relaxed);
    }
}

fn is_wait(end: &End) -> bool {
    matches!(end, Ok(Outcome::Wait(_)))
}
