//! Limits how many attempts of a client are on their way at once. The others wait in the client, in
//! order of arrival.
//!
//! A node answers a connection in order, so all that is written delays the next renewal or release.
//! These take no slot, and pass every attempt that waits here. The window grows while answers are
//! prompt and shrinks when they are late: a long link is filled, and a slow node gets no backlog.
//!
//! Invariant: a slot is taken until a quorum has answered its requests or all have ended, even if
//! the caller has given up. Otherwise short deadlines would let any number of requests through.

use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Mutex as AsyncMutex, Semaphore, mpsc};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::base::{Error, locked};
use crate::net::node::ACQUISITIONS_MAX;
use crate::net::protocol::Outcome;

/// Few enough for a node that syncs to disk for each request.
const SIZE_MIN: usize = 8;
/// The size doubles with each round trip from here, so a small start costs little.
const SIZE_INITIAL: usize = 32;
const SIZE_MAX: usize = ACQUISITIONS_MAX / 2;
/// How long attempts may queue on the nodes: little beside a TTL, and much beside jitter.
const BACKLOG_MAX: Duration = Duration::from_millis(25);

/// The slots of one client.
pub(crate) struct Window {
    /// The semaphore is fair.
    free: Semaphore,
    /// Held by the first waiter, which watches for a stall. Timers in all of thousands of waiters
    /// would keep the runtime from renewing locks.
    watching: AsyncMutex<()>,
    state: Mutex<State>,
}

struct State {
    size: usize,
    /// How long an answer takes without a backlog.
    baseline: Duration,
    /// When a quorum last answered an attempt.
    answered_at: Option<Instant>,
    /// Why the latest attempt failed, if none has been answered since.
    failure: Option<Error>,
}

/// Why a task got no slot.
pub(crate) enum NoSlot {
    /// The nodes answer, but the deadline came first.
    Deadline,
    /// No quorum answers the attempts ahead. Has the error of one, if it has ended.
    Stalled(Option<Error>),
}

impl Default for Window {
    fn default() -> Self {
        let state =
            State { size: SIZE_INITIAL, baseline: Duration::MAX, answered_at: None, failure: None };
        Self {
            free: Semaphore::new(SIZE_INITIAL),
            watching: AsyncMutex::new(()),
            state: Mutex::new(state),
        }
    }
}

impl Window {
    /// Waits for a slot for an attempt that needs `quorum` answers: until `deadline`, and for as
    /// long as some attempt is answered in each `timeout`.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the queue.
    pub(crate) async fn enter(
        self: &Arc<Self>,
        quorum: usize,
        timeout: Duration,
        deadline: Option<Instant>,
    ) -> Result<Slot, NoSlot> {
        match self.free.try_acquire() {
            Ok(permit) => permit.forget(),
            Err(_) => self.wait(timeout, deadline).await?,
        }
        Ok(Slot {
            window: Arc::clone(self),
            missing: quorum,
            taken_at: Instant::now(),
            // A backlog must not cause timeouts either.
            backlog_max: BACKLOG_MAX.min(timeout / 4),
            sets_baseline: self.lock().size == SIZE_MIN,
        })
    }

    async fn wait(&self, timeout: Duration, deadline: Option<Instant>) -> Result<(), NoSlot> {
        let since = Instant::now();
        tokio::select! {
            biased;
            permit = self.free.acquire() => {
                permit.expect("Invariant: the semaphore is never closed").forget();
                return Ok(());
            }
            () = sleep_until(deadline.unwrap_or(since)), if deadline.is_some() => {
                if self.lock().answered_at > Some(since) {
                    return Err(NoSlot::Deadline);
                }
            }
            () = self.stalled(since, timeout) => {}
        }
        Err(NoSlot::Stalled(self.lock().failure.clone()))
    }

    /// Completes when no attempt has been answered for `timeout`, counted from `since` at the
    /// earliest.
    async fn stalled(&self, since: Instant, timeout: Duration) {
        let _first = self.watching.lock().await;
        let due = || self.lock().answered_at.map_or(since, |at| at.max(since)) + timeout;
        while Instant::now() < due() {
            sleep_until(due()).await;
        }
    }

    /// Records why an attempt got too few answers, for the tasks that give up behind it.
    pub(crate) fn explain(&self, failure: Error) {
        self.lock().failure = Some(failure);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }
}

/// The right to send one attempt. Dropping it admits the next, and adjusts the window.
pub(crate) struct Slot {
    window: Arc<Window>,
    /// Answers that a quorum still lacks.
    missing: usize,
    taken_at: Instant,
    backlog_max: Duration,
    /// What is late even in the smallest window is no backlog: the nodes have become slower.
    sets_baseline: bool,
}

impl Drop for Slot {
    fn drop(&mut self) {
        let (elapsed, is_answered) = (self.taken_at.elapsed(), self.missing == 0);
        let mut state = self.window.lock();
        if is_answered {
            state.answered_at = Some(self.taken_at + elapsed);
            state.failure = None;
            state.baseline = if self.sets_baseline { elapsed } else { state.baseline.min(elapsed) };
        }
        // Twice the baseline, because a request may just miss one commit and wait for the next.
        let is_late = elapsed.saturating_sub(self.backlog_max) / 2 > state.baseline;
        // Only a full window shows that the nodes can take that much.
        let is_full = self.window.free.available_permits() == 0;
        let size =
            if is_late { state.size - 1 } else { state.size + usize::from(is_answered && is_full) };
        let before = mem::replace(&mut state.size, size.clamp(SIZE_MIN, SIZE_MAX));
        self.window.free.add_permits(1 + state.size - before);
    }
}

/// The answers to one attempt, which free its slot.
pub(crate) struct Answers {
    receiver: mpsc::UnboundedReceiver<(usize, Outcome)>,
    slot: Option<Slot>,
}

impl Answers {
    pub(crate) fn new(
        receiver: mpsc::UnboundedReceiver<(usize, Outcome)>,
        slot: Option<Slot>,
    ) -> Self {
        Self { receiver, slot }
    }

    /// Waits for the next outcome and its node. `None` at `deadline`.
    ///
    /// # Cancel safety
    /// Safe to drop: no answer is lost.
    pub(crate) async fn next(&mut self, deadline: Instant) -> Option<(usize, Outcome)> {
        let (node, outcome) = timeout_at(deadline, self.receiver.recv()).await.ok()??;
        self.count(&outcome);
        Some((node, outcome))
    }

    /// Counts an outcome towards the quorum that frees the slot.
    pub(crate) fn count(&mut self, outcome: &Outcome) {
        self.slot.take_if(|slot| {
            slot.missing -= usize::from(outcome.is_ok());
            slot.missing == 0
        });
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        let Some(mut slot) = self.slot.take() else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        let mut receiver = mem::replace(&mut self.receiver, mpsc::unbounded_channel().1);
        // Every request reports an outcome in the end, so this task ends too.
        runtime.spawn(async move {
            while slot.missing > 0
                && let Some((_, outcome)) = receiver.recv().await
            {
                slot.missing -= usize::from(outcome.is_ok());
            }
            drop(slot);
        });
    }
}
