//! The one measure of a link: whether the bytes of waiting entries are being acknowledged.
//!
//! An append lives while they are, however slowly. While they are not, the time counts as a
//! [stall](crate::peers::stalls). Nothing is measured until a wait has become unusually long.
//!
//! Invariant: only what is acknowledged between two looks is progress. A new connection begins with short
//! messages, which even a link that loses all large packets carries.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::gauge::Gauge;
use crate::peers::stalls::{Flow, Stalls};

/// The time between two looks at a connection. TCP repeats a lost packet a little sooner.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// What a look has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Seen {
    /// Bytes were acknowledged since the last look.
    Progress,
    /// The link has nothing to carry: all has arrived, or the receiver is too busy to read.
    Idle,
    /// Bytes have waited for this long.
    Stall(Duration),
    Unknown,
}

/// Where the stall of one flow is noted.
#[derive(Debug, Clone, Copy)]
pub(super) struct StallLog<'a> {
    pub(super) stalls: &'a Stalls,
    pub(super) flow: Flow,
}

impl StallLog<'_> {
    /// Notes that the flow moves.
    pub(super) fn end(self) {
        self.stalls.end(self.flow);
    }

    fn extend(self, duration: Duration) {
        self.stalls.extend(self.flow, duration);
    }
}

/// Observes one connection while something waits for it.
#[derive(Debug)]
pub(super) struct Watch {
    /// The last look, or the beginning of the wait.
    looked: Instant,
    /// The bytes that were acknowledged at that look.
    acknowledged_len: Option<u64>,
    /// The last progress, or the beginning of the wait.
    moved: Instant,
}

impl Watch {
    /// For a wait that has begun at this time.
    pub(super) fn new(since: Instant) -> Self {
        Self { looked: since, acknowledged_len: None, moved: since }
    }

    /// Goes on with a wait that has begun at this time. Earlier looks say nothing about it.
    pub(super) fn follow(&mut self, since: Instant) {
        if since > self.looked {
            *self = Self::new(since);
        }
        self.moved = self.moved.max(since);
    }

    /// When to look next, if the wait may go without progress for `limit`.
    pub(super) fn next_look(&self, limit: Duration) -> Instant {
        (self.looked + LOOK_EVERY).min(self.moved + limit)
    }

    /// Whether there was no progress for this long, as of the last look.
    pub(super) fn is_overdue(&self, limit: Duration) -> bool {
        self.looked >= self.moved + limit
    }

    /// The time since the last look. A longer gap than planned is a pause of this process.
    fn lap(&mut self) -> Duration {
        let before = std::mem::replace(&mut self.looked, Instant::now());
        (self.looked - before).min(2 * LOOK_EVERY)
    }

    fn read(&mut self, gauge: &Gauge) -> Seen {
        let waited = self.lap();
        let Some(delivery) = gauge.read() else { return Seen::Unknown };
        let before = self.acknowledged_len.replace(delivery.acknowledged_len);
        if before.is_some_and(|before| delivery.acknowledged_len > before) {
            self.moved = self.looked;
            Seen::Progress
        } else if delivery.is_waiting {
            Seen::Stall(waited)
        } else {
            Seen::Idle
        }
    }

    /// Looks at a connection on which so many bytes of entries are unanswered.
    pub(super) fn look(&mut self, log: StallLog<'_>, gauge: &Gauge, waiting_len: usize) {
        match self.read(gauge) {
            _ if waiting_len == 0 => {}
            Seen::Progress | Seen::Idle => log.end(),
            Seen::Stall(duration) => log.extend(duration),
            Seen::Unknown => {}
        }
    }
}

/// Observes the transfer of a snapshot of `len` bytes, which stands for the entries in it, until it is dropped.
pub(super) async fn snapshot(log: StallLog<'_>, gauge: &Gauge, len: usize) -> Infallible {
    let mut watch = Watch::new(Instant::now());
    loop {
        sleep_until(watch.looked + LOOK_EVERY).await;
        watch.look(log, gauge, len);
    }
}

/// Waits for a connection that entries need. The handshake of TLS has large packets too, so this time counts as a
/// stall, unless the trunk that will carry them works. `trunk` gives its gauge, if it is open.
pub(super) async fn opening<T>(
    log: StallLog<'_>,
    trunk: impl Fn() -> Option<Gauge>,
    open: impl Future<Output = T>,
) -> T {
    let mut open = pin!(open);
    let mut watch = Watch::new(Instant::now());
    loop {
        if let Ok(opened) = timeout_at(watch.looked + LOOK_EVERY, &mut open).await {
            return opened;
        }
        let seen = match trunk() {
            Some(gauge) => watch.read(&gauge),
            None => Seen::Stall(watch.lap()),
        };
        if let Seen::Stall(duration) = seen {
            log.extend(duration);
        }
    }
}

/// Whether bytes wait on a connection, and none is acknowledged between two looks. For one that is being given up,
/// because it has long carried no answer.
pub async fn is_stalled(gauge: &Gauge) -> bool {
    let mut watch = Watch::new(Instant::now());
    if !matches!(watch.read(gauge), Seen::Stall(_)) {
        return false;
    }
    sleep_until(watch.looked + LOOK_EVERY).await;
    matches!(watch.read(gauge), Seen::Stall(_))
}
