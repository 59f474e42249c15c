//! When this node last could not serve. Clients may have left meanwhile, and gone on at another node.
//!
//! An *interruption* is any fault that delays commands, such as an election. An *isolation* is a time in which this
//! node has reached no majority, or has not run, for so long that a load balancer drops its clients.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

/// An interruption lasts this much longer than its isolation, in which the node reads what has waited in its sockets.
const BACKLOG_TIME: Duration = Duration::from_millis(250);

/// A time on the clock of [`Outages`], in nanoseconds. Every batch looks at these, so they are plain numbers.
#[derive(Debug, Clone, Copy)]
pub struct Moment(u64);

impl Moment {
    /// The time from `earlier` to this moment.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// The outages of one node.
#[derive(Debug)]
pub struct Outages {
    started: Instant,
    /// A deadline and not a flag, so that a process that was paused knows it before any of its timers has fired.
    connected_until: AtomicU64,
    isolated_until: AtomicU64,
    interrupted_until: AtomicU64,
    isolation: Notify,
}

impl Outages {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            connected_until: AtomicU64::new(u64::MAX),
            isolated_until: AtomicU64::default(),
            interrupted_until: AtomicU64::default(),
            isolation: Notify::new(),
        }
    }

    fn nanos_at(&self, at: Instant) -> u64 {
        (at - self.started).as_nanos() as u64
    }

    /// The present time.
    #[must_use]
    pub fn now(&self) -> Moment {
        Moment(self.nanos_at(Instant::now()))
    }

    pub(crate) fn note_interruption(&self) {
        self.interrupted_until.fetch_max(self.now().0 + 1, Release);
    }

    /// Says from when on this node is isolated, unless this is called again before. `None` means never.
    pub(crate) fn note_connected_until(&self, until: Option<Instant>) {
        if self.is_isolated() {
            self.isolated_until.store(self.now().0 + 1, Release);
            self.interrupted_until.fetch_max(self.nanos_at(Instant::now() + BACKLOG_TIME), Release);
            self.isolation.notify_waiters();
        }
        self.connected_until.store(until.map_or(u64::MAX, |until| self.nanos_at(until)), Release);
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.now().0 > self.connected_until.load(Acquire)
    }

    /// Whether this node was isolated at any time from `since` to `now`.
    #[must_use]
    pub fn was_isolated(&self, since: Moment, now: Moment) -> bool {
        now.0 > self.connected_until.load(Acquire) || self.isolated_until.load(Acquire) > since.0
    }

    /// Whether it was interrupted at any time from `since` to `now`.
    #[inline]
    #[must_use]
    pub fn was_interrupted(&self, since: Moment, now: Moment) -> bool {
        now.0 > self.connected_until.load(Acquire) || self.interrupted_until.load(Acquire) > since.0
    }

    /// Waits until this node is isolated.
    pub async fn isolation(&self) {
        self.isolation.notified().await;
    }
}
