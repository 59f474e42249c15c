//! Periodic work: expires keys, closes idle clients, returns memory to the system, samples rates.
//!
//! Invariant: no step holds up clients. Each one is short, and other tasks run between steps.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_commands::hash::expire::HSWEEP;
use holdfast_engine::context::Touch;
use holdfast_engine::effects::Effects;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_raft::transport::links::traffic;
use holdfast_store::durations::Durations;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::excess::Excess;
use crate::commands::replication::sentinel;
use crate::context;
use crate::member::clock_watch::ClockWatch;
use crate::member::forming;
use crate::net::balance::Balance;
use crate::net::connection::eviction::limit_clients;
use crate::net::workers::Workers;
use crate::node::{Node, Shutdown, groups};
use crate::observe::stats::Totals;
use crate::observe::{Counter, logging};
use crate::persistence::deleted_files::DeletionWatch;
use crate::persistence::{clock, locks};
use crate::route::live::Live;
use crate::route::{deliver, memory};
use crate::session::Kill;

/// Time between two rounds. The averages in INFO are those of the last 16.
const ROUND: Duration = Duration::from_millis(100);
/// The same while no client sends anything, so that an idle server seldom wakes up.
const IDLE_ROUND: Duration = Duration::from_millis(250);
/// The same if no key expires meanwhile either.
const EMPTY_ROUND: Duration = Duration::from_millis(500);
/// For how long a round evicts, between the other tasks of its thread.
const EVICTION_MAX: Duration = Duration::from_millis(25);
/// Keys to expire before other tasks get a turn.
const EXPIRE_STEP: usize = 256;
/// While rounds leave expired keys behind, their steps and their time grow up to this many times.
const PRESSURE_MAX: usize = 8;
/// Hashes whose expired fields are removed before other tasks get a turn.
const SWEEP_STEP: usize = 32;
/// The input buffer of a client that is idle for longer than this is released, as in Redis.
const BUFFER_KEPT_US: u64 = 2_000_000;
/// How often clients, roles and clocks are looked at.
const TIDY_EVERY: Duration = Duration::from_secs(1);
/// How often memory is returned, and idle scans are dropped.
const SHRINK_EVERY: Duration = Duration::from_secs(5);

/// Runs until the process ends.
pub async fn run(node: Arc<Node>, workers: Arc<Workers>) {
    sentinel::announce::start(&node);
    let mut balance = Balance::default();
    let mut shutdown = node.shutdown_signal();
    let mut next_round = Instant::now();
    let (mut next_tidy, mut next_shrink) = (next_round + TIDY_EVERY, next_round + SHRINK_EVERY);
    let mut clock_watch = ClockWatch::default();
    let mut recorded_time = clock::Recorded::default();
    let deletions = Arc::default();
    let mut excess = Excess::default();
    let (mut next_ping, mut pressure) = (next_round, 1);
    while *shutdown.borrow_and_update() != Shutdown::Requested {
        tokio::select! {
            () = tokio::time::sleep_until(next_round) => {}
            _ = shutdown.changed() => continue,
        }
        let began = Instant::now();
        node.observe.stats.sample(node.clock.monotonic_us(), totals(&workers));
        next_round = began + round_of(&node);
        workers.follow_load(&node, &mut balance);
        // In a cluster only entries of the log remove keys, so that all members have the same keys.
        // The source of a replica sends a DEL for each key that expires.
        let decides = node.mode().is_single() && !node.source.is_set();
        if node.active_expire.load(Relaxed) && decides {
            let has_backlog = expire(&node, pressure).await;
            pressure = if has_backlog { pressure + 1 } else { pressure - 1 }.clamp(1, PRESSURE_MAX);
            if !has_backlog {
                node.observe.lock_events.note_swept();
            }
        }
        crate::member::failure::end_if_stopped(&node, || forming::dispensable(&node)).await;
        crate::persistence::saves::tick(&node);
        note_pauses(&node);
        node.observe.hot_keys.stop_if_due(node.clock.date().unix_ms());
        // Evicts what commands had no time for, and what a lower `maxmemory` requires.
        while memory::evict_between_commands(&node) {
            if began.elapsed() > EVICTION_MAX {
                next_round = began + ROUND;
                break;
            }
            tokio::task::yield_now().await;
        }
        node.eviction.note(node.is_full(), node.clock.monotonic_us());
        if node.tracking.any() {
            node.tracking.limit(&node.clients, node.settings.tracking_table_max_keys());
        }
        let (is_tidying, is_shrinking) = (began >= next_tidy, began >= next_shrink);
        let is_idle = node.observe.stats.is_idle();
        if is_tidying {
            next_tidy = began + TIDY_EVERY;
            show_role(&node);
            feed_replicas(&node, &mut next_ping);
            maintain_files(&node, &deletions);
            tidy(&node);
            node.clients.measure_buffers();
            if node.settings.clients_bytes_max().is_some() {
                // The limit may be new, and idle clients do not count themselves.
                node.clients.all().iter().for_each(|client| limit_clients(&node, client));
            }
            clock::correct_dates(&node);
            clock::record_time(&node, &mut recorded_time);
            clock_watch.look(&node);
        }
        if is_shrinking {
            next_shrink = began + SHRINK_EVERY;
            groups::each(&node, |node| {
                node.replica.engine.keyspace().shrink();
                node.replica.engine.keyspace().drop_idle_scans(node.now());
            });
        }
        if is_shrinking || is_tidying && is_idle {
            excess.give_back(&workers, is_idle).await;
        }
    }
}

/// The time until the next round.
fn round_of(node: &Node) -> Duration {
    if !node.observe.stats.is_idle() {
        return ROUND;
    }
    let keyspace = node.replica.engine.keyspace();
    let soon = ClockMillis(node.now().0.saturating_add(EMPTY_ROUND.as_millis() as i64));
    // Rounds also publish `+switch-master`, which Sentinel clients wait for.
    let has_work =
        keyspace.has_due(soon) || keyspace.has_due_fields(soon) || node.settings.sentinel();
    if has_work { IDLE_ROUND } else { EMPTY_ROUND }
}

/// Lets the log's lines say whether this node follows another.
fn show_role(node: &Node) {
    let follows = node.source.is_set() || node.mode().member().is_some_and(|raft| !raft.leads());
    logging::set_role(if follows { logging::Role::Follower } else { logging::Role::Master });
}

/// Shows replicas that the connection is alive, and ends the recording of changes for replicas that
/// have not come back.
fn feed_replicas(node: &Node, next_ping: &mut Instant) {
    let now = Instant::now();
    if now >= *next_ping {
        *next_ping = now + Duration::from_secs(node.settings.repl_ping_s().into());
        node.backlog.ping();
    }
    let keyspace = node.replica.engine.keyspace();
    node.backlog.end_if_idle(node.clock.monotonic_us(), || keyspace.tell_changes(false));
}

/// Forgets which clients held locks that are not in this node's data.
fn forget_holders(node: &Arc<Node>) {
    let held = usize::try_from(holdfast_engine::value::lock::count()).unwrap_or(0);
    node.holders.tidy(held, |db, key| {
        let slot = node.groups.get().map_or(0, |cluster| cluster.groups.slot_of(key));
        groups::holding(node, slot)
            .is_ok_and(|of| of.replica.engine.group_of(db, key, of.now()).is_some())
    });
}

/// Enters in LATENCY the longest syncs since the last round, and the longest pauses of changes for
/// snapshots.
fn note_pauses(node: &Node) {
    let threshold_ms = node.settings.latency_monitor_threshold_ms();
    let unix_s = node.clock.date().unix_s();
    let raft = node.mode().raft();
    for (event, durations) in [
        ("aof-fsync", Some(&node.persist.journal.syncs)),
        ("raft-fsync", raft.and_then(|raft| raft.log_syncs())),
        ("snapshot", Some(&node.persist.cuts)),
        ("raft-snapshot", raft.and_then(|raft| raft.snapshot_pauses())),
    ] {
        let took = durations.map_or(Duration::ZERO, Durations::take_longest);
        let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        node.observe.latency.record(threshold_ms, event, unix_s, took_ms);
    }
}

/// Looks for deleted files, lowers the quarantine's bound, saves the clock, and forgets the clients of locks that
/// are gone. This may wait for the disk and visit many keys, so it runs outside the worker threads.
fn maintain_files(node: &Arc<Node>, deletions: &Arc<Mutex<DeletionWatch>>) {
    let (node, deletions) = (Arc::clone(node), Arc::clone(deletions));
    tokio::task::spawn_blocking(move || {
        // On a slow disk, an earlier round may still be at work.
        let Some(mut deletions) = deletions.try_lock() else { return };
        deletions.look(&node);
        locks::lower_bounds(&node);
        clock::keep(&node);
        forget_holders(&node);
    });
}

/// Totals since the start: the work of the worker threads, and the traffic between members.
fn totals(workers: &Workers) -> Totals {
    let (repl_input, repl_output) = traffic();
    let mut totals =
        Totals { repl_input, repl_output, busy_us: workers.busy_us(), ..Totals::default() };
    for metrics in workers.handles().iter().map(Handle::metrics) {
        for worker in 0..metrics.num_workers() {
            totals.cycles += metrics.worker_park_count(worker);
        }
    }
    totals
}

/// Removes expired keys and fields, for at most 12.5 ms times `active-expire-effort` or `pressure`.
/// Returns whether that was too short.
async fn expire(node: &Arc<Node>, pressure: usize) -> bool {
    let budget_us =
        12_500 * u64::from(node.settings.active_expire_effort().clamp(1, 10)).max(pressure as u64);
    let began_us = node.clock.monotonic_us();
    let mut effects = Effects::new(deliver::wanted_events(node));
    let mut worked_us = 0;
    loop {
        if node.pause.is_active() {
            return false;
        }
        let step_us = node.clock.monotonic_us();
        let (limit, context) =
            (EXPIRE_STEP * pressure, context::new(DbIndex(0), node.now(), Touch::No));
        let more = node.replica.engine.expire_due(limit, context, &Live::new(node), &mut effects);
        node.observe.stats.add_expired(&mut effects);
        node.changes.fetch_add(std::mem::take(&mut effects.changes), Relaxed);
        if !effects.is_quiet() {
            deliver::deliver(node, &mut effects, None);
        }
        worked_us += node.clock.monotonic_us() - step_us;
        // A shard that a script holds is no backlog.
        if !more || node.replica.engine.keyspace().due_shards(node.now()).is_empty() {
            break;
        }
        if node.clock.monotonic_us() - began_us > budget_us {
            node.observe.stats.count(Counter::ExpireTimeCapReached);
            break;
        }
        tokio::task::yield_now().await;
    }
    if node.replica.engine.keyspace().has_due_fields(node.now()) {
        worked_us += sweep_hashes(node, began_us + budget_us, &mut effects).await;
    }
    node.observe.stats.add(Counter::ExpireCycleUs, worked_us);
    let threshold_ms = node.settings.latency_monitor_threshold_ms();
    let unix_s = node.clock.date().unix_s();
    node.observe.latency.record(threshold_ms, "expire-cycle", unix_s, worked_us / 1000);
    node.clock.monotonic_us() - began_us > budget_us
}

/// Removes expired fields from hashes that no command writes to, until `end_us` at most. Returns
/// the time that it worked, in µs.
async fn sweep_hashes(node: &Arc<Node>, end_us: u64, effects: &mut Effects) -> u64 {
    let mut worked_us = 0;
    loop {
        let step_us = node.clock.monotonic_us();
        let hashes = node.replica.engine.keyspace().hashes_to_sweep(node.now(), SWEEP_STEP);
        for (db, key) in &hashes {
            let context = context::new(*db, node.now(), Touch::No);
            let args = [HSWEEP.name.as_bytes(), key];
            node.replica.engine.run(&HSWEEP, &args, context, &Live::new(node), effects);
        }
        if !effects.is_quiet() || effects.changes > 0 {
            deliver::deliver(node, effects, None);
        }
        let now_us = node.clock.monotonic_us();
        worked_us += now_us - step_us;
        if hashes.is_empty() || now_us > end_us || node.pause.is_active() {
            return worked_us;
        }
        tokio::task::yield_now().await;
    }
}

/// Closes clients that have been idle for longer than `timeout`, and releases the buffers of those
/// that are idle for 2 s. Wakes clients with pending output, because nothing else may do so, to
/// check how long it has been pending.
fn tidy(node: &Node) {
    let timeout_us = u64::from(node.settings.timeout_s()) * 1_000_000;
    let now_us = node.clock.monotonic_us();
    node.clients.each(|client| {
        let shown = &client.shown;
        let idle_us = now_us.saturating_sub(shown.last_used_us.load(Relaxed));
        if idle_us > BUFFER_KEPT_US && shown.query_buffer_free.load(Relaxed) > 0 {
            client.release_buffer();
        }
        if shown.output_len.load(Relaxed) > 0 {
            client.wake();
        }
        let waits = shown.blocked.load(Relaxed)
            || shown.paused.load(Relaxed)
            || shown.monitor.load(Relaxed)
            || shown.replica.load(Relaxed)
            || shown.subscriptions() > 0;
        if timeout_us > 0 && !waits && idle_us > timeout_us {
            tracing::debug!(client = client.id, "closing idle client");
            client.kill(Kill::Now);
        }
    });
}
