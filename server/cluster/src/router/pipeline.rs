//! The commands of one connection that have no reply yet. Its next batch does not wait for them.
//!
//! Batches that may write are in flight together as a *sequence*. Reads wait for their barriers together, and then run
//! in order. Everything else, and whatever must be sent again, runs alone through [`Router::run`].
//!
//! Invariant: commands take effect in the order in which they were pushed, and their ends are returned in that order.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use holdfast_engine::slots::SlotRange;
use holdfast_raft::runtime::tasks;
use tokio::time::Instant;

use super::backlog::{Backlog, Batch, Overlap};
use super::{FOLLOWS_UNKNOWN, Router, Routing, is_unknown};
use crate::client::reader::ReadPoint;
use crate::client::sender::{Batches, Remains, Sender};
use crate::client::session::{Access, Attempts, Position, Presence};
use crate::entry::batch::Items;
use crate::entry::outcome::{End, Outcome, Refusal, is_bounced};
use crate::groups::local::LocalGroup;
use crate::sync::locked;

/// A pipeline takes no further batch while it has this many commands, or the bytes below.
const COUNT_MAX: usize = 2048;
const LEN_MAX: usize = 1 << 20;
/// A node is crowded while all its pipelines together have this many commands.
const CROWDED_COUNT: usize = 1 << 16;

/// What a pipeline shares with its driver. Only one task uses it.
#[derive(Default)]
struct Shared {
    backlog: Backlog,
    /// The ends of the oldest commands, until the connection takes them.
    ends: Option<Vec<End>>,
    position: Position,
    /// Whether a batch runs alone. New ones would only queue behind it, one commit each.
    is_stalled: bool,
    /// Whether batches are at the leader.
    is_in_sequence: bool,
    /// How many batches may be in flight. It shrinks when a sequence breaks, so that a pipeline of commands that all
    /// block is not sent again for each.
    window: usize,
    /// Since when no command has had an outcome. Those that wait give up together, not one after the other.
    progress_at: Option<Instant>,
}

/// The unanswered commands of one connection.
pub struct Pipeline {
    router: Arc<Router>,
    shared: Arc<Mutex<Shared>>,
    presence: Arc<Presence>,
    id: u64,
    driver: Option<BoxFuture<'static, ()>>,
}

impl Pipeline {
    /// An empty one.
    #[must_use]
    pub fn new(router: &Arc<Router>) -> Self {
        let shared = Arc::new(Mutex::new(Shared { window: COUNT_MAX, ..Shared::default() }));
        Self {
            router: Arc::clone(router),
            shared,
            presence: Arc::default(),
            id: tasks::random(),
            driver: None,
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

    /// Whether another batch may be pushed.
    #[must_use]
    pub fn has_room(&self) -> bool {
        let Shared { backlog, is_stalled, .. } = &*locked(&self.shared);
        backlog.count() == 0
            || !is_stalled
                && !self.is_crowded()
                && backlog.count() < COUNT_MAX
                && backlog.len_bytes() < LEN_MAX
    }

    /// Whether the next ends may be asked for much later. Batches in flight could hold up other clients meanwhile.
    #[must_use]
    pub fn may_pause(&self) -> bool {
        !locked(&self.shared).is_in_sequence
    }

    /// Appends a batch that is not empty. Only its last command may block.
    pub fn push(&mut self, access: Access, items: Items, overlap: Overlap) {
        self.router.unanswered.fetch_add(items.count(), Relaxed);
        locked(&self.shared).backlog.push(access, items, overlap);
    }

    /// Whether its client is still there.
    #[must_use]
    pub fn presence(&self) -> &Presence {
        &self.presence
    }

    /// Ends the commands that have not been sent, because their client is gone. The others still get their ends.
    pub fn abandon(&self) {
        self.presence.leave();
        locked(&self.shared).backlog.abandon();
    }

    /// The ends of the oldest commands; none is a bounce. `None` if there is no command. After [`Outcome::Wait`], nothing
    /// is in flight until the next call.
    pub fn poll_ends(
        &mut self,
        context: &mut Context<'_>,
        position: &mut Position,
    ) -> Poll<Option<Vec<End>>> {
        let mut shared = locked(&self.shared);
        if shared.backlog.count() == 0 {
            return Poll::Ready(None);
        }
        std::mem::swap(position, &mut shared.position);
        drop(shared);
        let driver = self.driver.get_or_insert_with(|| {
            let (router, shared) = (Arc::clone(&self.router), Arc::clone(&self.shared));
            Box::pin(
                Driver { router, shared, presence: Arc::clone(&self.presence), id: self.id }.run(),
            )
        });
        assert!(driver.poll_unpin(context).is_pending(), "Invariant: a driver returns all ends");
        let mut shared = locked(&self.shared);
        std::mem::swap(position, &mut shared.position);
        let ends = shared.ends.take();
        if let Some(ends) = &ends {
            self.router.unanswered.fetch_sub(ends.len(), Relaxed);
        }
        if shared.backlog.count() == 0 {
            shared.is_stalled = false;
            drop(shared);
            self.driver = None;
        }
        ends.map_or(Poll::Pending, |ends| Poll::Ready(Some(ends)))
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        self.router.unanswered.fetch_sub(locked(&self.shared).backlog.count(), Relaxed);
    }
}

fn is_wait(end: &End) -> bool {
    matches!(end, Ok(Outcome::Wait(_)))
}

/// Runs the backlog of a pipeline. It is polled after each push, so it needs no waker for those.
struct Driver {
    router: Arc<Router>,
    shared: Arc<Mutex<Shared>>,
    presence: Arc<Presence>,
    id: u64,
}

impl Driver {
    fn shared(&self) -> MutexGuard<'_, Shared> {
        locked(&self.shared)
    }

    fn home(&self) -> &LocalGroup {
        self.router.groups.home()
    }

    async fn run(self) {
        self.shared().progress_at = Some(Instant::now());
        loop {
            let access = {
                let backlog = &self.shared().backlog;
                backlog.shared_access().filter(|_| !backlog.is_abandoned())
            };
            let home = self.home();
            match access.filter(|_| {
                self.router.several().is_none() && home.running().is_some() && home.held().is_none()
            }) {
                Some(Access::Write) => self.run_sequence().await,
                Some(_) => self.run_reads().await,
                None => Box::pin(self.run_alone()).await,
            }
        }
    }

    /// Gives the connection the ends of the oldest commands, and returns when it asks for more.
    async fn deliver(&self, next: u64, ends: Vec<End>) {
        let is_progress = ends.iter().any(Result::is_ok);
        {
            let mut shared = self.shared();
            if next > 0 {
                self.home().known().note_answered(next);
                shared.position.raise(0, next);
            }
            if ends.iter().any(is_unknown) {
                shared.position.note_unknown();
            }
            shared.backlog.remove(ends.len());
            shared.ends = Some(ends);
        }
        poll_fn(|_| if self.shared().ends.is_some() { Poll::Pending } else { Poll::Ready(()) })
            .await;
        if is_progress {
            self.shared().progress_at = Some(Instant::now());
        }
    }

    /// The life of a write at the node of its client, if nothing goes wrong.
    async fn run_sequence(&self) {
        let len = self.shared().backlog.batches()[0].bytes.len();
        let batches = Batches::OfConnection(self.id);
        let Some(mut sender) = Sender::open(&self.home().client, batches, len).await else {
            return Box::pin(self.run_alone()).await;
        };
        let mut sent = 0;
        loop {
            let reply = poll_fn(|context| {
                let shared = self.shared();
                while sent < shared.window
                    && let Some(batch) = shared.backlog.next_of_sequence(sent)
                    && sender.takes(batch.bytes.len())
                {
                    sender.send(batch.bytes.clone(), batch.count, Instant::now());
                    sent += 1;
                }
                drop(shared);
                sender.poll_reply(context)
            });
            let Some(reply) = reply.await else { return };
            let count = self.shared().backlog.batches()[0].count;
            let is_over =
                |outcome: &Outcome| !matches!(outcome, Outcome::Wait(_) | Outcome::Bounced(_));
            match reply {
                Ok(executed)
                    if executed.outcomes.len() == count
                        && executed.outcomes.iter().all(is_over) =>
                {
                    sender.confirm();
                    sent -= 1;
                    self.shared().window += 1;
                    self.shared().is_in_sequence = sent > 0;
                    self.deliver(executed.next, executed.outcomes.into_iter().map(Ok).collect())
                        .await;
                }
                reply => {
                    self.shared().is_stalled = true;
                    let remains = Box::pin(sender.break_off(reply)).await;
                    return Box::pin(self.resume(remains, sent)).await;
                }
            }
        }
    }

    /// Goes on after a sequence has broken with so many batches in flight.
    async fn resume(&self, mut remains: Remains, sent: usize) {
        let lose = |was: bool, batch: &mut Batch| {
            was | std::mem::replace(&mut batch.has_lost_leader, true)
        };
        if remains.has_lost_leader
            && (self.shared().backlog.batches_mut().take(sent).fold(false, lose)
                || remains.is_suspected)
        {
            remains.refuse_rest();
        }
        let Remains { mut ends, next, .. } = remains;
        let in_flight = ends.len();
        ends.truncate(ends.iter().rposition(|end| !is_bounced(end)).map_or(0, |last| last + 1));
        // Invariant: a command is sent again only if no command after it has had an effect.
        ends.iter_mut().filter(|end| is_bounced(end)).for_each(|end| *end = Err(Refusal::NoQuorum));
        let must_retry = {
            let mut shared = self.shared();
            shared.window = 1;
            shared.is_in_sequence = false;
            let count = shared.backlog.count();
            if ends.iter().any(is_unknown) {
                ends.resize(count, Ok(FOLLOWS_UNKNOWN.into()));
            }
            ends.len() < in_flight && !ends.last().is_some_and(is_wait)
        };
        if !ends.is_empty() {
            self.deliver(next, ends).await;
        }
        if must_retry {
            self.run_alone().await;
        }
        self.shared().is_stalled = false;
    }

    /// Runs reads on this node, until a write follows them. Those that have not run by then travel with it, so that
    /// it need not wait for them.
    async fn run_reads(&self) {
        let (reader, mut barriers) = (&self.home().reader, FuturesOrdered::new());
        let demand = self.shared().position.demand(0, Access::Read);
        let mut passed = VecDeque::new();
        loop {
            let has_passed = poll_fn(|context| {
                let shared = self.shared();
                if shared.backlog.shared_access() != Some(Access::Read) {
                    return Poll::Ready(false);
                }
                while shared.backlog.has_read_at(passed.len() + barriers.len()) {
                    barriers.push_back(reader.locate(demand));
                }
                drop(shared);
                if passed.is_empty() {
                    passed.extend(ready!(barriers.poll_next_unpin(context)));
                }
                while let Poll::Ready(Some(point)) = barriers.poll_next_unpin(context) {
                    passed.push_back(point);
                }
                Poll::Ready(true)
            });
            if !has_passed.await {
                return;
            }
            // The barrier of a later batch is one for the earlier batches, too.
            let point = passed.back().cloned().expect("Invariant: a barrier was passed");
            let items = self.shared().backlog.items_until_block(passed.len());
            let count = items.count();
            let read = async { reader.read_at(point?, SlotRange::ALL, demand, &items).await };
            // Barriers go on meanwhile, because the read may wait for a commit or for the leader.
            let mut read = std::pin::pin!(read);
            let outcomes = poll_fn(|context| {
                let outcomes = read.poll_unpin(context);
                while outcomes.is_pending()
                    && let Poll::Ready(Some(point)) = barriers.poll_next_unpin(context)
                {
                    passed.push_back(point);
                }
                outcomes
            });
            let (ends, has_left): (Vec<End>, _) = match outcomes.await {
                Ok((outcomes, point)) => {
                    // The reply to a query lacks the index at which a wait would begin.
                    let has_left = point == ReadPoint::AtLeader;
                    let is_final = |end: &End| !(is_bounced(end) || has_left && is_wait(end));
                    (outcomes.into_iter().map(Ok).take_while(is_final).collect(), has_left)
                }
                Err(Refusal::NotLeader) => (Vec::new(), true),
                Err(refusal) => (vec![Err(refusal); count], true),
            };
            if ends.is_empty() {
                return Box::pin(self.run_alone()).await;
            }
            if ends.last().is_some_and(is_wait) {
                // The reads behind it take effect after the wait, so they need later barriers.
                drop(barriers);
                return self.deliver(self.home().applied().next_index(), ends).await;
            }
            let whole = self.shared().backlog.batches_within(ends.len());
            passed.drain(..whole);
            self.deliver(0, ends).await;
            if has_left {
                // The leader's data may be newer than the barriers so far demand of this node.
                return;
            }
        }
    }

    /// Runs the oldest batch, with those behind it that can join it, across elections.
    async fn run_alone(&self) {
        let (batch, mut position, since) = {
            let mut shared = self.shared();
            shared.is_stalled = true;
            (shared.backlog.take_joined(), shared.position.clone(), shared.progress_at)
        };
        let Batch { access, count, has_lost_leader, may_block, .. } = batch;
        // A read that blocks needs the leader's index, which only the reply to a write has.
        let access = if may_block { Access::Write } else { access };
        let is_abandoned = self.shared().backlog.is_abandoned();
        let is_late = since.is_some_and(|since| self.home().wait_left(since).is_zero());
        let items = Items::from_parts(batch.bytes.into(), count);
        let mut ends = vec![Err(Refusal::NoQuorum); count];
        if !is_abandoned && !is_late {
            let client = Some(Arc::clone(&self.presence));
            let is_blocking = may_block && count == 1;
            let attempts = Attempts { since, has_lost_leader, client, is_blocking };
            let order = self.router.groups.settings().pipeline_order();
            let routing = Routing { order, access, position: &mut position, attempts };
            ends = self.router.run_in(routing, &items).boxed().await;
            self.presence.end_pause();
        }
        {
            let mut shared = self.shared();
            shared.position = position;
            shared.backlog.put_back(items, ends.len());
            if ends.iter().any(is_unknown) {
                ends.resize(shared.backlog.count(), Ok(FOLLOWS_UNKNOWN.into()));
            }
            shared.is_stalled = false;
        }
        self.deliver(0, ends).await;
    }
}
