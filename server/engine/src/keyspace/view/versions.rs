//! The versions of keys, which WATCH takes and EXEC compares.

use super::View;
use crate::keyspace::deletions::{Deletions, OwnMark, absent_version};

impl View<'_> {
    /// The version that WATCH compares: that of the last change of a live key, or that of the last
    /// deletion with its shared mark for an absent key. The lowest bit is 1 if the key is absent.
    #[must_use]
    pub fn version(&self, key: &[u8]) -> u64 {
        let hash = self.hash(key);
        let Some(index) = self.position(self.place(hash)) else {
            return 1;
        };
        let side = self.side(index);
        match self.peek(key) {
            // Versions are only compared for equality. The factors keep one change from cancelling
            // another.
            Some(record) => {
                let swapped = side.swapped().wrapping_mul(0x9e37_79b9_7f4a_7c15);
                // An expired field changes the hash without a command.
                let expired =
                    record.last_expired_field(self.context.now).map_or(0, |at| at.0 as u64);
                let passed = expired.wrapping_mul(0xd6e8_feb8_6659_fd93);
                record.version().wrapping_add(swapped).wrapping_add(passed) << 1
            }
            None => absent_version(side.deletions.shared_mark(hash)),
        }
    }

    /// Whether this view has set the deletion mark of a key.
    pub(crate) fn has_marked_deletion(&self, key: &[u8]) -> bool {
        let hash = self.hash(key);
        self.position(self.place(hash)).is_some_and(|index| {
            self.side(index).deletions.shared_mark(hash) == self.context.sequence
        })
    }

    /// Whether a key is untouched since it had this version.
    pub(crate) fn has_version(&self, key: &[u8], version: u64) -> bool {
        let matches = |mark: OwnMark| [mark.version(), mark.local_version()].contains(&version);
        // Where every member runs the transaction, the watchers of one must not decide anything.
        self.version(key) == version
            || !self.host.is_replica() && self.own_mark(key).is_some_and(matches)
    }

    /// The mark of a key that is absent, and watched on this node.
    pub(crate) fn own_mark(&self, key: &[u8]) -> Option<OwnMark> {
        self.deletions_if_absent(key)?.own_mark(self.hash(key))
    }

    /// Gives an absent key its own mark. If one is returned, [`Keyspace::unwatch`](crate::keyspace::Keyspace::unwatch) must follow.
    pub(crate) fn watch(&self, key: &[u8]) -> Option<OwnMark> {
        Some(self.deletions_if_absent(key)?.watch(self.hash(key), self.random()))
    }

    fn deletions_if_absent(&self, key: &[u8]) -> Option<&Deletions> {
        let index = self.position(self.place(self.hash(key)))?;
        (self.peek(key).is_none() && self.keyspace().group_rules().marks_absent_keys)
            .then(|| &self.side(index).deletions)
    }
}
