//! The only thread that writes the log: drain the queue, one write, one sync, callbacks in order.
//!
//! Orders that arrive while the disk syncs go into the next frame. If the disk has no room for a
//! frame, the thread retries until it has. After any other failure it writes nothing more, because
//! the content of the disk is then unknown. The node must stop.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use holdfast_os::durations::Durations;
use holdfast_os::{files, pacing};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::activity::Activity;
use super::extent::EntryPlace;
use super::frame::Frame;
use super::index::{Greatest, Segments};
use super::record::{LogNumber, Record, SEGMENT_HEADER_LEN, State};
use super::room::lacks_room;
use super::spares::Spares;
use super::{recover, segment};
use crate::types::LogId;

/// A frame takes no more orders once it has this many bytes.
const FRAME_LEN_MAX: usize = 16 << 20;
/// After a frame of at most this many bytes, zeros are written ahead: so many at a time.
const SMALL_FRAME_MAX: u64 = 16 << 10;
const ZEROS_STEP: u64 = 256 << 10;
/// Maximum delay of records that need no sync.
const LAZY_AFTER: Duration = Duration::from_millis(200);
/// Delay before a full disk is tried again.
const ROOM_RETRY: Duration = Duration::from_millis(200);

/// Called once, when the records are on disk or can no longer be written.
pub(super) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Records to write together.
pub(super) struct Order {
    pub(super) log: LogNumber,
    pub(super) records: Vec<Record>,
    pub(super) done: Option<Done>,
}

impl Order {
    /// Whether it can wait for the next urgent order. Only commit indexes can: they are mere hints.
    fn is_lazy(&self) -> bool {
        self.done.is_none() && self.records.iter().all(|r| matches!(r, Record::Committed(_)))
    }
}

/// The thread's state.
pub(super) struct Writer {
    pub(super) dir: PathBuf,
    pub(super) orders: Receiver<Vec<Order>>,
    pub(super) segments: Arc<Mutex<Segments>>,
    pub(super) spares: Spares,
    pub(super) file: Arc<File>,
    /// The number of the segment's first frame.
    pub(super) segment: u64,
    pub(super) offset: u64,
    /// Up to here the segment's blocks have been written, if only with zeros.
    pub(super) zeros_end: u64,
    pub(super) next_frame: u64,
    pub(super) tail: File,
    /// The records that the next segment will begin with.
    pub(super) states: BTreeMap<LogNumber, State>,
    /// The greatest entry index in each segment, by the segment's first frame.
    pub(super) greatest: BTreeMap<u64, Greatest>,
    pub(super) failed: Option<io::Error>,
    /// The error text while the disk has no room, shared with the log's other users.
    pub(super) no_room: Arc<Mutex<Option<String>>>,
    /// How long the syncs of frames took.
    pub(super) syncs: Arc<Durations>,
    pub(super) activity: Arc<Activity>,
}

/// Why a frame was not written.
enum Trouble {
    /// The disk has no room for it. Nothing has changed, so the write can be repeated.
    NoRoom(io::Error),
    /// The content of the disk is unknown.
    Lost(io::Error),
}

impl From<io::Error> for Trouble {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

/// Classifies an error of a step that changes nothing if the disk is full.
fn unless_full(error: io::Error) -> Trouble {
    if lacks_room(&error) { Trouble::NoRoom(error) } else { Trouble::Lost(error) }
}

fn copy_of(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

impl Writer {
    /// Starts the thread. It runs until the store is dropped.
    pub(super) fn start(self) -> io::Result<()> {
        std::thread::Builder::new().name("raft-log".into()).spawn(move || self.run()).map(drop)
    }

    fn run(mut self) {
        let mut group = Vec::new();
        loop {
            let wait = if group.is_empty() { Duration::from_secs(3600) } else { LAZY_AFTER };
            let mut ended = false;
            match self.orders.recv_timeout(wait) {
                Ok(orders) => {
                    let lazy = orders.iter().all(Order::is_lazy);
                    group.extend(orders);
                    if lazy {
                        continue;
                    }
                    self.drain(&mut group);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => ended = true,
            }
            if !group.is_empty() {
                self.write(std::mem::take(&mut group));
            }
            if ended {
                return;
            }
        }
    }

    fn drain(&mut self, group: &mut Vec<Order>) {
        let len = |order: &Order| -> usize { order.records.iter().map(len_of).sum() };
        let mut total: usize = group.iter().map(len).sum();
        while total < FRAME_LEN_MAX
            && let Ok(orders) = self.orders.try_recv()
        {
            total += orders.iter().map(len).sum::<usize>();
            group.extend(orders);
        }
    }

    pub(super) fn write(&mut self, group: Vec<Order>) {
        self.activity.begin(group.iter().flat_map(|order| &order.records).map(len_of).sum());
        let written = match &self.failed {
            Some(error) => Err(copy_of(error)),
            None => self.write_once_there_is_room(&group),
        };
        self.activity.end();
        if let Err(error) = &written
            && self.failed.is_none()
        {
            tracing::error!("the Raft log in {} cannot be written: {error}", self.dir.display());
            self.failed = Some(copy_of(error));
        }
        for order in group {
            if let Some(done) = order.done {
                done(match &written {
                    Ok(()) => Ok(()),
                    Err(error) => Err(copy_of(error)),
                });
            }
        }
    }

    fn write_once_there_is_room(&mut self, group: &[Order]) -> io::Result<()> {
        let mut is_full = false;
        loop {
            let written = self.write_frame(group);
            let mut no_room = self.no_room.lock();
            let Err(Trouble::NoRoom(error)) = written else {
                if std::mem::take(&mut *no_room).is_some() {
                    tracing::warn!("the Raft log is written again");
                }
                return written.map_err(|trouble| match trouble {
                    Trouble::NoRoom(error) | Trouble::Lost(error) => error,
                });
            };
            if !std::mem::replace(&mut is_full, true) {
                tracing::error!(
                    "the Raft log in {} has no room on its disk: {error}. Free some space (a segment \
                     takes {} MiB), and this node continues by itself",
                    self.dir.display(),
                    segment::full_len() >> 20
                );
                *no_room = Some(error.to_string());
            }
            drop(no_room);
            std::thread::sleep(ROOM_RETRY);
        }
    }

    fn write_frame(&mut self, group: &[Order]) -> Result<(), Trouble> {
        if self.offset >= segment::full_len() {
            self.rotate()?;
        }
        let mut frame =
            Frame::with_room_for(group.iter().flat_map(|order| &order.records).map(len_of));
        let mut entries = Vec::new();
        let mut of = 0;
        let mut sync = false;
        for order in group {
            sync |= !order.is_lazy();
            if std::mem::replace(&mut of, order.log) != of {
                frame.push(&Record::Of(of));
            }
            for item in &order.records {
                self.note(of, item);
                match item {
                    Record::Entry(entry) => {
                        let place = frame.push_entry(entry, self.segment, self.offset);
                        entries.push((of, entry.log_id, place));
                    }
                    other => frame.push(other),
                }
            }
        }
        self.put_frame(frame, sync)?;
        for (of, id, place) in entries {
            self.note_place(of, id, place);
        }
        Ok(self.retire_purged()?)
    }

    /// Writes a frame and, if asked to, syncs it.
    fn put_frame(&mut self, mut frame: Frame, sync: bool) -> Result<(), Trouble> {
        frame.write(self.next_frame, &self.file, self.offset).map_err(unless_full)?;
        if sync {
            self.write_zeros_ahead(frame.len());
            pacing::note_logged(frame.len());
            let began = Instant::now();
            self.file.sync_data()?;
            self.syncs.note(began.elapsed());
            recover::write_tail(&self.tail, self.next_frame)?;
            self.activity.note_synced(self.next_frame + 1);
        }
        self.offset += frame.len();
        self.next_frame += 1;
        self.spares.prepare_in_time(self.offset);
        Ok(())
    }

    /// Writes zeros behind the frame at `offset`, because a sync that reaches a block for the first time must also
    /// write the file's metadata. For large frames, zeros would only double what is written.
    fn write_zeros_ahead(&mut self, frame_len: u64) {
        let end = self.offset + frame_len;
        if frame_len <= SMALL_FRAME_MAX && end > self.zeros_end {
            self.zeros_end = (end + ZEROS_STEP).min(segment::full_len());
            // Without the zeros, syncs only take longer.
            let _ = files::write_zeros(&self.file, end..self.zeros_end, frame_len);
        }
    }

    /// Records where an entry was written.
    fn note_place(&mut self, of: LogNumber, id: LogId, place: EntryPlace) {
        let greatest = self.greatest.entry(place.segment).or_default().entry(of).or_default();
        *greatest = id.index.max(*greatest);
        let Some(index) = self.segments.lock().logs.get(&of).map(Arc::clone) else { return };
        let mut index = index.lock();
        index.is_shared = self.states.len() > 1;
        index.written(id, place);
    }

    /// Updates the state that the next segment will begin with.
    fn note(&mut self, of: LogNumber, record: &Record) {
        let state = self.states.entry(of).or_default();
        match record {
            Record::Entry(entry) => state.last = Some(entry.log_id),
            Record::Vote(vote) => state.vote = Some(*vote),
            Record::Committed(id) => state.committed = *id,
            Record::Truncate(id) => state.last = *id,
            Record::Purge(id) => state.purge(*id),
            Record::Discard => _ = self.states.remove(&of),
            Record::State(_) | Record::Of(_) => {}
        }
    }

    /// Closes the segment and begins the next one. If the disk is full, nothing changes.
    fn rotate(&mut self) -> Result<(), Trouble> {
        // The last frame may not be synced yet, but a closed segment must be complete on disk.
        self.file.sync_data()?;
        let file = Arc::new(self.spares.open(self.next_frame).map_err(unless_full)?);
        let mut frame = Frame::with_room_for([]);
        for (of, state) in &self.states {
            if *of != 0 {
                frame.push(&Record::Of(*of));
            }
            frame.push(&Record::State(*state));
        }
        let before = (std::mem::replace(&mut self.file, Arc::clone(&file)), self.offset);
        (self.offset, self.zeros_end) = (SEGMENT_HEADER_LEN as u64, 0);
        let segment = self.next_frame;
        if let Err(trouble) = self.put_frame(frame, true) {
            (self.file, self.offset) = before;
            return Err(trouble);
        }
        self.segment = segment;
        self.greatest.insert(segment, Greatest::new());
        self.segments.lock().files.insert(segment, file);
        Ok(())
    }

    /// Retires the oldest segments whose entries are all purged.
    fn retire_purged(&mut self) -> io::Result<()> {
        while let Some((oldest, greatest)) = self.greatest.first_key_value()
            && *oldest != self.segment
        {
            let needs = |(of, greatest): (&LogNumber, &u64)| {
                let purged = self.states.get(of)?.purged;
                purged.is_none_or(|purged| purged.index < *greatest).then_some(*of)
            };
            let mut segments = self.segments.lock();
            segments.holding.clear();
            segments.holding.extend(greatest.iter().filter_map(needs));
            if !segments.holding.is_empty() {
                break;
            }
            drop(segments);

            let oldest = *oldest;
            self.greatest.remove(&oldest);
            let file = self.segments.lock().files.remove(&oldest);
            self.spares.retire(oldest, file.expect("Invariant: every segment is open"))?;
        }
        Ok(())
    }
}

fn len_of(record: &Record) -> usize {
    match record {
        Record::Entry(entry) => crate::wire::entry_len(entry),
        _ => 32,
    }
}
