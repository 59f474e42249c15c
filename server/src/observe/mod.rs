//! Monitoring: counters for INFO, SLOWLOG, LATENCY, and the log.
//!
//! - [`stripes`]: counters that many threads add to without sharing a cache line.
//! - [`stats`]: the server's counters and rates; [`command_stats`]: those of each command.
//! - [`histogram`]: latencies in buckets.
//! - [`slowlog`], [`latency`]: the data behind SLOWLOG and LATENCY, returned as replies.
//! - [`usage`], `hot_keys`, [`heaviest`]: time and bytes by slot and by key; `system`: in all.
//! - [`errors`]: error replies by code. [`lock_events`], [`elections`]: what the console shows.
//! - [`uncovered`]: a queue that `redeliver-keys` may lack.
//! - [`logging`]: the log, with `syslog` and `foreground`; [`panics`]: tasks that have died.
//!
//! Invariant: nothing here influences commands. A reset, a full ring or a lost sample changes only
//! reports such as INFO, SLOWLOG and LATENCY.

pub mod command_stats;
pub mod elections;
pub mod errors;
pub(crate) mod foreground;
pub mod heaviest;
pub mod histogram;
pub(crate) mod hot_keys;
pub mod latency;
pub mod lock_events;
mod log_file;
pub mod logging;
pub mod panics;
pub mod redact;
pub mod slowlog;
pub mod stats;
pub mod stripes;
mod syslog;
pub(crate) mod system;
pub mod uncovered;
pub mod usage;

pub use command_stats::{CallResult, CommandId, CommandStats};
pub use stats::{Counter, Stats};

/// Everything that is recorded about a server.
#[derive(Debug)]
pub struct Observed {
    /// Counters and rates.
    pub stats: Stats,
    /// Calls of each command.
    pub commands: CommandStats,
    /// Errors by code.
    pub errors: errors::ErrorStats,
    /// SLOWLOG.
    pub slowlog: slowlog::SlowLog,
    /// COMMANDLOG's large requests.
    pub large_requests: slowlog::SlowLog,
    /// COMMANDLOG's large replies.
    pub large_replies: slowlog::SlowLog,
    /// HOTKEYS.
    pub(crate) hot_keys: hot_keys::HotKeys,
    /// CLUSTER SLOT-STATS.
    pub slots: usage::SlotUsage,
    /// LATENCY.
    pub latency: latency::LatencyMonitor,
    /// Changes of the cluster's leader.
    pub elections: elections::Elections,
    /// The last events of locks.
    pub lock_events: lock_events::LockEvents,
    /// `last_uncovered_key` of INFO.
    pub uncovered_key: uncovered::UncoveredKey,
}

impl Observed {
    /// Empty statistics. `commands` is the length of the command table.
    #[must_use]
    pub fn new(commands: usize) -> Self {
        Self {
            stats: Stats::new(),
            commands: CommandStats::new(commands),
            errors: errors::ErrorStats::default(),
            slowlog: slowlog::SlowLog::default(),
            large_requests: slowlog::SlowLog::default(),
            large_replies: slowlog::SlowLog::default(),
            hot_keys: hot_keys::HotKeys::default(),
            slots: usage::SlotUsage::default(),
            latency: latency::LatencyMonitor::default(),
            elections: elections::Elections::default(),
            lock_events: lock_events::LockEvents::default(),
            uncovered_key: uncovered::UncoveredKey::default(),
        }
    }

    /// CONFIG RESETSTAT. As in Redis, it keeps SLOWLOG, LATENCY and the memory peak.
    pub fn reset_stats(&self) {
        self.stats.reset();
        self.commands.reset();
        self.errors.reset();
        self.slots.reset();
        self.uncovered_key.reset();
    }
}

#[cfg(test)]
mod figures {
    //! What recording costs: `cargo test --release -p holdfast figures -- --ignored --nocapture`.

    use std::hint::black_box;
    use std::time::Instant;

    use super::command_stats::Tracking;
    use super::*;
    use holdfast_config::Config;
    use holdfast_store::clock::Clock;

    const ROUNDS: u32 = 20_000_000;

    fn time(name: &str, mut run: impl FnMut(u64)) {
        let best = (0..5)
            .map(|_| {
                let start = Instant::now();
                (0..u64::from(ROUNDS)).for_each(&mut run);
                start.elapsed().as_secs_f64() * 1e9 / f64::from(ROUNDS)
            })
            .fold(f64::MAX, f64::min);
        println!("{name:<32} {best:6.2} ns");
    }

    #[test]
    #[ignore = "prints figures, checks nothing"]
    fn figures() {
        let clock = Clock::new();
        let config = Config::default();
        let settings = config.settings();
        let observed = Observed::new(400);
        time("clock.now_ms", |_| _ = black_box(clock.now_ms()));
        time("clock.monotonic_us", |_| _ = black_box(clock.monotonic_us()));
        time("settings.maxmemory", |_| _ = black_box(settings.maxmemory()));
        time("settings.requirepass", |_| _ = black_box(settings.requirepass()));
        time("stats.count", |_| observed.stats.count(black_box(Counter::KeyspaceHits)));
        let id = CommandId(7);
        time("commands.record, no histogram", |ns| {
            observed.commands.record(
                black_box(id),
                black_box(ns & 0xffff),
                CallResult::Done,
                Tracking::Off,
            );
        });
        time("commands.record, histogram", |ns| {
            observed.commands.record(
                black_box(id),
                black_box(ns & 0xffff),
                CallResult::Done,
                Tracking::On,
            );
        });
    }
}
