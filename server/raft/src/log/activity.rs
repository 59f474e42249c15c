//! What the writer of the log is doing: how far it has synced, and how long that takes.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::extra_time;

/// A slow write counts for this long after its end.
const REMEMBERED_FOR: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct State {
    /// When the write that is under way would have ended on a fast disk.
    due: Option<Instant>,
    /// The longest recent write, and when it ended.
    slowest: Option<(Duration, Instant)>,
    next_frame: u64,
}

/// Shared by the writer and the logs of all groups.
#[derive(Debug, Default)]
pub struct Activity {
    state: Mutex<State>,
    synced: Notify,
}

impl Activity {
    /// Notes that a write of `len` bytes begins.
    pub(super) fn begin(&self, len: usize) {
        self.state.lock().due.get_or_insert_with(|| Instant::now() + extra_time(len));
    }

    /// Notes the end of that write.
    pub(super) fn end(&self) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let took = state.due.take().map_or(Duration::ZERO, |due| now - due);
        if state.slowest.is_none_or(|(most, at)| took >= most || now - at > REMEMBERED_FOR) {
            state.slowest = Some((took, now));
        }
    }

    /// Notes that all frames before this one are on disk.
    pub(super) fn note_synced(&self, next_frame: u64) {
        self.state.lock().next_frame = next_frame;
        self.synced.notify_waiters();
    }

    /// Waits until the frame with this number is on disk.
    pub async fn syncs(&self, frame: u64) {
        loop {
            let synced = self.synced.notified();
            if self.next_frame() > frame {
                return;
            }
            synced.await;
        }
    }

    /// The number of the first frame that may not be on disk.
    pub fn next_frame(&self) -> u64 {
        self.state.lock().next_frame
    }

    /// How long the write that is under way has taken, beyond what its length explains.
    pub fn stalled_for(&self) -> Duration {
        self.state.lock().due.map_or(Duration::ZERO, |due| due.elapsed())
    }

    /// How long a write may take at present.
    pub fn sync_time(&self) -> Duration {
        let slowest = self.state.lock().slowest.filter(|(_, at)| at.elapsed() <= REMEMBERED_FOR);
        slowest.map_or(Duration::ZERO, |(took, _)| took).max(self.stalled_for())
    }
}
