//! Entries as readers get them, and those that stay readable for a backup after they were purged.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use bytes::Bytes;
use holdfast_alloc::buffers::{Buffer, Charge};

use super::index::EntryPlace;
use crate::types::Entry;
use crate::wire;

/// Purged entries keep at most this many bytes of deleted segments on the disk.
const PURGED_LEN_MAX: usize = 1 << 30;

/// An entry, or where to read it.
#[derive(Clone)]
pub(super) enum Found {
    Here(Entry),
    There(Arc<File>, EntryPlace),
}

impl Found {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Here(entry) => wire::entry_len(entry),
            Self::There(_, place) => place.len as usize,
        }
    }

    pub(super) fn load(self) -> io::Result<Entry> {
        match self {
            Self::Here(entry) => Ok(entry),
            Self::There(file, place) => {
                let mut bytes = vec![0; place.len as usize];
                file.read_exact_at(&mut bytes, place.offset)?;
                if crc32fast::hash(&bytes) != place.sum {
                    let text = format!(
                        "the Raft log is corrupt: {:016x}.log at offset {}",
                        place.segment, place.offset
                    );
                    return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                }
                let charge = Buffer::RaftInFlight.charge(bytes.len());
                Ok(wire::owned_entry(&Bytes::from_owner(FromDisk { bytes, _charge: charge }))?)
            }
        }
    }
}

/// Committed entries that were purged a short time ago. Invariant: their indexes have no gaps.
#[derive(Default)]
pub(super) struct Purged {
    pub(super) kept_for: Duration,
    entries: VecDeque<(u64, Instant, Found)>,
    len: usize,
}

impl Purged {
    pub(super) fn push(&mut self, index: u64, at: Instant, found: Found) {
        if self.entries.back().is_some_and(|last| last.0 + 1 != index) {
            (self.entries, self.len) = Default::default();
        }
        self.len += found.len();
        self.entries.push_back((index, at, found));
    }

    pub(super) fn trim(&mut self) {
        while self
            .entries
            .front()
            .is_some_and(|of| self.len > PURGED_LEN_MAX || of.1.elapsed() >= self.kept_for)
        {
            self.len -= self.entries.pop_front().map_or(0, |of| of.2.len());
        }
    }

    /// The entries from `from` to before `to`, until they reach `len_max` bytes. None if the first is not kept.
    pub(super) fn find(&self, from: u64, to: u64, len_max: usize) -> Vec<Found> {
        let (first, mut len) =
            (self.entries.binary_search_by_key(&from, |of| of.0).unwrap_or(self.entries.len()), 0);
        let fits = |(index, _, found): &&(u64, Instant, Found)| {
            len += found.len();
            *index < to && len - found.len() < len_max
        };
        self.entries.range(first..).take_while(fits).map(|of| of.2.clone()).collect()
    }
}

/// The bytes of an entry that the cache no longer had.
struct FromDisk {
    bytes: Vec<u8>,
    _charge: Charge,
}

impl AsRef<[u8]> for FromDisk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
