//! The logs of several replicas in one sequence of segments, with one writer and one sync.
//!
//! A segment is deleted once every log has purged its entries in it. The replica of a log that holds
//! the oldest segment back makes a snapshot.

use std::io;
use std::sync::Arc;

use super::index::Index;
use super::record::{LogNumber, Record};
use super::{LogStore, futures_channel};
use crate::types::Vote;

impl LogStore {
    /// The log with this number in the same segments. It is empty if it is new.
    pub fn beside(&self, number: LogNumber) -> Self {
        let index = Arc::clone(self.segments.lock().logs.entry(number).or_default());
        Self {
            number,
            index,
            written: Arc::default(),
            purged: Arc::default(),
            own_syncs: Arc::default(),
            ..self.clone()
        }
    }

    /// The numbers of the logs in the segments, without that of group 0.
    pub fn others(&self) -> Vec<LogNumber> {
        self.segments.lock().logs.keys().copied().filter(|number| *number != 0).collect()
    }

    /// Gives a new log its first vote, and waits until that is on disk.
    pub async fn begin_with(&self, vote: Vote) -> io::Result<()> {
        let (done, written) = futures_channel();
        self.index.lock().vote = Some(vote);
        self.send(vec![Record::Vote(vote)], Some(done))?;
        written.await
    }

    /// Waits until the commit index is on disk. A restart then applies the log at least that far.
    pub async fn sync_commit(&self) -> io::Result<()> {
        let (done, written) = futures_channel();
        self.index.lock().is_commit_unsent = true;
        self.send(Vec::new(), Some(done))?;
        written.await
    }

    /// Whether the entry at `index` is in this log, and not purged.
    pub fn holds(&self, index: u64) -> bool {
        self.index.lock().indexes().contains(&index)
    }

    /// Removes this log for good. Its Raft must have ended.
    pub fn discard(&self) -> io::Result<()> {
        *self.index.lock() = Index { is_discarded: true, ..Index::default() };
        self.keep_purged_for(std::time::Duration::ZERO);
        let mut segments = self.segments.lock();
        segments.logs.remove(&self.number);
        segments.snapshot_lens.remove(&self.number);
        drop(segments);
        self.send(vec![Record::Discard], None)
    }

    /// Notes the length of this log's snapshot. Returns that of all logs' snapshots together.
    pub fn note_snapshot_len(&self, len: u64) -> u64 {
        let mut segments = self.segments.lock();
        segments.snapshot_lens.insert(self.number, len);
        segments.snapshot_lens.values().sum()
    }

    /// The place of this log among those that still need the oldest segment, if it is one of them.
    pub fn place_among_holding(&self) -> Option<usize> {
        self.segments.lock().holding.iter().position(|number| *number == self.number)
    }
}
