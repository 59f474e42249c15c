//! Counts the commands of clients that this node passes on to a leader.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_store::durations::Durations;

/// The commands that this node has passed on.
#[derive(Debug, Default)]
pub struct Forwarded {
    /// All that have ended.
    pub commands: AtomicU64,
    /// Those without an outcome.
    pub failed: AtomicU64,
    /// How long clients have waited for the leader, once per group of commands.
    pub took: Durations,
}

impl Forwarded {
    /// Counts a group of `count` commands.
    pub(crate) fn note(&self, count: usize, took: Duration, has_outcome: bool) {
        self.took.note(took);
        self.commands.fetch_add(count as u64, Relaxed);
        if !has_outcome {
            self.failed.fetch_add(count as u64, Relaxed);
        }
    }
}
