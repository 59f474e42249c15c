//! Reads entries: the newest from memory, and older ones from their segments.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;

use super::LogStore;
use super::extent::EXTENT_LEN_MAX;
use super::found::{Found, take_len};
use super::index::Index;
use crate::runtime::threads::run_copy;
use crate::types::{Batch, Entry, LogId};

/// Approximate maximum length of the entries that are read from the disk at a time, in bytes.
pub const READ_LEN_MAX: usize = 4 << 20;
/// The most entries that are read at a time. Nobody is charged for their vector, so it must be small.
const READ_COUNT_MAX: u64 = 2048;

/// The entries that [`LogStore::loaded`] has read along with the last one.
#[derive(Debug, Default)]
pub struct ReadAhead(std::vec::IntoIter<Entry>);

impl LogStore {
    /// Returns the entries from `from` to before `to`, or the first few thousand or few MiB of them.
    ///
    /// # Errors
    /// I/O errors.
    pub fn read(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let from = from.max(self.index.lock().indexes().start);
        self.entries(from..to.min(from + READ_COUNT_MAX), READ_LEN_MAX)
    }

    /// An entry that openraft has given to the state machine, with its content.
    ///
    /// # Errors
    /// If that cannot be read.
    pub fn loaded(&self, entry: Entry, ahead: &mut ReadAhead) -> io::Result<Entry> {
        if !matches!(&entry.payload, EntryPayload::Normal(batch) if batch.is_unloaded()) {
            return Ok(entry);
        }
        let is_wanted = |found: &Entry| found.log_id == entry.log_id;
        if let Some(found) = ahead.0.find(is_wanted) {
            return Ok(found);
        }
        let index = entry.log_id.index;
        ahead.0 = self.entries(index..u64::MAX, EXTENT_LEN_MAX as usize)?.into_iter();
        let found = ahead.0.find(is_wanted);
        found.ok_or_else(|| io::Error::other(format!("entry {index} is not in the Raft log")))
    }

    /// The first of these entries, up to about `len_max` bytes, even if they were purged lately. None if the first
    /// one is gone.
    ///
    /// # Errors
    /// I/O errors.
    pub fn read_recent(&self, wanted: Range<u64>, len_max: usize) -> io::Result<Vec<Entry>> {
        assert!(len_max <= READ_LEN_MAX, "Invariant: a backup gets its entries with their content");
        let wanted = wanted.start..wanted.end.min(wanted.start + READ_COUNT_MAX);
        let index = self.index.lock();
        let found = if index.indexes().contains(&wanted.start) {
            take_len(self.find(&index, wanted, index.cache.first_index()), len_max)
        } else {
            self.purged.lock().find(&wanted, len_max)
        };
        drop(index);
        self.load(found)
    }

    /// Sets how long purged entries stay readable, and drops the older ones. A full disk keeps none.
    pub fn keep_purged_for(&self, time: Duration) {
        let mut purged = self.purged.lock();
        purged.kept_for = if self.room.is_full() { Duration::ZERO } else { time };
        purged.trim();
    }

    pub(super) fn keep_purged(&self, upto: LogId) {
        let index = self.index.lock();
        let mut purged = self.purged.lock();
        // A snapshot of the leader may replace entries that were never committed.
        if !purged.kept_for.is_zero() && index.id_at(upto.index) == Some(upto) {
            purged.extend(self.find(&index, 0..upto.index + 1, Some(index.unwritten_from())));
        }
    }

    /// Returns those of these entries that the log has, until they reach `len_max` bytes.
    pub(super) fn entries(&self, wanted: Range<u64>, len_max: usize) -> io::Result<Vec<Entry>> {
        let index = self.index.lock();
        let found = take_len(self.find(&index, wanted, index.cache.first_index()), len_max);
        drop(index);
        self.load(found)
    }

    /// Finds the wanted entries in the segments, and from the index `cached_from` on in memory.
    fn find(
        &self,
        index: &Index,
        wanted: Range<u64>,
        cached_from: Option<u64>,
    ) -> impl Iterator<Item = Found> {
        let written = wanted.start..cached_from.unwrap_or(u64::MAX).min(wanted.end);
        let cached = index.cache.range(written.end.max(wanted.start)..wanted.end);
        // Most reads want only cached entries, and need no search.
        let extents = (!written.is_empty()).then(|| index.extents.from(written.start));
        let in_segments = extents.into_iter().flatten().map_while(move |extent| {
            let extent = extent.within(&written)?;
            let file = self.segments.lock().files.get(&extent.segment).map(Arc::clone);
            Some(Found::There(file.expect("Invariant: a segment stays until it is purged"), extent))
        });
        in_segments.chain(cached.cloned().map(Found::Here))
    }

    /// openraft reads any number of entries before it applies the first. So beyond [`READ_LEN_MAX`] bytes from the
    /// disk they lack their content, until [`Self::loaded`] reads it again.
    fn load(&self, found: Vec<Found>) -> io::Result<Vec<Entry>> {
        let on_disk = found.iter().filter(|found| matches!(found, Found::There(..)));
        run_copy(on_disk.map(Found::len).sum(), || {
            let mut entries =
                Vec::with_capacity(found.iter().map(|found| found.indexes().count()).sum());
            let mut loaded_len = 0;
            for found in found {
                match found {
                    Found::Here(entry) => entries.push(entry),
                    Found::There(file, extent) => {
                        let known = entries.len();
                        extent.read(&file, self.number, &mut entries)?;
                        if loaded_len >= READ_LEN_MAX {
                            entries[known..].iter_mut().for_each(unload);
                        }
                        loaded_len += extent.len();
                    }
                }
            }
            Ok(entries)
        })
    }
}

fn unload(entry: &mut Entry) {
    if let EntryPayload::Normal(batch) = &mut entry.payload {
        *batch = Batch::unloaded();
    }
}
