//! Whether a member's clients pop jobs. Its probes tell that, so that members which stop together keep their majority
//! until all have confirmed their jobs.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// The workers among this node's clients.
#[derive(Debug, Default)]
pub struct Workers(AtomicBool);

impl Workers {
    /// Notes that a client has popped a job, or is about to.
    pub fn note_present(&self) {
        self.0.store(true, Relaxed);
    }

    /// Notes that all clients are gone, and that their jobs are reported.
    pub fn note_gone(&self) {
        self.0.store(false, Relaxed);
    }

    /// Whether there may be any.
    #[must_use]
    pub fn any(&self) -> bool {
        self.0.load(Relaxed)
    }
}
