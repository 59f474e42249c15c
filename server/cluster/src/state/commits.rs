//! How far the records of a tenure are committed, and who waits for that.
//!
//! A commit wakes only those whose record it has. One timer watches the earliest of their deadlines.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use holdfast_raft::runtime::tasks;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// How far the records of a tenure have come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The number of the last one that is committed.
    pub(crate) committed: u64,
    /// Set once the tenure is over.
    pub(crate) rest: Option<Rest>,
}

/// What has become of the records that were not committed during their tenure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rest {
    /// No log will ever have them.
    Lost,
    /// A snapshot has replaced the data, and may contain them.
    Unknown,
}

struct Waiting {
    record: u64,
    deadline: Option<Instant>,
    waker: Waker,
}

#[derive(Default)]
struct Queue {
    /// In the order of their records.
    waiting: VecDeque<Waiting>,
    /// When the timer fires. Invariant: no deadline is earlier.
    watched_until: Option<Instant>,
    /// A wait whose deadline has passed goes on until then.
    postponed_until: Option<Instant>,
}

/// See the module.
#[derive(Default)]
pub(crate) struct Commits {
    committed: AtomicU64,
    rest: OnceLock<Rest>,
    queue: Mutex<Queue>,
}

impl Commits {
    pub(super) fn after(records: u64) -> Arc<Self> {
        Arc::new(Self { committed: records.into(), ..Self::default() })
    }

    pub(super) fn progress(&self) -> Progress {
        // First, because the number is final once there is a rest.
        let rest = self.rest.get().copied();
        Progress { committed: self.committed.load(Acquire), rest }
    }

    pub(super) fn commit(&self, record: u64) {
        self.committed.store(record, Release);
        self.wake_until(record);
    }

    pub(super) fn end(&self, rest: Rest) {
        let _ = self.rest.set(rest);
        self.wake_until(u64::MAX);
    }

    pub(super) fn postpone(&self, until: Instant) {
        self.queue.lock().postponed_until = Some(until);
    }

    fn wake_until(&self, record: u64) {
        let waiting = &mut self.queue.lock().waiting;
        let count = waiting.partition_point(|one| one.record <= record);
        waiting.drain(..count).for_each(|one| one.waker.wake());
    }

    pub(super) fn wait(self: &Arc<Self>, record: u64, deadline: Option<Instant>) -> CommitWait {
        CommitWait { commits: Arc::clone(self), record, deadline, queued: None }
    }

    fn enqueue(self: &Arc<Self>, waiting: Waiting) {
        let mut queue = self.queue.lock();
        if let Some(deadline) = waiting.deadline
            && queue.watched_until.is_none_or(|until| deadline < until)
        {
            queue.watched_until = Some(deadline);
            tasks::spawn(Arc::clone(self).watch(deadline));
        }
        if queue.waiting.back().is_none_or(|last| last.record <= waiting.record) {
            return queue.waiting.push_back(waiting);
        }
        let place = queue.waiting.partition_point(|one| one.record <= waiting.record);
        queue.waiting.insert(place, waiting);
    }

    /// Wakes those whose time is up, until nobody waits or an earlier timer has replaced this one.
    async fn watch(self: Arc<Self>, mut until: Instant) {
        loop {
            sleep_until(until).await;
            let mut queue = self.queue.lock();
            if queue.watched_until != Some(until) {
                return;
            }
            let now = Instant::now();
            let is_late = |one: &Waiting| one.deadline.is_some_and(|deadline| deadline <= now);
            queue.waiting.iter().filter(|one| is_late(one)).for_each(|one| one.waker.wake_by_ref());
            queue.waiting.retain(|one| !is_late(one));
            queue.watched_until = queue.waiting.iter().filter_map(|one| one.deadline).min();
            let Some(next) = queue.watched_until else { return };
            until = next;
        }
    }
}

/// Ends once a record is committed or its tenure is over, or with `None` at its deadline.
pub(crate) struct CommitWait {
    commits: Arc<Commits>,
    record: u64,
    deadline: Option<Instant>,
    /// The waker that the queue has.
    queued: Option<Waker>,
}

impl CommitWait {
    fn result(&self) -> Option<Progress> {
        Some(self.commits.progress())
            .filter(|now| now.committed >= self.record || now.rest.is_some())
    }
}

impl Future for CommitWait {
    type Output = Option<Progress>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { record, deadline, .. } = *self;
        if self.result().is_none() {
            match &self.queued {
                Some(_) if deadline.is_some_and(|deadline| deadline <= Instant::now()) => {
                    let postponed = self.commits.queue.lock().postponed_until;
                    if postponed.is_none_or(|until| until <= Instant::now()) {
                        return Poll::Ready(None);
                    }
                    self.deadline = postponed;
                    self.queued = None;
                    return self.poll(context);
                }
                Some(waker) if waker.will_wake(context.waker()) => {}
                _ => {
                    self.queued = Some(context.waker().clone());
                    self.commits.enqueue(Waiting {
                        record,
                        deadline,
                        waker: context.waker().clone(),
                    });
                }
            }
        }
        // Again, because the commit may have come just before the waker.
        self.result().map_or(Poll::Pending, |progress| Poll::Ready(Some(progress)))
    }
}
