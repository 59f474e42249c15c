//! Metrics of locks, popped jobs, latencies, syncs, the clock and the disk.

use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::Reply;

use super::family::{Families, Sample};
use crate::backup;
use crate::commands::info::jobs::JobStats;
use crate::node::{Node, groups, lost_locks};
use crate::observe::histogram::Histogram;
use crate::observe::{CommandId, panics};
use crate::route::table;

/// The first limit of the latency buckets, in ns; each further one is twice the one before it. The
/// limits are those of LATENCY HISTOGRAM.
const FIRST_LIMIT_NS: u64 = 1_024;
/// Number of limits. The last one is about 34 s.
const LIMITS: u32 = 26;

/// Adds the metrics.
pub(super) fn collect(node: &Node, out: &mut Families) {
    latencies(node, out);
    settings_and_slow_log(node, out);
    spikes(node, out);
    locks(node, out);
    jobs(node, out);
    let journal = &node.persist.journal;
    out.add(
        "holdfast_journal_fsync_duration_seconds",
        "How long syncs of the journal took",
        Sample::from(&journal.syncs),
    );
    out.gauge(
        "holdfast_clock_offset_seconds",
        "How far the server's date is behind wall time",
        node.clock.wall_offset_ms() as f64 / 1000.0,
    );
    out.counter(
        "holdfast_panics_total",
        "Panics of threads and tasks since the start",
        panics::count(),
    );
    out.gauge(
        "holdfast_files_deleted",
        "Whether files that the next start needs are gone",
        f64::from(node.deleted_files.get().is_some()),
    );
    if let Some(backup) = backup::state(node) {
        let age_s = backup.age_s.unwrap_or(node.clock.monotonic_us() as f64 / 1e6);
        out.gauge(
            "holdfast_backup_age_seconds",
            "Time since the latest moment that can be restored, or since the start if none can",
            age_s,
        );
        out.gauge(
            "holdfast_backup_failing",
            "Whether the backup has an error, such as a fork",
            f64::from(backup.error.is_some()),
        );
        out.gauge(
            "holdfast_backup_lag_target_seconds",
            "The setting backup-lag",
            node.settings.backup_lag_s() as f64,
        );
    }
    if let Ok(disk) = rustix::fs::statvfs(node.settings.dir()) {
        let bytes = |blocks: u64| blocks as f64 * disk.f_frsize as f64;
        out.gauge("holdfast_disk_free_bytes", "Room on the disk of 'dir'", bytes(disk.f_bavail));
        out.gauge("holdfast_disk_size_bytes", "Size of the disk of 'dir'", bytes(disk.f_blocks));
    }
}

/// What redis_exporter asks for by CONFIG GET and SLOWLOG.
fn settings_and_slow_log(node: &Node, out: &mut Families) {
    let settings = &node.settings;
    for (name, value) in [
        ("redis_config_maxclients", f64::from(settings.maxclients())),
        ("redis_config_maxmemory", settings.maxmemory() as f64),
    ] {
        out.gauge(name, "A setting", value);
    }
    let slowlog = &node.observe.slowlog;
    let (id, took_us) = slowlog.newest().unwrap_or_default();
    out.gauge("redis_slowlog_last_id", "The id of the last slow command", id as f64);
    let took_s = took_us as f64 / 1e6;
    out.gauge("redis_last_slow_execution_duration_seconds", "How long it took", took_s);
    if let Reply::Integer(len) = slowlog.len() {
        out.gauge("redis_slowlog_length", "Entries in the slow log", len as f64);
    }
}

/// What redis_exporter asks for by LATENCY LATEST.
fn spikes(node: &Node, out: &mut Families) {
    let (mut times, mut durations) = (Vec::new(), Vec::new());
    for (event, spike) in node.observe.latency.newest() {
        let labels = vec![("event_name", event.to_owned())];
        times.push((labels.clone(), Sample::Gauge(spike.unix_s as f64)));
        durations.push((labels, Sample::Gauge(spike.latency_ms as f64 / 1000.0)));
    }
    out.add_all("redis_latency_spike_last", "When an event was last slow, Unix time", times);
    out.add_all("redis_latency_spike_duration_seconds", "How long it took", durations);
}

/// The number of latencies between two limits, in µs.
fn buckets(histogram: &Histogram) -> Vec<(f64, u64)> {
    // Sums up to a limit; those that add nothing are missing.
    let sums = histogram.powers_of_two_us();
    let mut before = 0;
    let mut buckets: Vec<(f64, u64)> = (0..LIMITS)
        .map(|power| {
            let limit_us = (FIRST_LIMIT_NS << power) / 1_000;
            let sum = sums.iter().rev().find(|(us, _)| *us <= limit_us).map_or(0, |(_, sum)| *sum);
            let count = sum - before;
            before = sum;
            (limit_us as f64, count)
        })
        .collect();
    buckets.push((f64::INFINITY, histogram.count() - before));
    buckets
}

fn latencies(node: &Node, out: &mut Families) {
    let commands = &node.observe.commands;
    let samples = table().names().iter().enumerate().filter_map(|(id, name)| {
        let id = CommandId(u16::try_from(id).ok()?);
        let histogram = commands.histogram(id)?;
        let sum = commands.of(id).ns as f64 / 1_000.0;
        let sample = Sample::Histogram { buckets: buckets(&histogram), sum };
        Some((vec![("cmd", name.clone())], sample))
    });
    let help = "Latencies of a command in microseconds";
    out.add_all("redis_commands_latencies_usec", help, samples.collect());
}

fn locks(node: &Node, out: &mut Families) {
    let (locks, counts) = (node.replica.engine.keyspace().locks(), groups::lock_counts(node));
    let blocked = &node.replica.blocked;
    let held = holdfast_engine::value::lock::count() as f64;
    out.gauge("holdfast_locks_held", "Locks that are held", held);
    let waiting = groups::lock_waiters(node) as f64;
    out.gauge("holdfast_locks_waiting", "Clients that wait for a lock, on all nodes", waiting);
    out.gauge("holdfast_leases", "Leases on which locks depend", locks.lease_count() as f64);
    for (name, help, count) in [
        ("holdfast_locks_granted_total", "Locks that were granted", &counts.granted),
        ("holdfast_locks_released_total", "Locks that their holders released", &counts.released),
        ("holdfast_locks_expired_total", "Locks that ended without a release", &counts.expired),
        ("holdfast_locks_broken_total", "Locks that somebody deleted", &counts.broken),
        (
            "holdfast_locks_refused_total",
            "Requests without BLOCK that found the lock taken",
            &counts.refused,
        ),
        (
            "holdfast_locks_expired_under_client_total",
            "Exclusive locks that expired before their client came to renew or release them",
            &node.observe.lock_events.lost,
        ),
    ] {
        out.counter(name, help, count.load(Relaxed));
    }
    out.counter(
        "holdfast_lock_timeouts_total",
        "Waits that ended without the lock, and that their owner did not resume within 3 s",
        groups::sum(node, |replica| replica.blocked.locks().given_up()),
    );
    out.add(
        "holdfast_lock_wait_duration_seconds",
        "How long clients have waited for the locks that they got",
        Sample::from(blocked.locks().waits()),
    );
    out.add(
        "holdfast_lock_hold_duration_seconds",
        "How long clients of this node have held exclusive locks",
        Sample::from(&node.observe.lock_events.held),
    );
    out.gauge(
        "holdfast_lock_quarantine_left_seconds",
        "Time until locks are granted again after a restart",
        lost_locks::quarantine_left_ms(node) as f64 / 1000.0,
    );
}

fn jobs(node: &Node, out: &mut Families) {
    let stats = JobStats::of(node);
    out.gauge(
        "holdfast_redelivery_inactive",
        "Whether redeliver-keys is set but cannot act",
        f64::from(stats.is_inactive),
    );
    out.counter(
        "holdfast_covered_pops_total",
        "Pops by clients of this node that redeliver-keys has covered",
        stats.covered_pops,
    );
    out.counter(
        "holdfast_uncovered_blocking_pops_total",
        "Blocking pops by clients of this node that took something and were not covered",
        stats.uncovered_blocking_pops,
    );
    out.gauge(
        "holdfast_unconfirmed_jobs",
        "Popped jobs whose delivery is not confirmed yet, on all nodes",
        stats.unconfirmed as f64,
    );
    out.counter(
        "holdfast_returned_jobs_total",
        "Unconfirmed jobs that the cluster has put back, on all nodes",
        stats.returned,
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::histogram::Buckets;
    use crate::observe::stripes::Access;

    #[test]
    fn every_latency_is_in_one_bucket() {
        let recorded = Buckets::default();
        for ns in [500, 1_500, 3_000, 3_500, 1_040_000, u64::MAX] {
            recorded.record(Access::Owned, ns);
        }
        let mut histogram = Histogram::default();
        histogram.merge(&recorded);
        let buckets = buckets(&histogram);
        assert_eq!(buckets.iter().map(|(_, count)| count).sum::<u64>(), 6);
        assert_eq!(buckets[..3], [(1.0, 1), (2.0, 1), (4.0, 2)]);
        assert!(buckets.iter().is_sorted_by(|a, b| a.0 < b.0));
    }
}
