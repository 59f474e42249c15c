//! Counters of one connection for a batch of commands. They are added to the node's when it ends.

use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::command::{Args, Flags};
use holdfast_engine::effects::Effects;
use holdfast_engine::handler::Command;
use holdfast_engine::host::CallEnd;
use holdfast_engine::time::ClockMillis;

use super::table::{CommandEntry, table};
use crate::node::Node;
use crate::observe::command_stats::Tracking;
use crate::observe::redact::without_passwords;
use crate::observe::slowlog::Sender;
use crate::observe::{CallResult, CommandId, Counter};
use crate::session::Client;

/// If a batch takes longer than this, the clock is read again, so that TTLs count from the time at
/// which a command runs.
const REFRESH_NS: u64 = 500_000;

/// Counters of a batch, and the time it runs at.
#[derive(Debug, Default)]
pub struct Tally {
    now: ClockMillis,
    now_read_ns: u64,
    /// The time of a command that must not read the clock again, in microseconds.
    pub fixed_us: Option<i64>,
    /// When the last command ended: the next one begins then.
    last_ns: u64,
    /// How long the last command ran.
    pub(super) last_took_ns: u64,
    /// No request since the last flush is longer. Saves adding up the length of each.
    pub(super) request_len_max: usize,
    commands: u64,
    hits: u64,
    misses: u64,
    changes: u64,
    replay_ns: u64,
    expired: u64,
    expired_fields: u64,
    received: u64,
    sent: u64,
    reads: u64,
    writes: u64,
}

impl Tally {
    /// Begins a batch.
    pub fn start(&mut self, node: &Node) {
        self.last_ns = node.clock.monotonic_ns();
        self.now = node.now();
        self.now_read_ns = self.last_ns;
    }

    /// Notes that requests of up to `len` bytes are about to run.
    #[inline]
    pub fn expect_requests(&mut self, len: usize) {
        self.request_len_max = self.request_len_max.max(len);
    }

    /// The time at which the next command runs: the fixed one, or that of the last clock reading in this batch.
    #[inline]
    #[must_use]
    pub fn now(&self) -> ClockMillis {
        self.fixed_us.map_or(self.now, |now_us| ClockMillis(now_us / 1000))
    }

    /// Begins a command. Returns its start time, which is the end of the previous command.
    #[inline(always)]
    pub fn begin(&mut self, node: &Node) -> u64 {
        if self.last_ns == 0 {
            self.start(node);
        } else if self.last_ns.wrapping_sub(self.now_read_ns) > REFRESH_NS {
            self.now = node.now();
            self.now_read_ns = self.last_ns;
        }
        self.last_ns
    }

    /// Ends a command and counts it. Returns its duration in µs.
    #[inline(always)]
    pub fn end(&mut self, node: &Node, id: u16, began_ns: u64, failed: bool) -> u64 {
        let now_ns = node.clock.monotonic_ns();
        self.last_ns = now_ns;
        let elapsed_ns = now_ns.saturating_sub(began_ns);
        self.record(node, id, elapsed_ns, failed);
        elapsed_ns / 1000
    }

    /// Counts a command.
    #[inline(always)]
    pub fn record(&mut self, node: &Node, id: u16, elapsed_ns: u64, failed: bool) {
        self.commands += 1;
        self.last_took_ns = elapsed_ns;
        let outcome = if failed { CallResult::Failed } else { CallResult::Done };
        node.observe.commands.record(CommandId(id), elapsed_ns, outcome, tracking_of(node));
    }

    /// Counts a command that ran for `took_ns`, anywhere. If it was slow, enters it in SLOWLOG and
    /// LATENCY.
    pub fn note(
        &mut self,
        node: &Node,
        client: &Client,
        (entry, args): (&CommandEntry, Args<'_>),
        took_ns: u64,
        failed: bool,
    ) {
        self.record(node, entry.id, took_ns, failed);
        note_duration(node, client, entry.row, args, took_ns / 1000);
    }

    /// The clock now, for [`Self::elapsed_ns`].
    #[must_use]
    pub fn now_ns(&self, node: &Node) -> u64 {
        node.clock.monotonic_ns()
    }

    /// Nanoseconds since a command began.
    #[must_use]
    pub fn elapsed_ns(&self, node: &Node, began_ns: u64) -> u64 {
        node.clock.monotonic_ns().saturating_sub(began_ns)
    }

    /// Counts hits and misses of reads.
    #[inline]
    pub fn lookups(&mut self, hits: u32, misses: u32) {
        self.hits += u64::from(hits);
        // With a branch, because one load of two values that were just stored apart is slow.
        if misses > 0 {
            self.misses += u64::from(misses);
        }
    }

    /// Moves the numbers of changed and expired keys from `effects` to this tally.
    #[inline]
    pub fn changes(&mut self, effects: &mut Effects) {
        self.changes += std::mem::take(&mut effects.changes);
        self.replay_ns += std::mem::take(&mut effects.replay_ns);
        // With a branch, for the same reason.
        if effects.expired_keys > 0 || effects.expired_fields > 0 {
            self.expired_fields += std::mem::take(&mut effects.expired_fields);
            self.expired += std::mem::take(&mut effects.expired_keys);
        }
    }

    /// Notes that a replay would run the command that has just ended.
    #[inline]
    pub fn replayed(&mut self) {
        self.replay_ns += self.last_took_ns;
    }

    /// Counts a read from the socket.
    #[inline]
    pub fn received(&mut self, len: usize) {
        self.reads += 1;
        self.received += len as u64;
    }

    /// Counts a write to the socket.
    #[inline]
    pub fn sent(&mut self, len: usize) {
        self.writes += 1;
        self.sent += len as u64;
    }

    /// Adds everything to the node's counters, and the commands also to those of their client.
    pub fn flush(&mut self, node: &Node, client: &Client) {
        client.shown.traffic.add_commands(self.commands);
        let stats = &node.observe.stats;
        let add = |counter, n: &mut u64| {
            if *n > 0 {
                stats.add(counter, std::mem::take(n));
            }
        };
        add(Counter::CommandsProcessed, &mut self.commands);
        add(Counter::KeyspaceHits, &mut self.hits);
        add(Counter::KeyspaceMisses, &mut self.misses);
        add(Counter::ExpiredKeys, &mut self.expired);
        add(Counter::ExpiredFields, &mut self.expired_fields);
        add(Counter::NetInputBytes, &mut self.received);
        add(Counter::NetOutputBytes, &mut self.sent);
        add(Counter::ReadsProcessed, &mut self.reads);
        add(Counter::WritesProcessed, &mut self.writes);
        if self.changes > 0 {
            node.changes.fetch_add(std::mem::take(&mut self.changes), Relaxed);
            node.replay_ns.fetch_add(std::mem::take(&mut self.replay_ns), Relaxed);
        }
        self.last_ns = 0;
        self.request_len_max = 0;
    }
}

/// Counts a command that a script called, as if a client had sent it.
pub fn note_script_call(node: &Node, args: Args<'_>, end: CallEnd<'_>, took_ns: u64) {
    let error = match end {
        CallEnd::Done => None,
        CallEnd::Failed(error) | CallEnd::Rejected(error) => Some(error),
    };
    if let Some(error) = error {
        node.observe.errors.record(error);
    }
    let Some(id) = table().id_of(args) else { return };
    let id = CommandId(id);
    match end {
        CallEnd::Rejected(_) => node.observe.commands.record_rejected(id),
        CallEnd::Done | CallEnd::Failed(_) => {
            let outcome = if error.is_some() { CallResult::Failed } else { CallResult::Done };
            node.observe.commands.record(id, took_ns, outcome, tracking_of(node));
            node.observe.stats.count(Counter::CommandsProcessed);
        }
    }
}

fn tracking_of(node: &Node) -> Tracking {
    if node.settings.latency_tracking() { Tracking::On } else { Tracking::Off }
}

/// Enters a slow command in SLOWLOG and LATENCY.
#[inline]
pub fn note_duration(node: &Node, client: &Client, row: &Command, args: Args<'_>, elapsed_us: u64) {
    if node.settings.is_slow(elapsed_us) {
        note_slow_of_client(node, client, row, args, elapsed_us);
    }
}

#[cold]
fn note_slow_of_client(
    node: &Node,
    client: &Client,
    row: &Command,
    args: Args<'_>,
    elapsed_us: u64,
) {
    let name = client.names().name;
    let sender = Sender { address: &client.addr, name: &String::from_utf8_lossy(&name) };
    note_slow(node, sender, row, args, elapsed_us);
}

/// Enters a slow command of any sender in SLOWLOG and LATENCY.
pub fn note_slow(node: &Node, sender: Sender<'_>, row: &Command, args: Args<'_>, elapsed_us: u64) {
    if !row.flags.has(Flags::SKIP_SLOWLOG) && node.settings.is_for_slowlog(elapsed_us) {
        let len_max = node.settings.slowlog_max_len();
        let unix_s = node.clock.date().unix_s();
        let shown = without_passwords(row, args);
        node.observe.slowlog.record(len_max, unix_s, elapsed_us, &shown, sender);
    }
    let threshold_ms = node.settings.latency_monitor_threshold_ms();
    let event = if row.flags.has(Flags::FAST) { "fast-command" } else { "command" };
    let unix_s = node.clock.date().unix_s();
    node.observe.latency.record(threshold_ms, event, unix_s, elapsed_us / 1000);
}
