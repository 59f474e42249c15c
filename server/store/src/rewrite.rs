//! Rewriting the journal: a snapshot replaces the old logs, and a new log follows it.
//!
//! The next log is created and named in the manifest before the snapshot's cut, where the writer
//! switches to it. Once the snapshot is on disk, the manifest names the snapshot and the new log
//! only. Invariant: a crash at any moment leaves a manifest whose files replay to the same state.
//! If somebody has deleted the manifest, a crash leaves a log without one, on which no server starts.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::{Duration, Instant};

use holdfast_engine::engine::Engine;
use holdfast_engine::host::Host;

use super::aside::{self, KeptJournal};
use super::journal::{Location, LogFile, Manifest, OnFailure, Origin};
use super::limits::append_limits;
use super::persist::{Held, Persist};
use super::rdb::Written;
use super::save::SnapshotPath;
use super::{FollowedDir, claim, files};

/// How long to wait for the writer to switch to the next log when the disk is slow.
const SWITCH_PATIENCE: Duration = Duration::from_secs(60);

fn remove(location: &Location, name: &str) {
    let path = location.dir.join(name);
    if let Err(error) = std::fs::remove_file(&path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!("{} could not be removed: {error}", path.display());
    }
}

/// Writes a manifest, and removes the files that it no longer names.
fn commit(location: &Location, manifest: &Manifest) -> io::Result<()> {
    manifest.write(&location.dir, &location.names)?;
    // If they cannot be listed, the next start removes them.
    for name in manifest.unlisted_files(&location.dir, &location.names).unwrap_or_default() {
        remove(location, &name);
    }
    Ok(())
}

/// What is wrong with the files of the running journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    /// Somebody has deleted this file.
    Deleted(PathBuf),
    /// This name leads to another file than the open log, such as a copy.
    Replaced(PathBuf),
}

impl Persist {
    /// What the next start would lack of the running journal. A rename or a rewrite during the call can make it
    /// report a loss by mistake.
    #[must_use]
    pub fn journal_loss(&self) -> Option<Loss> {
        let Location { dir, names } = self.location();
        let (number, open) = self.journal.current()?;
        let current = dir.join(names.log(number));
        if files::is_replaced(&open, &current) {
            return Some(Loss::Replaced(current));
        }
        if self.is_log_unlisted.load(Acquire) {
            return Some(Loss::Deleted(dir.join(names.manifest())));
        }
        let manifest = Manifest::read(&dir, &names).ok().flatten().unwrap_or_default();
        let base = manifest.base.map(|number| names.base(number));
        let logs = manifest.logs.iter().map(|number| names.log(*number));
        let needed = [names.manifest(), names.log(number)].into_iter().chain(base).chain(logs);
        needed.map(|name| dir.join(name)).find(|path| files::is_missing(path)).map(Loss::Deleted)
    }

    /// Replaces the journal with a snapshot of the current keys and a new log. It needs none of the old files.
    ///
    /// # Errors
    /// I/O errors; the old journal then stays in use.
    pub fn rewrite(&self, engine: &Engine, host: &dyn Host) -> io::Result<Written> {
        let location = self.location();
        if self.journal_loss().is_some() {
            // The files there are not those of the open log, so their manifest must not name its successor.
            self.known.lock().forget_journal();
            return self.replace_journal(|location, number| {
                let next = LogFile::create(location, number)?;
                self.is_log_unlisted.store(true, Release);
                self.switch_log(engine, host, location, next).map(Some)
            });
        }
        let mut manifest = Manifest::read(&location.dir, &location.names)?.unwrap_or_default();
        let number = location.next_number()?;
        let next = LogFile::create(&location, number)?;
        manifest.logs.push(number);
        manifest.write(&location.dir, &location.names)?;
        let written = self.switch_log(engine, host, &location, next)?;
        commit(&location, &Manifest { base: Some(number), logs: vec![number] })?;
        self.journal.set_sizes(written.len, 0);
        Ok(written)
    }

    /// Writes the base of the log `next`, and makes the writer switch to that log at its cut.
    fn switch_log(
        &self,
        engine: &Engine,
        host: &dyn Host,
        location: &Location,
        next: LogFile,
    ) -> io::Result<Written> {
        let number = next.number();
        let path = location.dir.join(location.names.base(number));
        let journal = &self.journal;
        let written = self.write_snapshot(engine, host, SnapshotPath::base(&path), || {
            journal.switch_to(next);
            append_limits(journal, engine);
        })?;
        let since = Instant::now();
        while journal.number() != number {
            if since.elapsed() > SWITCH_PATIENCE || !journal.is_on() {
                remove(location, &location.names.base(number));
                return Err(io::Error::other("the writer did not switch to the next log"));
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(written)
    }

    /// Puts a whole new journal in the place of whatever is there, in one step. `write` creates the log with
    /// the given number, and its base unless it returns `None`.
    fn replace_journal(
        &self,
        write: impl FnOnce(&Location, u64) -> io::Result<Option<Written>>,
    ) -> io::Result<Written> {
        self.claim_dir()?;
        let location = self.location();
        if location.is_of_redis() {
            aside::check_unused(location.files()?.iter().map(|name| location.dir.join(name)))?;
        }
        files::create_dir(&location.dir)?;
        self.claim(&location)?;
        let old = Manifest::read(&location.dir, &location.names);
        // An empty manifest is left by a journal that never began.
        let has_begun = !matches!(&old, Ok(Some(old)) if old.is_empty());
        let is_foreign = has_begun && !self.known.lock().has_journal(&self.journal_name());
        let kept = if is_foreign { KeptJournal::of(&location)? } else { None };
        let number = location.next_number()?.max(self.journal.number() + 1);
        let has_old_list = has_begun && matches!(old, Ok(Some(_)));
        let replaced = (|| {
            if matches!(old, Ok(None)) && !self.journal.is_on() {
                // From here on a file that the manifest does not name is a leftover of a crash.
                Manifest::default().write(&location.dir, &location.names)?;
            }
            let written = write(&location, number)?;
            // The list of an old journal must stay true for as long as that counts.
            if !has_old_list {
                self.list_dumps(&location)?;
            }
            let manifest = Manifest { base: written.map(|_| number), logs: vec![number] };
            Ok((manifest, written.unwrap_or_default()))
        })();
        let (manifest, written) = match replaced {
            Ok(replaced) => replaced,
            Err(error) => {
                if let Some(kept) = kept {
                    kept.discard();
                }
                return Err(error);
            }
        };
        commit(&location, &manifest)?;
        self.list_dumps(&location)?;
        self.known.lock().note_journal(self.journal_name());
        self.is_log_unlisted.store(false, Release);
        self.journal.set_sizes(written.len, 0);
        if let Some(KeptJournal { folder, names }) = kept {
            let replaced = [location.names.manifest(), location.names.dumps()];
            for name in names.iter().filter(|name| !replaced.contains(name)) {
                remove(&location, name);
            }
            let (dir, folder) = (location.dir.display(), folder.display());
            tracing::warn!("The earlier files of {dir} are kept in {folder}, which you may delete");
        }
        Origin::adopt(&location);
        Ok(written)
    }

    /// Records that the new journal at `location` counts instead of the dump.
    fn list_dumps(&self, location: &Location) -> io::Result<()> {
        let mut known = self.known.lock();
        known.cover(self.dump_name(), &self.rdb_path())?;
        known.write_list(location)
    }

    /// Writes a journal of the current keys while journaling is off.
    ///
    /// # Errors
    /// I/O errors; an earlier journal is then left as it was.
    pub fn write_journal(&self, engine: &Engine, host: &dyn Host) -> io::Result<Written> {
        let written = self.replace_journal(|location, number| {
            LogFile::create(location, number)?;
            let path = location.dir.join(location.names.base(number));
            self.write_snapshot(engine, host, SnapshotPath::base(&path), || {}).map(Some)
        });
        self.release();
        written
    }

    /// Starts journaling, with a snapshot of all current keys as its base.
    ///
    /// # Errors
    /// I/O errors; nothing is recorded then.
    pub fn start_journal(
        &self,
        engine: &Engine,
        host: &dyn Host,
        on_failure: OnFailure,
    ) -> io::Result<Written> {
        let written = self.replace_journal(|location, number| {
            let file = LogFile::create(location, number)?;
            let path = location.dir.join(location.names.base(number));
            let mut started = Ok(());
            let written = self.write_snapshot(engine, host, SnapshotPath::base(&path), || {
                started = self.record_to(engine, file, on_failure);
                self.record_limits(engine);
            });
            started.and(written).map(Some)
        });
        written.inspect_err(|_| self.stop_journal(engine))
    }

    /// Starts journaling on a server that has loaded nothing, and serves nobody yet.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    pub fn start_blank_journal(&self, engine: &Engine, on_failure: OnFailure) -> io::Result<()> {
        let written = self.replace_journal(|location, number| {
            self.record_to(engine, LogFile::create(location, number)?, on_failure).map(|()| None)
        });
        written.map(drop)
    }

    pub(super) fn record_to(
        &self,
        engine: &Engine,
        file: LogFile,
        on_failure: OnFailure,
    ) -> io::Result<()> {
        self.journal.start(file, self.policy(), on_failure)?;
        engine.keyspace().record_changes(true);
        Ok(())
    }

    /// Stops journaling. What was recorded is synced first.
    pub fn stop_journal(&self, engine: &Engine) {
        engine.keyspace().record_changes(false);
        if self.journal.is_on() {
            self.journal.stop();
        }
        self.is_log_unlisted.store(false, Release);
        self.release();
    }

    /// Releases the journal's directory.
    pub(super) fn release(&self) {
        *self.lock.lock() = None;
    }

    /// Claims the journal's directory, so that no other process writes to it.
    ///
    /// # Errors
    /// When another process holds it.
    pub(super) fn claim(&self, location: &Location) -> io::Result<()> {
        let name = self.journal_name();
        let mut held = self.lock.lock();
        // flock(2) refuses a second lock even within one process, so release the old one first.
        *held = None;
        let _lock = claim::lock_inner(&location.dir)?;
        let parent = FollowedDir::open(&files::dir_of(&location.dir));
        *held = Some(Held { parent, name, _lock });
        Ok(())
    }
}
