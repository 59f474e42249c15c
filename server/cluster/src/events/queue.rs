//! The messages that wait for one other node.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, PoisonError};

use holdfast_raft::types::GroupId;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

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

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Waiting>,
    len_bytes: usize,
    /// When the node last missed a message, unless it has been told.
    missed_at: Option<Instant>,
}

/// What waits for one node.
#[derive(Default)]
pub(crate) struct Outbox {
    queue: Mutex<Queue>,
    pub(crate) wakeup: Notify,
    /// Whether publishers go on without its answer.
    pub(crate) is_late: AtomicBool,
}

impl Outbox {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.queue().waiting.is_empty()
    }

    pub(crate) fn push(&self, waiting: Waiting) {
        let mut queue = self.queue();
        if queue.len_bytes > QUEUE_LEN_MAX {
            *queue = Queue { missed_at: Some(Instant::now()), ..Queue::default() };
        }
        queue.len_bytes += waiting.len_bytes();
        queue.waiting.push_back(waiting);
        self.wakeup.notify_one();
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
        (batch, queue.missed_at.take())
    }
}
