//! Where written entries are. Neighbouring entries share one extent, so the index of a log takes under a hundredth
//! of its bytes, however small the entries are.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use holdfast_alloc::buffers::{Buffer, Charge};

use super::record::{self, ENTRY_PREFIX_LEN, LogNumber};
use crate::types::{Entry, LeaderId, LogId};
use crate::wire::{self, Malformed};

/// An extent of several entries has at most this many bytes, all of which are read to get one of them.
pub(super) const EXTENT_LEN_MAX: u64 = 32 << 10;

/// Where an entry's bytes are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EntryPlace {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) len: u32,
    /// The checksum of a frame is compared only at the start, and a disk may change bytes later.
    pub(super) sum: u32,
}

/// Consecutive entries of one leader in one segment. Other records, and headers of frames, may lie between them.
#[derive(Debug, Clone)]
pub(super) struct Extent {
    pub(super) segment: u64,
    /// From the record of its first entry to the end of its last.
    pub(super) bytes: Range<u64>,
    leader: LeaderId,
    /// The indexes of the entries that were written there.
    written: Range<u64>,
    /// The part of those that is neither purged nor truncated. Invariant: it is not empty.
    pub(super) indexes: Range<u64>,
    /// Covers all written entries.
    sum: u32,
}

/// Adds the checksum of an entry to that of its predecessors. The factor is odd, so it hides no change of theirs.
fn add_sum(before: u32, sum: u32) -> u32 {
    before.wrapping_mul(0x9e37_79b1).wrapping_add(sum)
}

impl Extent {
    fn of(id: LogId, place: EntryPlace) -> Self {
        Self {
            segment: place.segment,
            bytes: place.offset - ENTRY_PREFIX_LEN as u64..place.offset + u64::from(place.len),
            leader: id.leader_id,
            written: id.index..id.index + 1,
            indexes: id.index..id.index + 1,
            sum: place.sum,
        }
    }

    fn can_absorb(&self, next: &Self) -> bool {
        self.segment == next.segment
            && self.leader == next.leader
            && self.written.end == next.written.start
            && next.bytes.end - self.bytes.start <= EXTENT_LEN_MAX
    }

    pub(super) fn len(&self) -> usize {
        (self.bytes.end - self.bytes.start) as usize
    }

    /// About where an entry begins in the segment.
    pub(super) fn offset_of(&self, index: u64) -> u64 {
        let count = self.written.end - self.written.start;
        self.bytes.start + self.len() as u64 * (index - self.written.start) / count
    }

    /// Its entries with these indexes, if it has any.
    pub(super) fn within(&self, wanted: &Range<u64>) -> Option<Self> {
        let indexes = self.indexes.start.max(wanted.start)..self.indexes.end.min(wanted.end);
        (!indexes.is_empty()).then(|| Self { indexes, ..self.clone() })
    }

    /// Reads its entries from its segment, and appends them to `entries`.
    pub(super) fn read(
        &self,
        file: &File,
        log: LogNumber,
        entries: &mut Vec<Entry>,
    ) -> io::Result<()> {
        let mut bytes = Buffer::RaftInFlight.vec(|| vec![0; self.len()]);
        file.read_exact_at(&mut bytes, self.bytes.start)?;
        self.decode(&Bytes::from_owner(bytes), log, entries).map_err(|_| {
            let text = format!(
                "the Raft log is corrupt: {:016x}.log at offset {}",
                self.segment, self.bytes.start
            );
            io::Error::new(io::ErrorKind::InvalidData, text)
        })
    }

    fn decode(
        &self,
        bytes: &Bytes,
        log: LogNumber,
        entries: &mut Vec<Entry>,
    ) -> Result<(), Malformed> {
        let mut next = LogId { leader_id: self.leader, index: self.written.start };
        let mut sum = 0;
        for stored in record::entries_of(log, bytes)? {
            let entry = wire::owned_entry(&bytes.slice_ref(stored))?;
            // Any other entry was truncated.
            if entry.log_id == next {
                sum = add_sum(sum, crc32fast::hash(stored));
                if self.indexes.contains(&next.index) {
                    entries.push(entry);
                }
                next.index += 1;
            }
        }
        if next.index == self.written.end && sum == self.sum {
            Ok(())
        } else {
            Err(Malformed("extent"))
        }
    }
}

/// The written entries of one log. Invariant: their indexes have no gaps.
#[derive(Debug, Default)]
pub(super) struct Extents {
    all: VecDeque<Extent>,
    charge: Charge,
}

impl Extents {
    pub(super) fn first_index(&self) -> Option<u64> {
        self.all.front().map(|extent| extent.indexes.start)
    }

    pub(super) fn last(&self) -> Option<LogId> {
        let last = self.all.back()?;
        Some(LogId { leader_id: last.leader, index: last.indexes.end - 1 })
    }

    /// Those that hold `index` or later entries.
    pub(super) fn from(&self, index: u64) -> impl DoubleEndedIterator<Item = &Extent> {
        self.all.range(self.all.partition_point(|extent| extent.indexes.end <= index)..)
    }

    pub(super) fn id_at(&self, index: u64) -> Option<LogId> {
        let extent = self.from(index).next().filter(|extent| extent.indexes.contains(&index))?;
        Some(LogId { leader_id: extent.leader, index })
    }

    pub(super) fn push(&mut self, id: LogId, place: EntryPlace) {
        assert!(
            self.last().is_none_or(|last| last.index + 1 == id.index),
            "Invariant: entries are written in the order of their indexes"
        );
        let next = Extent::of(id, place);
        if let Some(last) = self.all.back_mut().filter(|last| last.can_absorb(&next)) {
            last.bytes.end = next.bytes.end;
            last.written.end = next.written.end;
            last.indexes.end = next.indexes.end;
            last.sum = add_sum(last.sum, next.sum);
        } else {
            let _growing = Buffer::RaftLog.growing();
            self.all.push_back(next);
            self.charge.fit(Buffer::RaftLog, &mut self.all);
        }
    }

    /// Removes the entries after `last`.
    pub(super) fn truncate_after(&mut self, last: Option<LogId>) {
        let end = last.map_or(0, |last| last.index + 1);
        self.all.truncate(self.all.partition_point(|extent| extent.indexes.start < end));
        if let Some(extent) = self.all.back_mut() {
            extent.indexes.end = extent.indexes.end.min(end);
        }
    }

    /// Removes the entries up to `upto`.
    pub(super) fn purge(&mut self, upto: LogId) {
        let start = upto.index + 1;
        self.all.drain(..self.all.partition_point(|extent| extent.indexes.end <= start));
        if let Some(extent) = self.all.front_mut() {
            extent.indexes.start = extent.indexes.start.max(start);
        }
        self.charge.fit(Buffer::RaftLog, &mut self.all);
    }
}
