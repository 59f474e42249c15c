//! The Raft log on disk: openraft's `RaftLogStorage` over numbered segments.
//!
//! Not `raft-engine`: that crate takes entries only as messages of protobuf 2 (which has an open
//! advisory), silently drops a damaged last record, and cannot prepare segments ahead of time. This
//! log is a few hundred lines with one writer thread, see `writer`. `record` describes the file
//! format, `recover` the checks at the start.
//!
//! The newest entries stay in memory, where replication and the state machine read them; older ones
//! are read from their segment.

mod activity;
mod error;
mod found;
mod frame;
mod index;
pub mod pace;
mod queue;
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
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

use self::found::{Found, Purged};
pub(crate) use activity::Activity;
pub use error::LogError;
use holdfast_os::durations::Durations;
use holdfast_os::files;
pub use index::fit_cache_to;
use index::{Greatest, Index, Segments, locked};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftTypeConfig};
use queue::Queue;
pub use record::LogNumber;
use record::Record;
use room::Room;
use writer::{Order, Writer};

use crate::runtime::threads::run_copy;
use crate::types::{Batch, Entry, LogId, Types, Vote};
use crate::wire;

/// Approximate maximum length of one append to a follower, in bytes. The allocator reuses larger buffers poorly.
const APPEND_LEN_MAX: usize = 256 << 10;
/// The same for the entries that are read from the disk at a time.
const READ_LEN_MAX: usize = 4 << 20;

/// Limit on [`LogStore::append_offline`], whose writer would wait for room on a full disk.
const OFFLINE_PATIENCE: Duration = Duration::from_secs(30);

/// The log; clones share it.
#[derive(Clone)]
pub struct LogStore {
    number: LogNumber,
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
        let room = Arc::new(Room::new(dir));
        let spares = spares::Spares::start(dir, Arc::clone(&room)).map_err(io)?;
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
            .map_err(io)?;
        let (mut states, mut logs) = (BTreeMap::new(), BTreeMap::new());
        for (number, recover::Log { mut state, slots }) in found.logs {
            state.last = slots.back().map(|slot| slot.log_id).or(state.last);
            let index = Index {
                cached_from: state.last.map_or(0, |last| last.index + 1),
                slots,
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
            segments,
            index,
            purged,
            orders,
            written,
            no_room,
            room,
            syncs,
            activity,
        })
    }

    /// The number of entries in the log, and the bytes of those in memory.
    #[must_use]
    pub fn sizes(&self) -> (usize, usize) {
        let index = locked(&self.index);
        (index.slots.len(), index.cached_len.0)
    }

    /// The bytes of the entries after `index`. Purged entries do not count.
    #[must_use]
    pub fn len_after(&self, index: u64) -> u64 {
        let log = locked(&self.index);
        let skipped =
            usize::try_from((index + 1).saturating_sub(log.first())).unwrap_or(usize::MAX);
        let begin = log.slots.get(skipped).and_then(|slot| slot.place);
        let unwritten =
            log.slots.iter().skip(skipped).rev().take_while(|slot| slot.place.is_none());
        let unwritten =
            unwritten.filter_map(|slot| slot.entry.as_ref()).map(wire::entry_len).sum::<usize>()
                as u64;
        let end = log.slots.iter().rev().find_map(|slot| slot.place);
        let (Some(begin), Some(end)) = (begin, end) else { return unwritten };
        let files = locked(&self.segments).files.range(begin.segment..end.segment).count() as u64;
        unwritten
            + (files * segment::full_len() + end.offset + u64::from(end.len))
                .saturating_sub(begin.offset)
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
        locked(&self.index).committed
    }

    /// The error text once the reserve is used up, too. Appended entries wait until it has.
    #[must_use]
    pub fn waits_for_room(&self) -> Option<String> {
        self.no_room.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The number of segment files, and the length of each in bytes.
    #[must_use]
    pub fn segments(&self) -> (u64, u64) {
        (locked(&self.segments).files.len() as u64, segment::full_len())
    }

    /// Whether it has never held a vote or an entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let index = locked(&self.index);
        index.vote.is_none() && index.last().is_none()
    }

    /// Has the commit index written if no entry has taken it along. It is only a hint for the next
    /// start, and not worth waking the writer for each time that it changes.
    pub fn flush_commit(&self) {
        if locked(&self.index).is_commit_unsent {
            // If the writer has ended, the next append reports it.
            let _ = self.send(Vec::new(), None);
        }
    }

    /// Frees most entries that are in memory, and with them the allocator's pages around them. Members that
    /// still lack them get them from the disk.
    pub fn shrink_cache(&self) {
        locked(&self.index).shrink_cache(index::SHARED_CACHE_LEN_MAX);
    }

    fn send(&self, mut records: Vec<Record>, done: Option<writer::Done>) -> io::Result<()> {
        // Locked until the order is sent, so that commit indexes keep their order.
        let mut index = locked(&self.index);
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
        let index = locked(&self.index);
        (index.vote, index.last())
    }

    /// Appends entries while Raft does not run, and marks everything up to them as committed. All
    /// of it is written as one frame, so a crash leaves either nothing or the whole.
    ///
    /// # Errors
    /// I/O errors. `TimedOut` if the disk has no room for it.
    pub fn append_offline(&self, vote: Vote, entries: Vec<Entry>) -> io::Result<()> {
        let last = entries.last().map(|entry| entry.log_id);
        {
            let mut index = locked(&self.index);
            index.vote = Some(vote);
            index.committed = last;
            entries.iter().for_each(|entry| index.push(entry.clone()));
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
        locked(&self.index).last().map_or(0, |last| last.index)
    }

    /// The index of the first entry that is not purged.
    fn first_index(&self) -> u64 {
        locked(&self.index).first()
    }

    /// Returns the entries from `from` to before `to`, or the first few MiB of them.
    ///
    /// # Errors
    /// I/O errors.
    pub fn read(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        self.entries(from, to, READ_LEN_MAX)
    }

    /// An entry that openraft has given to the state machine, with its content.
    ///
    /// # Errors
    /// If that cannot be read.
    pub fn loaded(&self, entry: Entry) -> io::Result<Entry> {
        if !matches!(&entry.payload, EntryPayload::Normal(batch) if batch.is_unloaded()) {
            return Ok(entry);
        }
        let index = entry.log_id.index;
        let found = self.read(index, index + 1)?.pop().filter(|found| found.log_id == entry.log_id);
        found.ok_or_else(|| io::Error::other(format!("entry {index} is not in the Raft log")))
    }

    /// As [`Self::read`], also for entries that were purged lately. None if the first one is gone.
    ///
    /// # Errors
    /// I/O errors.
    pub fn read_recent(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let entries = if self.first_index() <= from { self.read(from, to)? } else { Vec::new() };
        if entries.first().is_some_and(|first| first.log_id.index == from) {
            return Ok(entries);
        }
        let found = locked(&self.purged).find(from, to, READ_LEN_MAX);
        found.into_iter().map(Found::load).collect()
    }

    /// Sets how long purged entries stay readable, and drops the older ones. A full disk keeps none.
    pub fn keep_purged_for(&self, time: Duration) {
        let mut purged = locked(&self.purged);
        purged.kept_for = if self.room.is_full() { Duration::ZERO } else { time };
        purged.trim();
    }

    fn keep_purged(&self, upto: LogId) {
        let (mut index, mut purged, now) =
            (locked(&self.index), locked(&self.purged), tokio::time::Instant::now());
        // A snapshot of the leader may replace entries that were never committed.
        if purged.kept_for.is_zero()
            || index.slot(upto.index).is_none_or(|slot| slot.log_id != upto)
        {
            return;
        }
        let files = locked(&self.segments).files.clone();
        for slot in index.slots.iter().take_while(|slot| slot.log_id <= upto) {
            let written = slot.place.and_then(|place| {
                Some(Found::There(Arc::clone(files.get(&place.segment)?), place))
            });
            if let Some(found) = written.or_else(|| slot.entry.clone().map(Found::Here)) {
                purged.push(slot.log_id.index, now, found);
            }
        }
    }

    /// Returns the entries of a range, at least one, until they reach `len_max` bytes.
    ///
    /// openraft reads any number of entries before it applies the first. So beyond [`READ_LEN_MAX`] bytes from the
    /// disk they lack their content, until [`Self::loaded`] reads it again.
    fn entries(&self, from: u64, to: u64, len_max: usize) -> io::Result<Vec<Entry>> {
        let mut found = Vec::new();
        let (mut len, mut len_on_disk) = (0, 0);
        {
            let mut index = locked(&self.index);
            for at in from.max(index.first())..to {
                let Some(slot) = index.slot(at) else { break };
                if let Some(entry) = &slot.entry {
                    len += wire::entry_len(entry);
                    found.push(Found::Here(entry.clone()));
                } else if let Some(place) = slot.place {
                    len += place.len as usize;
                    len_on_disk += place.len as usize;
                    let file = locked(&self.segments).files.get(&place.segment).map(Arc::clone);
                    let file = file.ok_or_else(|| io::Error::other("a segment is gone"))?;
                    found.push(Found::There(file, place));
                }
                if len >= len_max {
                    break;
                }
            }
        }
        let mut loaded_len = 0;
        let load = |found: Found| {
            if matches!(found, Found::Here(_)) {
                return found.load();
            }
            let has_room = loaded_len < READ_LEN_MAX;
            loaded_len += found.len();
            let mut entry = found.load()?;
            if !has_room && let EntryPayload::Normal(batch) = &mut entry.payload {
                *batch = Batch::unloaded();
            }
            Ok(entry)
        };
        run_copy(len_on_disk, || found.into_iter().map(load).collect())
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
        let entries = self.entries(from, to, usize::MAX)?;
        // The state machine outlives its Raft, and must not take no entries for those that it has asked for.
        match locked(&self.index).is_discarded {
            true => Err(io::Error::other("the log is discarded")),
            false => Ok(entries),
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.entries(start, end, APPEND_LEN_MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(locked(&self.index).vote)
    }
}

impl<C: Types> RaftLogStorage<C> for LogStore
where
    IOFlushed<C>: Send,
{
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let index = locked(&self.index);
        Ok(LogState { last_purged_log_id: index.purged, last_log_id: index.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (done, written) = futures_channel();
        locked(&self.index).vote = Some(*vote);
        self.send(vec![Record::Vote(*vote)], Some(done))?;
        written.await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut index = locked(&self.index);
        (index.committed, index.is_commit_unsent) = (committed, true);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(locked(&self.index).committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = <C as RaftTypeConfig>::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        {
            let mut index = locked(&self.index);
            for entry in entries {
                self.written.fetch_add(wire::entry_len(&entry) as u64, Relaxed);
                index.push(entry.clone());
                records.push(Record::Entry(entry));
            }
        }
        self.send(records, Some(Box::new(move |written| callback.io_completed(written))))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        // Must be on disk before openraft continues: after a crash, a snapshot that replaces the
        // log must not be found beside entries that contradict it.
        let (done, written) = futures_channel();
        locked(&self.index).truncate_after(last);
        self.send(vec![Record::Truncate(last)], Some(done))?;
        written.await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.keep_purged(upto);
        locked(&self.index).purge(upto);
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
