//! Purged segments, which wait as `*.free` to become new ones. Reuse spares the disk from freeing their blocks.
//!
//! Invariant: a reused segment holds no old record. It is cleared only once its old name is durably gone, and gets
//! its new name only once it is durably cleared.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_os::pacing::Pacer;
use holdfast_os::reclaim;

use super::segment::{SEGMENT_LEN, spare_path, sync_dir};

pub(super) const EXTENSION: &str = "free";
/// This many stay beyond those of the last purge, because the intervals between purges vary.
const SURPLUS_MAX: usize = 2;
/// While the log needs no new segment, one is freed after each such time.
const UNUSED_MAX: Duration = Duration::from_secs(60);

/// A segment that has left the log.
#[derive(Debug)]
pub(super) struct Retired {
    pub(super) path: PathBuf,
    /// A backup may go on reading purged entries through a clone of this.
    pub(super) file: Arc<File>,
}

impl Retired {
    fn is_being_read(&self) -> bool {
        Arc::strong_count(&self.file) > 1
    }

    /// An operator's copy or hard link must keep its content, and a huge entry's room must not stay taken.
    fn is_reusable(&self) -> bool {
        self.file.metadata().is_ok_and(|file| file.nlink() == 1 && file.len() < 2 * SEGMENT_LEN)
            && holdfast_os::is_open_only_here(&self.file)
    }

    fn free(self) {
        drop(self.file);
        // If this fails, the next start finds the file again.
        let _ = reclaim::remove_file(&self.path);
    }

    /// Clears it, and renames it to the spare. The caller must sync it.
    fn become_spare(&self, dir: &Path) -> std::io::Result<()> {
        sync_dir(dir)?;
        let len = self.file.metadata()?.len().max(SEGMENT_LEN);
        // Clearing drops the file's cached pages, which would take a processor for 50 ms if it came at once.
        let mut pacer = Pacer::default();
        let mut at = 0;
        while at < len {
            let end = len.min(at + pacer.step_len());
            holdfast_os::clear_file(&self.file, at..end)?;
            pacer.end_step();
            at = end;
        }
        fs::rename(&self.path, spare_path(dir))
    }
}

/// The retired segments of one log.
#[derive(Debug)]
pub(super) struct Pool {
    /// Those that this process still reads.
    in_use: Vec<Retired>,
    ready: VecDeque<Retired>,
    changed: Instant,
}

impl Pool {
    /// Begins with the files that an earlier process has left.
    pub(super) fn open(dir: &Path) -> Self {
        let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let left = paths.filter(|path| path.extension().is_some_and(|found| found == EXTENSION));
        let open = |path| {
            let file = File::options().read(true).write(true).open(&path).ok()?;
            Some(Retired { path, file: Arc::new(file) })
        };
        let in_use = left.filter_map(open).collect();
        Self { in_use, ready: VecDeque::new(), changed: Instant::now() }
    }

    /// Their room on the disk, in bytes.
    pub(super) fn len(&self) -> u64 {
        (self.in_use.len() + self.ready.len()) as u64 * SEGMENT_LEN
    }

    /// Adds segments, and frees those that the log does not need or the disk cannot spare.
    pub(super) fn update(&mut self, added: impl Iterator<Item = Retired>, free_bytes: u64) {
        self.in_use.extend(added);
        if self.in_use.iter().any(|segment| !segment.is_being_read()) {
            // The log has not needed these since its last purge.
            self.ready
                .drain(..self.ready.len().saturating_sub(SURPLUS_MAX))
                .for_each(Retired::free);
        }
        for segment in self.in_use.extract_if(.., |segment| !segment.is_being_read()) {
            if segment.is_reusable() {
                self.ready.push_back(segment);
                self.changed = Instant::now();
            } else {
                segment.free();
            }
        }
        // The purged log was about two snapshots long, so this leaves room for a snapshot and a BGSAVE.
        if free_bytes < self.len() + 4 * SEGMENT_LEN {
            self.ready.drain(..).for_each(Retired::free);
        } else if self.changed.elapsed() > UNUSED_MAX
            && let Some(unused) = self.ready.pop_front()
        {
            unused.free();
            self.changed = Instant::now();
        }
    }

    /// Makes one of them the spare, which the caller must sync; `None` if a new file is needed.
    pub(super) fn take_spare(&mut self, dir: &Path) -> Option<File> {
        let segment = self.ready.pop_front()?;
        self.changed = Instant::now();
        if segment.is_reusable() && segment.become_spare(dir).is_ok() {
            return Arc::into_inner(segment.file);
        }
        segment.free();
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::segment::create;
    use crate::sim::TempDir;

    fn retired(dir: &TempDir, number: usize) -> Retired {
        let path = dir.path().join(format!("{number}.{EXTENSION}"));
        Retired { file: Arc::new(create(&path).unwrap()), path }
    }

    #[test]
    fn a_surplus_is_freed_but_never_a_segment_that_is_being_read() {
        let dir = TempDir::new();
        let count = || fs::read_dir(dir.path()).unwrap().count();
        let mut pool = Pool::open(dir.path());
        pool.ready.extend((0..10).map(|number| retired(&dir, number)));
        let read = retired(&dir, 10);
        let _backup = Arc::clone(&read.file);
        pool.update([read].into_iter(), u64::MAX);
        assert_eq!(count(), 11);
        pool.update([retired(&dir, 11)].into_iter(), u64::MAX);
        assert!(count() <= SURPLUS_MAX + 2, "{}", count());
        pool.update(std::iter::empty(), SEGMENT_LEN);
        assert_eq!(count(), 1);
        assert!(pool.take_spare(dir.path()).is_none());
    }
}
