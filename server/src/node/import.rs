//! Whether a new cluster still lacks keys of the file from which it was founded.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// The shared setting that tells all members.
pub const SETTING: &str = "restore-state";
/// Its value from the founding on.
pub const LOADING: &[u8] = b"loading";
/// Its value once all keys are in their groups.
pub const DONE: &[u8] = b"done";

/// A copy of that setting for the hot path.
#[derive(Debug, Default)]
pub struct Import(AtomicBool);

impl Import {
    /// While this holds, the data is neither served nor backed up.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.0.load(Relaxed)
    }

    /// Takes a value of the setting.
    pub fn note(&self, state: &[u8]) {
        self.0.store(state == LOADING, Relaxed);
    }
}
