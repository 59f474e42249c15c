//! The server's counters and its rates of the last seconds: INFO stats.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use holdfast_engine::effects::Effects;
use parking_lot::Mutex;

use super::stripes::Striped;

/// Number of samples in the average of a rate, as in Redis.
const SAMPLES: usize = 16;

macro_rules! counters {
    ($($(#[$doc:meta])* $counter:ident,)*) => {
        /// The counters. They have the names of INFO stats, where it has them.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(usize)]
        pub enum Counter {
            $($(#[$doc])* $counter,)*
        }

        /// How many counters there are.
        const COUNTERS: usize = [$(Counter::$counter),*].len();
    };
}

counters! {
    /// `total_commands_processed`
    CommandsProcessed,
    /// `total_connections_received`
    ConnectionsReceived,
    /// `rejected_connections`: over `maxclients`, or refused by `protected-mode`.
    ConnectionsRejected,
    /// `total_net_input_bytes`
    NetInputBytes,
    /// `total_net_output_bytes`
    NetOutputBytes,
    /// `keyspace_hits`
    KeyspaceHits,
    /// `keyspace_misses`
    KeyspaceMisses,
    /// `expired_keys`
    ExpiredKeys,
    /// `expired_subkeys`
    ExpiredFields,
    /// `expire_cycle_cpu_milliseconds`, in microseconds.
    ExpireCycleUs,
    /// `expired_time_cap_reached_count`: rounds of active expiry that ran out of time.
    ExpireTimeCapReached,
    /// `evicted_keys`
    EvictedKeys,
    /// `active_defrag_hits`
    DefragHits,
    /// `active_defrag_misses`
    DefragMisses,
    /// `active_defrag_key_hits`
    DefragKeyHits,
    /// `active_defrag_key_misses`
    DefragKeyMisses,
    /// `total_active_defrag_time`, in microseconds.
    DefragUs,
    /// `evicted_clients`
    EvictedClients,
    /// `total_reads_processed`: reads from sockets.
    ReadsProcessed,
    /// `total_writes_processed`: writes to sockets.
    WritesProcessed,
    /// `client_query_buffer_limit_disconnections`
    QueryBufferDisconnections,
    /// `client_output_buffer_limit_disconnections`
    OutputBufferDisconnections,
    /// `acl_access_denied_auth`: wrong passwords.
    AuthFailures,
    /// `acl_access_denied_cmd`
    DeniedCommands,
    /// `acl_access_denied_key`
    DeniedKeys,
    /// `acl_access_denied_channel`
    DeniedChannels,
    /// `covered_pops`
    CoveredPops,
    /// `uncovered_blocking_pops`
    UncoveredBlockingPops,
}

/// A stripe fills whole cache lines, so that no two threads write to one.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe([AtomicU64; COUNTERS]);

/// The counters of a server.
#[derive(Debug)]
pub struct Stats {
    stripes: Striped<Stripe>,
    /// The sums at the last reset.
    baseline: Mutex<[u64; COUNTERS]>,
    rates: Mutex<Rates>,
}

/// Totals since the start that are counted elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Totals {
    /// How often a worker thread had nothing left to do and waited for events: a cycle of what INFO
    /// calls the event loop.
    pub cycles: u64,
    /// How long the worker threads worked between these waits, in µs.
    pub busy_us: u64,
    /// Bytes received from other members of a cluster.
    pub repl_input: u64,
    /// Bytes sent to other members of a cluster.
    pub repl_output: u64,
}

/// The instantaneous rates of INFO.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Instantaneous {
    /// `instantaneous_ops_per_sec`
    pub ops_per_s: u64,
    /// `instantaneous_input_kbps`, in KiB/s.
    pub input_kbps: f64,
    /// `instantaneous_output_kbps`, in KiB/s.
    pub output_kbps: f64,
    /// `instantaneous_input_repl_kbps`, in KiB/s.
    pub repl_input_kbps: f64,
    /// `instantaneous_output_repl_kbps`, in KiB/s.
    pub repl_output_kbps: f64,
    /// `instantaneous_eventloop_cycles_per_sec`
    pub cycles_per_s: u64,
    /// `instantaneous_eventloop_duration_usec`: the mean of a cycle.
    pub cycle_us: u64,
}

/// How many sums are sampled: commands, input and output bytes, and [`Totals`].
const RATES: usize = 7;

/// The last samples, per second.
#[derive(Debug, Default)]
struct Rates {
    /// When the last sample was taken and the sums it saw.
    last: Option<(u64, [u64; RATES])>,
    samples: [[f64; RATES]; SAMPLES],
    next: usize,
    totals: Totals,
    /// The totals at the last reset.
    totals_before: Totals,
}

impl Default for Stats {
    fn default() -> Self {
        Self::new()
    }
}

impl Stats {
    /// All at zero.
    #[must_use]
    pub fn new() -> Self {
        Self {
            stripes: Striped::new(Stripe::default),
            baseline: Mutex::new([0; COUNTERS]),
            rates: Mutex::default(),
        }
    }

    /// Adds `n`.
    #[inline]
    pub fn add(&self, counter: Counter, n: u64) {
        let (stripe, access) = self.stripes.mine();
        access.add(&stripe.0[counter as usize], n);
    }

    /// Adds one.
    #[inline]
    pub fn count(&self, counter: Counter) {
        self.add(counter, 1);
    }

    /// Takes the numbers of expired keys and fields from `effects`.
    #[inline]
    pub fn add_expired(&self, effects: &mut Effects) {
        if effects.expired_keys > 0 || effects.expired_fields > 0 {
            self.add(Counter::ExpiredKeys, std::mem::take(&mut effects.expired_keys));
            self.add(Counter::ExpiredFields, std::mem::take(&mut effects.expired_fields));
        }
    }

    /// The sum since the last reset.
    #[must_use]
    pub fn get(&self, counter: Counter) -> u64 {
        let before = self.baseline.lock()[counter as usize];
        self.sum(counter).saturating_sub(before)
    }

    fn sum(&self, counter: Counter) -> u64 {
        self.stripes.all().map(|stripe| stripe.0[counter as usize].load(Relaxed)).sum()
    }

    /// Takes a sample. Must be called every 100 ms, with a monotonic time in microseconds; more seldom
    /// while [`Self::is_idle`].
    pub fn sample(&self, now_us: u64, totals: Totals) {
        let [commands, input, output] =
            [Counter::CommandsProcessed, Counter::NetInputBytes, Counter::NetOutputBytes]
                .map(|counter| self.sum(counter));
        let Totals { cycles, busy_us, repl_input, repl_output } = totals;
        let sums = [commands, input, output, cycles, busy_us, repl_input, repl_output];
        let mut rates = self.rates.lock();
        rates.totals = totals;
        if let Some((last_us, last)) = rates.last {
            let passed_us = now_us.saturating_sub(last_us).max(1);
            let mut sample = [0.0; RATES];
            for (rate, (now, before)) in sample.iter_mut().zip(sums.iter().zip(last)) {
                *rate = now.saturating_sub(before) as f64 * 1e6 / passed_us as f64;
            }
            let next = rates.next;
            rates.samples[next] = sample;
            rates.next = (next + 1) % SAMPLES;
        }
        rates.last = Some((now_us, sums));
    }

    /// Whether no command ran during the last 16 samples.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.rates.lock().samples.iter().all(|sample| sample[0] == 0.0)
    }

    /// The averages of the last 16 samples.
    #[must_use]
    pub fn instantaneous(&self) -> Instantaneous {
        let rates = self.rates.lock();
        let mean = |which: usize| {
            rates.samples.iter().map(|sample| sample[which]).sum::<f64>() / SAMPLES as f64
        };
        Instantaneous {
            ops_per_s: mean(0) as u64,
            input_kbps: mean(1) / 1024.0,
            output_kbps: mean(2) / 1024.0,
            repl_input_kbps: mean(5) / 1024.0,
            repl_output_kbps: mean(6) / 1024.0,
            cycles_per_s: mean(3) as u64,
            cycle_us: if mean(3) > 0.0 { (mean(4) / mean(3)) as u64 } else { 0 },
        }
    }

    /// The totals of the last sample, since the last reset.
    #[must_use]
    pub fn totals(&self) -> Totals {
        let rates = self.rates.lock();
        let (now, before) = (rates.totals, rates.totals_before);
        Totals {
            cycles: now.cycles.saturating_sub(before.cycles),
            busy_us: now.busy_us.saturating_sub(before.busy_us),
            repl_input: now.repl_input.saturating_sub(before.repl_input),
            repl_output: now.repl_output.saturating_sub(before.repl_output),
        }
    }

    /// CONFIG RESETSTAT: counts and rates start from zero again.
    pub fn reset(&self) {
        let mut baseline = self.baseline.lock();
        for (counter, before) in baseline.iter_mut().enumerate() {
            *before = self.stripes.all().map(|stripe| stripe.0[counter].load(Relaxed)).sum();
        }
        let mut rates = self.rates.lock();
        let totals = rates.totals;
        *rates = Rates { totals, totals_before: totals, ..Rates::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_add_up_and_reset() {
        let stats = Stats::new();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..100).for_each(|_| stats.count(Counter::KeyspaceHits)));
            }
        });
        stats.add(Counter::NetInputBytes, 7);
        assert_eq!(stats.get(Counter::KeyspaceHits), 400);
        assert_eq!(stats.get(Counter::NetInputBytes), 7);
        stats.reset();
        assert_eq!(stats.get(Counter::KeyspaceHits), 0);
        stats.count(Counter::KeyspaceHits);
        assert_eq!(stats.get(Counter::KeyspaceHits), 1);
    }

    #[test]
    fn rates_are_the_mean_of_sixteen_samples() {
        let stats = Stats::new();
        for tick in 0..=16 {
            let (cycles, busy_us) = (tick * 20, tick * 5_000);
            let totals = Totals { cycles, busy_us, repl_input: tick * 1_024, repl_output: 0 };
            stats.sample(tick * 100_000, totals);
            stats.add(Counter::CommandsProcessed, 1_000);
            stats.add(Counter::NetOutputBytes, 10_240);
        }
        let rates = stats.instantaneous();
        assert_eq!(rates.ops_per_s, 10_000);
        assert!((rates.output_kbps - 100.0).abs() < 0.01);
        assert!(rates.input_kbps.abs() < 0.01);
        assert_eq!((rates.cycles_per_s, rates.cycle_us), (200, 250));
        assert!((rates.repl_input_kbps - 10.0).abs() < 0.01);
        assert_eq!((stats.totals().cycles, stats.totals().busy_us), (320, 80_000));
        stats.reset();
        assert_eq!(stats.totals(), Totals::default());
        assert_eq!(stats.instantaneous(), Instantaneous::default());
    }
}
