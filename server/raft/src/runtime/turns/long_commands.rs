//! Limits how many clients of a worker run at once.
//!
//! A long command keeps its thread, and the worker goes on in another. A crowd of them would take the processors from Raft,
//! and at last every thread that the runtime may start. So beyond a few, the next client waits until one has ended.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::Notify;

/// One slow script, the eight threads that may wait for its shards, and one for INFO: those hold up no other client.
pub(super) const RUNNING_MAX: usize = 10;
/// More than a few slow scripts, which must not cost the other clients their share of a processor.
const MANY: usize = 6;
/// The longest wait for each further command. Those that run may never end, unless SCRIPT KILL gets its turn.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Counts the clients that are running. Seen from another task of their worker, all of them are in long commands.
#[derive(Debug, Default)]
pub(super) struct LongCommands {
    running: AtomicUsize,
    /// So many have been waited for in vain, and hold up nobody any more.
    tolerated: AtomicUsize,
    room: Notify,
}

/// How a wait for room has ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// There was room, or a command has ended.
    Made,
    /// No command has ended, and perhaps none ever will.
    Stuck,
}

pub(super) struct Running<'a>(&'a LongCommands);

impl LongCommands {
    /// Counts a client until the result is dropped.
    pub(super) fn count(&self) -> Running<'_> {
        self.running.fetch_add(1, Relaxed);
        Running(self)
    }

    pub(super) fn are_too_many(&self) -> bool {
        self.running.load(Relaxed) > RUNNING_MAX.max(self.tolerated.load(Relaxed))
    }

    /// Yields the processor while many commands run.
    ///
    /// The system prefers the thread that has just taken the worker over to those that have worked for a while. If each new one
    /// goes straight on to a long command, the others do not get back to the pool, and ever more threads are started.
    pub(super) fn let_threads_finish(&self) {
        if self.running.load(Relaxed) >= MANY {
            std::thread::yield_now();
        }
    }

    /// Returns once a further command may run.
    pub(super) async fn wait_for_room(&self) -> Progress {
        if !self.are_too_many() {
            return Progress::Made;
        }
        let before = self.running.load(Relaxed);
        let has_room = async {
            while self.running.load(Relaxed) > RUNNING_MAX {
                self.room.notified().await;
            }
        };
        if tokio::time::timeout(WAIT_MAX, has_room).await.is_ok() {
            return Progress::Made;
        }
        let running = self.running.load(Relaxed);
        self.tolerated.store(running, Relaxed);
        if running < before { Progress::Made } else { Progress::Stuck }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let left = self.0.running.fetch_sub(1, Relaxed) - 1;
        if left >= RUNNING_MAX {
            self.0.tolerated.fetch_min(left, Relaxed);
            self.0.room.notify_one();
        }
    }
}
