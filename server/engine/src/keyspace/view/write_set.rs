//! The keys that a view notes its next record for.

use smallvec::SmallVec;

use crate::time::DbIndex;

/// The shards could not list more keys than this anyway.
const KEYS_MAX: usize = 4096;

/// What a view may have changed since its last record.
#[derive(Default)]
pub(super) struct WriteSet {
    /// The database and the hash of each key.
    pub(super) keys: SmallVec<(DbIndex, u64), 2>,
    pub(super) has_all_keys: bool,
}

impl WriteSet {
    pub(super) fn add(&mut self, db: DbIndex, hash: u64) {
        if self.keys.len() == KEYS_MAX {
            self.add_all_keys();
        } else if self.keys.last() != Some(&(db, hash)) {
            self.keys.push((db, hash));
        }
    }

    #[inline]
    pub(super) fn owns_nothing(&self) -> bool {
        !self.keys.spilled()
    }

    /// For a change that any command may notice: a flush, a swap, or one of the functions or the feeds.
    pub(super) fn add_all_keys(&mut self) {
        self.has_all_keys = true;
    }
}
