//! Work that takes long on a thread that other clients' tasks share. The server uses this, too; it is
//! here because this is the lowest package that runs tasks.

use std::time::Duration;

use tokio::runtime::Handle;

/// Copying this many bytes takes less time than handing tasks over to another thread. A task that
/// moves more through a socket lets other tasks run after each part of this length, because the
/// heartbeats of a member may share its thread.
pub const SHORT_COPY_MAX: usize = 1 << 20;

/// Runs `work`, which takes long, on this thread. If this is a worker thread, another thread takes
/// over its other tasks first.
#[inline]
pub fn run_long<T>(work: impl FnOnce() -> T) -> T {
    if is_worker() { tokio::task::block_in_place(work) } else { work() }
}

/// Runs `work`, which copies `len` bytes or so. This takes long if they are many.
pub fn run_copy<T>(len: usize, work: impl FnOnce() -> T) -> T {
    if len > SHORT_COPY_MAX { run_long(work) } else { work() }
}

/// Whether this may be a worker thread, whose tasks other threads can take over.
fn is_worker() -> bool {
    Handle::try_current()
        .is_ok_and(|handle| handle.runtime_flavor() == tokio::runtime::RuntimeFlavor::MultiThread)
}

/// If this is a worker thread, sleeps for `duration`, so that another thread can take over its
/// other tasks and keep them.
pub fn hold_thread(duration: Duration) {
    if is_worker() {
        tokio::task::block_in_place(|| std::thread::sleep(duration));
    }
}

/// Work on a worker thread whose length is not known beforehand: a script, or many commands in a row.
/// The thread's other tasks must not wait for its end, because they may be those of Raft.
#[derive(Debug)]
pub struct LongWork {
    began_us: u64,
    /// When the other tasks are offered to another thread next.
    offer_at_us: u64,
}

impl LongWork {
    /// The first offer is made after this time.
    const PATIENCE_US: u64 = 10_000;
    /// How long an offer lasts. The shortest suffices if the other thread wakes at once, the longest
    /// if it must wait for a processor.
    const OFFER_US: (u64, u64) = (500, 100_000);

    /// Work that begins at `now_us`, on any monotonic clock.
    #[must_use]
    pub fn new(now_us: u64) -> Self {
        Self { began_us: now_us, offer_at_us: now_us + Self::PATIENCE_US }
    }

    /// Whether [`Self::go_on`] would pause.
    #[inline]
    #[must_use]
    pub fn is_due(&self, now_us: u64) -> bool {
        now_us > self.offer_at_us
    }

    /// To be called between two steps. Offers the other tasks to another thread if that is due.
    #[inline]
    pub fn go_on(&mut self, now_us: u64) {
        if self.is_due(now_us) {
            // It is unknown whether another thread took the tasks, and on a busy machine it may
            // come too late. So they are offered again, each time for longer.
            let took_us = now_us - self.began_us;
            let (least_us, most_us) = Self::OFFER_US;
            hold_thread(Duration::from_micros((took_us / 16).clamp(least_us, most_us)));
            self.offer_at_us = now_us + took_us;
        }
    }
}

/// Parks this task while `is_busy` says so. The pauses grow, so that thousands of such tasks cost little.
pub async fn park_while(is_busy: impl Fn() -> bool) {
    const PAUSE_MIN: Duration = Duration::from_millis(1);
    const PAUSE_MAX: Duration = Duration::from_millis(100);
    let mut since = None;
    while is_busy() {
        let since = since.get_or_insert_with(tokio::time::Instant::now);
        tokio::time::sleep((since.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}
