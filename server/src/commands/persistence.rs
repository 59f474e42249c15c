//! SAVE, BGSAVE, BGREWRITEAOF, LASTSAVE, WAITAOF, SHUTDOWN, and INFO's section persistence.

use std::fmt::Write;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_cluster::LocalGroup;
use holdfast_config::settings::ShutdownFlags;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::context::Context;
use holdfast_engine::handler::Command;
use holdfast_engine::value::integer_text;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::run_long;
use holdfast_store::Job;
use holdfast_store::journal::{Stage, Target};
use holdfast_store::rdb::{Expired, ReadOptions};

use super::current::{is_rescue, wait_until_current};
use super::raft::later;
use super::server::timeout;
use crate::backup;
use crate::node::Node;
use crate::node::backlog::catch_up;
use crate::persistence::saves::{
    After, DeletedJournal, in_background, kept_by_raft, lacks_journal, on_failure, prepare_end,
    save_now, save_once, wait_for_place,
};
use crate::route::{Answer, At, Call, ServerCommand, Waiting, WantedCopies, deliver};
use crate::settings::limits;

/// `SAVE`: OK once everything is on disk; other clients go on. On a member of a cluster the file is a
/// backup: the member itself starts from its Raft log.
fn save(call: &mut Call<'_>) -> Answer {
    if !is_rescue(call.node)
        && let Err(error) = wait_until_current(call.node)
    {
        return error.into();
    }
    match call.node.persist.begin(Job::Save, call.node.clock.monotonic_us()) {
        Err(Job::BackgroundSave) => {
            return CommandError::known("ERR Background save already in progress").into();
        }
        Err(Job::Save | Job::Rewrite) => run_long(|| wait_for_place(call.node, Job::Save)),
        Ok(()) => {}
    }
    match run_long(|| save_now(call.node, Job::Save, After::GoesOn)) {
        Ok(()) => Reply::Ok.into(),
        Err(error) => CommandError::new(format!("ERR {error}")).into(),
    }
}

/// `BGSAVE [SCHEDULE]`
fn bgsave(call: &mut Call<'_>) -> Answer {
    let schedule = match call.args {
        [_] => false,
        [_, option] if option.eq_ignore_ascii_case(b"schedule") => true,
        _ => return CommandError::SYNTAX.into(),
    };
    if let Err(error) = wait_until_current(call.node) {
        return error.into();
    }
    match call.node.persist.begin(Job::BackgroundSave, call.node.clock.monotonic_us()) {
        Ok(()) => match in_background(call.node, Job::BackgroundSave) {
            Ok(cut) => {
                // What the client changes next must not be in the file. A transaction holds the keys for which the
                // snapshot waits.
                if !call.in_transaction {
                    run_long(|| cut.wait());
                }
                Reply::simple("Background saving started").into()
            }
            Err(error) => CommandError::new(format!("ERR {error}")).into(),
        },
        Err(Job::Rewrite) if schedule => {
            call.node.persist.schedule(Job::BackgroundSave);
            Reply::simple("Background saving scheduled").into()
        }
        Err(Job::Rewrite) => CommandError::known(
            "ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE \
             SCHEDULE in order to schedule a BGSAVE whenever possible.",
        )
        .into(),
        Err(_) => CommandError::known("ERR Background save already in progress").into(),
    }
}

/// `BGREWRITEAOF`: also while no journal is kept, for a later start with `appendonly yes`. On a
/// member of a cluster it writes a snapshot, which shortens the Raft log.
fn bgrewriteaof(call: &mut Call<'_>) -> Answer {
    let started = "Background append only file rewriting started";
    if let Some(rafts) = member(call.node) {
        return later(async move {
            for raft in rafts {
                raft.snapshots.begin_snapshot().await?;
            }
            Ok(Reply::simple(started))
        });
    }
    let persist = &call.node.persist;
    match persist.begin(Job::Rewrite, call.node.clock.monotonic_us()) {
        Ok(()) => match in_background(call.node, Job::Rewrite) {
            Ok(_) => Reply::simple(started).into(),
            Err(error) => CommandError::new(format!("ERR {error}")).into(),
        },
        Err(Job::Rewrite) => {
            CommandError::known("ERR Background append only file rewriting already in progress")
                .into()
        }
        Err(_) => {
            persist.schedule(Job::Rewrite);
            Reply::simple("Background append only file rewriting scheduled").into()
        }
    }
}

/// `LASTSAVE`: when the last save succeeded, or the server started.
fn lastsave(call: &mut Call<'_>) -> Answer {
    Reply::Integer(call.node.persist.report().last_save_s as i64).into()
}

/// `WAITAOF numlocal numreplicas timeout`: whether the local journal, and how many replicas'
/// journals, hold what this client wrote. In a cluster the Raft logs are the journals.
fn waitaof(call: &mut Call<'_>) -> Answer {
    let local = match integer_text(call.args[1]) {
        None => return CommandError::NOT_AN_INTEGER.into(),
        Some(local @ (0 | 1)) => local,
        Some(_) => {
            return CommandError::known("ERR value is out of range, must be between 0 and 1")
                .into();
        }
    };
    let Some(replicas) = integer_text(call.args[2]) else {
        return CommandError::NOT_AN_INTEGER.into();
    };
    if replicas < 0 {
        return CommandError::NOT_POSITIVE.into();
    }
    let timeout = match timeout(call.args[3]) {
        Ok(timeout) => timeout,
        Err(error) => return error.into(),
    };
    let wanted =
        WantedCopies { local: Some(local.unsigned_abs()), replicas: replicas.unsigned_abs() };
    if call.node.mode().raft().is_some() {
        return match call.in_transaction {
            true => wanted.reply(0).into(),
            false => Answer::Wait(Waiting::Replicas { wanted, timeout }),
        };
    }
    let journal = &call.node.persist.journal;
    if local == 1 && !journal.is_on() {
        return CommandError::known(
            "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
        )
        .into();
    }
    // All writes of this client are before the journal's current end.
    let position = journal.appended();
    let target = Target { position, stage: Stage::Durable };
    let durable = journal.is_on() && journal.has_reached(target);
    let enough = replicas == 0 && i64::from(durable) >= local;
    if enough || call.in_transaction {
        return wanted.reply(u64::from(durable)).into();
    }
    if !journal.is_on() {
        return Answer::Wait(Waiting::Replicas { wanted, timeout });
    }
    Answer::Wait(Waiting::Journal { target, timeout, replicas: replicas > 0 })
}

/// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [ABORT]`: saves if asked to, or if there are `save`
/// rules, and ends the process; the journal is synced in any case.
fn shutdown(call: &mut Call<'_>) -> Answer {
    let (mut save, mut nosave, mut force, mut abort) = (false, false, false, false);
    let mut now = false;
    for option in &call.args[1..] {
        match option.to_ascii_lowercase().as_slice() {
            b"nosave" => nosave = true,
            b"save" => save = true,
            b"force" => force = true,
            b"now" => now = true,
            b"abort" => abort = true,
            _ => return CommandError::SYNTAX.into(),
        }
    }
    if (abort && call.args.len() > 2) || (save && nosave) {
        return CommandError::SYNTAX.into();
    }
    if abort {
        return CommandError::known("ERR No shutdown in progress.").into();
    }
    let flags = ShutdownFlags { save, nosave, now, force };
    let journal = if nosave { DeletedJournal::GivenUp } else { DeletedJournal::Replaced };
    // Whoever sends this may start the server again once the connection closes, so a long wait comes before that.
    let catch_up = catch_up::let_catch_up(call.node, catch_up::deadline(call.node));
    let skips_wait = now || !run_long(|| tokio::runtime::Handle::current().block_on(catch_up));
    if !run_long(|| prepare_end(call.node, flags, journal)) {
        return CommandError::known("ERR Errors trying to SHUTDOWN. Check logs.").into();
    }
    call.node.backlog.skips_wait.store(skips_wait, Relaxed);
    call.session.closing = true;
    call.node.begin_shutdown();
    Answer::Many(Vec::new())
}

/// The replicas of this node, if it is a member of a cluster.
fn member(node: &Node) -> Option<Vec<Arc<LocalGroup>>> {
    kept_by_raft(node).and_then(|_| node.groups.get().map(|cluster| cluster.groups.replicas()))
}

/// `DEBUG RELOAD` and `DEBUG LOADAOF` on a member of a cluster: writes its data as a snapshot and
/// loads it again.
fn reload_member(rafts: Vec<Arc<LocalGroup>>) -> Answer {
    later(async move {
        for raft in rafts {
            raft.snapshots.reload().await?;
        }
        Ok(Reply::Ok)
    })
}

/// `DEBUG RELOAD [MERGE] [NOFLUSH] [NOSAVE]`: saves, empties the data set and loads it again.
pub(super) fn reload(call: &mut Call<'_>, options: &[&[u8]]) -> Answer {
    let (mut save, mut flush, mut merge) = (true, true, false);
    for option in options {
        match option.to_ascii_lowercase().as_slice() {
            b"merge" => merge = true,
            b"noflush" => flush = false,
            b"nosave" => save = false,
            _ => {
                return CommandError::known(
                    "ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.",
                )
                .into();
            }
        }
    }
    let node = call.node;
    match (member(node), kept_by_raft(node)) {
        (Some(raft), _) if options.is_empty() => return reload_member(raft),
        (_, Some(error)) => return error.into(),
        _ => {}
    }
    if save && run_long(|| save_once(node)).is_err() {
        return CommandError::known("ERR Error trying to save the DB, check server logs").into();
    }
    let path = node.persist.rdb_path();
    let loaded = with_clients_refused(node, || {
        if flush {
            empty(node)?;
        }
        let options = ReadOptions { merge, ..ReadOptions::new(node.now(), Expired::Dropped) };
        node.persist.load_file(&node.replica.engine, &path, options)
    });
    match loaded {
        Ok(_) => {
            // The journal does not contain this change, so it is rewritten from the current data.
            if node.persist.journal.is_on() {
                node.persist.schedule(Job::Rewrite);
            }
            tracing::warn!("DB reloaded by DEBUG RELOAD");
            Reply::Ok.into()
        }
        Err(error) => {
            tracing::warn!("DEBUG RELOAD: {error}");
            CommandError::known("ERR Error trying to load the RDB dump, check server logs").into()
        }
    }
}

/// `DEBUG LOADAOF`: syncs the journal, empties the data set and replays it.
pub(super) fn loadaof(call: &mut Call<'_>) -> Answer {
    if let Some(raft) = member(call.node) {
        return reload_member(raft);
    }
    let node = call.node;
    let loaded = with_clients_refused(node, || {
        let records = node.persist.journal.is_on();
        node.persist.stop_journal(&node.replica.engine);
        empty(node)?;
        let engine = &node.replica.engine;
        let replayed = node.persist.load_journal(engine);
        limits::hand_over(node, &node.settings);
        if records {
            node.persist.resume_journal(engine, &replayed?, on_failure(node))?;
            node.persist.record_limits(engine);
            return Ok(());
        }
        replayed.map(drop)
    });
    match loaded {
        Ok(()) => {
            tracing::warn!("Append Only File loaded by DEBUG LOADAOF");
            Reply::Ok.into()
        }
        Err(error) => {
            tracing::warn!("DEBUG LOADAOF: {error}");
            CommandError::known("ERR Error trying to load the AOF files, check server logs").into()
        }
    }
}

fn empty(node: &Arc<Node>) -> io::Result<()> {
    let sequence = crate::context::next_sequence();
    let context = Context::at(node.now(), sequence);
    let keyspace = node.replica.engine.keyspace();
    let mut effects = keyspace
        .take_over(&keyspace.stage(), context)
        .map_err(|error| io::Error::other(error.text().to_owned()))?;
    // No client is notified of a state that lasts only until the files are loaded.
    effects.notices.clear();
    deliver::deliver(node, &mut effects, None);
    Ok(())
}

fn with_clients_refused<T>(node: &Node, work: impl FnOnce() -> T) -> T {
    node.persist.loading.begin(node.clock.date().unix_s());
    let done = run_long(work);
    node.persist.loading.end();
    done
}

/// INFO's section persistence.
pub(super) fn info(node: &Node, out: &mut String) {
    let report = node.persist.report();
    let journal = &node.persist.journal;
    let loading = node.persist.loading.is_active();
    let is_forwarding =
        !loading && node.mode().log_time().is_some_and(|applied| applied.is_loading());
    let running_s = |wanted: fn(Job) -> bool| match report.running {
        Some((job, since_us)) if wanted(job) => {
            (node.clock.monotonic_us().saturating_sub(since_us) / 1_000_000) as i64
        }
        _ => -1,
    };
    let saving = running_s(|job| job == Job::BackgroundSave);
    let rewriting = running_s(|job| job == Job::Rewrite);
    let is_beginning = !loading && lacks_journal(node);
    let word = |ok| if ok { "ok" } else { "err" };
    let (saved, to_save) = node.persist.saving.progress();
    lines!(out,
        "loading": u8::from(loading),
        "async_loading": u8::from(!loading && is_forwarding),
        "current_cow_peak": 0,
        "current_cow_size": 0,
        "current_cow_size_age": 0,
        "current_fork_perc": format_args!("{:.2}", 100.0 * saved as f64 / to_save.max(1) as f64),
        "current_save_keys_processed": saved,
        "current_save_keys_total": to_save,
        "rdb_changes_since_last_save": node.changes.load(Relaxed),
        "rdb_bgsave_in_progress": u8::from(saving >= 0),
        "rdb_last_save_time": report.last_save_s,
        "rdb_last_bgsave_status": word(report.last_save_ok),
        "rdb_last_bgsave_time_sec": report.last_save_took_s,
        "rdb_current_bgsave_time_sec": saving,
        "rdb_saves": report.saves,
        "rdb_last_cow_size": 0,
        "rdb_last_load_keys_expired": report.last_load.1,
        "rdb_last_load_keys_loaded": report.last_load.0,
        // The Raft log is the append-only file of a member. Tools take 0 to mean that a crash loses data.
        "aof_enabled": u8::from(journal.is_on() || is_beginning || node.settings.raft()),
        "aof_rewrite_in_progress": u8::from(rewriting >= 0),
        "aof_rewrite_scheduled": u8::from(report.rewrite_scheduled || is_beginning && rewriting < 0),
        "aof_last_rewrite_time_sec": report.last_rewrite_took_s,
        "aof_current_rewrite_time_sec": rewriting,
        "aof_last_bgrewrite_status": word(report.rewrite_failures == 0),
        "aof_rewrites": report.rewrites,
        "aof_rewrites_consecutive_failures": report.rewrite_failures,
        "aof_last_write_status": word(journal.failure().is_none()),
        "aof_last_cow_size": 0,
        "module_fork_in_progress": 0,
        "module_fork_last_cow_size": 0,
    );
    if journal.is_on() {
        let (base, log) = journal.sizes();
        let (queued, syncing, delayed) = journal.load();
        lines!(out,
            "aof_current_size": base + log,
            "aof_base_size": base,
            "aof_pending_rewrite": u8::from(report.rewrite_scheduled),
            "aof_buffer_length": queued,
            "aof_pending_bio_fsync": u8::from(syncing),
            "aof_delayed_fsync": delayed,
        );
    }
    if let Some(backup) = backup::state(node) {
        lines!(out,
            "backup_age_seconds": format_args!("{:.3}", backup.age_s.unwrap_or(-1.0)),
            "backup_branch": backup.branch.unwrap_or(0),
            "backup_error": backup.error.unwrap_or_default(),
        );
    }
    if loading {
        let (started_s, total, done) = node.persist.loading.progress();
        let elapsed_s = node.clock.date().unix_s().saturating_sub(started_s);
        let perc = done as f64 * 100.0 / total.max(1) as f64;
        let eta_s = match done {
            0 => 1,
            done => elapsed_s.saturating_mul(total.saturating_sub(done)) / done,
        };
        lines!(out,
            "loading_start_time": started_s,
            "loading_total_bytes": total,
            "loading_rdb_used_mem": node.persist.loading.used_memory(),
            "loading_loaded_bytes": done,
            "loading_loaded_perc": format_args!("{perc:.2}"),
            "loading_eta_seconds": eta_s,
        );
    }
}

const ADMIN: Flags = Flags::ADMIN.with(Flags::NOSCRIPT);

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[
    ServerCommand::new(
        Command::server("waitaof", 4, Group::Generic).flags(Flags::BLOCKING.with(Flags::CONNECTION)).doc(
            "7.2.0",
            "O(1)",
            "numlocal numreplicas timeout",
            "Blocks until all of the preceding write commands sent by the connection are written to the append-only file of the master and/or replicas.",
        ),
        At::Here,
        waitaof,
    ),
    ServerCommand::new(
        Command::server("shutdown", -1, Group::Server)
            .flags(ADMIN.with(Flags::LOADING).with(Flags::STALE))
            .flags(Flags::NO_MULTI)
            .flags(Flags::ALLOW_BUSY)
            .doc("1.0.0", "O(N) when saving, where N is the total number of keys in all databases when saving data, otherwise O(1)", "[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]", "Synchronously saves the database(s) to disk and shuts down the Redis server."),
        At::Here,
        shutdown,
    ),
    ServerCommand::new(
        Command::server("save", 1, Group::Server)
            .flags(ADMIN.with(Flags::NO_MULTI))
            .doc("1.0.0", "O(N) where N is the total number of keys in all databases", "", "Synchronously saves the database(s) to disk.")
            .differs("holds up only its own client; on a member of a cluster it writes a backup, which the member does not load"),
        At::Here,
        save,
    ),
    ServerCommand::new(
        Command::server("bgsave", -1, Group::Server)
            .flags(ADMIN)
            .doc("1.0.0", "O(1)", "[SCHEDULE]", "Asynchronously saves the database(s) to disk.")
            .differs("on a member of a cluster it writes a backup, which the member does not load"),
        At::Here,
        bgsave,
    ),
    ServerCommand::new(
        Command::server("bgrewriteaof", 1, Group::Server)
            .flags(ADMIN)
            .doc("1.0.0", "O(1)", "", "Asynchronously rewrites the append-only file to disk.")
            .differs("the journal's format is Holdfast's own; a member of a cluster writes a snapshot instead, which shortens its Raft log"),
        At::Here,
        bgrewriteaof,
    ),
    ServerCommand::new(
        Command::server("lastsave", 1, Group::Server)
            .flags(Flags::FOR_ADMINS)
            .flags(Flags::LOADING.with(Flags::STALE).with(Flags::FAST))
            .doc("1.0.0", "O(1)", "", "Returns the Unix timestamp of the last successful save to disk."),
        At::Here,
        lastsave,
    ),
];
