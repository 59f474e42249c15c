//! The segment files of the log: names, preparation, listing.

use std::cell::Cell;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use holdfast_os::files;

use super::record::{SEGMENT_HEADER_LEN, SEGMENT_MAGIC};

/// A segment is closed once it has this many bytes.
const SEGMENT_LEN: u64 = 64 << 20;
/// Zeros are synced in steps of this many bytes.
const FILL_STEP: usize = 1 << 20;

/// [`SEGMENT_LEN`], or so little that a simulation fills many segments.
pub(super) fn full_len() -> u64 {
    if crate::runtime::tasks::is_simulated() { 4 << 10 } else { SEGMENT_LEN }
}

pub(super) fn path(dir: &Path, first_frame: u64) -> PathBuf {
    dir.join(format!("{first_frame:016x}.log"))
}

/// The number of the first frame of every segment, ascending.
pub(super) fn list(dir: &Path) -> io::Result<Vec<u64>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let Some(number) = name.to_str().and_then(|name| name.strip_suffix(".log")) else {
            continue;
        };
        if let Ok(number) = u64::from_str_radix(number, 16) {
            found.push(number);
        }
    }
    found.sort_unstable();
    Ok(found)
}

pub(super) fn header(first_frame: u64) -> [u8; SEGMENT_HEADER_LEN] {
    let mut header = [0; SEGMENT_HEADER_LEN];
    header[..8].copy_from_slice(SEGMENT_MAGIC);
    header[8..].copy_from_slice(&first_frame.to_le_bytes());
    header
}

pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn create(path: &Path) -> io::Result<File> {
    files::private().read(true).write(true).create(true).truncate(true).open(path)
}

/// Allocates `len` bytes, so that later writes neither grow the file nor fail on a full disk.
pub(super) fn reserve(file: &File, len: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, len) {
        // Some file systems do not support this. Then the file grows as it is written.
        Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
        other => Ok(other?),
    }
}

/// Creates a file of zeros and syncs it, because later syncs are cheapest if they only overwrite.
fn fill(path: &Path) -> io::Result<File> {
    let filled = try_fill(path);
    if filled.is_err() {
        // On a full disk the file would take room that others need.
        let _ = fs::remove_file(path);
    }
    filled
}

fn try_fill(path: &Path) -> io::Result<File> {
    let file = create(path)?;
    reserve(&file, SEGMENT_LEN)?;
    for at in (0..SEGMENT_LEN).step_by(FILL_STEP) {
        files::write_zeros(&file, at..at + FILL_STEP as u64)?;
        // A sync of the log waits for what the disk is writing. Behind a whole segment it could
        // take long enough for the leader to lose its majority.
        file.sync_data()?;
    }
    file.sync_all()?;
    Ok(file)
}

/// Prepares segments ahead of time on a separate thread.
#[derive(Debug)]
pub(super) struct Spares {
    dir: PathBuf,
    orders: mpsc::SyncSender<()>,
    ready: mpsc::Receiver<io::Result<File>>,
    is_ordered: Cell<bool>,
}

impl Spares {
    /// Starts the thread.
    pub(super) fn start(dir: &Path) -> io::Result<Self> {
        let (orders, ordered) = mpsc::sync_channel(1);
        let (made, ready) = mpsc::sync_channel(1);
        let spare = dir.join("spare");
        std::thread::Builder::new().name("raft-log-spare".into()).spawn(move || {
            while ordered.recv().is_ok() {
                if made.send(fill(&spare)).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { dir: dir.to_owned(), orders, ready, is_ordered: Cell::new(false) })
    }

    /// Has the next segment prepared once the current one, which has `len` bytes, is a quarter full.
    /// Not earlier, because a node that has just started needs its disk to catch up.
    pub(super) fn prepare_in_time(&self, len: u64) {
        if len >= SEGMENT_LEN / 4 && !self.is_ordered.replace(true) {
            let _ = self.orders.try_send(());
        }
    }

    /// Creates a segment with its header, synced. Uses the spare file if it is ready. Also returns
    /// up to where zeros were written in it.
    pub(super) fn open(&self, first_frame: u64) -> io::Result<(File, u64)> {
        let path = path(&self.dir, first_frame);
        let (file, zeros_end) = match self.ready.try_recv().inspect(|_| self.is_ordered.set(false))
        {
            Ok(Ok(file)) => {
                fs::rename(self.dir.join("spare"), &path)?;
                (file, SEGMENT_LEN)
            }
            // Ignores an error of the spare: on a full disk the next lines fail too, and report it.
            _ => {
                let file = create(&path)?;
                reserve(&file, full_len())?;
                (file, 0)
            }
        };
        file.write_all_at(&header(first_frame), 0)?;
        file.sync_all()?;
        sync_dir(&self.dir)?;
        Ok((file, zeros_end))
    }
}
