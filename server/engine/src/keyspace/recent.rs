//! Which record of a leader or a journal has last changed each key of a shard.
//!
//! Only uncommitted records matter, and a shard has few of those. So it lists its latest keys, and one number stands for
//! all others. Invariant: the answer may be too high, which costs a needless wait, but is never too low.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use crate::record::Lines;

/// With 1,000 uncommitted keys in a database, one shard in 5,000 has more than this.
const LISTED: usize = 8;

/// Invariant: it changes only while its shard is locked for writing, and is read only while that is locked.
#[derive(Debug, Default)]
pub(super) struct RecentChanges {
    /// The low bits of the listed keys' hashes. Keys with the same bits count as one.
    tags: [AtomicU32; LISTED],
    records: [AtomicU64; LISTED],
    /// No later record has changed a key that is not listed.
    unlisted: AtomicU64,
}

impl RecentChanges {
    fn find(&self, hash: u64) -> Option<usize> {
        self.tags.iter().position(|tag| tag.load(Relaxed) == hash as u32)
    }

    /// Starts loading all of it. Whatever the order of its fields, they lie on at most three cache lines.
    #[inline]
    pub(super) fn prefetch(&self) {
        Lines::load_now(&self.tags);
        Lines::load_now(&self.records);
        Lines::load_now(&self.unlisted);
    }

    /// The number of the last record that may have changed the key with this hash.
    pub(super) fn last_record(&self, hash: u64) -> u64 {
        self.find(hash).map_or(&self.unlisted, |place| &self.records[place]).load(Relaxed)
    }

    /// Notes that this record changes the key with this hash.
    pub(super) fn note(&self, hash: u64, record: u64) {
        let place = self.find(hash).unwrap_or_else(|| self.unlist_oldest());
        self.tags[place].store(hash as u32, Relaxed);
        self.records[place].store(record, Relaxed);
    }

    /// Returns the place that it has made free.
    fn unlist_oldest(&self) -> usize {
        let records = self.records.iter().map(|record| record.load(Relaxed)).enumerate();
        let (place, oldest) = records.min_by_key(|(_, record)| *record).unwrap_or_default();
        self.unlisted.store(oldest.max(self.unlisted.load(Relaxed)), Relaxed);
        place
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_change_is_forgotten(changes in prop::collection::vec((0u64..24, 0u64..2), 0..200)) {
            let recent = RecentChanges::default();
            let hash = |key: u64| (key / 20) << 32 | (key % 20);
            let mut truth = [0; 24];
            let mut record = 1;
            for (key, step) in changes {
                record += step;
                recent.note(hash(key), record);
                truth[key as usize] = record;
                for (key, last) in (0..).zip(truth) {
                    prop_assert!(recent.last_record(hash(key)) >= last);
                }
            }
        }
    }

    #[test]
    fn a_few_busy_keys_concern_no_other() {
        let recent = RecentChanges::default();
        (1..1000).for_each(|record| recent.note(1 + record % LISTED as u64, record));
        assert_eq!(recent.last_record(100), 0);
    }
}
