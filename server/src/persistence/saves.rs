//! Saves the data set and rewrites the journal: on command, by the `save` rules and at the end of
//! the process.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use holdfast_blocking::PauseScope;
use holdfast_cluster::Paused;
use holdfast_config::settings::ShutdownFlags;
use holdfast_config::types::{REDIS_SAVE_POINTS, SavePoint};
use holdfast_engine::CommandError;
use holdfast_engine::context::Context;
use holdfast_engine::dump::record::Detail;
use holdfast_engine::keyspace::Keyspace;
use holdfast_raft::runtime::threads::run_long;
use holdfast_store::journal::OnFailure;
use holdfast_store::rdb::{Written, write_functions};
use holdfast_store::save::{Checksum, SnapshotPath};
use holdfast_store::{Job, JobEnd, files, replay_time, tenant};

use super::{beside_redis, deleted_files};
use crate::context::next_sequence;
use crate::node::Node;
use crate::route::deliver;
use crate::route::live::Live;
use crate::session::SnapshotContent;
use crate::settings::profile;

/// Delay before the next save after one that failed.
const RETRY_AFTER_US: u64 = 5_000_000;
/// Limit on holding back writes while the last snapshot is saved.
const LAST_SAVE_US_MAX: u64 = 3_600_000_000;
/// Limit on the wait for a cancelled snapshot when the process ends.
const GIVE_UP_PATIENCE: Duration = Duration::from_secs(1);
/// How often to check whether a job has ended.
const STEP: Duration = Duration::from_millis(5);

/// The error of saves in a cluster, where the log and its snapshots keep the data set.
pub(crate) fn kept_by_raft(node: &Node) -> Option<CommandError> {
    node.mode().log_time().map(|_| {
        CommandError::known("ERR the Raft log and its snapshots keep the data set on this node")
    })
}

/// Returns the function that is called when writing to the journal fails or works again. It updates
/// the error for writes.
pub(crate) fn on_failure(node: &Arc<Node>) -> OnFailure {
    let node = Arc::downgrade(node);
    Arc::new(move |_| {
        if let Some(node) = node.upgrade() {
            node.persist.update_refusal(&node.replica.engine);
        }
    })
}

/// What happens after the moment whose state is saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum After {
    /// Commands go on.
    GoesOn,
    /// No change is allowed any more.
    Sealed,
}

/// What a backup says about its place in the log: names and values of AUX fields.
type About = Vec<(&'static str, String)>;

/// Holds a member between two entries of its log. `None` on a server that belongs to no cluster.
fn between_entries(node: &Node) -> io::Result<Option<(About, Paused)>> {
    let Some(raft) = node.mode().member() else {
        return Ok(None);
    };
    let runtime = tokio::runtime::Handle::try_current().map_err(io::Error::other)?;
    let paused = loop {
        // The member writes its own snapshots, too, and one can be taken at a time.
        while node.replica.engine.keyspace().is_being_saved() {
            node.persist.check_cancelled()?;
            std::thread::sleep(STEP);
        }
        let paused = runtime.block_on(raft.snapshots.pause()).map_err(io::Error::other)?;
        // While the log pauses, none begins. One may have begun before that.
        if !node.replica.engine.keyspace().is_being_saved() {
            break paused;
        }
    };
    if node.replica.engine.keyspace().is_partial() {
        return Err(io::Error::other("the Raft group has just been split: try again"));
    }
    let about = vec![
        ("raft-cluster-id", format!("{:016x}", paused.cluster)),
        ("raft-node-id", paused.node.to_string()),
        ("raft-term", paused.term.to_string()),
        ("raft-index", paused.index.to_string()),
        ("raft-time-ms", node.date().0.to_string()),
    ];
    Ok(Some((about, paused)))
}

/// Who an RDB file is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reader {
    /// The next start of this server.
    NextStart,
    /// A client that wants a backup.
    Client,
    /// A replica, which may be Redis 7.0, or the continuous backup.
    AnyRedis,
}

/// Writes an RDB file. On a member of a cluster it holds the state between two entries of the log.
/// `at_cut` is called at the moment whose state is saved.
fn write(
    node: &Arc<Node>,
    path: &Path,
    reader: Reader,
    profile: String,
    at_cut: impl FnOnce() + Send,
) -> io::Result<Written> {
    if node.import.is_active() {
        // The file would be incomplete, and might replace the one that has the missing keys.
        return Err(io::Error::other("the cluster is still being restored"));
    }
    let mut about = About::from_iter((!profile.is_empty()).then_some((profile::FIELD, profile)));
    node.persist.claim_dir()?;
    let rules = node.replica.engine.keyspace().group_rules();
    if let Some(cluster) = node.groups.get().filter(|_| rules.saves_through_logs) {
        let runtime = tokio::runtime::Handle::try_current().map_err(io::Error::other)?;
        return files::replace(path, |file| {
            let mut out = files::InSteps::new(&*file);
            runtime.block_on(cluster.backups.back_up(&about, &mut out, Box::new(at_cut)))
        });
    }
    let (place, mut paused) = between_entries(node)?.unzip();
    about.extend(place.into_iter().flatten());
    let checksum = if node.settings.rdbchecksum() { Checksum::Yes } else { Checksum::No };
    let detail = if reader == Reader::AnyRedis { Detail::Plain } else { Detail::Dump };
    let file = SnapshotPath { path, checksum, about: &about, detail };
    let at_cut = || {
        at_cut();
        // The log is applied again while the file is written.
        drop(paused.take());
    };
    let (engine, live) = (&node.replica.engine, Live::new(node));
    match reader {
        Reader::NextStart => node.persist.write_dump(engine, &live, file, at_cut),
        Reader::Client | Reader::AnyRedis => {
            node.persist.write_snapshot(engine, &live, file, at_cut)
        }
    }
}

/// Saves to the RDB file. The caller has begun the job.
pub(crate) fn save_now(node: &Arc<Node>, job: Job, after: After) -> io::Result<()> {
    save_and_tell(node, job, after, || {})
}

/// As [`save_now`]. Calls `at_cut` at the moment whose state is saved.
fn save_and_tell(
    node: &Arc<Node>,
    job: Job,
    after: After,
    at_cut: impl FnOnce() + Send,
) -> io::Result<()> {
    let path = node.persist.rdb_path();
    let mut changes = 0;
    // A member's file is only a backup. People pass that of a single server around, as they do Redis's.
    let profile = match node.mode().is_member() {
        true => profile::of(node),
        false => profile::without_users(node),
    };
    let saved = write(node, &path, Reader::NextStart, profile, || {
        at_cut();
        changes = node.changes.load(Relaxed);
        if after == After::Sealed {
            node.persist.seal(&node.replica.engine, true);
        }
    });
    let now_us = node.clock.monotonic_us();
    node.persist.finish(job, JobEnd::from(&saved), now_us, node.clock.date().unix_s());
    node.persist.update_refusal(&node.replica.engine);
    match saved {
        Ok(written) => {
            node.changes.fetch_sub(changes, Relaxed);
            tracing::info!("DB saved on disk: {} keys, {} bytes", written.keys, written.len);
            Ok(())
        }
        Err(error) => {
            tracing::warn!("Error saving {}: {error}", path.display());
            Err(error)
        }
    }
}

/// Writes a snapshot for a client, as soon as no other job is running. Calls `at_cut` at the moment
/// whose state it holds. The file has no name any more, so it is gone once it is closed.
pub(crate) fn snapshot_for_client(
    node: &Arc<Node>,
    reader: Reader,
    profile: String,
    at_cut: impl FnOnce() + Send,
) -> io::Result<File> {
    file_for_client(node, |path| write(node, path, reader, profile, at_cut).map(drop))
}

/// Writes a snapshot without keys for a client.
pub(crate) fn functions_for_client(node: &Arc<Node>, content: SnapshotContent) -> io::Result<File> {
    file_for_client(node, |path| {
        let keyspace = node.replica.engine.keyspace();
        let runs_ahead = keyspace.group_rules().libraries_run_ahead;
        let paused = if runs_ahead { between_entries(node)? } else { None };
        let libraries = keyspace.libraries();
        drop(paused);
        let codes = libraries.codes().filter(|_| content == SnapshotContent::Functions);
        files::replace(path, |file| write_functions(codes, &*file))
    })
}

fn file_for_client(
    node: &Arc<Node>,
    write: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<File> {
    wait_for_place(node, Job::Save);
    let path = files::temporary(&node.persist.dir().join("sync.rdb"));
    let file = write(&path).and_then(|()| File::open(&path));
    let _ = std::fs::remove_file(&path);
    let now_us = node.clock.monotonic_us();
    // Not a save of this server: LASTSAVE stays.
    node.persist.finish(Job::Save, JobEnd::GivenUp, now_us, node.clock.date().unix_s());
    file
}

/// Whether the settings ask for a journal that has not begun yet.
pub(crate) fn lacks_journal(node: &Node) -> bool {
    node.settings.appendonly() && !node.persist.journal.is_on() && kept_by_raft(node).is_none()
}

/// Returns whether it has succeeded. The caller has begun the job.
fn rewrite_now(node: &Arc<Node>) -> bool {
    let rewritten = if node.persist.journal.is_on() {
        node.persist.rewrite(&node.replica.engine, &Live::new(node))
    } else if lacks_journal(node) {
        node.persist.start_journal(&node.replica.engine, &Live::new(node), on_failure(node))
    } else {
        node.persist.write_journal(&node.replica.engine, &Live::new(node))
    };
    let now_us = node.clock.monotonic_us();
    node.persist.finish(Job::Rewrite, JobEnd::from(&rewritten), now_us, node.clock.date().unix_s());
    if !node.settings.appendonly() && node.persist.journal.is_on() {
        // The journal was turned off again before it had begun.
        node.persist.stop_journal(&node.replica.engine);
    }
    match &rewritten {
        Ok(written) => tracing::info!(
            "the journal was rewritten: {} keys, {} bytes",
            written.keys,
            written.len
        ),
        Err(error) => tracing::warn!("the journal could not be rewritten: {error}"),
    }
    rewritten.is_ok()
}

/// The moment whose state a background save holds.
#[derive(Debug)]
pub(crate) struct Cut(mpsc::Receiver<()>);

impl Cut {
    /// Blocks until it has passed, or the save has failed before it.
    pub(crate) fn wait(self) {
        let _ = self.0.recv();
    }
}

/// Runs a job on a thread of its own. The caller has begun it.
pub(crate) fn in_background(node: &Arc<Node>, job: Job) -> io::Result<Cut> {
    let (before_cut, cut) = mpsc::channel();
    let shared = Arc::clone(node);
    let runtime = tokio::runtime::Handle::try_current();
    let spawned = std::thread::Builder::new().name("snapshot".to_owned()).spawn(move || {
        // `between_entries` asks Raft, whose tasks run there.
        let _entered = runtime.as_ref().map(tokio::runtime::Handle::enter);
        match job {
            Job::Rewrite => _ = rewrite_now(&shared),
            Job::Save | Job::BackgroundSave => {
                drop(save_and_tell(&shared, job, After::GoesOn, || drop(before_cut)));
            }
        }
    });
    spawned.map(|_| Cut(cut)).inspect_err(|error| {
        let now_us = node.clock.monotonic_us();
        node.persist.finish(job, JobEnd::Failed, now_us, node.clock.date().unix_s());
        tracing::warn!("no thread could be started for a snapshot: {error}");
    })
}

/// Begins the save or rewrite that is due by the `save` rules, by the growth of the journal or by
/// an earlier command. Called several times a second.
pub fn tick(node: &Arc<Node>) {
    let report = node.persist.report();
    let loading = node.persist.loading.is_active();
    if report.running.is_some() || loading || !node.mode().is_single() {
        return;
    }
    let now_us = node.clock.monotonic_us();
    let start = |job| {
        if node.persist.begin(job, now_us).is_ok() {
            let _ = in_background(node, job);
        }
    };
    // Each failed rewrite leaves another log behind, so the delay grows.
    let rewrite_retry_us = RETRY_AFTER_US << report.rewrite_failures.min(10);
    let may_rewrite = report.rewrite_failures == 0
        || now_us.saturating_sub(report.last_rewrite_try_us) > rewrite_retry_us;
    if report.rewrite_scheduled || may_rewrite && lacks_journal(node) {
        return start(Job::Rewrite);
    }
    if report.save_scheduled {
        return start(Job::BackgroundSave);
    }
    let changes = node.changes.load(Relaxed);
    // A system clock that was set back must not put the next save off.
    let since_s = node.clock.date().unix_s().abs_diff(report.last_save_s);
    let waited = report.last_save_ok || now_us.saturating_sub(report.last_try_us) > RETRY_AFTER_US;
    let is_due = |point: &SavePoint| changes >= point.changes && since_s > point.seconds && waited;
    let due = node.settings.save_points().iter().copied().find(is_due);
    let implied = || REDIS_SAVE_POINTS.into_iter().find(is_due).filter(|_| refreshes_dump(node));
    if let Some(point) = due.or_else(implied) {
        tracing::info!("{changes} changes in {} seconds. Saving...", point.seconds);
        return start(Job::BackgroundSave);
    }
    let replay_us = node.persist.replay_us(node.replay_ns.load(Relaxed) / 1000);
    let percentage = node.settings.auto_aof_rewrite_percentage();
    if !node.persist.journal.is_on() || percentage == 0 || !may_rewrite {
        return;
    }
    let len_min = node.settings.auto_aof_rewrite_min_size();
    let (base, log) = node.persist.journal.sizes();
    let grown = log.saturating_mul(100) / base.max(1);
    if base + log > len_min && grown >= percentage {
        tracing::info!("Starting automatic rewriting of the journal on {grown}% growth");
        start(Job::Rewrite);
    } else if replay_us
        > replay_time::allowed_us(len_min.max(base.saturating_mul(percentage) / 100))
    {
        let replay_ms = replay_us / 1000;
        tracing::info!(
            "Starting automatic rewriting of the journal, whose commands took {replay_ms} ms"
        );
        start(Job::Rewrite);
    }
}

/// Whether a dump beside the journal follows Redis's default rules. Nobody has given others, and a script that copies
/// the file, or a Redis that returns, must not get old data.
fn refreshes_dump(node: &Node) -> bool {
    node.persist.journal.is_on() && !node.config.is_told_of_save() && node.persist.has_own_dump()
}

/// Applies changes of the settings of this module.
pub fn follow_settings(node: &Arc<Node>) {
    let weak = Arc::downgrade(node);
    node.config.on_change(&["appendfsync"], move |_| {
        if let Some(node) = weak.upgrade() {
            node.persist.journal.set_policy(node.persist.policy());
        }
        Ok(())
    });
    let weak = Arc::downgrade(node);
    node.config.on_change(&["dir", "save", "appendonly"], move |settings| {
        let Some(node) = weak.upgrade() else { return Ok(()) };
        let keeps = settings.appendonly() || !settings.save_points().is_empty();
        // A server that keeps state in one directory will also do so in the next.
        if !keeps && !node.persist.claims.any() {
            return Ok(());
        }
        node.persist.claim_dir().map_err(|error| error.to_string())
    });
    let weak = Arc::downgrade(node);
    node.config.on_change(&["appendonly"], move |settings| match weak.upgrade() {
        Some(node) => switch_journal(&node, settings.appendonly()),
        None => Ok(()),
    });
    let weak = Arc::downgrade(node);
    node.config.on_change(
        &["stop-writes-on-bgsave-error", "save", "min-replicas-to-write"],
        move |_| {
            if let Some(node) = weak.upgrade() {
                node.persist.update_refusal(&node.replica.engine);
            }
            Ok(())
        },
    );
}

fn switch_journal(node: &Arc<Node>, on: bool) -> Result<(), String> {
    if kept_by_raft(node).is_some() {
        tracing::info!("'appendonly' has no effect: the Raft log keeps every write of a member");
        return Ok(());
    }
    if on == node.persist.journal.is_on() {
        return Ok(());
    }
    if node.persist.loading.is_active() {
        return Err("the data set is being loaded; try again when that is done".to_owned());
    }
    if !on {
        run_long(|| node.persist.stop_journal(&node.replica.engine));
        node.persist.update_refusal(&node.replica.engine);
        return Ok(());
    }
    beside_redis::check(node).map_err(|error| error.to_string())?;
    let now_us = node.clock.monotonic_us();
    if node.persist.begin(Job::Rewrite, now_us).is_err() {
        tracing::info!("the journal begins once the running snapshot is written");
        return Ok(());
    }
    let started = run_long(|| {
        node.persist.start_journal(&node.replica.engine, &Live::new(node), on_failure(node))
    });
    let now_us = node.clock.monotonic_us();
    node.persist.finish(Job::Rewrite, JobEnd::from(&started), now_us, node.clock.date().unix_s());
    started.map(drop).map_err(|error| format!("the journal could not be started: {error}"))
}

/// Replaces all keys and functions by those of `staged`, in the journal too. Clients, and the next
/// start after a crash, find either the old data or the new data, never a mix.
///
/// # Errors
/// If a script holds keys for too long, and nothing has changed; or if the journal cannot be
/// written, and the new data is only in memory.
pub(crate) fn replace_data(node: &Arc<Node>, staged: &Keyspace) -> io::Result<()> {
    let keyspace = node.replica.engine.keyspace();
    let displaced = keyspace.pass_feeds_to(staged, Context::at(node.now(), next_sequence()));
    for name in displaced.map_err(io::Error::other)? {
        tracing::warn!(
            "the change feed '{}' is dropped, because the source has a key of that name",
            name.escape_ascii()
        );
    }
    let records = node.persist.journal.is_on();
    if records {
        wait_for_place(node, Job::Rewrite);
        node.persist.stop_journal(&node.replica.engine);
    }
    let context = Context::at(node.now(), next_sequence());
    let replaced = keyspace.take_over(staged, context);
    let replaced = replaced
        .map(|mut effects| deliver::deliver(node, &mut effects, None))
        .map_err(|error| io::Error::other(error.text().to_owned()));
    if records {
        let (engine, live) = (&node.replica.engine, Live::new(node));
        let started = node.persist.start_journal(engine, &live, on_failure(node));
        let now_us = node.clock.monotonic_us();
        let unix_s = node.clock.date().unix_s();
        node.persist.finish(Job::Rewrite, JobEnd::from(&started), now_us, unix_s);
        started?;
    }
    replaced
}

/// Saves after a FLUSHALL, as Redis does, or a crash would bring the keys back.
pub(crate) fn save_flush(node: &Arc<Node>) {
    let has_rules = !node.settings.save_points().is_empty();
    if has_rules && !node.persist.journal.is_on() && kept_by_raft(node).is_none() {
        // A failure is logged, and the rules try again.
        let _ = run_long(|| save_once(node));
    }
}

/// What an end does about a journal whose files were deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletedJournal {
    /// It writes a whole new one.
    Replaced,
    /// For SHUTDOWN NOSAVE: an operator may have deleted it in order to start from a backup.
    GivenUp,
}

/// Saves the data set if the flags or the `save` rules say so. Returns whether the process may end: everything is saved,
/// or `force` is set. No change is allowed after the moment of the last snapshot.
pub fn prepare_end(node: &Arc<Node>, flags: ShutdownFlags, journal: DeletedJournal) -> bool {
    let may_end = save_for_end(node, flags, journal);
    // A test harness that ends with NOSAVE expects its next server to be empty, as after a kill.
    if may_end && !flags.nosave && node.persist.claims.holds(&node.persist.state_dir()) {
        tenant::note_stopped(&node.persist.dir());
    }
    may_end
}

fn save_for_end(node: &Arc<Node>, flags: ShutdownFlags, journal: DeletedJournal) -> bool {
    let ShutdownFlags { nosave, force, .. } = flags;
    let save = flags.save || !nosave && !node.settings.save_points().is_empty();
    if node.persist.journal.failure().is_some() {
        tracing::error!("the last changes cannot be written to the journal");
        if !force {
            return false;
        }
    }
    let is_deleted = node.mode().is_single() && deleted_files::missing(node).is_some();
    if is_deleted && journal == DeletedJournal::GivenUp {
        tracing::warn!("files of the journal are gone, and NOSAVE gives their data up");
    } else if is_deleted || lacks_journal(node) && !node.persist.loading.is_active() {
        tracing::warn!("the journal is incomplete, so a whole new one is written before exiting");
        // An earlier attempt to end may have cancelled all jobs.
        node.persist.cancel(false);
        wait_for_place(node, Job::Rewrite);
        if !rewrite_now(node) && !force {
            return false;
        }
    } else if !nosave {
        keep_uses(node);
    }
    node.persist.cancel(true);
    // An incomplete data set must not replace the file from which it is loaded.
    if node.persist.loading.is_active() || !node.mode().is_single() {
        return true;
    }
    if !save && (nosave || !refreshes_dump(node)) {
        return true;
    }
    tracing::warn!("Saving the final RDB snapshot before exiting.");
    node.pause.begin(Duration::from_micros(LAST_SAVE_US_MAX), PauseScope::Writes);
    wait_for_place(node, Job::Save);
    node.persist.cancel(false);
    if save_now(node, Job::Save, After::Sealed).is_ok() {
        node.quarantine.note_saved();
        return true;
    }
    // If nobody has asked for the dump, the journal is enough.
    if force || !save {
        return true;
    }
    node.persist.seal(&node.replica.engine, false);
    node.pause.end();
    false
}

/// Rewrites the journal of a cache, because only its base tells the next start which keys are hot. A failure loses no data.
fn keep_uses(node: &Arc<Node>) {
    /// Docker kills a server 10 s after SIGTERM, and its replicas, locks and backup need an orderly end more.
    const PATIENCE: Duration = Duration::from_secs(5);
    let is_cache = node.memory_limit().is_some_and(|limit| limit.policy.is_by_use());
    if is_cache && node.persist.journal.is_on() && !node.persist.loading.is_active() {
        let until = Instant::now() + PATIENCE;
        // A job that is running has older idle times.
        node.persist.cancel(true);
        if has_no_job_by(node, until)
            && node.persist.begin(Job::Rewrite, node.clock.monotonic_us()).is_ok()
        {
            node.persist.cancel(false);
            let _ = in_background(node, Job::Rewrite);
        }
        if !has_no_job_by(node, until) {
            tracing::warn!("the rewrite takes too long, so the next start knows fewer hot keys");
        }
    }
}

/// Waits for the end of the running job, and returns whether that has come in time.
fn has_no_job_by(node: &Node, until: Instant) -> bool {
    while node.persist.report().running.is_some() {
        if Instant::now() >= until {
            return false;
        }
        std::thread::sleep(STEP);
    }
    true
}

/// Syncs the journal and cancels a running snapshot. Returns whether every change is on disk.
pub fn at_end(node: &Node) -> bool {
    node.persist.cancel(true);
    node.persist.journal.end();
    has_no_job_by(node, Instant::now() + GIVE_UP_PATIENCE);
    node.persist.journal.failure().is_none()
}

/// Begins a job as soon as no other one is running.
pub(crate) fn wait_for_place(node: &Node, job: Job) {
    while node.persist.begin(job, node.clock.monotonic_us()).is_err() {
        std::thread::sleep(STEP);
    }
}

/// Saves to the RDB file as soon as no other job is running.
pub(crate) fn save_once(node: &Arc<Node>) -> io::Result<()> {
    wait_for_place(node, Job::Save);
    save_now(node, Job::Save, After::GoesOn)
}
