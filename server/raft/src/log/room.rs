//! The room on the disk of the log. A disk counts as full while the log still has a reserve, so that its node can
//! hand over, vote, serve reads and log deletions.
//!
//! The next segment is allocated when a quarter of the current one is used, so the rest of that is the log's reserve.
//! The file `reserve` holds room for the snapshot without which no segment can be deleted.

use std::fs;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use holdfast_os::FollowedDir;
use tokio::sync::Notify;

use super::segment::{self, SEGMENT_LEN};
use crate::runtime::threads::run_long;

/// Enough for the snapshot of a cluster that was flushed, with its scripts and users.
const RESERVE_LEN: u64 = 16 << 20;

/// Whether a disk with this many free bytes counts as full: it has no room for the next segment.
#[must_use]
pub fn is_full(free_bytes: u64) -> bool {
    free_bytes < SEGMENT_LEN
}

/// Whether an error is for lack of room.
pub(super) fn lacks_room(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Shared by the logs of all groups.
#[derive(Debug)]
pub struct Room {
    dir: FollowedDir,
    /// As last measured; `u64::MAX` if the file system does not tell.
    free_bytes: AtomicU64,
    /// Whether the last allocation of a segment has failed.
    is_refused: AtomicBool,
    has_reserve: AtomicBool,
    retired_bytes: AtomicU64,
    /// Whether the log needs its next segment, and has found no room for it.
    is_short: AtomicBool,
    changed: Notify,
}

impl Room {
    pub(super) fn new(dir: &FollowedDir) -> Self {
        Self {
            dir: dir.clone(),
            free_bytes: AtomicU64::new(u64::MAX),
            is_refused: AtomicBool::new(false),
            has_reserve: AtomicBool::new(false),
            retired_bytes: AtomicU64::new(0),
            is_short: AtomicBool::new(false),
            changed: Notify::new(),
        }
    }

    /// The bytes that this node can still use, with those of a segment that it has allocated ahead.
    pub fn free_bytes(&self) -> u64 {
        let free = self.free_bytes.load(Relaxed);
        // A quota need not show in the figures of the file system.
        if self.is_refused.load(Relaxed) && !is_full(free) { 0 } else { free }
    }

    /// The bytes of purged segments that are kept for reuse.
    pub fn retired_bytes(&self) -> u64 {
        self.retired_bytes.load(Relaxed)
    }

    pub(super) fn note_retired(&self, bytes: u64) {
        self.retired_bytes.store(bytes, Relaxed);
    }

    /// Whether the log is down to its reserve.
    #[inline]
    pub fn is_full(&self) -> bool {
        is_full(self.free_bytes())
    }

    /// Ends when the log has begun or ceased to live on its reserve, even if that was before the call. For one task only.
    ///
    /// A disk that is full while the log needs no segment does not count, because it may have room again in time.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(super) fn note_shortage(&self, is_short: bool) {
        if self.is_short.swap(is_short, Relaxed) != is_short {
            self.changed.notify_one();
        }
    }

    /// Frees the room that is held for a snapshot, if the disk needs it. Not before one is written, because whatever has
    /// filled the disk would take it.
    pub fn release_reserve(&self) {
        if self.is_full() || self.unused_bytes().is_some_and(is_full) {
            let _ = run_long(|| fs::remove_file(self.dir.path().join("reserve")));
            self.has_reserve.store(false, Relaxed);
        }
    }

    fn unused_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(self.dir.path()).ok().filter(|disk| disk.f_blocks > 0)?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Measures the disk, and takes the reserve if it can spare it. Returns whether a segment should fit.
    pub(super) fn measure(&self) -> bool {
        let dir = self.dir.path();
        let spare = fs::metadata(segment::spare_path(&dir)).map_or(0, |spare| spare.len());
        let free = self.unused_bytes().map_or(u64::MAX, |unused| unused.saturating_add(spare));
        self.free_bytes.store(free, Relaxed);
        if !self.has_reserve.load(Relaxed) && self.free_bytes() >= 3 * SEGMENT_LEN {
            let file = segment::create(&dir.join("reserve"));
            let taken = file.and_then(|file| segment::reserve(&file, RESERVE_LEN));
            self.has_reserve.store(taken.is_ok(), Relaxed);
        }
        !is_full(free)
    }

    /// Notes how the allocation of a segment has ended.
    pub(super) fn note_allocation<T>(&self, result: &io::Result<T>) {
        self.is_refused.store(result.as_ref().is_err_and(lacks_room), Relaxed);
    }
}
