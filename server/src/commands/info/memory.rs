//! Memory usage: INFO's section and the MEMORY commands.
//!
//! The allocator counts the memory in use. This module adds up the parts of it that tables,
//! clients, scripts and the journal use; the rest is the data set.

use std::fmt::Write;

use holdfast_alloc::buffers::Buffer;
use holdfast_engine::Reply;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::keyspace::DbSize;
use holdfast_engine::time::DbIndex;

use super::sizes;
use crate::node::{Node, groups};
use crate::observe::system;
use crate::route::{Answer, At, Call, ServerCommand, lazyfree};

/// Bytes, by what they are used for.
struct Usage {
    used: u64,
    peak: u64,
    /// Resident memory of the whole process.
    rss: u64,
    /// Memory in use by an empty server.
    startup: u64,
    clients: u64,
    /// All buffers that `maxmemory` does not bound.
    buffers: u64,
    /// Changes that wait to be written to the journal.
    journal: u64,
    /// Changes that are kept for replicas.
    backlog: u64,
    /// Texts of scripts.
    scripts: u64,
    /// Texts of libraries.
    functions: u64,
    /// The Lua interpreters, which run scripts and functions alike.
    interpreters: u64,
    databases: Vec<(DbIndex, DbSize)>,
}

impl Usage {
    fn of(node: &Node, databases: Vec<(DbIndex, DbSize)>) -> Self {
        let (used, buffers) = holdfast_alloc::used_and_buffers();
        let bytes = |len: usize| len as u64;
        let keyspace = node.replica.engine.keyspace();
        Self {
            used,
            peak: holdfast_alloc::peak_memory().max(used),
            rss: system::resident_memory(),
            startup: holdfast_alloc::memory_at_start(),
            clients: bytes(node.clients.buffers().memory),
            buffers,
            journal: Buffer::Journal.bytes(),
            backlog: Buffer::Replicas.bytes(),
            scripts: bytes(node.replica.engine.scripts().sizes().1),
            functions: keyspace.libraries().iter().map(|library| bytes(library.code.len())).sum(),
            interpreters: Buffer::Lua.bytes(),
            databases,
        }
    }

    /// All memory that is not used by the data set.
    fn overhead(&self) -> u64 {
        let tables = self.databases.iter().map(|(_, size)| size.table_bytes + size.expiry_bytes);
        let tables = tables.sum::<usize>() as u64;
        let buffers = self.clients + self.buffers;
        let scripts = self.scripts + self.functions;
        (self.startup + buffers + scripts + tables).min(self.used)
    }

    fn dataset(&self) -> u64 {
        self.used - self.overhead()
    }

    /// Growth since the start.
    fn above_start(&self) -> u64 {
        self.used.saturating_sub(self.startup)
    }

    /// Memory that the allocator has from the system. It does not report that, so this is all
    /// resident memory except that of the interpreters. Redis does the same with such allocators.
    fn resident(&self) -> u64 {
        self.rss.saturating_sub(self.interpreters)
    }

    fn bytes_per_key(&self) -> u64 {
        self.above_start().checked_div(self.keys()).unwrap_or(0)
    }

    fn keys(&self) -> u64 {
        self.databases.iter().map(|(_, size)| size.keys as u64).sum()
    }
}

fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

/// Bytes in Redis's form for people: `1.50K`, `2.00M`.
fn human(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "K", "M", "G", "T"];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.2}{}", UNITS[unit])
}

/// INFO's section memory.
pub(super) fn info(node: &Node, sizes: &[(DbIndex, DbSize)], out: &mut String) {
    let usage = Usage::of(node, sizes.to_vec());
    let total = system::total_memory();
    let max = node.settings.maxmemory();
    let (cached_scripts, _) = node.replica.engine.scripts().sizes();
    let (libraries, functions) = node.replica.engine.keyspace().libraries().counts();
    let policy = node.config.get("maxmemory-policy").unwrap_or_default();
    let resident = usage.resident();
    let text_bytes = usage.scripts + usage.functions;
    let percentage = |part, whole| format!("{:.2}%", 100.0 * ratio(part, whole));
    let ratio = |part, whole| format!("{:.2}", ratio(part, whole));
    lines!(out,
        "used_memory": usage.used,
        "used_memory_human": human(usage.used),
        "used_memory_rss": usage.rss,
        "used_memory_rss_human": human(usage.rss),
        "used_memory_peak": usage.peak,
        "used_memory_peak_human": human(usage.peak),
        "used_memory_peak_perc": percentage(usage.used, usage.peak),
        "used_memory_overhead": usage.overhead(),
        "used_memory_startup": usage.startup,
        "used_memory_dataset": usage.dataset(),
        "used_memory_dataset_perc": percentage(usage.dataset(), usage.above_start()),
        "allocator_allocated": usage.used,
        "allocator_active": resident,
        "allocator_resident": resident,
        "total_system_memory": total,
        "total_system_memory_human": human(total),
        "used_memory_lua": usage.interpreters,
        "used_memory_vm_eval": usage.interpreters,
        "used_memory_lua_human": human(usage.interpreters),
        "used_memory_scripts_eval": usage.scripts,
        "number_of_cached_scripts": cached_scripts,
        "number_of_functions": functions,
        "number_of_libraries": libraries,
        "used_memory_vm_functions": 0,
        "used_memory_vm_total": usage.interpreters,
        "used_memory_vm_total_human": human(usage.interpreters),
        "used_memory_functions": usage.functions,
        "used_memory_scripts": text_bytes,
        "used_memory_scripts_human": human(text_bytes),
        "maxmemory": max,
        "maxmemory_human": human(max),
        "maxmemory_policy": String::from_utf8_lossy(&policy),
        "evictable_keys_policy": node.settings.eviction_policy().name(),
        "allocator_frag_ratio": ratio(resident, usage.used),
        "allocator_frag_bytes": resident as i64 - usage.used as i64,
        "allocator_rss_ratio": "1.00",
        "allocator_rss_bytes": 0,
        "rss_overhead_ratio": ratio(usage.rss, resident),
        "rss_overhead_bytes": usage.rss as i64 - resident as i64,
        "mem_fragmentation_ratio": ratio(usage.rss, usage.used),
        "mem_fragmentation_bytes": usage.rss as i64 - usage.used as i64,
        "mem_not_counted_for_evict": usage.buffers,
        "mem_replication_backlog": usage.backlog,
        "mem_total_replication_buffers": usage.backlog,
        "mem_clients_slaves": 0,
        "mem_clients_normal": usage.clients,
        "mem_cluster_links": 0,
        "mem_aof_buffer": usage.journal,
        "mem_raft_log": Buffer::RaftLog.bytes(),
        "mem_raft_in_flight": Buffer::RaftInFlight.bytes(),
        "mem_backup_buffer": Buffer::Backup.bytes(),
        "mem_snapshot_copies": Buffer::Snapshot.bytes(),
        "mem_running_scripts": Buffer::RunningScripts.bytes(),
        "maxmemory_enforced": node.memory_limit().map_or(0, |limit| limit.bytes),
        "mem_allocator": "mimalloc",
        "active_defrag_running": node.defrag.lock().map_or(0, |round| round.effort_percent),
        "lazyfree_pending_objects": lazyfree::pending(),
        "lazyfreed_objects": lazyfree::freed(),
    );
}

/// `MEMORY STATS`
fn memory_stats(call: &mut Call<'_>) -> Answer {
    sizes::when_measurable(call, stats_reply)
}

fn stats_reply(call: &Call<'_>) -> Reply {
    let usage = Usage::of(call.node, sizes::measure(call.node));
    let count = |n: u64| Reply::Integer(i64::try_from(n).unwrap_or(i64::MAX));
    let pair = |name: &str, value| (Reply::bulk(name.as_bytes()), value);
    let mut pairs = vec![
        pair("peak.allocated", count(usage.peak)),
        pair("total.allocated", count(usage.used)),
        pair("startup.allocated", count(usage.startup)),
        pair("replication.backlog", count(usage.backlog)),
        pair("clients.slaves", count(0)),
        pair("clients.normal", count(usage.clients)),
        pair("cluster.links", count(0)),
        pair("aof.buffer", count(usage.journal)),
        pair("lua.caches", count(usage.scripts)),
        pair("functions.caches", count(usage.functions)),
    ];
    for (db, size) in &usage.databases {
        let tables = vec![
            pair("overhead.hashtable.main", Reply::count(size.table_bytes)),
            pair("overhead.hashtable.expires", Reply::count(size.expiry_bytes)),
            pair("overhead.hashtable.slot-to-keys", count(0)),
        ];
        pairs.push(pair(&format!("db.{}", db.0), Reply::Map(tables)));
    }
    let (allocated, resident) = (usage.used, usage.resident());
    let percentage = |part: u64, whole| Reply::Double(100.0 * ratio(part, whole));
    let difference = |more: u64, less: u64| Reply::Integer(more as i64 - less as i64);
    pairs.extend([
        pair("overhead.total", count(usage.overhead())),
        pair("keys.count", count(usage.keys())),
        pair("keys.bytes-per-key", count(usage.bytes_per_key())),
        pair("dataset.bytes", count(usage.dataset())),
        pair("dataset.percentage", percentage(usage.dataset(), usage.above_start())),
        pair("peak.percentage", percentage(usage.used, usage.peak)),
        pair("allocator.allocated", count(allocated)),
        pair("allocator.active", count(resident)),
        pair("allocator.resident", count(resident)),
        pair("allocator-fragmentation.ratio", Reply::Double(ratio(resident, allocated))),
        pair("allocator-fragmentation.bytes", difference(resident, allocated)),
        pair("allocator-rss.ratio", Reply::Double(1.0)),
        pair("allocator-rss.bytes", count(0)),
        pair("rss-overhead.ratio", Reply::Double(ratio(usage.rss, resident))),
        pair("rss-overhead.bytes", difference(usage.rss, resident)),
        pair("fragmentation", Reply::Double(ratio(usage.rss, usage.used))),
        pair("fragmentation.bytes", difference(usage.rss, usage.used)),
    ]);
    Reply::Map(pairs)
}

/// `MEMORY DOCTOR`
fn memory_doctor(call: &mut Call<'_>) -> Answer {
    let (used, rss) = (holdfast_alloc::used_memory(), holdfast_alloc::rss());
    let max = call.node.settings.maxmemory();
    let counted = holdfast_alloc::counted_memory();
    let text = if max > 0 && counted > max / 10 * 9 {
        format!(
            "Memory is nearly full: {} of maxmemory {} are used. Raise maxmemory or remove keys.\n",
            human(counted),
            human(max)
        )
    } else if used > (64 << 20) && rss > used * 2 {
        format!(
            "{} are used but {} are resident: much was freed. MEMORY PURGE gives free pages back, and 'activedefrag yes' empties sparse ones.\n",
            human(used),
            human(rss)
        )
    } else {
        format!("No memory problem found: {} used, {} resident.\n", human(used), human(rss))
    };
    Reply::Verbatim(text.into()).into()
}

/// `MEMORY MALLOC-STATS`
fn memory_malloc_stats(_call: &mut Call<'_>) -> Answer {
    let text = format!(
        "allocator: mimalloc\nallocated: {}\npeak: {}\nresident: {}\n",
        holdfast_alloc::used_memory(),
        holdfast_alloc::peak_memory(),
        holdfast_alloc::rss()
    );
    Reply::Verbatim(text.into()).into()
}

/// `MEMORY PURGE`
fn memory_purge(call: &mut Call<'_>) -> Answer {
    groups::each(call.node, |node| node.replica.engine.keyspace().shrink());
    holdfast_alloc::purge();
    Reply::Ok.into()
}

fn memory_help(_call: &mut Call<'_>) -> Answer {
    crate::commands::help_reply(crate::commands::help_texts::MEMORY)
}

const HELP_FLAGS: Flags = Flags::LOADING.with(Flags::STALE);
const HELP: &str = "Returns helpful text about the different subcommands.";

const fn mem(name: &'static str, arity: i32, flags: Flags) -> Command {
    Command::server(name, arity, Group::Server).of("memory").flags(flags)
}

/// Without MEMORY USAGE, which the engine runs because it looks at a key.
const MEMORY: &[ServerCommand] = &[
    ServerCommand::new(
        mem("doctor", 2, Flags::NONE).doc("4.0.0", "O(1)", "", "Outputs a memory problems report."),
        At::Here,
        memory_doctor,
    ),
    ServerCommand::new(
        mem("help", 2, HELP_FLAGS).doc("4.0.0", "O(1)", "", HELP),
        At::Here,
        memory_help,
    ),
    ServerCommand::new(
        mem("malloc-stats", 2, Flags::NONE).doc(
            "4.0.0",
            "Depends on how much memory is allocated, could be slow",
            "",
            "Returns the allocator statistics.",
        ),
        At::Here,
        memory_malloc_stats,
    ),
    ServerCommand::new(
        mem("purge", 2, Flags::NONE).doc(
            "4.0.0",
            "Depends on how much memory is allocated, could be slow",
            "",
            "Asks the allocator to release memory.",
        ),
        At::Here,
        memory_purge,
    ),
    ServerCommand::new(
        mem("stats", 2, Flags::NONE).doc(
            "4.0.0",
            "O(1)",
            "",
            "Returns details about memory usage.",
        ),
        At::Here,
        memory_stats,
    ),
];

/// The rows of this file.
pub const ROWS: &[ServerCommand] =
    &[ServerCommand::container(Command::container("memory", Group::Server, &[]), MEMORY)];
