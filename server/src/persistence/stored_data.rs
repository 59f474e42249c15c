//! Loads the data of a node that belongs to no cluster, and starts its journal.
//!
//! [`choose`] alone decides which files count. Invariant: none is changed before all data is loaded.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holdfast_engine::time::{ClockMillis, DateOffset};
use holdfast_store::choice::{Conflict, Journal, Journaling, Source, choose};
use holdfast_store::load::Survey;
use holdfast_store::sharing::keeps_data;
use holdfast_store::{aside, files};

use super::saves::on_failure;
use super::{beside_redis, clock, ignored_files, import, redis_aof};
use crate::node::Node;
use crate::route::live::Live;
use crate::settings::limits;

fn journaling(node: &Node) -> Journaling {
    match (node.settings.appendonly(), node.config.is_given("appendonly")) {
        (true, true) => Journaling::Asked,
        (true, false) => Journaling::Default,
        (false, _) => Journaling::Off,
    }
}

fn refusal(node: &Node, other: Source, redis: Option<&redis_aof::Files>) -> io::Error {
    let (what, path) = match (other, redis) {
        (Source::RedisAof, Some(files)) => ("Redis's append-only file", files.place.clone()),
        _ => ("the journal", node.persist.location().dir),
    };
    let (path, dump) = (path.display(), node.persist.rdb_path());
    let dump = dump.display();
    io::Error::other(format!(
        "this server cannot tell which is newer: {what} {path}, or the snapshot {dump}. Nothing was \
         changed. To load the snapshot, move {path} away. To load {what}, move {dump} away"
    ))
}

fn dump_digest(node: &Node, now: ClockMillis) -> io::Result<u64> {
    tracing::info!("the snapshot is compared with the other data in this directory");
    let staged = node.replica.engine.stage();
    node.persist.load_dump(&staged, now)?;
    Ok(staged.keyspace().content_digest(now))
}

/// Loads the newest data of the directory. Call it before the first command is admitted.
///
/// # Errors
/// If a file is damaged, or it cannot be told which is the newest. The text says what to do.
pub(crate) fn load(node: &Arc<Node>) -> io::Result<()> {
    let (persist, engine) = (&node.persist, &node.replica.engine);
    let mut redis = redis_aof::find(node);
    if keeps_data(&node.settings) {
        redis.iter().try_for_each(redis_aof::Files::check_unused)?;
    } else if !node.settings.raft() {
        // A cache may run beside Redis, whose data is not its own.
        redis.take_if(|files| files.check_unused().is_err());
    }
    let redis_changed = redis.as_ref().map(redis_aof::Files::last_change).transpose()?;
    let survey = persist.survey(engine, redis_changed)?;
    if node.settings.appendonly() && survey.found.journal == Journal::Missing {
        beside_redis::check(node)?;
    }
    import::forget(node);
    let choice = choose(survey.found, journaling(node));
    let source = choice.unwrap_or_else(|Conflict(other)| other);
    // Which of two is newer does not matter if they have the same data, as after an orderly stop.
    let now = node.now();
    let dump_digest = choice.is_err().then(|| dump_digest(node, now)).transpose()?;
    let mut replayed = None;
    match (source, &redis) {
        (Source::Journal, _) => replayed = Some(persist.load_journal(engine)?),
        (Source::Dump, _) if import::is_needed(node) => import::load_core(node)?,
        (Source::Dump, _) => clock::load_dump(node)?,
        (Source::RedisAof, Some(files)) => redis_aof::load(node, files)?,
        (Source::RedisAof | Source::Empty, _) => {}
    }
    if dump_digest.is_some_and(|digest| digest != engine.keyspace().content_digest(now)) {
        return Err(refusal(node, source, redis.as_ref()));
    }
    if let Some(journal) = &replayed {
        clock::continue_journal(node, journal.last);
    }
    // Replaying a journal sets the limits of the time when it was written.
    limits::hand_over(node, &node.settings);
    note_source(node, &survey, source)?;
    if node.settings.appendonly() {
        match replayed {
            Some(replayed) => persist.resume_journal(engine, &replayed, on_failure(node))?,
            None if source == Source::Empty => {
                persist.start_blank_journal(engine, on_failure(node))?
            }
            None => _ = persist.start_journal(engine, &Live::new(node), on_failure(node))?,
        }
        persist.record_limits(engine);
        if source == Source::Empty && node.date_offset() != DateOffset::NONE {
            persist.record_date_offset(node.date_offset());
        }
        // Whoever names another file and asks for no journal is looking at a backup or a fixture.
        let is_named = *node.settings.dbfilename() != *b"dump.rdb"
            && node.config.is_given("dbfilename")
            && journaling(node) == Journaling::Default;
        if is_named || aside::is_redis_in(&files::dir_of(&persist.rdb_path())) {
            persist.spare_dump();
        }
    } else if let Some(changed) = redis_changed {
        outlast_second(changed);
    }
    if source != Source::RedisAof {
        ignored_files::warn_on_single_server(node, source);
    }
    Ok(())
}

/// A dump tells its time in whole seconds. If Redis's files were copied here a moment ago, this waits for the
/// next second, so that the next start can tell that this server's dumps are newer.
fn outlast_second(changed: SystemTime) {
    let since_epoch = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = since_epoch(SystemTime::now());
    if now.as_secs() == since_epoch(changed).as_secs() {
        std::thread::sleep(Duration::from_secs(now.as_secs() + 1) - now);
    }
}

/// Records what was loaded, and tells the operator where that may surprise.
fn note_source(node: &Node, survey: &Survey, source: Source) -> io::Result<()> {
    let (journal, dump) = (node.persist.location().dir, node.persist.rdb_path());
    if node.persist.note_source(survey, source)? {
        tracing::warn!(
            "{} is not loaded. It is set aside before a save replaces it",
            dump.display()
        );
    }
    match source {
        Source::Journal if !node.settings.appendonly() => tracing::warn!(
            "the journal in {} has the newest data and is loaded, but gets no further changes. To \
             start without it, move it away",
            journal.display()
        ),
        Source::Dump if node.settings.appendonly() => {
            tracing::warn!("a new journal starts with the data of {}", dump.display());
        }
        _ => {}
    }
    Ok(())
}

/// For CONFIG REWRITE: makes sure that a start with the current settings finds this server's files.
///
/// # Errors
/// If it would not.
pub(crate) fn prepare_next_start(node: &Node) -> io::Result<()> {
    let persist = &node.persist;
    if node.config.path().is_none() || !keeps_data(&node.settings) {
        return Ok(());
    }
    let journal = persist.journal_name();
    if journal.parent() != Some(&persist.state_dir()) {
        return Err(io::Error::other(format!(
            "the journal is in {}, where a start with this 'dir' would not find it. Set 'dir' back, or \
             set 'appendonly' to no and then to yes, which begins a journal there",
            journal.display()
        )));
    }
    persist.claims.tenant().adopt_names(&node.settings)?;
    persist.claim_dir()
}
