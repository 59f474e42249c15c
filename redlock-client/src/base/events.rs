//! Tells a program's callback how each wait and each held lock has ended.
//!
//! Invariant: a wait is reported exactly once, and so is the end of a lock that it has acquired.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::base::clock::BootInstant;
use crate::base::error::Error;

/// What [`Builder::on_event`](crate::Builder::on_event) is told.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LockEvent {
    /// What has happened.
    pub kind: LockEventKind,
    /// The resource, without the key prefix. Commas separate several.
    pub name: String,
    /// How long the caller waited.
    pub wait: Duration,
    /// How long it held the lock, if that has ended. Otherwise zero.
    pub hold: Duration,
    /// Why the wait has failed.
    pub error: Option<Error>,
}

/// How a wait or a held lock has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockEventKind {
    /// The wait has ended with the lock.
    Acquired,
    /// The wait has ended with an error, for example because another owner holds the lock.
    Failed,
    /// The caller has dropped the wait.
    Cancelled,
    /// The lock was released or dropped while it was held.
    Released,
    /// The lock has ended before its release. If it is not renewed, that is reported at the next
    /// extension, release or drop.
    Lost,
}

impl LockEventKind {
    /// The name in lower case, as for the label of a metric.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Acquired => "acquired",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Released => "released",
            Self::Lost => "lost",
        }
    }
}

pub(crate) type Listener = Arc<dyn Fn(LockEvent) + Send + Sync>;

/// The events of one acquisition. Dropping it reports a cancellation or a release, if nothing else
/// has ended the acquisition.
pub(crate) struct Reporter {
    listener: Listener,
    name: String,
    began: BootInstant,
    acquired_at: OnceLock<BootInstant>,
    has_ended: AtomicBool,
}

impl Reporter {
    pub(crate) fn new(listener: Listener, name: String) -> Self {
        let began = BootInstant::now();
        Self { listener, name, began, acquired_at: OnceLock::new(), has_ended: false.into() }
    }

    pub(crate) fn acquired(&self) {
        let now = *self.acquired_at.get_or_init(BootInstant::now);
        self.report(LockEventKind::Acquired, now, None);
    }

    pub(crate) fn failed(&self, error: &Error) {
        self.end(LockEventKind::Failed, Some(error.clone()));
    }

    pub(crate) fn lost(&self) {
        self.end(LockEventKind::Lost, None);
    }

    fn end(&self, kind: LockEventKind, error: Option<Error>) {
        if !self.has_ended.swap(true, Ordering::SeqCst) {
            self.report(kind, BootInstant::now(), error);
        }
    }

    fn report(&self, kind: LockEventKind, now: BootInstant, error: Option<Error>) {
        let waited_until = self.acquired_at.get().copied().unwrap_or(now);
        let wait = waited_until.since(self.began);
        let hold = now.since(waited_until);
        (self.listener)(LockEvent { kind, name: self.name.clone(), wait, hold, error });
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        let kind = match self.acquired_at.get() {
            Some(_) => LockEventKind::Released,
            None => LockEventKind::Cancelled,
        };
        self.end(kind, None);
    }
}
