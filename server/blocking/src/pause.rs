//! CLIENT PAUSE: holds commands back for some time.

use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicU8, AtomicU64};
use std::time::Duration;

use holdfast_engine::command::{Args, Flags};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::Command;
use tokio::time::Instant;

/// What a pause holds back. Each includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PauseScope {
    /// Writes that this node's own clients have not begun yet.
    NewWrites,
    /// All writes, also those that other members forward.
    Writes,
    /// All commands.
    All,
}

/// Whether commands are held back, and which.
#[derive(Debug)]
pub struct Pause {
    origin: Instant,
    /// Counted from `origin`; 0 when nothing is held.
    until_us: AtomicU64,
    scope: AtomicU8,
}

impl Default for Pause {
    fn default() -> Self {
        Self { origin: Instant::now(), until_us: AtomicU64::new(0), scope: AtomicU8::new(0) }
    }
}

impl Pause {
    /// Holds commands back for `duration`. Neither shortens nor narrows a pause that is active.
    pub fn begin(&self, duration: Duration, scope: PauseScope) {
        let active = if self.is_active() { self.scope.load(Acquire) } else { 0 };
        self.scope.store(active.max(scope as u8), Release);
        let until_us = self.origin.elapsed().saturating_add(duration).as_micros();
        self.until_us.fetch_max(u64::try_from(until_us).unwrap_or(u64::MAX), Release);
    }

    /// Ends the pause.
    pub fn end(&self) {
        self.until_us.store(0, Release);
    }

    /// Whether a pause may be active. This is the only check on the hot path.
    #[inline]
    #[must_use]
    pub fn any(&self) -> bool {
        self.until_us.load(Acquire) != 0
    }

    /// How long the pause still lasts; `None` if there is none.
    #[must_use]
    pub fn remaining(&self) -> Option<Duration> {
        let until_us = Some(self.until_us.load(Acquire)).filter(|until_us| *until_us != 0)?;
        let remaining = Duration::from_micros(until_us).saturating_sub(self.origin.elapsed());
        if remaining.is_zero() {
            let _ = self.until_us.compare_exchange(until_us, 0, Release, Acquire);
            return None;
        }
        Some(remaining)
    }

    /// Whether there is a pause. Each also holds back expiry and eviction, because they change data.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.remaining().is_some()
    }

    /// Whether there is a pause of at least this scope.
    #[must_use]
    pub fn covers(&self, scope: PauseScope) -> bool {
        self.is_active() && self.scope.load(Acquire) >= scope as u8
    }

    /// Whether a command is held back now.
    #[must_use]
    pub fn holds(&self, engine: &Engine, row: &Command, args: Args<'_>) -> bool {
        self.covers(PauseScope::All) || self.is_active() && may_write(engine, row, args)
    }
}

/// Whether a command counts as a write. PUBLISH does, and so does a script without the flag
/// `no-writes`.
fn may_write(engine: &Engine, row: &Command, args: Args<'_>) -> bool {
    match engine.promises(row, args) {
        Some(promises) => !promises.no_writes,
        None => row.is_write() || row.flags.has(Flags::MAY_REPLICATE),
    }
}
