//! Looks at the files of a data directory, and loads the journal or the dump. Loading changes no file.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Release;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use holdfast_engine::engine::Engine;
use holdfast_engine::time::ClockMillis;

use super::choice::{self, Found, Source};
use super::dumps::{self, DumpList, Fingerprint, KnownFiles, Relation};
use super::journal::{self, Location, Manifest, OnFailure, Origin, Replayed, Replaying};
use super::persist::Persist;
use super::rdb::{self, Expired, ReadOptions};
use super::{aside, claim, files};

/// How often progress is logged.
const TELL_EVERY: Duration = Duration::from_secs(2);

/// Reports progress to INFO and, less often, to the log.
struct Progress<'a> {
    persist: &'a Persist,
    total: u64,
    told: Instant,
}

impl<'a> Progress<'a> {
    fn new(persist: &'a Persist, total: u64) -> Self {
        persist.loading.set_total(total);
        Self { persist, total, told: Instant::now() }
    }

    fn tell(&mut self, Replaying { done, items, used_memory }: Replaying) {
        self.persist.loading.set_done(done, used_memory);
        if self.told.elapsed() >= TELL_EVERY {
            self.told = Instant::now();
            let percent = done as f64 * 100.0 / self.total.max(1) as f64;
            tracing::info!("Loading: {percent:.1}% of {} bytes, {items} items", self.total);
        }
    }
}

/// What a start has found in the data directory.
#[derive(Debug)]
pub struct Survey {
    /// The facts for [`choice::choose`].
    pub found: Found,
    dump: Option<Fingerprint>,
    relation: Option<Relation>,
    journal_changed: SystemTime,
}

/// When the last of these files was changed.
///
/// # Errors
/// If one cannot be looked at.
pub fn last_change(paths: impl IntoIterator<Item: AsRef<Path>>) -> io::Result<SystemTime> {
    paths.into_iter().try_fold(UNIX_EPOCH, |last, path| {
        let changed = fs::metadata(&path).and_then(|meta| meta.modified());
        Ok(last.max(changed.map_err(files::naming(path.as_ref()))?))
    })
}

/// The manifest of our journal at `location`, if that has any files.
fn manifest_at(location: &Location) -> io::Result<Option<Manifest>> {
    if files::is_missing(&location.dir) || location.is_of_redis() {
        return Ok(None);
    }
    if let Some(manifest) = Manifest::read(&location.dir, &location.names)? {
        return Ok(Some(manifest).filter(|manifest| !manifest.is_empty()));
    }
    let strangers = Manifest::default().unlisted_files(&location.dir, &location.names)?;
    let Some(name) = strangers.iter().find(|name| !name.starts_with("temp-")) else {
        return Ok(None);
    };
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        format!(
            "{} is part of a journal whose manifest {} is missing: restore the directory from a \
             backup, or move it away to start without it",
            location.dir.join(name).display(),
            location.names.manifest()
        ),
    ))
}

/// Clears away the files that the manifest of a replayed journal does not name.
fn clear_leftovers(location: &Location, manifest: &Manifest) -> io::Result<()> {
    let first = manifest.logs.first().copied().unwrap_or(0);
    for name in manifest.unlisted_files(&location.dir, &location.names)? {
        let path = location.dir.join(&name);
        // A log that follows the journal may have changes, as in a copy with an earlier manifest.
        let later_log = location.names.log_number(&name).filter(|number| *number > first);
        let has_changes =
            |number| !journal::is_blank(location, &Manifest { base: None, logs: vec![number] });
        if later_log.is_some_and(has_changes) {
            aside::rename(&path)?;
        } else {
            tracing::info!("{name} was left behind by a crash and is removed");
            fs::remove_file(&path).map_err(files::naming(&path))?;
        }
    }
    Ok(())
}

impl Persist {
    /// Looks at the journal and the dump. `redis_aof` is when Redis's append-only file was last changed.
    ///
    /// # Errors
    /// When a file is damaged or cannot be read; the text says what to do.
    pub fn survey(&self, engine: &Engine, redis_aof: Option<SystemTime>) -> io::Result<Survey> {
        let location = self.location();
        // A server that keeps nothing may share its directory with one that is running.
        let is_another_servers =
            !self.claims.holds(&self.state_dir()) && claim::is_inner_locked(&location.dir);
        let manifest = if is_another_servers { None } else { manifest_at(&location)? };
        let list = if manifest.is_some() { DumpList::read(&location)? } else { None };
        let mut last_change_at = redis_aof;
        let journal = match (&manifest, &list) {
            (None, _) => choice::Journal::Missing,
            (Some(_), Some(list)) if list.is_superseded => choice::Journal::Superseded,
            (Some(manifest), _) if journal::is_blank(&location, manifest) => choice::Journal::Blank,
            (Some(_), Some(_)) => choice::Journal::Current,
            (Some(manifest), None) => {
                journal::total_len(&location, manifest)?;
                let logs =
                    manifest.logs.iter().map(|log| location.dir.join(location.names.log(*log)));
                last_change_at = Some(last_change(logs)?);
                choice::Journal::Unlisted
            }
        };
        let fingerprint = Fingerprint::at(&self.rdb_path())?;
        let relation = list
            .zip(fingerprint)
            .and_then(|(list, dump)| list.relation_of(dump, Origin::of(&location)));
        let dump = match (fingerprint, relation) {
            (None, _) => choice::Dump::Missing,
            (_, Some(Relation::Covered | Relation::Ignored)) => choice::Dump::Older,
            (_, Some(Relation::Ahead)) => choice::Dump::Newer,
            (_, None) => choice::Dump::Unknown,
        };
        let is_dump_later = last_change_at
            .is_some_and(|changed| self.dump_time(engine).is_some_and(|made| made > changed));
        let found = Found { journal, dump, has_redis_aof: redis_aof.is_some(), is_dump_later };
        Ok(Survey { found, dump: fingerprint, relation, journal_changed: self.journal_changed() })
    }

    /// When any file of the journal was last changed.
    fn journal_changed(&self) -> SystemTime {
        let location = self.location();
        let names = location.files().unwrap_or_default();
        last_change(names.iter().map(|name| location.dir.join(name))).unwrap_or(UNIX_EPOCH)
    }

    /// Forgets a journal that another server has continued since this one loaded it. The directory is claimed now.
    pub(super) fn review_journal(&self) {
        let mut known = self.known.lock();
        if known.unclaimed_at.take().is_some_and(|then| then != self.journal_changed()) {
            known.forget_journal();
        }
    }

    /// The beginning of the dump, up to its first key.
    fn dump_head(&self, engine: &Engine) -> Option<rdb::Loaded> {
        let file = File::open(self.rdb_path()).ok()?;
        let options =
            ReadOptions { stops_at_keys: true, ..ReadOptions::new(ClockMillis(0), Expired::Kept) };
        rdb::read(engine.stage().keyspace(), file, options, |_, _| {}).ok()
    }

    /// What the dump tells of its writer's clock; `None` if it cannot be read.
    #[must_use]
    pub fn dump_dates(&self, engine: &Engine) -> Option<rdb::WritersDates> {
        Some(rdb::WritersDates::of(&self.dump_head(engine)?.aux))
    }

    /// The second in which the dump says that it was made.
    fn dump_time(&self, engine: &Engine) -> Option<SystemTime> {
        let mut fields = self.dump_head(engine)?.aux.into_iter();
        let (_, seconds) = fields.find(|(name, _)| name == b"ctime")?;
        UNIX_EPOCH.checked_add(Duration::from_secs(str::from_utf8(&seconds).ok()?.parse().ok()?))
    }

    /// Notes which files the start has loaded, so that no other is overwritten. Returns whether the dump
    /// may have data that is not loaded.
    ///
    /// # Errors
    /// If it cannot be recorded that the journal has stopped counting.
    pub fn note_source(&self, survey: &Survey, source: Source) -> io::Result<bool> {
        let relation = match (source, survey.relation) {
            (Source::Dump, _) => Relation::Ahead,
            (Source::Journal, Some(relation)) => relation,
            _ => Relation::Ignored,
        };
        let mut known = self.known.lock();
        *known = KnownFiles::new(self.dump_name(), survey.dump.map(|dump| (relation, dump)));
        match survey.found.journal {
            choice::Journal::Missing | choice::Journal::Superseded if source != Source::Journal => {
            }
            choice::Journal::Current | choice::Journal::Unlisted if source != Source::Journal => {
                // A new journal replaces it in one step.
                if !self.settings.appendonly() {
                    dumps::supersede(&self.location())?;
                }
            }
            _ => known.note_journal(self.journal_name()),
        }
        if !self.claims.holds(&self.state_dir()) {
            known.unclaimed_at = Some(survey.journal_changed);
        }
        Ok(survey.dump.is_some() && relation == Relation::Ignored)
    }

    /// Notes that the dump is somebody else's, although this server may have loaded it.
    pub fn spare_dump(&self) {
        self.known.lock().is_dump_spared = true;
    }

    /// Whether the dump exists, and this server has found it at its start or has written it. One that was copied in
    /// since then may be a backup that somebody wants to restore.
    #[must_use]
    pub fn has_own_dump(&self) -> bool {
        let dump = Fingerprint::at(&self.rdb_path()).ok().flatten();
        dump.is_some_and(|dump| self.known.lock().is_own(dump))
    }

    /// Records that the Raft log has taken the data over, so that a journal here does not come back.
    pub fn retire_files(&self) {
        *self.known.lock() = KnownFiles::default();
        let location = self.location();
        if let Ok(Some(_)) = manifest_at(&location)
            && let Err(error) = dumps::supersede(&location)
        {
            tracing::warn!(
                "the journal from before this node was a member is not marked as old: {error}"
            );
        }
    }

    /// Loads the journal into an empty engine.
    ///
    /// # Errors
    /// When there is none, or it is damaged or cannot be read; the text says what to do.
    pub fn load_journal(&self, engine: &Engine) -> io::Result<Replayed> {
        let began = Instant::now();
        let location = self.location();
        if self.settings.appendonly() {
            self.claim(&location)?;
        }
        let manifest = manifest_at(&location)?
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "there is no journal"))?;
        let mut teller = Progress::new(self, journal::total_len(&location, &manifest)?);
        let truncate = self.settings.aof_load_truncated();
        let base = manifest.base.map(|number| location.dir.join(location.names.base(number)));
        let base_len = base.map(fs::metadata).transpose()?.map_or(0, |base| base.len());
        let mut logs_began = began;
        let replayed = journal::replay(engine, &location, manifest, truncate, |told| {
            if told.done <= base_len {
                logs_began = Instant::now();
            }
            teller.tell(told);
        })?;
        self.replay_time.lock().estimate_us = logs_began.elapsed().as_micros() as u64;
        self.replayed_whole.store(!replayed.tail.is_torn(), Release);
        self.note_load(replayed.keys, 0);
        tracing::info!(
            "DB loaded from the journal: {} keys of its base and {} changes in {:.3} seconds",
            replayed.keys,
            replayed.calls,
            began.elapsed().as_secs_f64()
        );
        Ok(replayed)
    }

    /// Goes on recording to the journal that was just loaded.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    pub fn resume_journal(
        &self,
        engine: &Engine,
        replayed: &Replayed,
        on_failure: OnFailure,
    ) -> io::Result<()> {
        let location = self.location();
        let listed = self.known.lock().write_list(&location);
        // A journal without a list must also open on a full disk. The next save writes that.
        if DumpList::read(&location)?.is_some() {
            listed?;
        }
        clear_leftovers(&location, &replayed.manifest)?;
        let file = replayed.tail.resume()?;
        Origin::adopt(&location);
        self.journal.set_sizes(replayed.base_len, replayed.log_len.saturating_sub(file.len()));
        self.record_to(engine, file, on_failure)
    }

    /// Loads the dump into an empty engine.
    ///
    /// # Errors
    /// When it is damaged or cannot be read; the text says what to do.
    pub fn load_dump(&self, engine: &Engine, now: ClockMillis) -> io::Result<()> {
        let began = Instant::now();
        let options = ReadOptions {
            skips_modules: self.settings.rdb_skip_modules(),
            ..ReadOptions::new(now, Expired::Dropped)
        };
        self.load_file(engine, &self.rdb_path(), options)?;
        tracing::info!("DB loaded from disk: {:.3} seconds", began.elapsed().as_secs_f64());
        Ok(())
    }

    /// Loads an RDB file. Returns the number of keys loaded.
    ///
    /// # Errors
    /// When it is damaged or cannot be read; the text contains its path.
    pub fn load_file(&self, engine: &Engine, path: &Path, options: ReadOptions) -> io::Result<u64> {
        let named = files::naming(path);
        let file = File::open(path).map_err(named)?;
        let mut teller = Progress::new(self, file.metadata().map_err(named)?.len());
        let loaded = rdb::read(engine.keyspace(), file, options, |done, loaded| {
            teller.tell(Replaying::of_file(done, loaded));
        });
        let mut loaded = loaded.map_err(|error| {
            let reason = format!(
                "{} cannot be loaded {error}. Restore it from a backup, or move it away to start \
                 with an empty data set",
                path.display()
            );
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })?;
        loaded.join_leases(engine, options.now).map_err(named)?;
        loaded.return_jobs(engine, options.now);
        for what in &loaded.lost {
            tracing::warn!("{} is loaded without {what}", path.display());
        }
        for what in &loaded.corrected {
            tracing::warn!("{}: {what}: corrected", path.display());
        }
        let produced = loaded.aux.iter().find(|(name, _)| name == b"redis-ver");
        if let Some((_, version)) = produced {
            tracing::info!("Loading RDB produced by version {}", String::from_utf8_lossy(version));
        }
        tracing::info!(
            "Done loading RDB, keys loaded: {}, keys expired: {}.",
            loaded.keys,
            loaded.expired
        );
        self.note_load(loaded.keys, loaded.expired);
        Ok(loaded.keys)
    }
}
