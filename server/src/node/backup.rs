//! What the continuous backup shares with the rest of the server.

use std::sync::atomic::{AtomicBool, AtomicI64};

use holdfast_backup::{Flush, Status};
use parking_lot::Mutex;

/// This many flushes are remembered, for the time until the store has them.
const FLUSHES_MAX: usize = 64;
/// Of the flushes of one database within this time, only the first is noted. Test suites send thousands.
const FLUSH_GAP_MS: i64 = 1000;

/// What the node that writes the backup tells the others.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// The branch that it writes.
    pub branch: Option<u32>,
    /// What goes wrong.
    pub error: Option<String>,
}

/// One for each process.
#[derive(Debug, Default)]
pub struct Backup {
    /// What goes wrong, if this node writes it.
    pub status: Status,
    /// Set when the process is about to end, so that the last records are due.
    pub is_ending: AtomicBool,
    /// The time up to which this node's own URL and key restore, in Unix milliseconds; not positive for none.
    pub restorable_ms: AtomicI64,
    /// Why they do not restore what the leader has uploaded.
    audit_error: Mutex<Option<String>>,
    /// The last answer of the leader of group 0.
    pub of_leader: Mutex<Report>,
    /// Every member keeps them, because it may be the next to write the backup.
    flushes: Mutex<Vec<Flush>>,
}

impl Backup {
    /// This node's own report.
    pub fn report(&self) -> Report {
        Report { branch: self.status.branch(), error: self.status.error() }
    }

    /// The report of a member that does not write the backup.
    pub fn report_of_follower(&self) -> Report {
        let Report { branch, error } = self.of_leader.lock().clone();
        Report { branch, error: error.or_else(|| self.audit_error.lock().clone()) }
    }

    /// Notes what such a member has found wrong with its own URL or key, and logs a new failure.
    pub fn note_audit(&self, error: Option<String>) {
        let mut last = self.audit_error.lock();
        if let (None, Some(error)) = (&*last, &error) {
            tracing::warn!("backup: {error}");
        }
        *last = error;
    }

    /// Remembers a flush. `false` if it follows another one too closely, or is applied a second time.
    pub fn note_flush(&self, flush: Flush) -> bool {
        let mut all = self.flushes.lock();
        if all.iter().any(|known| {
            known.db == flush.db && (0..FLUSH_GAP_MS).contains(&(flush.time.0 - known.time.0))
        }) {
            return false;
        }
        if all.len() == FLUSHES_MAX {
            all.remove(0);
        }
        all.push(flush);
        true
    }

    /// The latest flushes.
    pub fn flushes(&self) -> Vec<Flush> {
        self.flushes.lock().clone()
    }
}
