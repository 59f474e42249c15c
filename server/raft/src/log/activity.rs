//! What the writer of the log is doing: how far it has synced, and how long that takes.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use super::index::locked;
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
pub struct Activity(Mutex<State>);

impl Activity {
    /// Notes that a write of `len` bytes begins.
    pub(super) fn begin(&self, len: usize) {
        locked(&self.0).due.get_or_insert_with(|| Instant::now() + extra_time(len));
    }

    /// Notes the end of that write.
    pub(super) fn end(&self) {
        let (mut state, now) = (locked(&self.0), Instant::now());
        let took = state.due.take().map_or(Duration::ZERO, |due| now - due);
        if state.slowest.is_none_or(|(most, at)| took >= most || now - at > REMEMBERED_FOR) {
            state.slowest = Some((took, now));
        }
    }

    /// Notes that all frames before this one are on disk.
    pub(super) fn note_synced(&self, next_frame: u64) {
        locked(&self.0).next_frame = next_frame;
    }

    /// The number of the first frame that may not be on disk.
    pub fn next_frame(&self) -> u64 {
        locked(&self.0).next_frame
    }

    /// How long the write that is under way has taken, beyond what its length explains.
    pub fn stalled_for(&self) -> Duration {
        locked(&self.0).due.map_or(Duration::ZERO, |due| due.elapsed())
    }

    /// How long a write may take at present.
    pub fn sync_time(&self) -> Duration {
        let slowest = locked(&self.0).slowest.filter(|(_, at)| at.elapsed() <= REMEMBERED_FOR);
        slowest.map_or(Duration::ZERO, |(took, _)| took).max(self.stalled_for())
    }
}
