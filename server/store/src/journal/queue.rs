//! The queue of records, and how far it is written and synced.

use std::cell::Cell;
use std::collections::HashMap;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize};
use std::task::{Context, Poll, Waker};

use parking_lot::{Condvar, Mutex};

use holdfast_alloc::buffers::{Buffer, Charge};

use super::gather::Goal;
use super::log_file::LogFile;
use super::round::{self, Round};
use super::tap::Tap;
use crate::durations::Durations;

/// When records are synced (`appendfsync`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Policy {
    /// `appendfsync no`: whenever the operating system does it.
    No = 1,
    /// `appendfsync everysec`.
    EverySecond = 2,
    /// `appendfsync always`: before the reply is sent.
    Always = 3,
}

/// Value of `Journal::policy` while journaling is off.
pub(super) const OFF: u8 = 0;

/// With more unwritten bytes than this, writers wait. The queue, the writer's part of it and their frames then allocate
/// up to four times as much.
const QUEUED_LEN_MAX: u64 = 16 << 20;

thread_local! {
    /// See [`Journal::announce`].
    static ANNOUNCED: Cell<u64> = const { Cell::new(0) };
}

/// The stage that a position must have reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Handed to the operating system.
    Written,
    /// Synced to disk.
    Durable,
}

/// What a connection waits for before it sends its replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    /// The position to wait for.
    pub position: u64,
    /// How far it must have come.
    pub stage: Stage,
}

/// State shared by the commands and the writer.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) bytes: Vec<u8>,
    pub(super) charge: Charge,
    /// The position of the first queued byte.
    pub(super) begin: u64,
    /// The next log file, and the position at which the writer switches to it.
    pub(super) switch: Option<(u64, LogFile)>,
    /// Whether the writer sleeps and must be woken.
    pub(super) asleep: bool,
    /// Asks the writer to sync everything and end.
    pub(super) stop: bool,
    /// Wakes the writer without new records, because the policy has changed.
    pub(super) nudged: bool,
}

impl Queue {
    pub(super) fn note_size(&mut self) {
        self.charge.set(Buffer::Journal, self.bytes.capacity());
    }
}

/// The journal of a node. Off until it is given a file.
#[derive(Debug, Default)]
pub struct Journal {
    /// [`OFF`] or a [`Policy`].
    pub(super) policy: AtomicU8,
    pub(super) queue: Mutex<Queue>,
    pub(super) wake: Condvar,
    pub(super) appended: AtomicU64,
    /// See [`Journal::congest_until`].
    congested_until: AtomicU64,
    pub(super) written: AtomicU64,
    pub(super) durable: AtomicU64,
    /// Clients that wait for a target, by client id.
    pub(super) waiters: Mutex<HashMap<u64, Waiter>>,
    /// How many of them the writer waits for, and what wakes it then.
    wanted: AtomicUsize,
    gathered: Condvar,
    last_waited: AtomicUsize,
    /// Bytes of the current log, of the logs before it, and of the base snapshot.
    pub(super) file_len: AtomicU64,
    pub(super) older_len: AtomicU64,
    pub(super) base_len: AtomicU64,
    /// The number of the current log file, and that file.
    pub(super) current: Mutex<Option<(u64, Arc<File>)>>,
    pub(super) failing: AtomicBool,
    pub(super) failure: Mutex<String>,
    /// Whether a sync is running, for INFO.
    pub(super) syncing: AtomicBool,
    pub(super) delayed_syncs: AtomicU64,
    /// How long syncs took.
    pub syncs: Durations,
    /// The records that the backup lacks.
    pub tap: Tap,
    pub(super) thread: Mutex<Option<std::thread::JoinHandle<()>>>,
}

/// Called with `true` when writing fails, and with `false` when it works again.
pub type OnFailure = Arc<dyn Fn(bool) + Send + Sync>;

/// Wakes the clients of one worker, on that worker. If the writer woke them itself, the worker would
/// interrupt it after the first, send one reply, and go to sleep again.
pub trait Relay: std::fmt::Debug + Send + Sync {
    /// Must not wait.
    fn wake(&self, clients: Vec<Waker>);
}

type Waiter = (Target, Waker, Arc<dyn Relay>);

impl Journal {
    /// Whether changes are recorded.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.policy.load(Relaxed) != OFF
    }

    /// Changes the sync policy. Does nothing while journaling is off.
    pub fn set_policy(&self, policy: Policy) {
        let _ = self.policy.try_update(AcqRel, Acquire, |now| (now != OFF).then_some(policy as u8));
        self.wake_writer();
        self.wake_waiters();
    }

    /// Syncs everything and stops recording.
    pub fn stop(&self) {
        self.end();
        self.tap.end();
        *self.current.lock() = None;
        self.failing.store(false, Release);
        self.policy.store(OFF, Release);
        self.wake_waiters();
    }

    /// Syncs everything before the process ends. Changes that could not be written stay
    /// unacknowledged.
    pub fn end(&self) {
        self.queue.lock().stop = true;
        self.wake_writer();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!("the journal's thread has panicked");
        }
    }

    /// Queues one record, whose bytes `write` appends to the queue. Returns the position after it.
    pub fn append(&self, write: &mut dyn FnMut(&mut Vec<u8>)) -> u64 {
        let mut queue = self.queue.lock();
        let begin = queue.bytes.len();
        let _growing = Buffer::Journal.growing();
        queue.bytes.extend_from_slice(&[0; 4]);
        write(&mut queue.bytes);
        queue.note_size();
        let Ok(len) = u32::try_from(queue.bytes.len() - begin - 4) else {
            tracing::error!(
                "a transaction is too long for a record of the journal, and cannot be undone: the \
                 process exits without recording it"
            );
            std::process::exit(1);
        };
        queue.bytes[begin..begin + 4].copy_from_slice(&len.to_le_bytes());
        let position = queue.begin + queue.bytes.len() as u64;
        self.appended.store(position, Release);
        if !round::holds_back(queue.bytes.len()) {
            self.rouse(&mut queue);
        }
        position
    }

    /// Begins to write the queued records, even those of an open [`Round`].
    pub fn release(&self) {
        self.rouse(&mut self.queue.lock());
    }

    /// Hands the records of a round to the writer.
    #[inline]
    pub fn end_round(&self, round: Round) {
        if round.end() {
            self.release();
        }
    }

    fn rouse(&self, queue: &mut Queue) {
        if !queue.bytes.is_empty() && std::mem::take(&mut queue.asleep) {
            self.wake.notify_one();
        }
    }

    /// Makes the writer switch to `file` at the current position. Call it at the cut of a snapshot.
    pub fn switch_to(&self, file: LogFile) {
        let mut queue = self.queue.lock();
        let position = queue.begin + queue.bytes.len() as u64;
        queue.switch = Some((position, file));
        queue.asleep = false;
        self.wake.notify_one();
    }

    pub(super) fn wake_writer(&self) {
        let mut queue = self.queue.lock();
        (queue.asleep, queue.nudged) = (false, true);
        self.wake.notify_one();
    }

    /// The number of the current log file.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.current.lock().as_ref().map_or(0, |(number, _)| *number)
    }

    /// The number of the current log file, and that file.
    pub(crate) fn current(&self) -> Option<(u64, Arc<File>)> {
        self.current.lock().clone()
    }

    /// The position after the last queued record.
    #[must_use]
    pub fn appended(&self) -> u64 {
        self.appended.load(Acquire)
    }

    /// The position up to which everything is handed to the operating system.
    pub fn written(&self) -> u64 {
        self.written.load(Acquire)
    }

    /// The position up to which everything is synced.
    #[must_use]
    pub fn durable(&self) -> u64 {
        self.durable.load(Acquire)
    }

    /// The stage that a record must have reached before clients learn of it; `None` while journaling is off.
    #[inline]
    fn stage(&self) -> Option<Stage> {
        match self.policy.load(Relaxed) {
            OFF => None,
            policy if policy == Policy::Always as u8 => Some(Stage::Durable),
            _ => Some(Stage::Written),
        }
    }

    #[inline]
    fn position(&self, stage: Stage) -> u64 {
        match stage {
            Stage::Written => self.written(),
            Stage::Durable => self.durable(),
        }
    }

    /// The position up to which clients may learn of records.
    #[inline]
    #[must_use]
    pub fn reached(&self) -> u64 {
        self.stage().map_or(u64::MAX, |stage| self.position(stage))
    }

    /// What output that may show the records up to `seen` must wait for, if anything.
    #[inline]
    #[must_use]
    pub fn target(&self, seen: u64) -> Option<Target> {
        let target = Target { stage: self.stage()?, position: seen.min(self.appended()) };
        (!self.has_reached(target)).then_some(target)
    }

    /// Notes that the messages and invalidations which this thread sends next may tell of the records up to `seen`.
    pub fn announce(&self, seen: u64) {
        ANNOUNCED.set(self.target(seen).map_or(0, |target| target.position));
    }

    /// The position that those must wait for; 0 for none.
    #[must_use]
    pub fn announced() -> u64 {
        ANNOUNCED.get()
    }

    /// Makes the journal count as congested until it has reached `position`, because many messages wait for that.
    pub fn congest_until(&self, position: u64) {
        self.congested_until.fetch_max(position, Relaxed);
    }

    /// Whether so much waits for a slow disk that commands which would add to it must wait. A failing disk refuses them.
    #[inline]
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.is_on()
            && (self.appended().saturating_sub(self.written()) > QUEUED_LEN_MAX
                || self.reached() < self.congested_until.load(Relaxed))
            && !self.is_failing()
    }

    /// Whether a target has been reached. Always `true` while journaling is off.
    #[must_use]
    pub fn has_reached(&self, target: Target) -> bool {
        self.position(target.stage) >= target.position || !self.is_on()
    }

    /// Completes when the target is reached; until then the client's task is registered to be
    /// woken.
    pub fn poll_reached(
        &self,
        client: u64,
        target: Target,
        context: &Context<'_>,
        relay: &Arc<dyn Relay>,
    ) -> Poll<()> {
        if self.has_reached(target) {
            return Poll::Ready(());
        }
        // The record may belong to a round whose next command takes long.
        self.release();
        let mut waiters = self.waiters.lock();
        waiters.insert(client, (target, context.waker().clone(), Arc::clone(relay)));
        let is_complete = waiters.len() == self.wanted.load(Relaxed);
        drop(waiters);
        if is_complete {
            self.gathered.notify_one();
        }
        // The target may have been reached before the waker was registered.
        if self.has_reached(target) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Removes the waker of a client that disconnected while it waited.
    pub fn forget(&self, client: u64) {
        self.waiters.lock().remove(&client);
    }

    /// Blocks until enough clients are waiting for a sync, or the time is over. Returns whether they are.
    pub(super) fn wait_for_clients(&self, Goal { clients, timeout }: Goal) -> bool {
        let mut waiters = self.waiters.lock();
        if waiters.len() < clients {
            self.wanted.store(clients, Relaxed);
            self.gathered.wait_for(&mut waiters, timeout);
        }
        waiters.len() >= clients
    }

    /// Wakes the clients whose target is reached; all of them while writing fails. Returns how many waited.
    pub(super) fn wake_waiters(&self) -> usize {
        let mut ready: Vec<(Arc<dyn Relay>, Vec<Waker>)> = Vec::new();
        let mut waiters = self.waiters.lock();
        let (waited, is_failing) = (waiters.len(), self.is_failing());
        self.last_waited.store(waited, Relaxed);
        for (_, (_, waker, relay)) in
            waiters.extract_if(|_, (target, ..)| is_failing || self.has_reached(*target))
        {
            match ready.iter_mut().find(|(known, _)| Arc::ptr_eq(known, &relay)) {
                Some((_, wakers)) => wakers.push(waker),
                None => ready.push((relay, vec![waker])),
            }
        }
        drop(waiters);
        ready.into_iter().for_each(|(relay, wakers)| relay.wake(wakers));
        waited
    }

    /// How many clients were waiting when the writer last woke some.
    #[must_use]
    pub fn last_waited(&self) -> usize {
        self.last_waited.load(Relaxed)
    }

    /// Whether writing fails.
    #[inline]
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.failing.load(Acquire)
    }

    /// The last write error, while writing fails.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.is_failing().then(|| self.failure.lock().clone())
    }

    /// Bytes of the base snapshot and of all log files.
    #[must_use]
    pub fn sizes(&self) -> (u64, u64) {
        let logs = self.older_len.load(Acquire) + self.file_len.load(Acquire);
        (self.base_len.load(Acquire), logs)
    }

    /// Sets the sizes of the base snapshot and of the logs before the current one, in bytes. Called
    /// at the start and after a rewrite.
    pub fn set_sizes(&self, base: u64, older: u64) {
        self.base_len.store(base, Release);
        self.older_len.store(older, Release);
    }

    /// Queued bytes, whether a sync is running, and the number of slow syncs.
    #[must_use]
    pub fn load(&self) -> (u64, bool, u64) {
        let queued = self.appended().saturating_sub(self.written.load(Acquire));
        (queued, self.syncing.load(Relaxed), self.delayed_syncs.load(Relaxed))
    }
}
