//! State shared by saving, journaling and loading: the running job, earlier results, and progress.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use holdfast_config::Settings;
use holdfast_config::settings::{FsyncPolicy, path};
use holdfast_engine::CommandError;
use holdfast_engine::engine::Engine;
use holdfast_engine::time::{ClockMillis, DateOffset};
use parking_lot::Mutex;

use super::FollowedDir;
use super::claim::Claims;
use super::dumps::KnownFiles;
use super::durations::Durations;
use super::journal::{CLOCK, DATE_OFFSET};
use super::journal::{Journal, Location, Names, Policy};
use super::limits::{append_limits, append_setting};
use super::replay_time::ReplayTime;
use super::sharing;

/// A job that writes a snapshot. At most one runs at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Job {
    /// SAVE, which blocks its client, or the save before a shutdown.
    Save,
    /// BGSAVE.
    BackgroundSave,
    /// BGREWRITEAOF.
    Rewrite,
}

/// How a job ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobEnd {
    /// The new file is in place.
    Done,
    /// A shutdown cancelled it. The disk may be fine, so this is no reason to refuse changes.
    GivenUp,
    /// The file could not be written.
    Failed,
}

impl<T> From<&io::Result<T>> for JobEnd {
    fn from(result: &io::Result<T>) -> Self {
        match result {
            Ok(_) => Self::Done,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Self::GivenUp,
            Err(_) => Self::Failed,
        }
    }
}

/// The values that INFO persistence shows.
#[derive(Debug, Clone)]
pub struct Report {
    /// The running job, and when it began in monotonic µs.
    pub running: Option<(Job, u64)>,
    /// Whether a save will follow the running job.
    pub save_scheduled: bool,
    /// Whether a rewrite will follow the running job.
    pub rewrite_scheduled: bool,
    /// When the last save succeeded, in Unix seconds; initially when the server started.
    pub last_save_s: u64,
    /// When a save last began, in monotonic µs; 0 for never.
    pub last_try_us: u64,
    /// When a rewrite last began, in monotonic µs; 0 for never.
    pub last_rewrite_try_us: u64,
    /// `false` after a failed background save, until a save succeeds.
    pub last_save_ok: bool,
    /// Duration of the last background save in seconds; -1 for none.
    pub last_save_took_s: i64,
    /// Number of successful saves.
    pub saves: u64,
    /// Number of failed rewrites since the last successful one.
    pub rewrite_failures: u32,
    /// Duration of the last rewrite in seconds; -1 for none.
    pub last_rewrite_took_s: i64,
    /// Number of successful rewrites.
    pub rewrites: u64,
    /// Number of keys loaded from the last file, and of keys omitted because they had expired.
    pub last_load: (u64, u64),
}

/// Progress of loading.
#[derive(Debug, Default)]
pub struct Loading {
    active: AtomicBool,
    started_unix_s: AtomicU64,
    total: AtomicU64,
    done: AtomicU64,
    used_memory: AtomicU64,
}

/// Progress of the snapshot that is being written.
#[derive(Debug, Default)]
pub struct Saving {
    total: AtomicU64,
    done: AtomicU64,
}

impl Saving {
    /// Sets the number of keys written and the total.
    pub(crate) fn set(&self, done: u64, total: u64) {
        self.total.store(total, Relaxed);
        self.done.store(done, Relaxed);
    }

    /// Number of keys written, and the total. Both are 0 while no snapshot is written.
    #[must_use]
    pub fn progress(&self) -> (u64, u64) {
        (self.done.load(Relaxed), self.total.load(Relaxed))
    }
}

impl Loading {
    /// Marks the beginning. Clients are refused until [`Loading::end`].
    pub fn begin(&self, now_unix_s: u64) {
        self.started_unix_s.store(now_unix_s, Relaxed);
        self.total.store(0, Relaxed);
        self.set_done(0, 0);
        self.active.store(true, Release);
    }

    /// Marks the end.
    pub fn end(&self) {
        self.active.store(false, Release);
    }

    /// Whether data is being loaded.
    #[inline]
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.active.load(Acquire)
    }

    /// Sets the number of bytes to read.
    pub fn set_total(&self, bytes: u64) {
        self.total.store(bytes, Relaxed);
    }

    /// Sets the number of bytes read, and the memory that the file's writer used.
    pub fn set_done(&self, bytes: u64, used_memory: u64) {
        self.done.store(bytes, Relaxed);
        self.used_memory.store(used_memory, Relaxed);
    }

    /// Bytes of memory that the file's writer used; 0 if unknown.
    #[must_use]
    pub fn used_memory(&self) -> u64 {
        self.used_memory.load(Relaxed)
    }

    /// When loading began (Unix seconds), the number of bytes to read, and of bytes read.
    #[must_use]
    pub fn progress(&self) -> (u64, u64, u64) {
        (self.started_unix_s.load(Relaxed), self.total.load(Relaxed), self.done.load(Relaxed))
    }
}

/// The journal's directory. It stays locked for this process until this is dropped.
#[derive(Debug)]
pub(super) struct Held {
    /// The directory around it. If the journal's own is moved, the next start would not find it, so that is not followed.
    pub(super) parent: FollowedDir,
    /// Its path by the settings when it was locked.
    pub(super) name: PathBuf,
    pub(super) _lock: std::fs::File,
}

/// Saves, records and loads the data of a node.
#[derive(Debug)]
pub struct Persist {
    pub(super) settings: Arc<Settings>,
    /// The directories that this process has claimed, in which it keeps state.
    pub claims: Arc<Claims>,
    /// The journal; off with `appendonly no`.
    pub journal: Arc<Journal>,
    /// Progress of loading.
    pub loading: Loading,
    /// Progress of the snapshot that is being written.
    pub saving: Saving,
    /// How long changes had to wait while a snapshot began.
    pub cuts: Durations,
    /// How often FLUSHALL has run.
    pub flushes: AtomicU64,
    pub(super) report: Mutex<Report>,
    pub(super) replay_time: Mutex<ReplayTime>,
    /// Whether a journal was replayed at the start to its last byte.
    pub(super) replayed_whole: AtomicBool,
    pub(super) lock: Mutex<Option<Held>>,
    pub(super) known: Mutex<KnownFiles>,
    /// Whether the writer may have switched to a log that no manifest names, because the files were lost.
    pub(super) is_log_unlisted: AtomicBool,
    /// Tells the running job to stop.
    pub(super) cancelled: AtomicBool,
    /// Whether the final snapshot was taken, after which all changes are refused.
    pub(super) sealed: AtomicBool,
    /// Whether only the server that this one replicates may change data.
    read_only: AtomicBool,
}

impl Persist {
    /// The state of a server that has saved and loaded nothing yet.
    #[must_use]
    pub fn new(settings: Arc<Settings>, claims: Claims, started_unix_s: u64) -> Self {
        Self {
            settings,
            claims: Arc::new(claims),
            journal: Arc::default(),
            loading: Loading::default(),
            saving: Saving::default(),
            cuts: Durations::default(),
            flushes: AtomicU64::new(0),
            report: Mutex::new(Report {
                running: None,
                save_scheduled: false,
                rewrite_scheduled: false,
                last_save_s: started_unix_s,
                last_try_us: 0,
                last_rewrite_try_us: 0,
                last_save_ok: true,
                last_save_took_s: -1,
                saves: 0,
                rewrite_failures: 0,
                last_rewrite_took_s: -1,
                rewrites: 0,
                last_load: (0, 0),
            }),
            replay_time: Mutex::default(),
            lock: Mutex::new(None),
            known: Mutex::default(),
            is_log_unlisted: AtomicBool::new(false),
            replayed_whole: AtomicBool::new(false),
            cancelled: AtomicBool::new(false),
            sealed: AtomicBool::new(false),
            read_only: AtomicBool::new(false),
        }
    }

    /// Whether a journal was replayed at the start to its last byte.
    #[must_use]
    pub fn replayed_whole(&self) -> bool {
        self.replayed_whole.load(Acquire)
    }

    /// The values that INFO persistence shows.
    #[must_use]
    pub fn report(&self) -> Report {
        self.report.lock().clone()
    }

    /// Claims the data directory. Call it before writing a file there.
    ///
    /// # Errors
    /// When another process holds it; the text names the process.
    pub fn claim_dir(&self) -> io::Result<()> {
        self.claims.take(&self.state_dir())?;
        self.review_journal();
        if sharing::keeps_data(&self.settings) && !self.loading.is_active() {
            self.claims.tenant().note_owner(&self.dir())?;
        }
        Ok(())
    }

    /// The directory for all files but the dump, by the settings. It is `dir`, unless another server has that.
    #[must_use]
    pub fn state_dir(&self) -> PathBuf {
        self.claims.tenant().state_dir(&self.settings.dir())
    }

    /// That directory, also after it was renamed.
    #[must_use]
    pub fn dir(&self) -> PathBuf {
        self.claims.locate(&self.state_dir())
    }

    /// Path of the RDB file.
    #[must_use]
    pub fn rdb_path(&self) -> PathBuf {
        self.claims.tenant().data_dir(self.dir()).join(path(&self.settings.dbfilename()))
    }

    /// Whether this server has loaded or written the RDB file of the current settings.
    #[must_use]
    pub fn has_used_dump(&self) -> bool {
        self.known.lock().has_dump(&self.dump_name())
    }

    /// Path of the RDB file by the settings, whatever was renamed.
    pub(super) fn dump_name(&self) -> PathBuf {
        self.settings.dir().join(path(&self.settings.dbfilename()))
    }

    /// Path of the journal's directory by the settings, whatever was renamed. While journaling is on, a change of `dir`
    /// does not move it.
    #[must_use]
    pub fn journal_name(&self) -> PathBuf {
        let held = self.lock.lock().as_ref().map(|held| held.name.clone());
        held.unwrap_or_else(|| self.state_dir().join(path(&self.settings.appenddirname())))
    }

    /// Where the journal's files are now.
    #[must_use]
    pub fn location(&self) -> Location {
        // The disk may be slow, so it is not asked under the lock.
        let held = self.lock.lock().as_ref().map(|held| held.parent.clone());
        let parent = held.map_or_else(|| self.dir(), |parent| parent.path());
        Location {
            dir: parent.join(path(&self.settings.appenddirname())),
            names: Names::new(&self.settings.appendfilename()),
        }
    }

    /// The policy of `appendfsync`.
    #[must_use]
    pub fn policy(&self) -> Policy {
        match self.settings.appendfsync() {
            FsyncPolicy::Always => Policy::Always,
            FsyncPolicy::EverySecond => Policy::EverySecond,
            FsyncPolicy::No => Policy::No,
        }
    }

    /// Marks `job` as running.
    ///
    /// # Errors
    /// The job that is already running.
    pub fn begin(&self, job: Job, now_us: u64) -> Result<(), Job> {
        let mut report = self.report.lock();
        if let Some((running, _)) = report.running {
            return Err(running);
        }
        report.running = Some((job, now_us));
        if job != Job::Rewrite {
            report.last_try_us = now_us.max(1);
            report.save_scheduled = false;
        } else {
            report.last_rewrite_try_us = now_us.max(1);
            report.rewrite_scheduled = false;
        }
        Ok(())
    }

    /// Schedules a job to follow the running one.
    pub fn schedule(&self, job: Job) {
        let mut report = self.report.lock();
        match job {
            Job::Rewrite => report.rewrite_scheduled = true,
            Job::Save | Job::BackgroundSave => report.save_scheduled = true,
        }
    }

    /// Marks the running job as ended and records its result.
    pub fn finish(&self, job: Job, end: JobEnd, now_us: u64, now_unix_s: u64) {
        let ok = end == JobEnd::Done;
        let mut report = self.report.lock();
        let began_us = report.running.take().map_or(now_us, |(_, since)| since);
        let took_s = (now_us.saturating_sub(began_us) / 1_000_000) as i64;
        match job {
            Job::Save | Job::BackgroundSave => {
                if ok {
                    report.last_save_s = now_unix_s;
                    report.saves += 1;
                }
                if job == Job::BackgroundSave && end != JobEnd::GivenUp {
                    report.last_save_ok = ok;
                    report.last_save_took_s = took_s;
                } else if ok {
                    report.last_save_ok = true;
                }
            }
            Job::Rewrite => {
                report.rewrite_failures = match end {
                    JobEnd::Done => 0,
                    JobEnd::GivenUp => report.rewrite_failures,
                    JobEnd::Failed => report.rewrite_failures + 1,
                };
                report.last_rewrite_took_s = took_s;
                report.rewrites += u64::from(ok);
                if ok {
                    self.replay_time.lock().estimate_us = 0;
                }
            }
        }
    }

    /// About how long the replay of the journal's logs would take, now that all writes of this process have taken
    /// `writes_us`. Call it several times a second, but not during a rewrite, whose new log has the writes of that time.
    pub fn replay_us(&self, writes_us: u64) -> u64 {
        let position = self.journal.appended();
        self.replay_time.lock().update(writes_us, position)
    }

    /// Records the result of the last load.
    pub fn note_load(&self, keys: u64, expired: u64) {
        self.report.lock().last_load = (keys, expired);
    }

    /// Tells the engine whether to ask its host for a refusal before changes; see `refusal` and
    /// `is_read_only`.
    pub fn update_refusal(&self, engine: &Engine) {
        engine.keyspace().refuse_changes(self.is_read_only() || self.refusal().is_some());
    }

    /// Sets whether only the server that this one replicates may change data.
    pub fn set_read_only(&self, engine: &Engine, on: bool) {
        self.read_only.store(on, Release);
        self.update_refusal(engine);
    }

    /// Whether only the server that this one replicates may change data.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.read_only.load(Acquire)
    }

    /// The refusal of changes that come too late for the final snapshot.
    pub const SEALED: CommandError = CommandError::known("ERR The server is shutting down");

    /// The error for every command that changes keys; `None` if changes are allowed.
    #[must_use]
    pub fn refusal(&self) -> Option<CommandError> {
        if self.sealed.load(Acquire) {
            return Some(Self::SEALED);
        }
        if let Some(reason) = self.journal.failure() {
            return Some(CommandError::new(format!(
                "MISCONF Errors writing to the AOF file: {reason}"
            )));
        }
        // On a member a save is a backup. If it refused changes alone, its data would differ from
        // that of the others.
        let failed = !self.report.lock().last_save_ok
            && !self.settings.raft()
            && self.settings.stop_writes_on_bgsave_error()
            && !self.settings.save_points().is_empty();
        if !failed {
            // Replicas get changes after the client has its reply, so none can be relied on. In a
            // cluster, a majority has every write. What a replica gets from its source is not
            // meant.
            let must_have = self.settings.min_replicas_to_write() > 0;
            return (must_have && !self.settings.raft() && !self.is_read_only())
                .then_some(CommandError::NOT_ENOUGH_REPLICAS);
        }
        Some({
            CommandError::known(
                "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to \
                 persist to disk. Commands that may modify the data set are disabled, because \
                 this instance is configured to report errors during writes if RDB snapshotting \
                 fails (stop-writes-on-bgsave-error option). Please check the Redis logs for \
                 details about the RDB error.",
            )
        })
    }

    /// Makes the running job and later ones stop early; `false` allows jobs again.
    pub fn cancel(&self, on: bool) {
        self.cancelled.store(on, Release);
    }

    /// Refuses all changes from the final snapshot on; `false` allows them again, because that
    /// snapshot failed. Refuse them while no command runs, or a change could be missing from the
    /// snapshot.
    pub fn seal(&self, engine: &Engine, on: bool) {
        self.sealed.store(on, Release);
        self.update_refusal(engine);
    }

    /// Records the offset of dates. Call it while no command runs.
    pub fn record_date_offset(&self, offset: DateOffset) {
        if self.journal.is_on() {
            append_setting(&self.journal, DATE_OFFSET, offset.0);
        }
    }

    /// Records that the clock has reached `now`, so that it does not begin earlier after a reboot.
    pub fn record_clock(&self, now: ClockMillis) {
        if self.journal.is_on() {
            append_setting(&self.journal, CLOCK, now.0);
        }
    }

    /// Records the size limits of compact encodings, on which the order of set members depends.
    pub fn record_limits(&self, engine: &Engine) {
        if self.journal.is_on() {
            append_limits(&self.journal, engine);
        }
    }
}
