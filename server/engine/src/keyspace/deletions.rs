//! The deletion marks of a shard, by which WATCH notices that an absent key has come and gone.
//!
//! A mark is the sequence number of the last deletion. Setting an expiry counts as a deletion, because the key will then
//! disappear without a command.
//!
//! Keys share a few marks, which all members of a cluster have alike. An unchanged shared mark proves that a key is
//! untouched, but a changed one proves nothing. So a key also has a mark of its own while it is watched on this node.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::{Mutex, MutexGuard};

/// The number of shared marks. Snapshots contain them, so it cannot change.
pub(super) const SHARED_MARKS: usize = 16;

/// The mark of one watched key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OwnMark {
    /// It begins as the shared mark, and then follows only the deletions of its key.
    sequence: u64,
    /// A random number that tells it from the key's marks on other nodes, and from earlier ones.
    id: u64,
}

impl OwnMark {
    /// The version of the absent key. It may go to another node only once all records so far are committed, because the
    /// next leader would use the sequence number of a lost record again.
    pub(crate) fn version(self) -> u64 {
        absent_version(self.sequence)
    }

    /// A version that matches nothing but this mark, and so is safe without that wait.
    pub(crate) fn local_version(self) -> u64 {
        absent_version(self.id.wrapping_add(self.sequence)) | 1 << 63
    }

    /// Whether this is the same mark as `earlier`, and has recorded a deletion since.
    pub(crate) fn has_moved_since(self, earlier: Self) -> bool {
        self.id == earlier.id && self.sequence != earlier.sequence
    }
}

/// The version of an absent key with this mark. Those of stored keys are even.
pub(super) fn absent_version(mark: u64) -> u64 {
    mark << 1 | 1
}

#[derive(Debug, Default)]
struct Watched {
    watchers: usize,
    /// It is `None` once this node may have missed a deletion.
    mark: Option<OwnMark>,
}

/// Both marks of a key, as they were before a change that may be undone.
#[derive(Debug, Clone, Copy)]
pub(super) struct SavedMarks {
    shared: u64,
    own: Option<OwnMark>,
}

/// Invariant: marks change only while the shard is locked for writing, and are read and added only while it is locked.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    shared: [AtomicU64; SHARED_MARKS],
    /// Whether `watched` has any key, so that most deletions need not lock it.
    is_watched: AtomicBool,
    /// The watched keys by their hashes, which identify a key here as in the index of expiries.
    watched: Mutex<BTreeMap<u64, Watched>>,
}

impl Deletions {
    fn watched(&self) -> MutexGuard<'_, BTreeMap<u64, Watched>> {
        self.watched.lock()
    }

    /// The bits that choose the mark choose neither the shard nor the slot in its table.
    #[inline]
    fn shared_of(&self, hash: u64) -> &AtomicU64 {
        &self.shared[(hash >> 32) as usize % SHARED_MARKS]
    }

    pub(super) fn shared_mark(&self, hash: u64) -> u64 {
        self.shared_of(hash).load(Relaxed)
    }

    pub(super) fn own_mark(&self, hash: u64) -> Option<OwnMark> {
        if self.is_watched.load(Relaxed) { self.watched().get(&hash)?.mark } else { None }
    }

    /// Records that the command with this sequence number has deleted a key.
    #[inline]
    pub(super) fn note(&self, hash: u64, sequence: u64) {
        self.shared_of(hash).store(sequence, Relaxed);
        if self.is_watched.load(Relaxed) {
            self.set_own_mark(hash, sequence);
        }
    }

    #[cold]
    fn set_own_mark(&self, hash: u64, sequence: u64) {
        if let Some(Watched { mark: Some(mark), .. }) = self.watched().get_mut(&hash) {
            mark.sequence = sequence;
        }
    }

    /// Records the deletion of too many keys to name each. `is_deleted` is asked about those that are watched.
    pub(super) fn note_many(&self, sequence: u64, is_deleted: impl Fn(u64) -> bool) {
        self.shared.iter().for_each(|mark| mark.store(sequence, Relaxed));
        for (hash, watched) in self.watched().iter_mut() {
            if let Some(mark) = &mut watched.mark
                && is_deleted(*hash)
            {
                mark.sequence = sequence;
            }
        }
    }

    /// Gives a key its own mark, until [`Self::unwatch`] was called as often as this. A new mark gets the `id`.
    pub(super) fn watch(&self, hash: u64, id: u64) -> OwnMark {
        let mut all = self.watched();
        self.is_watched.store(true, Relaxed);
        let watched = all.entry(hash).or_default();
        watched.watchers += 1;
        *watched.mark.get_or_insert(OwnMark { sequence: self.shared_mark(hash), id })
    }

    /// The shard need not be locked for this.
    pub(super) fn unwatch(&self, hash: u64) {
        let mut all = self.watched();
        let Entry::Occupied(mut watched) = all.entry(hash) else {
            unreachable!("Invariant: a key is listed while it has a watcher")
        };
        watched.get_mut().watchers -= 1;
        if watched.get().watchers == 0 {
            watched.remove();
        }
        if all.is_empty() {
            // An emptied map keeps its last node.
            all.clear();
            self.is_watched.store(false, Relaxed);
        }
    }

    /// Leaves the present watchers with the shared marks, because keys change in ways that this node does not see.
    pub(super) fn drop_own_marks(&self) {
        self.watched().values_mut().for_each(|watched| watched.mark = None);
    }

    pub(super) fn save(&self, hash: u64) -> SavedMarks {
        SavedMarks { shared: self.shared_mark(hash), own: self.own_mark(hash) }
    }

    pub(super) fn restore(&self, hash: u64, saved: SavedMarks) {
        self.shared_of(hash).store(saved.shared, Relaxed);
        if let Some(own) = saved.own {
            self.set_own_mark(hash, own.sequence);
        }
    }

    /// The shared marks, for a snapshot.
    pub(super) fn shared_marks(&self) -> impl Iterator<Item = u64> {
        self.shared.iter().map(|mark| mark.load(Relaxed))
    }

    /// Takes the marks of a snapshot.
    pub(super) fn load(&self, marks: &[u64]) {
        self.shared.iter().zip(marks).for_each(|(place, mark)| place.store(*mark, Relaxed));
        self.drop_own_marks();
    }
}
