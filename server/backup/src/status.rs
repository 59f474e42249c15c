//! What the node that writes the backup tells the operator.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::error::Error;

pub(crate) const WARN_EVERY: Duration = Duration::from_secs(60);

/// What goes wrong. Each failure stays until its own work succeeds.
#[derive(Debug, Default)]
pub struct Status {
    pub(crate) fork: Failure,
    /// Objects were lost, and no new snapshot has made up for them yet.
    pub(crate) loss: Failure,
    pub(crate) records: Failure,
    pub(crate) snapshot: Failure,
    pub(crate) check: Failure,
    pub(crate) probe: Failure,
    pub(crate) pruning: Failure,
    /// 0 until this process has written one.
    pub(crate) branch: AtomicU32,
}

impl Status {
    fn failures(&self) -> [&Failure; 7] {
        [
            &self.fork,
            &self.loss,
            &self.records,
            &self.snapshot,
            &self.check,
            &self.probe,
            &self.pruning,
        ]
    }

    /// All current errors, in one line.
    pub fn error(&self) -> Option<String> {
        let mut texts: Vec<_> = self.failures().into_iter().filter_map(Failure::text).collect();
        texts.dedup();
        (!texts.is_empty()).then(|| texts.join(". Also, "))
    }

    /// Whether records do not reach the store.
    pub fn is_stalled(&self) -> bool {
        self.records.text().is_some()
    }

    /// The branch that this process has last written.
    pub fn branch(&self) -> Option<u32> {
        Some(self.branch.load(Relaxed)).filter(|number| *number > 0)
    }

    /// Notes why the writer does not run.
    pub fn note_stopped(&self, error: Error) {
        self.records.note(error);
    }

    pub(crate) fn clear(&self) {
        self.failures().into_iter().for_each(Failure::clear);
    }
}

/// An error, and when one was last logged.
#[derive(Debug, Default)]
pub(crate) struct Failure(Mutex<Option<(Error, Instant)>>);

impl Failure {
    pub(crate) fn text(&self) -> Option<String> {
        self.0.lock().as_ref().map(|(error, _)| error.to_string())
    }

    pub(crate) fn note(&self, error: Error) {
        let mut last = self.0.lock();
        let is_alike =
            |other: &Error| std::mem::discriminant(other) == std::mem::discriminant(&error);
        let logged = last.take().filter(|(other, at)| is_alike(other) && at.elapsed() < WARN_EVERY);
        if logged.is_none() {
            tracing::warn!("backup: {error}");
        }
        *last = Some((error, logged.map_or_else(Instant::now, |(_, at)| at)));
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }

    pub(crate) fn set(&self, result: Result<(), Error>) {
        result.map_or_else(|error| self.note(error), |()| self.clear());
    }
}
