//! The thread that prepares the next segment ahead of time, and watches the room on the disk.

use std::cell::Cell;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use holdfast_os::FollowedDir;

use super::retired::{self, Pool, Retired};
use super::room::{Room, lacks_room};
use super::segment::{SEGMENT_LEN, create, full_len, header, path, reserve, spare_path, sync_dir};
use crate::runtime::tasks;

/// How often the disk is measured.
const MEASURE_EVERY: Duration = Duration::from_millis(200);

/// Reuses or allocates a file of a segment's length, which reads as zeros.
fn prepare(dir: &Path, room: &Room, pool: &mut Pool) -> io::Result<File> {
    let allocated = match pool.take_spare(dir) {
        Some(reused) => Ok(reused),
        None => {
            create(&spare_path(dir)).and_then(|file| reserve(&file, SEGMENT_LEN).map(|()| file))
        }
    };
    room.note_allocation(&allocated);
    let file = allocated?;
    file.sync_all()?;
    Ok(file)
}

/// Runs until the log is dropped. An order stays open while the disk is full.
fn run(
    dir: &FollowedDir,
    room: &Room,
    mut pool: Pool,
    retired: &mpsc::Receiver<Retired>,
    orders: &mpsc::Receiver<()>,
    made: &mpsc::SyncSender<io::Result<File>>,
) {
    let mut is_ordered = false;
    let mut was_full = false;
    loop {
        match orders.recv_timeout(MEASURE_EVERY) {
            Ok(()) => is_ordered = true,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        pool.update(retired.try_iter(), room.free_bytes());
        room.note_retired(pool.len());
        if room.measure() && is_ordered {
            let dir = dir.path();
            let spare = prepare(&dir, room, &mut pool);
            if spare.is_err() {
                // The file would take room that others need.
                let _ = fs::remove_file(spare_path(&dir));
            }
            if !spare.as_ref().is_err_and(lacks_room) {
                is_ordered = false;
                let _ = made.send(spare);
            }
        }
        // An open order means that the log has got no next segment.
        room.note_shortage(is_ordered);
        match (std::mem::replace(&mut was_full, room.is_full()), was_full) {
            (false, true) => tracing::error!(
                "the Raft log in {} has no room on its disk: No space left for the next segment of {} MiB. It \
                 uses its reserve until you free some space",
                dir.path().display(),
                SEGMENT_LEN >> 20
            ),
            (true, false) => tracing::warn!("the disk of the Raft log has room again"),
            _ => {}
        }
    }
}

/// The writer's handle on the thread.
#[derive(Debug)]
pub(super) struct Spares {
    dir: FollowedDir,
    orders: mpsc::SyncSender<()>,
    ready: mpsc::Receiver<io::Result<File>>,
    retired: mpsc::Sender<Retired>,
    is_ordered: Cell<bool>,
}

impl Spares {
    /// Starts the thread, except in a simulation, which must not depend on the real disk.
    pub(super) fn start(dir: &FollowedDir, room: Arc<Room>) -> io::Result<Self> {
        let (orders, ordered) = mpsc::sync_channel(1);
        let (made, ready) = mpsc::sync_channel(1);
        let (retired, to_reuse) = mpsc::channel();
        if !tasks::is_simulated() {
            room.measure();
            let pool = Pool::open(&dir.path());
            let dir = dir.clone();
            let thread = std::thread::Builder::new().name("raft-log-spare".into());
            thread.spawn(move || run(&dir, &room, pool, &to_reuse, &ordered, &made))?;
        }
        Ok(Self { dir: dir.clone(), orders, ready, retired, is_ordered: Cell::new(false) })
    }

    /// Takes a segment out of the log, and keeps its file for a later one.
    pub(super) fn retire(&self, first_frame: u64, file: Arc<File>) -> io::Result<()> {
        let old = path(&self.dir.path(), first_frame);
        let path = old.with_extension(retired::EXTENSION);
        fs::rename(old, &path)?;
        // A simulation has no thread to send it to.
        self.retired.send(Retired { path, file }).or_else(|unsent| fs::remove_file(unsent.0.path))
    }

    /// Has the next segment prepared once the current one, which has `len` bytes, is a
    /// quarter full. Not earlier, because a node that has just started needs its disk to catch up.
    pub(super) fn prepare_in_time(&self, len: u64) {
        if len >= SEGMENT_LEN / 4 && !self.is_ordered.replace(true) {
            let _ = self.orders.try_send(());
        }
    }

    /// Creates a segment with its header, synced. Uses the spare file if it is ready.
    pub(super) fn open(&self, first_frame: u64) -> io::Result<File> {
        let dir = self.dir.path();
        let path = path(&dir, first_frame);
        let file = match self.ready.try_recv().inspect(|_| self.is_ordered.set(false)) {
            Ok(Ok(spare)) => {
                fs::rename(spare_path(&dir), &path)?;
                spare
            }
            // Ignores an error of the spare: on a full disk the next lines fail too, and report it.
            _ => {
                let file = create(&path)?;
                reserve(&file, full_len())?;
                file
            }
        };
        file.write_all_at(&header(first_frame), 0)?;
        file.sync_all()?;
        sync_dir(&dir)?;
        Ok(file)
    }
}
