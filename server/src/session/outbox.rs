//! The messages that wait to be sent to a client, outside the order of its replies.
//!
//! Invariant: a message that may tell of a change stays here until the journal has that change, and so do all behind it.
//! Only a connection that waits for [`Outbox::taken_position`] before it sends anything may take it earlier.
//! That wait is not the client's fault, so these *delayed* messages do not count towards its limit.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use bytes::Bytes;
use holdfast_alloc::buffers::{Buffer, Charge};
use holdfast_resp::{Output, SHARED_LEN_MIN};
use holdfast_store::journal::Journal;
use parking_lot::Mutex;

/// A client with more unsent output than this is behind with reading.
pub const BACKLOG_LEN_MIN: usize = 64 << 10;
/// With more delayed messages than this for one client, writers and publishers wait for the disk too.
const DELAYED_LEN_MAX: usize = 64 << 20;
/// About what the blocks and the entry of a queued message take beyond its bytes.
const MESSAGE_OVERHEAD: usize = 128;

/// The messages of one client.
#[derive(Debug, Default)]
pub struct Outbox {
    queue: Mutex<Queue>,
    has_messages: AtomicBool,
    taken_position: AtomicU64,
    excused_len: AtomicUsize,
}

#[derive(Debug, Default)]
struct Queue {
    /// Each with the journal's position that it waits for; 0 unless it is delayed.
    messages: VecDeque<(u64, Bytes)>,
    len: usize,
    delayed_len: usize,
    /// The memory of the delayed messages that are too short to carry a charge of their own.
    short_bytes: usize,
    charge: Charge,
    /// The position that new messages wait for at least.
    position: u64,
    /// 0 for no limit.
    len_max: usize,
    journal: Option<Arc<Journal>>,
    state: State,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    Closed,
    Overflowed,
}

/// The messages have exceeded their limit. They are dropped, and the client must be disconnected.
#[derive(Debug)]
pub(super) struct Overflow;

impl Outbox {
    /// Sets the journal that messages wait for, and the limit on the bytes of the others.
    pub fn open(&self, journal: Arc<Journal>, len_max: usize) {
        let mut queue = self.queue.lock();
        queue.journal = Some(journal);
        queue.len_max = len_max;
    }

    /// Drops all waiting messages and all later ones. Returns whether they have exceeded the limit.
    pub fn close(&self) -> bool {
        let closed = Queue { state: State::Closed, ..Queue::default() };
        std::mem::replace(&mut *self.queue.lock(), closed).state == State::Overflowed
    }

    /// Queues a message that may tell of the records up to `position`.
    pub(super) fn push(&self, message: Bytes, position: u64) -> Result<(), Overflow> {
        let queue = &mut *self.queue.lock();
        if queue.state != State::Open {
            return Ok(());
        }
        let position = position.max(queue.position);
        let awaited = queue.journal.as_ref().filter(|of| position > 0 && of.reached() < position);
        queue.position = if awaited.is_some() { position } else { 0 };
        queue.len += message.len();
        let mut is_over = false;
        if let Some(journal) = awaited {
            queue.delayed_len += message.len();
            queue.short_bytes += short_bytes(&message);
            queue.charge.set_roughly(Buffer::Messages, queue.short_bytes);
            if queue.delayed_len > DELAYED_LEN_MAX {
                journal.congest_until(position);
                // A full disk may stay full for days, and publishers do not wait for it.
                is_over = journal.is_failing();
            }
        }
        if is_over || queue.len_max > 0 && queue.len - queue.delayed_len > queue.len_max {
            *queue = Queue { state: State::Overflowed, ..Queue::default() };
            return Err(Overflow);
        }
        queue.messages.push_back((queue.position, message));
        self.has_messages.store(true, Release);
        Ok(())
    }

    /// Delays further messages, because the connection sends nothing until the journal has reached `position`.
    pub fn delay_until(&self, position: u64) {
        let mut queue = self.queue.lock();
        queue.position = queue.position.max(position);
    }

    /// Moves the messages up to the journal's position `reached` to `output`. Returns the position that the next one waits for.
    pub fn take(&self, reached: u64, output: &mut Output) -> Option<u64> {
        let queue = &mut *self.queue.lock();
        while let Some((position, message)) = queue.messages.pop_front_if(|next| next.0 <= reached)
        {
            queue.len -= message.len();
            if position > 0 {
                self.taken_position.store(position, Relaxed);
                self.excused_len.store(self.excused_len().max(queue.delayed_len), Relaxed);
                queue.delayed_len -= message.len();
                queue.short_bytes -= short_bytes(&message);
                queue.charge.set_roughly(Buffer::Messages, queue.short_bytes);
            }
            append(&message, output);
        }
        queue.messages.shrink_to(BACKLOG_LEN_MIN / MESSAGE_OVERHEAD + 2 * queue.messages.len());
        self.has_messages.store(!queue.messages.is_empty(), Release);
        queue.messages.front().map(|(position, _)| *position)
    }

    /// Whether any message waits.
    #[inline]
    #[must_use]
    pub fn has_messages(&self) -> bool {
        self.has_messages.load(Acquire)
    }

    /// Bytes of the messages that wait.
    #[must_use]
    pub fn queued_len(&self) -> usize {
        if self.has_messages() { self.queue.lock().len } else { 0 }
    }

    /// The journal's position after all that the taken messages may tell of.
    #[inline]
    #[must_use]
    pub fn taken_position(&self) -> u64 {
        self.taken_position.load(Relaxed)
    }

    /// The most bytes that were delayed at once, since the client last had all its output. They reach it in a burst, so
    /// its limits are higher by that much.
    #[must_use]
    pub fn excused_len(&self) -> usize {
        self.excused_len.load(Relaxed)
    }

    /// Notes that the socket has accepted all output.
    #[inline]
    pub fn note_flushed(&self) {
        self.excused_len.store(0, Relaxed);
    }
}

fn short_bytes(message: &Bytes) -> usize {
    if message.len() < SHARED_LEN_MIN { message.len() + MESSAGE_OVERHEAD } else { 0 }
}

/// Appends a message. The copies in a backlog become parts of [`Buffer::Messages`], so that no key is evicted for them.
fn append(message: &Bytes, output: &mut Output) {
    if output.len() > BACKLOG_LEN_MIN && output.tail_len() + message.len() >= SHARED_LEN_MIN {
        output.move_tail(|tail| Bytes::from_owner(Buffer::Messages.vec(|| tail.to_vec())));
    }
    output.push(message);
}
