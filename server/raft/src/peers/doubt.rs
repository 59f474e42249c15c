//! Whether this node may have forgotten something, and the file `origin` that keeps the answer.
//!
//! The file holds its own inode number and time of birth, which a copy does not preserve.
//!
//! A log that was rolled back uses its frame numbers again. So the marks that a node tells have a base, in the file
//! `mark`, which each repair raises above all earlier marks.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use holdfast_os::files;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::vitals::Mark;
use crate::runtime::tasks;
use crate::types::{GroupId, NodeId};

const VERSION: &str = "holdfast-origin 1";
const BASE_PREFIX: &str = "holdfast-mark 1\nbase ";

/// The state of a node.
#[derive(Debug)]
pub struct Doubt {
    /// A random number that stands for this run.
    run: u64,
    path: PathBuf,
    /// Its mark at the start.
    start_frame: OnceLock<u64>,
    base: AtomicU64,
    /// The greatest mark that another node has remembered.
    remembered: AtomicU64,
    /// Why it was last raised in this run.
    why: Mutex<Option<String>>,
    is_raised: AtomicBool,
    raised: Notify,
    /// Held while `origin` is written, because its writers share one temporary file.
    saving: Mutex<()>,
}

fn text_of(file: &File) -> io::Result<String> {
    Ok(format!("{VERSION}\n{}", files::origin_lines(file)?))
}

impl Doubt {
    /// For the node whose Raft files are in `dir`.
    pub fn new(dir: &Path) -> Self {
        let (start_frame, base, remembered, why, is_raised, raised, saving) = Default::default();
        let (run, path) = (tasks::random() | 1, dir.join("origin"));
        Self { run, path, start_frame, base, remembered, why, is_raised, raised, saving }
    }

    /// Looks at the files, whose log lacks the frame `start_frame`.
    pub fn open(&self, start_frame: u64) -> io::Result<()> {
        // Without its base the node only seems older than it is, and a repair gives it a new one.
        let text = fs::read_to_string(self.base_path()).unwrap_or_default();
        let base = text.strip_prefix(BASE_PREFIX).and_then(|base| base.trim().parse().ok());
        self.base.store(base.unwrap_or(0), Release);
        let _ = self.start_frame.set(self.mark(start_frame).frame);
        match fs::read(&self.path) {
            Ok(text) if text == text_of(&File::open(&self.path)?)?.as_bytes() => {}
            Ok(_) => self.raise("its files are not those that it last wrote".to_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // A member must start on a full disk, too. The next start tries again.
                let _ = self.save_sure();
            }
            Err(error) => return Err(files::naming(&self.path)(error)),
        }
        Ok(())
    }

    fn base_path(&self) -> PathBuf {
        self.path.with_file_name("mark")
    }

    /// The random number that stands for this process.
    pub fn run(&self) -> u64 {
        self.run
    }

    /// The mark of this run, if its log lacks the frame `next_frame`.
    pub fn mark(&self, next_frame: u64) -> Mark {
        Mark { run: self.run, frame: self.base.load(Acquire).saturating_add(next_frame) }
    }

    /// Compares the log with what node `by` remembers of the run `run`.
    pub fn compare(&self, by: NodeId, run: u64, frame: u64) {
        if run != 0 {
            self.remembered.fetch_max(frame, AcqRel);
        }
        let is_older = self.start_frame.get().is_some_and(|start| *start < frame);
        if run != self.run && is_older && !self.was_raised() {
            self.raise(format!("node {by} remembers that it had written more"));
        }
    }

    fn why(&self) -> MutexGuard<'_, Option<String>> {
        self.why.lock()
    }

    fn raise(&self, why: String) {
        *self.why() = Some(why);
        if !self.is_raised.swap(true, AcqRel) {
            self.raised.notify_one();
        }
    }

    /// Raises the doubt, also for the next start, because the node votes in a group whose replica it
    /// has forgotten. This must come before the new replica leaves anything on disk.
    pub fn raise_for(&self, group: GroupId) -> io::Result<()> {
        self.raise(format!("it is a voter of group {group}, and has no files of it"));
        self.save_doubt()
    }

    /// Whether this node is in doubt.
    #[inline]
    pub fn is_raised(&self) -> bool {
        self.is_raised.load(Acquire)
    }

    /// Whether it has been raised in this run.
    pub fn was_raised(&self) -> bool {
        self.why().is_some()
    }

    /// Waits until the doubt is raised, and says why it was.
    pub async fn raised(&self) -> String {
        self.raised.notified().await;
        self.why().clone().unwrap_or_default()
    }

    /// The file that keeps the doubt.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn save(&self, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
        let _saving = self.saving.lock();
        files::replace(&self.path, write)
    }

    /// Makes the next start doubt as well.
    pub fn save_doubt(&self) -> io::Result<()> {
        self.save(|file| writeln!(file, "{VERSION}\nin doubt"))
    }

    fn save_sure(&self) -> io::Result<()> {
        self.save(|file| {
            let text = text_of(file)?;
            file.write_all(text.as_bytes())
        })
    }

    /// Ends the doubt. The wall time covers marks that only absent nodes remember, because it grows faster than
    /// any log.
    pub fn settle(&self, wall_us: u64) -> io::Result<()> {
        self.is_raised.store(false, Release);
        let base = wall_us.max(self.remembered.load(Acquire)).max(self.base.load(Acquire));
        files::replace(&self.base_path(), |file| writeln!(file, "{BASE_PREFIX}{base}"))?;
        self.base.store(base, Release);
        self.save_sure()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::TempDir;

    fn started(dir: &Path) -> Doubt {
        let doubt = Doubt::new(dir);
        doubt.open(10).expect("readable");
        doubt
    }

    #[test]
    fn a_copy_is_in_doubt_until_it_is_settled() {
        let (own, copy) = (TempDir::new(), TempDir::new());
        assert!(!started(own.path()).is_raised() && !started(own.path()).is_raised());
        let text = fs::read_to_string(own.path().join("origin")).expect("written");
        assert!(text.starts_with("holdfast-origin 1\ninode "), "{text}");
        fs::write(copy.path().join("origin"), text).expect("copied");
        assert!(started(copy.path()).is_raised());
        started(copy.path()).settle(0).expect("written");
        assert!(!started(copy.path()).is_raised());
    }

    #[test]
    fn only_more_frames_of_another_run_raise_the_doubt_and_it_outlasts_a_restart() {
        let dir = TempDir::new();
        let doubt = started(dir.path());
        doubt.compare(2, doubt.run, 11);
        doubt.compare(2, 2, 10);
        assert!(!doubt.is_raised());
        doubt.compare(2, 2, 11);
        assert!(doubt.is_raised());
        doubt.save_doubt().expect("written");
        assert!(started(dir.path()).is_raised());
    }

    #[test]
    fn a_repair_and_a_new_replica_may_save_the_doubt_at_once() {
        let dir = TempDir::new();
        let doubt = started(dir.path());
        std::thread::scope(|scope| {
            scope.spawn(|| (0..50).for_each(|_| doubt.save_doubt().expect("written")));
            (0..50).for_each(|_| doubt.raise_for(1).expect("written"));
        });
        assert!(started(dir.path()).is_raised());
    }

    #[test]
    fn a_repair_covers_the_marks_before_it_even_with_a_wrong_clock() {
        let dir = TempDir::new();
        let doubt = started(dir.path());
        doubt.compare(2, 2, 500);
        doubt.compare(3, 0, u64::MAX);
        doubt.settle(0).expect("written");
        let text = fs::read_to_string(dir.path().join("mark")).expect("written");
        assert_eq!(text, "holdfast-mark 1\nbase 500\n");
        let next = started(dir.path());
        next.compare(2, 2, 500);
        next.compare(2, doubt.run, doubt.mark(10).frame);
        assert!(!next.is_raised());
        next.compare(2, doubt.run, doubt.mark(11).frame);
        assert!(next.is_raised());
    }
}
