//! Frees large files in steps, on a thread of its own. Freeing 64 MiB at once can hold up every sync on the disk
//! for 50 ms and more.
//!
//! Invariant: only Raft's files come here, never one that users may copy, such as `dump.rdb` or the journal.
//! `sendfile` and `splice` still use a file's pages after it is closed, which nothing here can detect.
//!
//! Invariant: a file shrinks only once its removal is durable, and it has no other name or reader. A snapshot may
//! still be on its way to another member.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use parking_lot::Mutex;

use crate::pacing::Pacer;

/// A file up to this length is freed by its removal.
const SMALL_LEN_MAX: u64 = 256 << 10;
/// With less free space than this beyond a file's length, the space is needed at once.
const SPARE_LEN_MIN: u64 = 1 << 30;
/// Whoever found a file's name just before its removal has opened it after this time.
const OPEN_DELAY_MAX: Duration = Duration::from_millis(20);

/// A large file that is held open, so that removing it frees nothing yet.
#[derive(Debug)]
struct Obsolete {
    file: File,
    dir: PathBuf,
}

/// Removes a file now, and frees its space in the background.
///
/// # Errors
/// Those of [`fs::remove_file`].
pub fn remove_file(path: &Path) -> io::Result<()> {
    let obsolete = Obsolete::open(path);
    fs::remove_file(path)?;
    // Without the thread, the file is closed here.
    if let Some(obsolete) = obsolete
        && let Some(queue) = queue()
    {
        let _ = queue.send(obsolete);
    }
    Ok(())
}

/// The way to the thread. While that cannot be started, each call tries again.
fn queue() -> Option<Sender<Obsolete>> {
    static QUEUE: Mutex<Option<Sender<Obsolete>>> = Mutex::new(None);
    let mut queue = QUEUE.lock();
    if queue.is_none() {
        let (sender, files) = mpsc::channel();
        std::thread::Builder::new().name("reclaim".into()).spawn(move || run(&files)).ok()?;
        *queue = Some(sender);
    }
    queue.clone()
}

fn run(files: &Receiver<Obsolete>) {
    let mut waiting = VecDeque::new();
    while let Some(next) = waiting.pop_front().or_else(|| files.recv().ok()) {
        // After an error, closing the file frees the rest.
        let _ = next.shrink(|| {
            waiting.extend(files.try_iter());
            waiting.len()
        });
    }
}

impl Obsolete {
    fn open(path: &Path) -> Option<Self> {
        fs::symlink_metadata(path).ok().filter(|file| file.len() > SMALL_LEN_MAX)?;
        let dir = std::path::absolute(path).ok()?.parent()?.to_owned();
        Some(Self { file: File::options().write(true).open(path).ok()?, dir })
    }

    /// `backlog` returns how many other files wait. Each doubles the steps, so that they never pile up.
    fn shrink(&self, mut backlog: impl FnMut() -> usize) -> io::Result<()> {
        const BACKLOG_MAX: usize = 8;
        let mut len = self.file.metadata()?.len();
        let disk = rustix::fs::fstatvfs(&self.file)?;
        if backlog() > BACKLOG_MAX
            || disk.f_bavail.saturating_mul(disk.f_frsize) < len + SPARE_LEN_MIN
        {
            return Ok(());
        }
        std::thread::sleep(OPEN_DELAY_MAX);
        if self.file.metadata()?.nlink() > 0 || !crate::is_open_only_here(&self.file) {
            return Ok(());
        }
        File::open(&self.dir)?.sync_all()?;
        let mut pacer = Pacer::default();
        while len > 0 {
            len = len.saturating_sub(pacer.step_len() << backlog().min(BACKLOG_MAX));
            self.file.set_len(len)?;
            // A journaling file system would otherwise collect the steps, and discard their blocks together.
            self.file.sync_data()?;
            pacer.end_step();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEN: u64 = 3 << 20;

    /// Removes and shrinks a file while the result of `keep` lives. Returns its length, and whether this file
    /// system lets files shrink.
    fn shrunk<T>(name: &str, keep: impl FnOnce(&Path) -> T) -> (u64, bool) {
        // The temporary directory may be in memory.
        let path = std::env::current_exe().unwrap().with_extension(name);
        fs::write(&path, vec![1; LEN as usize]).unwrap();
        let obsolete = Obsolete::open(&path).unwrap();
        let is_supported = crate::is_open_only_here(&obsolete.file);
        let _kept = keep(&path);
        fs::remove_file(&path).unwrap();
        obsolete.shrink(|| 0).unwrap();
        (obsolete.file.metadata().unwrap().len(), is_supported)
    }

    #[test]
    fn a_removed_file_shrinks_unless_somebody_can_still_read_it() {
        let (len, is_supported) = shrunk("alone", |_| ());
        assert_eq!(len, if is_supported { 0 } else { LEN });
        assert_eq!(shrunk("read", |path| File::open(path).unwrap()).0, LEN);
        let link = std::env::current_exe().unwrap().with_extension("link");
        let (len, _) = shrunk("linked", |path| fs::hard_link(path, &link).unwrap());
        fs::remove_file(link).unwrap();
        assert_eq!(len, LEN);
    }
}
