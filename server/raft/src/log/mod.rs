//! The Raft log on disk: openraft's `RaftLogStorage` over numbered segments.
//!
//! Not `raft-engine`: that crate takes entries only as messages of protobuf 2 (which has an open
//! advisory), silently drops a damaged last record, and cannot prepare segments ahead of time. This
//! log has one writer thread, see `writer`. `record` describes the file
//! format, `recover` the checks at the start.
//!
//! The newest entries stay in memory, where replication and the state machine read them; older ones
//! are read from their segment.

mod activity;
mod error;
mod extent;
mod found;
mod frame;
mod index;
mod own_syncs;
pub mod pace;
mod queue;
mod read;
mod record;
mod recover;
mod retired;
pub mod room;
mod segment;
mod shared;
#[cfg(any(test, feature = "simulation"))]
mod sim;
mod spares;
#[cfg(test)]
pub(crate) mod tests;
mod writer;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use self::found::Purged;
pub(crate) use activity::Activity;
pub use error::LogError;
use holdfast_os::durations::Durations;
use holdfast_os::{FollowedDir, files};
pub use index::fit_cache_to;
use index::{Greatest, Index, Segments};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{OptionalSend, RaftTypeConfig};
pub use own_syncs::OwnSyncs;
use parking_lot::Mutex;
use queue::Queue;
pub use read::{READ_LEN_MAX, ReadAhead};
pub use record::LogNumber;
use record::Record;
use room::Room;
use writer::{Order, Writer};

use crate::types::{Entry, LogId, Types, Vote};
use crate::wire;

/// Approximate maximum length of one append to a follower, in bytes. The allocator reuses larger buffers poorly.
const APPEND_LEN_MAX: usize = 256 << 10;

/// Limit on [`LogStore::append_offline`], whose writer would wait for room on a full disk.
const OFFLINE_PATIENCE: Duration = Duration::from_secs(30);

/// The log; clones share it.
#[derive(Clone)]
pub struct LogStore {
    number: LogNumber,
    dir: FollowedDir,
    segments: Arc<Mutex<Segments>>,
    index: Arc<Mutex<Index>>,
    purged: Arc<Mutex<Purged>>,
    orders: Arc<Queue>,
    /// Bytes of the entries appended since the start.
    written: Arc<AtomicU64>,
    /// The error text while the disk has no room for the log.
    no_room: Arc<Mutex<Option<String>>>,
    room: Arc<Room>,
    syncs: Arc<Durations>,
    activity: Arc<Activity>,
    own_syncs: Arc<OwnSyncs>,
}

impl Debug for LogStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogStore").finish_non_exhaustive()
    }
}

impl LogStore {
    /// Opens the log in `dir`. Creates the directory if it does not exist.
    ///
    /// # Errors
    /// I/O errors, and a log that is damaged or incomplete.
    pub fn open(dir: &Path) -> Result<Self, LogError> {
        let io = |error| LogError::Io(dir.to_owned(), error);
        files::create_dir(dir).map_err(io)?;
        let mut found = recover::recover(dir)?;
        if let Some(torn) = found.torn.take() {
            tracing::warn!("dropped from the Raft log: {torn}");
        }
        let followed = FollowedDir::open(dir);
        let room = Arc::new(Room::new(&followed));
        let spares = spares::Spares::start(&followed, Arc::clone(&room)).map_err(io)?;
        let mut greatest = BTreeMap::new();
        let mut files = BTreeMap::new();
        for (number, (file, last)) in found.segments {
            greatest.insert(number, last);
            files.insert(number, file);
        }
        let (segment, file, offset) = match files.last_key_value() {
            Some((number, file)) => (*number, Arc::clone(file), found.end),
            None => {
                let file = Arc::new(spares.open(found.next_frame).map_err(io)?);
                files.insert(found.next_frame, Arc::clone(&file));
                greatest.insert(found.next_frame, Greatest::new());
                (found.next_frame, file, record::SEGMENT_HEADER_LEN as u64)
            }
        };
        let tail = files::private()
            .write(true)
            .create(true)
            .truncate(false)
            .open(dir.join("tail"))
            .map_err(|error| LogError::Io(dir.join("tail"), error))?;
        let (mut states, mut logs) = (BTreeMap::new(), BTreeMap::new());
        for (number, recover::Log { mut state, extents }) in found.logs {
            state.last = extents.last().or(state.last);
            let index = Index {
                extents,
                purged: state.purged,
                vote: state.vote,
                committed: state.committed,
                ..Index::default()
            };
            states.insert(number, state);
            logs.insert(number, Arc::new(Mutex::new(index)));
        }
        let index = Arc::clone(logs.entry(0).or_default());
        let segments = Arc::new(Mutex::new(Segments { files, logs, ..Segments::default() }));
        let (orders, received) = mpsc::channel();
        let no_room = Arc::default();
        let syncs = Arc::<Durations>::default();
        let activity = Arc::<Activity>::default();
        activity.note_synced(found.next_frame);
        let writer = Writer {
            dir: dir.to_owned(),
            orders: received,
            segments: Arc::clone(&segments),
            spares,
            file,
            segment,
            offset,
            zeros_end: 0,
            next_frame: found.next_frame,
            tail,
            states,
            greatest,
            failed: None,
            no_room: Arc::clone(&no_room),
            syncs: Arc::clone(&syncs),
            activity: Arc::clone(&activity),
        };
        let orders = Queue::new(orders);
        match writer {
            #[cfg(any(test, feature = "simulation"))]
            writer if crate::runtime::tasks::is_simulated() => {
                sim::simulate(writer, Arc::clone(&orders))
            }
            writer => writer.start().map_err(io)?,
        }
        let (written, purged) = Default::default();
        Ok(Self {
            number: 0,
            dir: followed,
            segments,
            index,
            purged,
            orders,
            written,
            no_room,
            room,
            syncs,
            activity,
            own_syncs: Arc::default(),
        })
    }

    /// The number of entries in the log, and the bytes of those in memory.
    #[must_use]
    pub fn sizes(&self) -> (usize, usize) {
        let index = self.index.lock();
        (index.indexes().count(), index.cache.len_bytes())
    }

    /// About the bytes of the entries after `index`. Purged entries do not count.
    #[must_use]
    pub fn len_after(&self, index: u64) -> u64 {
        let log = self.index.lock();
        let unwritten = log.cache.range(log.unwritten_from().max(index + 1)..u64::MAX);
        let unwritten = unwritten.map(wire::entry_len).sum::<usize>() as u64;
        let mut written = log.extents.from(index + 1);
        let Some(first) = written.next() else { return unwritten };
        let last = written.next_back().unwrap_or(first);
        let files = self.segments.lock().files.range(first.segment..last.segment).count() as u64;
        let begin = first.offset_of(first.indexes.start.max(index + 1));
        unwritten + (files * segment::full_len() + last.bytes.end).saturating_sub(begin)
    }

    /// How long the syncs of its frames took.
    #[must_use]
    pub fn syncs(&self) -> &Durations {
        &self.syncs
    }

    /// What its writer is doing.
    pub fn activity(&self) -> &Activity {
        &self.activity
    }

    /// The reports of its syncs that wait for a follower's answer.
    #[must_use]
    pub fn own_syncs(&self) -> &Arc<OwnSyncs> {
        &self.own_syncs
    }

    /// Bytes of the entries appended since the start.
    #[must_use]
    pub fn written_len(&self) -> u64 {
        self.written.load(Relaxed)
    }

    /// The room on its disk.
    #[must_use]
    pub fn room(&self) -> &Room {
        &self.room
    }

    /// The last entry that it knows to be committed.
    #[must_use]
    pub fn committed(&self) -> Option<LogId> {
        self.index.lock().committed
    }

    /// The error text once the reserve is used up, too. Appended entries wait until it has.
    #[must_use]
    pub fn waits_for_room(&self) -> Option<String> {
        self.no_room.lock().clone()
    }

    /// The number of segment files, and the length of each in bytes.
    #[must_use]
    pub fn segments(&self) -> (u64, u64) {
        (self.segments.lock().files.len() as u64, segment::full_len())
    }

    /// A segment that the log still needs, and that somebody has deleted. A rename or a purge during
    /// the call can make it name one by mistake.
    #[must_use]
    pub fn missing_segment(&self) -> Option<PathBuf> {
        let open = self.segments.lock().files.clone();
        let dir = self.dir.path();
        open.into_iter().find_map(|(number, file)| {
            let path = segment::path(&dir, number);
            (files::is_missing(&path) || files::is_replaced(&file, &path)).then_some(path)
        })
    }

    /// Whether it has never held a vote or an entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let index = self.index.lock();
        index.vote.is_none() && index.last().is_none()
    }

    /// Has the commit index written if no entry has taken it along. It is only a hint for the next
    /// start, and not worth waking the writer for each time that it changes.
    pub fn flush_commit(&self) {
        if self.index.lock().is_commit_unsent {
            // If the writer has ended, the next append reports it.
            let _ = self.send(Vec::new(), None);
        }
    }

    /// Frees most entries that are in memory, and with them the allocator's pages around them. Members that
    /// still lack them get them from the disk.
    pub fn shrink_cache(&self) {
        self.index.lock().shrink_cache(index::SHARED_CACHE_LEN_MAX);
    }

    fn send(&self, mut records: Vec<Record>, done: Option<writer::Done>) -> io::Result<()> {
        // Locked until the order is sent, so that commit indexes keep their order.
        let mut index = self.index.lock();
        if std::mem::take(&mut index.is_commit_unsent) {
            records.insert(0, Record::Committed(index.committed));
        }
        let has_entries = matches!(records.last(), Some(Record::Entry(_)));
        let order = Order { log: self.number, records, done };
        if index.is_shared && has_entries {
            self.orders.send_with_others(order);
            return Ok(());
        }
        self.orders.send(order)
    }

    /// The vote and the id of the last entry.
    pub fn end(&self) -> (Option<Vote>, Option<LogId>) {
        let index = self.index.lock();
        (index.vote, index.last())
    }

    /// Where its entries begin that are of a later term than a snapshot, if the log ends before that snapshot. They
    /// contradict it, although their ids are greater.
    #[must_use]
    pub fn later_tail(&self, snapshot: LogId) -> Option<u64> {
        let index = self.index.lock();
        let indexes = Some(index.indexes()).filter(|indexes| indexes.end <= snapshot.index)?;
        indexes.rev().take_while(|at| index.id_at(*at) > Some(snapshot)).last()
    }

    /// Appends entries while Raft does not run, and marks everything up to them as committed. All
    /// of it is written as one frame, so a crash leaves either nothing or the whole.
    ///
    /// # Errors
    /// I/O errors. `TimedOut` if the disk has no room for it.
    pub fn append_offline(&self, vote: Vote, entries: Vec<Entry>) -> io::Result<()> {
        let last = entries.last().map(|entry| entry.log_id);
        {
            let mut index = self.index.lock();
            index.vote = Some(vote);
            index.committed = last;
            entries.iter().for_each(|entry| index.cache.push(entry.clone()));
        }
        let mut records = vec![Record::Vote(vote)];
        records.extend(entries.into_iter().map(Record::Entry));
        records.push(Record::Committed(last));
        let (tell, told) = mpsc::channel();
        let done: writer::Done = Box::new(move |written| {
            let _ = tell.send(written);
        });
        self.send(records, Some(done))?;
        told.recv_timeout(OFFLINE_PATIENCE).unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// The index of the last entry, purged or not; 0 if there was none.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.index.lock().last().map_or(0, |last| last.index)
    }
}

fn bounds(range: impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(at) => *at,
        Bound::Excluded(at) => at + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(at) => at + 1,
        Bound::Excluded(at) => *at,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl<C: Types> RaftLogReader<C> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (from, to) = bounds(range);
        let entries = self.entries(from..to, usize::MAX)?;
        // The state machine outlives its Raft, and must not take no entries for those that it has asked for.
        match self.index.lock().is_discarded {
            true => Err(io::Error::other("the log is discarded")),
            false => Ok(entries),
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.entries(start..end, APPEND_LEN_MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.index.lock().vote)
    }
}

impl<C: Types> RaftLogStorage<C> for LogStore
where
    IOFlushed<C>: Send,
{
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let index = self.index.lock();
        Ok(LogState { last_purged_log_id: index.purged, last_log_id: index.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (done, written) = futures_channel();
        self.index.lock().vote = Some(*vote);
        self.send(vec![Record::Vote(*vote)], Some(done))?;
        written.await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut index = self.index.lock();
        (index.committed, index.is_commit_unsent) = (committed, true);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.index.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = <C as RaftTypeConfig>::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        let mut first = None;
        {
            let mut index = self.index.lock();
            for entry in entries {
                self.written.fetch_add(wire::entry_len(&entry) as u64, Relaxed);
                first.get_or_insert(entry.log_id);
                index.cache.push(entry.clone());
                records.push(Record::Entry(entry));
            }
        }
        let own_syncs = Arc::clone(&self.own_syncs);
        let report: writer::Done = Box::new(move |written| callback.io_completed(written));
        self.send(records, Some(Box::new(move |written| own_syncs.report(first, written, report))))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        // Must be on disk before openraft continues: after a crash, a snapshot that replaces the
        // log must not be found beside entries that contradict it.
        let (done, written) = futures_channel();
        self.index.lock().truncate_after(last);
        self.send(vec![Record::Truncate(last)], Some(done))?;
        written.await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.keep_purged(upto);
        self.index.lock().purge(upto);
        self.send(vec![Record::Purge(upto)], None)
    }
}

/// A callback, and a future that returns the result passed to the callback.
fn futures_channel() -> (writer::Done, impl Future<Output = io::Result<()>> + Send) {
    let (tell, told) = tokio::sync::oneshot::channel();
    let done: writer::Done = Box::new(move |written| {
        let _ = tell.send(written);
    });
    let future = async move {
        told.await.unwrap_or_else(|_| Err(io::Error::other("the Raft log's writer has ended")))
    };
    (done, future)
}
