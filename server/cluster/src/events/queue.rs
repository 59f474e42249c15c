//! The messages that wait for one other node.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicBool;

use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, NodeId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::entry::codec::{Wire, wire_struct};
use crate::protocol::message::Publication;

/// A queue that has grown beyond this many bytes is dropped.
const QUEUE_LEN_MAX: usize = 32 << 20;
/// A request is complete once it has this many bytes.
const REQUEST_LEN_AIM: usize = 1 << 20;

/// Messages that were published together.
pub(crate) struct Waiting {
    pub(crate) behind: Vec<(GroupId, u64)>,
    pub(crate) messages: Vec<Publication>,
    /// Gets the number of receivers of each.
    pub(crate) counts: Option<oneshot::Sender<Vec<u64>>>,
}

impl Waiting {
    fn len_bytes(&self) -> usize {
        let len =
            |one: &Publication| size_of::<Publication>() + one.channel.len() + one.payload.len();
        self.messages.iter().map(len).sum()
    }
}

/// The first `count` elements of a queue at the node `from`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Backlog {
    pub(crate) from: NodeId,
    pub(crate) run: u64,
    pub(crate) count: u64,
}

wire_struct!(Backlog: from, run, count);

/// Messages that a node may lack, although their publishers have gone on.
pub(crate) struct Arrears {
    /// The run of the queue that still has them; `None` if they are lost.
    pub(crate) run: Option<u64>,
    pub(crate) published_at: Instant,
}

#[derive(Default)]
struct Queue {
    /// The last element whose publisher has not waited for it, and when that was.
    unawaited: Option<(u64, Instant)>,
    /// The missed message that the request under way reports.
    reporting: Option<Instant>,
    waiting: VecDeque<Waiting>,
    len_bytes: usize,
    /// When the node last missed a message, unless it has been told.
    missed_at: Option<Instant>,
    /// How many elements were ever pushed.
    pushed: u64,
    /// How many of them had left the queue at the last [`Outbox::take`].
    taken: u64,
    /// How many of them the node has got, or knows to have missed.
    settled: u64,
    /// The backlogs of other senders for the same node, by sender and run, and when each last grew.
    watched: BTreeMap<(NodeId, u64), (Backlog, Instant)>,
}

/// What waits for one node.
#[derive(Default)]
pub(crate) struct Outbox {
    /// Differs after a restart of this node.
    pub(crate) run: u64,
    queue: Mutex<Queue>,
    pub(crate) wakeup: Notify,
    /// Whether publishers go on without its answer.
    pub(crate) is_late: AtomicBool,
}

impl Outbox {
    pub(crate) fn new() -> Self {
        Self { run: tasks::random(), ..Self::default() }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.queue().waiting.is_empty()
    }

    /// Returns how many elements were ever pushed.
    pub(crate) fn push(&self, waiting: Waiting) -> u64 {
        let mut queue = self.queue();
        if queue.len_bytes > QUEUE_LEN_MAX {
            queue.waiting = VecDeque::new();
            queue.len_bytes = 0;
            queue.missed_at = Some(Instant::now());
        }
        queue.len_bytes += waiting.len_bytes();
        queue.waiting.push_back(waiting);
        queue.pushed += 1;
        self.wakeup.notify_one();
        queue.pushed
    }

    /// Lets the node know that it may have missed a message that was published until `at`.
    pub(crate) fn note_missed(&self, at: Instant) {
        self.keep_missed(Some(at));
        self.wakeup.notify_one();
    }

    pub(crate) fn keep_missed(&self, at: Option<Instant>) {
        let mut queue = self.queue();
        queue.missed_at = queue.missed_at.max(at);
    }

    /// The content of the next request.
    pub(crate) fn take(&self) -> (Vec<Waiting>, Option<Instant>) {
        let (mut queue, mut batch, mut len) = (self.queue(), Vec::new(), 0);
        while len < REQUEST_LEN_AIM
            && let Some(waiting) = queue.waiting.pop_front()
        {
            len += waiting.len_bytes();
            batch.push(waiting);
        }
        queue.len_bytes -= len;
        queue.taken = queue.pushed - queue.waiting.len() as u64;
        queue.reporting = queue.missed_at.take();
        (batch, queue.reporting)
    }

    /// Lets that request also report a message that another sender has lost.
    pub(crate) fn note_reporting(&self, missed_at: Option<Instant>) {
        let mut queue = self.queue();
        queue.reporting = queue.reporting.max(missed_at);
    }

    /// Notes that the publisher of the element with this count goes on without the node's answer.
    pub(crate) fn note_unawaited(&self, count: u64) {
        let mut queue = self.queue();
        queue.unawaited = queue.unawaited.max(Some((count, Instant::now())));
    }

    /// What the node may lack and has not been told of, from this sender or a watched one.
    pub(crate) fn arrears(&self) -> Vec<Arrears> {
        let queue = self.queue();
        let lost = queue.missed_at.max(queue.reporting).map(|at| (None, at));
        let own = queue.unawaited.filter(|(count, _)| *count > queue.settled);
        let watched = queue.watched.values().map(|(backlog, at)| (Some(backlog.run), *at));
        let all = watched.chain(lost).chain(own.map(|(_, at)| (Some(self.run), at)));
        all.map(|(run, published_at)| Arrears { run, published_at }).collect()
    }

    /// Notes that the node has answered that request.
    pub(crate) fn settle(&self) {
        let mut queue = self.queue();
        queue.settled = queue.taken;
        queue.reporting = None;
    }

    /// Answers `GetSettled`.
    pub(crate) fn settled(&self) -> Vec<u64> {
        vec![self.run, self.queue().settled]
    }

    /// Answers `WatchBacklog`. The requests of several publishers may arrive out of order.
    pub(crate) fn watch(&self, mut backlog: Backlog) {
        let key = (backlog.from, backlog.run);
        let mut queue = self.queue();
        match queue.watched.get(&key) {
            Some((known, _)) => backlog.count = backlog.count.max(known.count),
            None => self.wakeup.notify_one(),
        }
        queue.watched.insert(key, (backlog, Instant::now()));
    }

    pub(crate) fn watched(&self) -> Vec<(Backlog, Instant)> {
        self.queue().watched.values().copied().collect()
    }

    /// Forgets a backlog, unless it has grown.
    pub(crate) fn unwatch(&self, backlog: Backlog) {
        self.queue().watched.retain(|_, (known, _)| *known != backlog);
    }
}
