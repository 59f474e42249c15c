//! Rewriting the journal: a snapshot replaces the old logs, and a new log follows it.
//!
//! The next log is created and named in the manifest before the snapshot's cut, where the writer
//! switches to it. Once the snapshot is on disk, the manifest names the snapshot and the new log
//! only. Invariant: a crash at any moment leaves a manifest whose files replay to the same state.
//! If somebody has deleted the manifest, a crash leaves a log without one, on which no server starts.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use holdfast_engine::engine::Engine;
use holdfast_engine::host::Host;

use super::journal::{Location, LogFile, Manifest, OnFailure};
use super::limits::append_limits;
use super::persist::{Held, Persist};
use super::rdb::Written;
use super::save::SnapshotPath;
use super::{FollowedDir, claim, files};

/// How long to wait for the writer to switch to the next log when the disk is slow.
const SWITCH_PATIENCE: Duration = Duration::from_secs(60);

fn remove(location: &Location, name: String) {
    let path = location.dir.join(name);
    if let Err(error) = std::fs::remove_file(&path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!("{} could not be removed: {error}", path.display());
    }
}

fn remove_all(location: &Location, old: Manifest) {
    if let Some(base) = old.base {
        remove(location, location.names.base(base));
    }
    for log in old.logs {
        remove(location, location.names.log(log));
    }
}

impl Persist {
    /// A file of the running journal that somebody has deleted. A rename or a rewrite during the call can
    /// make it name one by mistake.
    #[must_use]
    pub fn missing_journal_file(&self) -> Option<PathBuf> {
        let Location { dir, names } = self.location();
        let Ok(Some(manifest)) = Manifest::read(&dir, &names) else {
            return Some(dir.join(names.manifest())).filter(|path| files::is_missing(path));
        };
        let base = manifest.base.map(|number| names.base(number));
        let logs = manifest.logs.iter().map(|number| names.log(*number));
        base.into_iter().chain(logs).map(|name| dir.join(name)).find(|path| files::is_missing(path))
    }

    /// Creates the log that follows the next snapshot, and names it in the manifest.
    fn add_log(&self, location: &Location) -> io::Result<LogFile> {
        let Some(mut manifest) = Manifest::read(&location.dir, &location.names)? else {
            // A manifest with only the new log would pass for a whole journal, so none is written yet.
            self.claim_dir()?;
            files::create_dir(&location.dir)?;
            self.claim(location)?;
            let mut number = self.journal.number() + 1;
            // After a rewrite that failed, the writer may be about to switch to its log.
            while location.dir.join(location.names.log(number)).exists() {
                number += 1;
            }
            return LogFile::create(location, number);
        };
        let number = manifest.logs.iter().chain(&manifest.base).max().map_or(1, |last| last + 1);
        let next = LogFile::create(location, number)?;
        manifest.logs.push(number);
        manifest.write(&location.dir, &location.names)?;
        Ok(next)
    }

    /// Replaces the journal with a snapshot of the current keys and a new log. It needs none of the old files.
    ///
    /// # Errors
    /// I/O errors; the old journal then stays in use.
    pub fn rewrite(&self, engine: &Engine, host: &dyn Host) -> io::Result<Written> {
        let location = self.location();
        let next = self.add_log(&location)?;
        let number = next.number();
        let path = location.dir.join(location.names.base(number));
        let journal = &self.journal;
        let mut next = Some(next);
        let written = self.write_snapshot(engine, host, SnapshotPath::base(&path), || {
            if let Some(next) = next.take() {
                journal.switch_to(next);
                append_limits(journal, engine);
            }
        })?;
        let since = Instant::now();
        while journal.number() != number {
            if since.elapsed() > SWITCH_PATIENCE || !journal.is_on() {
                remove(&location, location.names.base(number));
                return Err(io::Error::other("the writer did not switch to the next log"));
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let new = Manifest { base: Some(number), logs: vec![number] };
        new.write(&location.dir, &location.names)?;
        journal.set_sizes(written.len, 0);
        // If they cannot be listed, the next start removes them.
        for name in new.unlisted_files(&location.dir, &location.names).unwrap_or_default() {
            remove(&location, name);
        }
        Ok(written)
    }

    /// Writes a journal of the current keys while journaling is off. The next start with
    /// `appendonly yes` continues from it.
    ///
    /// # Errors
    /// I/O errors; an earlier journal is then left as it was.
    pub fn write_journal(&self, engine: &Engine, host: &dyn Host) -> io::Result<Written> {
        let location = self.location();
        files::create_dir(&location.dir)?;
        self.claim(&location)?;
        let written = self.write_files(engine, host, &location);
        self.release();
        written
    }

    fn write_files(
        &self,
        engine: &Engine,
        host: &dyn Host,
        location: &Location,
    ) -> io::Result<Written> {
        let (old, number) = self.next_number(location)?;
        LogFile::create(location, number)?;
        let path = location.dir.join(location.names.base(number));
        let written = self.write_snapshot(engine, host, SnapshotPath::base(&path), || {})?;
        let manifest = Manifest { base: Some(number), logs: vec![number] };
        manifest.write(&location.dir, &location.names)?;
        remove_all(location, old);
        Ok(written)
    }

    /// The existing manifest, and a file number that none of its files uses.
    fn next_number(&self, location: &Location) -> io::Result<(Manifest, u64)> {
        let old = Manifest::read(&location.dir, &location.names)?.unwrap_or_default();
        if old.is_empty() {
            // From here on a file that the manifest does not name is a leftover of a crash.
            old.write(&location.dir, &location.names)?;
        }
        let number = old.logs.iter().chain(&old.base).max().map_or(1, |last| last + 1);
        Ok((old, number))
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
        let location = self.location();
        files::create_dir(&location.dir)?;
        self.claim(&location)?;
        // Files of an earlier journal must not be replayed after this snapshot.
        let (old, number) = self.next_number(&location)?;
        let mut file = Some(LogFile::create(&location, number)?);
        let path = location.dir.join(location.names.base(number));
        let mut started = Ok(());
        let written = self.write_snapshot(engine, host, SnapshotPath::base(&path), || {
            if let Some(file) = file.take() {
                started = self.journal.start(file, self.policy(), on_failure);
                if started.is_ok() {
                    append_limits(&self.journal, engine);
                    engine.keyspace().record_changes(true);
                }
            }
        });
        let written = started.and(written).and_then(|written| {
            let manifest = Manifest { base: Some(number), logs: vec![number] };
            manifest.write(&location.dir, &location.names)?;
            Ok(written)
        });
        match &written {
            Ok(written) => {
                self.journal.set_sizes(written.len, 0);
                remove_all(&location, old);
            }
            Err(_) => self.stop_journal(engine),
        }
        written
    }

    /// Stops journaling. What was recorded is synced first.
    pub fn stop_journal(&self, engine: &Engine) {
        engine.keyspace().record_changes(false);
        if self.journal.is_on() {
            self.journal.stop();
        }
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
        // flock(2) refuses a second lock even within one process, so release the old one first.
        let mut held = self.lock.lock();
        *held = None;
        let (dir, names) = (FollowedDir::open(&location.dir), location.names.clone());
        *held = Some(Held { dir, names, _lock: claim::lock_inner(&location.dir)? });
        Ok(())
    }
}
