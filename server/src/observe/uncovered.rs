//! The key of the latest blocking pop that `redeliver-keys` has not covered. It shows an operator which pattern is missing.

use holdfast_engine::time::DbIndex;
use parking_lot::Mutex;

/// No queue has a longer name. A longer key is not kept in part, because permissions apply only to the whole.
const KEY_LEN_MAX: usize = 1024;

/// That key and its database, unless there was no such pop or its key was too long.
#[derive(Debug, Default)]
pub struct UncoveredKey(Mutex<Option<(DbIndex, Vec<u8>)>>);

impl UncoveredKey {
    /// Replaces the key.
    pub fn set(&self, db: DbIndex, key: &[u8]) {
        let latest = (key.len() <= KEY_LEN_MAX).then(|| (db, key.to_vec()));
        *self.0.lock() = latest;
    }

    /// Returns a copy.
    #[must_use]
    pub fn get(&self) -> Option<(DbIndex, Vec<u8>)> {
        self.0.lock().clone()
    }

    pub(super) fn reset(&self) {
        *self.0.lock() = None;
    }
}
