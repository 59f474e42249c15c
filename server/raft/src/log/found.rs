//! Entries as readers get them, and those that stay readable for a backup after they were purged.

use std::collections::VecDeque;
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use holdfast_alloc::buffers::{Buffer, Charge};

use super::extent::Extent;
use crate::types::Entry;
use crate::wire;

/// Purged entries keep at most this many bytes of deleted segments on the disk. That is 1 GiB of entries, even if
/// each has a frame of its own.
const PURGED_LEN_MAX: usize = 3 << 29;

/// An entry, or where to read some.
pub(super) enum Found {
    Here(Entry),
    There(Arc<File>, Extent),
}

impl Found {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Here(entry) => wire::entry_len(entry),
            Self::There(_, extent) => extent.len(),
        }
    }

    pub(super) fn indexes(&self) -> Range<u64> {
        match self {
            Self::Here(entry) => entry.log_id.index..entry.log_id.index + 1,
            Self::There(_, extent) => extent.indexes.clone(),
        }
    }

    fn within(&self, wanted: &Range<u64>) -> Option<Self> {
        match self {
            Self::Here(entry) => {
                wanted.contains(&entry.log_id.index).then(|| Self::Here(entry.clone()))
            }
            Self::There(file, extent) => {
                Some(Self::There(Arc::clone(file), extent.within(wanted)?))
            }
        }
    }
}

/// The first of these, until they reach `len_max` bytes.
pub(super) fn take_len(all: impl Iterator<Item = Found>, len_max: usize) -> Vec<Found> {
    let mut taken = Vec::new();
    let mut len = 0;
    for found in all {
        len += found.len();
        taken.push(found);
        if len >= len_max {
            break;
        }
    }
    taken
}

/// Committed entries that were purged a short time ago. Invariant: their indexes have no gaps.
#[derive(Default)]
pub(super) struct Purged {
    pub(super) kept_for: Duration,
    /// Each with the time at which it was purged.
    kept: VecDeque<(Instant, Found)>,
    len: usize,
    charge: Charge,
}

impl Purged {
    pub(super) fn extend(&mut self, purged: impl Iterator<Item = Found>) {
        let _growing = Buffer::Backup.growing();
        let now = Instant::now();
        for found in purged {
            if self.kept.back().is_some_and(|(_, last)| last.indexes().end != found.indexes().start)
            {
                self.kept.clear();
                self.len = 0;
            }
            self.len += found.len();
            self.kept.push_back((now, found));
        }
        self.charge.fit(Buffer::Backup, &mut self.kept);
    }

    pub(super) fn trim(&mut self) {
        while let Some((purged_at, oldest)) = self.kept.front()
            && (self.len > PURGED_LEN_MAX || purged_at.elapsed() >= self.kept_for)
        {
            self.len -= oldest.len();
            self.kept.pop_front();
        }
        self.charge.fit(Buffer::Backup, &mut self.kept);
    }

    /// These entries, until they reach `len_max` bytes. None if the first is not kept.
    pub(super) fn find(&self, wanted: &Range<u64>, len_max: usize) -> Vec<Found> {
        if self.kept.front().is_none_or(|(_, oldest)| oldest.indexes().start > wanted.start) {
            return Vec::new();
        }
        let first = self.kept.partition_point(|(_, found)| found.indexes().end <= wanted.start);
        take_len(self.kept.range(first..).map_while(|(_, found)| found.within(wanted)), len_max)
    }
}
