//! Warns when a wait goes on because of the servers, and not because of another owner.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::{Error, locked};

/// A failover is over well before this, and deserves no warning.
const WARN_AFTER: Duration = Duration::from_secs(3);
/// A client warns at most this often, however many of its tasks wait.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// Passes a warning on to the log of another language.
pub(crate) type Warn = Arc<dyn Fn(String) + Send + Sync>;

/// When a client last warned.
#[derive(Default)]
pub(crate) struct Warnings(Mutex<Option<Instant>>);

/// Since when the attempts of one wait have failed because of the servers.
#[derive(Default)]
pub(crate) struct Outage(Option<Instant>);

impl Outage {
    /// Notes a failed attempt. If a warning is due, logs and returns it.
    pub(crate) fn note(
        &mut self,
        warnings: &Warnings,
        key: &[u8],
        error: &Error,
    ) -> Option<String> {
        if matches!(error, Error::Contended { .. }) {
            self.end();
            return None;
        }
        if self.0.get_or_insert_with(Instant::now).elapsed() < WARN_AFTER {
            return None;
        }
        let mut warned_at = locked(&warnings.0);
        if warned_at.is_some_and(|at| at.elapsed() < WARN_INTERVAL) {
            return None;
        }
        *warned_at = Some(Instant::now());
        let warning = format!("still waiting for {:?}: {error}", String::from_utf8_lossy(key));
        tracing::warn!("{warning}");
        Some(warning)
    }

    /// Notes that the servers have answered.
    pub(crate) fn end(&mut self) {
        self.0 = None;
    }
}
