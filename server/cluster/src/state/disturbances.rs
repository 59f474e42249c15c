//! What invalidates a read that runs beside the state machine.
//!
//! A read takes a [`DataVersion`] before it runs and another one afterwards. Its result counts only if
//! there is a mark and both are equal. None of this is replicated.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};

use crate::state::multi::ledger::Needs;

/// Slots share this many counters. A read that meets the lock of another slot only runs again.
const COUNTERS: usize = 1024;

/// The number of disturbances so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataVersion {
    replacements: u64,
    locks: u64,
}

/// Counts the locks that transactions take on slots, and the snapshots that replace the data.
#[derive(Debug)]
pub struct Disturbances {
    /// Odd while the replica has dropped its data for a snapshot.
    replacements: AtomicU64,
    locks_of_all: AtomicU32,
    /// How often any slots were locked.
    locks_of_any: AtomicU64,
    locks: Box<[AtomicU32]>,
}

impl Default for Disturbances {
    fn default() -> Self {
        Self {
            replacements: AtomicU64::default(),
            locks_of_all: AtomicU32::default(),
            locks_of_any: AtomicU64::default(),
            locks: (0..COUNTERS).map(|_| AtomicU32::default()).collect(),
        }
    }
}

impl Disturbances {
    /// The mark of a read in a cluster of one group; `None` while the replica has no data.
    #[inline]
    #[must_use]
    pub fn mark(&self) -> Option<DataVersion> {
        let replacements = self.replacements.load(SeqCst);
        replacements.is_multiple_of(2).then_some(DataVersion { replacements, locks: 0 })
    }

    /// The mark of a read of these slots.
    pub(crate) fn mark_of(&self, needs: &Needs) -> Option<DataVersion> {
        let mark = self.mark()?;
        let locks = self.counters(needs).chain([&self.locks_of_all]);
        Some(DataVersion { locks: locks.map(|count| u64::from(count.load(SeqCst))).sum(), ..mark })
    }

    /// The mark of reads of any slots.
    #[inline]
    pub(crate) fn mark_of_all(&self) -> Option<DataVersion> {
        let mark = self.mark()?;
        Some(DataVersion { locks: self.locks_of_any.load(SeqCst), ..mark })
    }

    fn counters<'a>(&'a self, needs: &'a Needs) -> impl Iterator<Item = &'a AtomicU32> {
        needs.slots.iter().map(|slot| &self.locks[usize::from(*slot) % COUNTERS])
    }

    /// Invariant: called while the ledger is locked to enter the locks. So a read either finds them
    /// there, or has taken its first mark before.
    pub(crate) fn note_locks(&self, locks: &Needs) {
        self.locks_of_any.fetch_add(1, SeqCst);
        for count in self.counters(locks).chain(locks.all.then_some(&self.locks_of_all)) {
            count.fetch_add(1, SeqCst);
        }
    }

    /// Called before the replica drops its data.
    pub(crate) fn begin_replacement(&self) {
        self.replacements.fetch_or(1, SeqCst);
    }

    /// Called once the replica has the data and the ledger of a snapshot.
    pub(crate) fn end_replacement(&self) {
        self.begin_replacement();
        self.replacements.fetch_add(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needs(slots: &[u16]) -> Needs {
        Needs { slots: slots.into(), all: false }
    }

    #[test]
    fn a_lock_disturbs_reads_of_its_slot() {
        let disturbances = Disturbances::default();
        let reads = [needs(&[1, 2]), needs(&[1, 1]), needs(&[2, 3])];
        let before = reads.each_ref().map(|read| disturbances.mark_of(read));
        disturbances.note_locks(&needs(&[1]));
        let after = reads.each_ref().map(|read| disturbances.mark_of(read));
        assert_ne!(before[0], after[0]);
        assert_ne!(before[1], after[1]);
        assert_eq!(before[2], after[2]);
        disturbances.note_locks(&Needs { all: true, ..Needs::default() });
        assert_ne!(disturbances.mark_of(&reads[2]), after[2]);
    }

    #[test]
    fn any_lock_disturbs_reads_that_do_not_know_their_slots() {
        let disturbances = Disturbances::default();
        let before = disturbances.mark_of_all();
        disturbances.note_locks(&needs(&[1]));
        assert_ne!(disturbances.mark_of_all(), before);
        disturbances.begin_replacement();
        assert_eq!(disturbances.mark_of_all(), None);
    }

    #[test]
    fn no_read_counts_during_or_across_a_replacement() {
        let disturbances = Disturbances::default();
        let before = disturbances.mark();
        disturbances.begin_replacement();
        assert_eq!(disturbances.mark(), None);
        disturbances.end_replacement();
        assert!(disturbances.mark().is_some() && disturbances.mark() != before);
    }
}
