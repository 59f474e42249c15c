//! A frame on its way to the disk. A large entry is written from where it is, and read once for both checksums.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use crc32fast::Hasher;
use holdfast_alloc::buffers::{Buffer, Charge};

use super::extent::EntryPlace;
use super::record::{self, FRAME_HEADER_LEN, Record};
use crate::types::Entry;
use crate::wire;

/// Copying a batch up to this length costs less than a write of its own.
const COPIED_LEN_MAX: usize = 64 << 10;

/// A batch that belongs at the offset `at` of a frame's own bytes.
struct SharedBatch {
    at: usize,
    bytes: Bytes,
    sum: Hasher,
}

/// The records of one synced write.
pub(super) struct Frame {
    /// The header, and all records but their large batches.
    own: Vec<u8>,
    shared: Vec<SharedBatch>,
    shared_len: usize,
    _charge: Charge,
}

impl Frame {
    /// An empty frame for records of about these lengths.
    pub(super) fn with_room_for(lens: impl IntoIterator<Item = usize>) -> Self {
        /// More than the headers of a frame and of a record take.
        const HEADERS_LEN_MAX: usize = 64;
        let copied = |len| if len <= COPIED_LEN_MAX + HEADERS_LEN_MAX { len } else { 0 };
        let room = lens.into_iter().map(|len| HEADERS_LEN_MAX + copied(len)).sum();
        let charge = Buffer::RaftInFlight.charge(room);
        let mut own = Vec::with_capacity(room);
        own.resize(FRAME_HEADER_LEN, 0);
        Self { own, shared: Vec::new(), shared_len: 0, _charge: charge }
    }

    pub(super) fn len(&self) -> u64 {
        (self.own.len() + self.shared_len) as u64
    }

    /// Adds a record that is no entry.
    pub(super) fn push(&mut self, record: &Record) {
        record::put(&mut self.own, record);
    }

    /// Adds an entry. Returns its place if the frame is written at `start` in `segment`.
    pub(super) fn push_entry(&mut self, entry: &Entry, segment: u64, start: u64) -> EntryPlace {
        let [head, batch] = wire::entry_parts(entry);
        let len = (head.len() + batch.len()) as u32;
        record::put_entry_prefix(&mut self.own, len);
        let offset = start + self.len();
        let mut entry_sum = Hasher::new();
        entry_sum.update(&head);
        self.own.extend_from_slice(&head);
        if batch.len() <= COPIED_LEN_MAX {
            entry_sum.update(&batch);
            self.own.extend_from_slice(&batch);
        } else {
            let mut sum = Hasher::new();
            sum.update(&batch);
            entry_sum.combine(&sum);
            self.shared_len += batch.len();
            self.shared.push(SharedBatch { at: self.own.len(), bytes: batch, sum });
        }
        EntryPlace { segment, offset, len, sum: entry_sum.finalize() }
    }

    /// Writes it with this number, without a sync.
    pub(super) fn write(&mut self, number: u64, file: &File, mut offset: u64) -> io::Result<()> {
        self.seal(number);
        let mut from = 0;
        for batch in &self.shared {
            for part in [&self.own[from..batch.at], &batch.bytes] {
                file.write_all_at(part, offset)?;
                offset += part.len() as u64;
            }
            from = batch.at;
        }
        file.write_all_at(&self.own[from..], offset)
    }

    fn seal(&mut self, number: u64) {
        let len = (self.len() - FRAME_HEADER_LEN as u64) as u32;
        let mut sum = record::begin_checksum(len, number);
        let mut from = FRAME_HEADER_LEN;
        for batch in &self.shared {
            sum.update(&self.own[from..batch.at]);
            sum.combine(&batch.sum);
            from = batch.at;
        }
        sum.update(&self.own[from..]);
        record::put_header(&mut self.own[..FRAME_HEADER_LEN], len, number, sum.finalize());
    }
}
