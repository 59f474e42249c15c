//! INFO: the state of the server. Every number is counted or read, none is made up.

pub mod hot_keys;
pub mod jobs;
pub(crate) mod key_sizes;
pub mod memory;
pub mod reports;
pub(crate) mod sizes;

use std::cell::LazyCell;
use std::ffi::CStr;
use std::fmt::Write;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_config::redis_version;
use holdfast_engine::Reply;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::keyspace::DbSize;
use holdfast_engine::time::DbIndex;
use holdfast_store::clock::Clock;

use self::Writer::{Plain, WithSizes};
use super::replication::sentinel::is_on_own_port;
use crate::acl::User;
use crate::node::{Node, groups, lost_locks};
use crate::observe::Counter;
use crate::process::supervise;
use crate::route::{Answer, At, Call, ServerCommand, table};

/// A section: its name, whether INFO without arguments shows it, and what writes it.
struct Section {
    name: &'static str,
    title: &'static str,
    default: bool,
    write: Writer,
}

/// The sizes of this node's databases. The sections share one measurement.
type Sizes = [(DbIndex, DbSize)];

enum Writer {
    Plain(fn(&Node, &mut String)),
    WithSizes(fn(&Node, &Sizes, &mut String)),
}

const SECTIONS: &[Section] = &[
    Section { name: "server", title: "Server", default: true, write: Plain(server) },
    Section { name: "clients", title: "Clients", default: true, write: Plain(clients) },
    Section {
        name: "memory",
        title: "Memory",
        default: true,
        write: WithSizes(self::memory::info),
    },
    Section {
        name: "persistence",
        title: "Persistence",
        default: true,
        write: Plain(super::persistence::info),
    },
    Section { name: "stats", title: "Stats", default: true, write: WithSizes(stats) },
    Section { name: "replication", title: "Replication", default: true, write: Plain(replication) },
    Section { name: "cpu", title: "CPU", default: true, write: Plain(cpu) },
    Section { name: "modules", title: "Modules", default: true, write: Plain(|_, _| {}) },
    Section {
        name: "commandstats",
        title: "Commandstats",
        default: false,
        write: Plain(commandstats),
    },
    Section { name: "errorstats", title: "Errorstats", default: true, write: Plain(errorstats) },
    Section {
        name: "latencystats",
        title: "Latencystats",
        default: false,
        write: Plain(latencystats),
    },
    Section { name: "cluster", title: "Cluster", default: true, write: Plain(cluster) },
    Section { name: "locks", title: "Locks", default: true, write: Plain(locks) },
    Section { name: "raft", title: "Raft", default: true, write: Plain(raft) },
    Section { name: "tls", title: "TLS", default: true, write: Plain(tls) },
    Section { name: "keyspace", title: "Keyspace", default: true, write: WithSizes(keyspace) },
    Section {
        name: HOT_KEYS,
        title: "Hotkeys",
        default: false,
        write: Plain(self::hot_keys::info),
    },
    Section {
        name: KEY_SIZES,
        title: "Keysizes",
        default: false,
        write: WithSizes(self::key_sizes::write),
    },
];

/// The section that takes long, because it looks at every key.
const KEY_SIZES: &str = "keysizes";
/// Like [`KEY_SIZES`], a section of Redis 8 that is shown only if it is named.
const HOT_KEYS: &str = "hotkeys";

/// `INFO [section [section ...]]`
fn info(call: &mut Call<'_>) -> Answer {
    match selected(&call.args[1..]).any(|section| matches!(section.write, WithSizes(_))) {
        true => sizes::when_measurable(call, reply),
        false => reply(call).into(),
    }
}

fn reply(call: &Call<'_>) -> Reply {
    let names = &call.args[1..];
    // A script's call counts as part of a transaction, and its session does not have the caller's user.
    let reader = (!call.in_transaction).then_some(&*call.session.user);
    let text = if is_on_own_port(call) {
        of_sentinel(call, names)
    } else {
        text(call.node, reader, names)
    };
    Reply::Verbatim(text.into())
}

/// INFO on `sentinel-port`: only the sections that a Sentinel has.
fn of_sentinel(call: &Call<'_>, names: &[&[u8]]) -> String {
    let named = |word: &str| names.iter().any(|name| name.eq_ignore_ascii_case(word.as_bytes()));
    let all = names.is_empty() || ["default", "all", "everything"].into_iter().any(named);
    let mut sections = Vec::new();
    if all || named("server") {
        let mut out = "# Server\r\n".to_owned();
        server_in_mode(call.node, "sentinel", &mut out);
        sections.push(out);
    }
    let plain = ["clients", "cpu", "stats"].into_iter().filter(|name| all || named(name));
    sections.extend(plain.map(|name| text(call.node, None, &[name.as_bytes()])));
    if all || named("sentinel") {
        sections.push(super::replication::sentinel::info(call));
    }
    sections.join("\r\n")
}

/// Whether a user may see what INFO shows.
#[must_use]
pub fn is_open_to(user: &User) -> bool {
    let name = ROWS[0].row.name;
    let id = table().names().iter().position(|other| other == name);
    let id = id.and_then(|id| u16::try_from(id).ok()).unwrap_or(u16::MAX);
    user.check(None, id, &ROWS[0].row, &[name.as_bytes()]).is_ok()
}

/// The named sections; without names, the default ones.
fn selected(names: &[&[u8]]) -> impl Iterator<Item = &'static Section> {
    let named =
        move |word: &str| names.iter().any(|name| name.eq_ignore_ascii_case(word.as_bytes()));
    let all = named("all") || named("everything");
    let default = names.is_empty() || named("default");
    SECTIONS.iter().filter(move |section| {
        named(section.name)
            || default && section.default
            || all && ![KEY_SIZES, HOT_KEYS].contains(&section.name)
    })
}

/// Returns the text of the named sections; without names, that of the default sections. Without a `reader`, it names no key.
#[must_use]
pub fn text(node: &Node, reader: Option<&User>, names: &[&[u8]]) -> String {
    let sizes = LazyCell::new(|| sizes::measure(node));
    let mut text = String::new();
    for section in selected(names) {
        if section.name == "raft" && node.mode().raft().is_none() {
            continue;
        }
        if section.name == "tls" && node.tls.current().is_none() {
            continue;
        }
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        let _ = write!(text, "# {}\r\n", section.title);
        match section.write {
            Plain(write) => write(node, &mut text),
            WithSizes(write) => write(node, &sizes, &mut text),
        }
        if section.name == "stats" {
            self::jobs::info(node, reader, &mut text);
        }
    }
    text
}

fn server(node: &Node, out: &mut String) {
    server_in_mode(node, super::server::mode(node), out);
}

fn server_in_mode(node: &Node, mode: &str, out: &mut String) {
    static OS: LazyLock<String> = LazyLock::new(|| {
        let uname = rustix::system::uname();
        [uname.sysname(), uname.release(), uname.machine()].map(CStr::to_string_lossy).join(" ")
    });
    static EXECUTABLE: LazyLock<PathBuf> =
        LazyLock::new(|| std::env::current_exe().unwrap_or_default());
    let uptime_s = node.clock.monotonic_us() / 1_000_000;
    let offset_ms = node.clock.wall_offset_ms();
    let config_file = node.config.path().map(|path| path.display().to_string());
    let now_us = node.date().0.saturating_mul(1000);
    let wall = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let wall_ms = wall.map_or(0, |since| since.as_millis());
    lines!(out,
        "redis_version": redis_version(node.settings.compat_version()),
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "redis_build_id": "0",
        "redis_mode": mode,
        "os": *OS,
        "arch_bits": usize::BITS,
        "monotonic_clock": "CLOCK_BOOTTIME, slewed",
        "multiplexing_api": "epoll",
        "atomicvar_api": "rust-std",
        // Redis reports this if it was not compiled by GCC.
        "gcc_version": "0.0.0",
        "process_id": std::process::id(),
        "process_supervised": supervise::manager(&node.settings),
        "run_id": node.run_id,
        "tcp_port": node.settings.client_port(),
        "server_time_usec": now_us,
        "uptime_in_seconds": uptime_s,
        "uptime_in_days": uptime_s / 86_400,
        "hz": node.settings.hz(),
        "configured_hz": node.settings.hz(),
        "lru_clock": (node.now().0 / 1000) & 0x00ff_ffff,
        "executable": EXECUTABLE.display(),
        "config_file": config_file.unwrap_or_default(),
        "availability_zone": node.settings.zone(),
        "io_threads_active": u8::from(io_threads(node)),
    );
    for (number, listener) in listeners(node).iter().enumerate() {
        let _ = write!(out, "listener{number}:{listener}\r\n");
    }
    lines!(out,
        "holdfast_version": env!("CARGO_PKG_VERSION"),
        "holdfast_commit": env!("HOLDFAST_BUILT_FROM"),
        "holdfast_worker_threads": node.settings.worker_threads(),
        "holdfast_worker_threads_spare": node.spare_workers.load(Relaxed),
        "holdfast_wall_time_ms": wall_ms,
        "holdfast_clock_offset_ms": offset_ms,
        "holdfast_clock_right_in_s": Clock::slewed_in_s(offset_ms),
    );
}

/// Whether more than one thread serves clients.
fn io_threads(node: &Node) -> bool {
    node.settings.worker_threads() > 1
}

/// The addresses that clients can connect to, in INFO's format.
fn listeners(node: &Node) -> Vec<String> {
    let mut listeners = Vec::new();
    if node.settings.port() != 0 {
        let addresses = node.settings.bind();
        let addresses: String = addresses.iter().map(|text| format!(",bind={text}")).collect();
        listeners.push(format!("name=tcp{addresses},port={}", node.settings.port()));
    }
    if node.settings.tls_port() != 0 {
        let addresses = node.settings.bind();
        let addresses: String = addresses.iter().map(|text| format!(",bind={text}")).collect();
        listeners.push(format!("name=tls{addresses},port={}", node.settings.tls_port()));
    }
    let path = node.settings.unixsocket();
    if !path.is_empty() {
        listeners.push(format!("name=unix,bind={}", String::from_utf8_lossy(&path)));
    }
    listeners
}

/// The server's certificate.
fn tls(node: &Node, out: &mut String) {
    let Some(loaded) = node.tls.current() else { return };
    lines!(out,
        "tls_port": node.settings.tls_port(),
        "tls_server_cert_expire_time": loaded.expires_unix_s,
        "tls_server_cert_expires_in_seconds": crate::settings::tls::expires_in_s(&loaded),
    );
}

fn clients(node: &Node, out: &mut String) {
    let counts = node.clients.counts();
    let buffers = node.clients.buffers();
    lines!(out,
        "connected_clients": counts.connected,
        "cluster_connections": 0,
        "maxclients": node.settings.maxclients(),
        "client_recent_max_input_buffer": buffers.input_max,
        "client_recent_max_output_buffer": buffers.output_max,
        "blocked_clients": counts.waiting,
        "tracking_clients": node.tracking.sizes()[0],
        "pubsub_clients": counts.subscribers,
        "watching_clients": counts.watching,
        "clients_in_timeout_table": counts.timed,
        "total_watched_keys": counts.watched_keys,
        "total_blocking_keys": groups::sum(node, |replica| replica.blocked.awaited_keys().all),
        "total_blocking_keys_on_nokey": groups::sum(node, |replica| replica.blocked.awaited_keys().on_deletion),
    );
}

fn stats(node: &Node, sizes: &Sizes, out: &mut String) {
    let stats = &node.observe.stats;
    let get = |counter| stats.get(counter);
    let now = stats.instantaneous();
    let syncs = node.backlog.syncs();
    let totals = stats.totals();
    let [_, tracked_keys, tracked_items, tracked_prefixes] = node.tracking.sizes();
    let expired: usize = sizes.iter().map(|(_, size)| size.expired).sum();
    let expires: usize = sizes.iter().map(|(_, size)| size.expires).sum();
    let (above_max_us, above_max_now_us) = node.eviction.above_us(node.clock.monotonic_us());
    let (reads, writes) = (get(Counter::ReadsProcessed), get(Counter::WritesProcessed));
    let by_threads = |count| if io_threads(node) { count } else { 0 };
    lines!(out,
        "total_connections_received": get(Counter::ConnectionsReceived),
        "total_commands_processed": get(Counter::CommandsProcessed),
        "instantaneous_ops_per_sec": now.ops_per_s,
        "total_net_input_bytes": get(Counter::NetInputBytes) + totals.repl_input,
        "total_net_output_bytes": get(Counter::NetOutputBytes) + totals.repl_output,
        "total_net_repl_input_bytes": totals.repl_input,
        "total_net_repl_output_bytes": totals.repl_output,
        "instantaneous_input_kbps": format_args!("{:.2}", now.input_kbps),
        "instantaneous_output_kbps": format_args!("{:.2}", now.output_kbps),
        "instantaneous_input_repl_kbps": format_args!("{:.2}", now.repl_input_kbps),
        "instantaneous_output_repl_kbps": format_args!("{:.2}", now.repl_output_kbps),
        "rejected_connections": get(Counter::ConnectionsRejected),
        "sync_full": syncs.full,
        "sync_partial_ok": syncs.partial,
        "sync_partial_err": syncs.refused,
        "expired_subkeys": get(Counter::ExpiredFields),
        "expired_keys": get(Counter::ExpiredKeys),
        "expired_stale_perc": format_args!("{:.2}", 100.0 * expired as f64 / expires.max(1) as f64),
        "expired_time_cap_reached_count": get(Counter::ExpireTimeCapReached),
        "expire_cycle_cpu_milliseconds": get(Counter::ExpireCycleUs) / 1000,
        "evicted_keys": get(Counter::EvictedKeys),
        "evicted_clients": get(Counter::EvictedClients),
        "total_eviction_exceeded_time": above_max_us / 1000,
        "current_eviction_exceeded_time": above_max_now_us / 1000,
        "keyspace_hits": get(Counter::KeyspaceHits),
        "keyspace_misses": get(Counter::KeyspaceMisses),
        "pubsub_channels": node.pubsub.channel_count(),
        "pubsub_patterns": node.pubsub.pattern_count(),
        "pubsubshard_channels": node.pubsub.shard_channel_count(),
        "latest_fork_usec": 0,
        "total_forks": 0,
        "migrate_cached_sockets": 0,
        "slave_expires_tracked_keys": 0,
        "active_defrag_hits": get(Counter::DefragHits),
        "active_defrag_misses": get(Counter::DefragMisses),
        "active_defrag_key_hits": get(Counter::DefragKeyHits),
        "active_defrag_key_misses": get(Counter::DefragKeyMisses),
        "total_active_defrag_time": get(Counter::DefragUs) / 1000,
        "current_active_defrag_time": node.defrag.lock().map_or(0, |round| round.began.elapsed().as_millis()),
        "tracking_total_keys": tracked_keys,
        "tracking_total_items": tracked_items,
        "tracking_total_prefixes": tracked_prefixes,
        "unexpected_error_replies": 0,
        "total_error_replies": node.observe.errors.total(),
        "dump_payload_sanitizations": 0,
        "total_reads_processed": reads,
        "total_writes_processed": writes,
        "io_threaded_reads_processed": by_threads(reads),
        "io_threaded_writes_processed": by_threads(writes),
        "client_query_buffer_limit_disconnections": get(Counter::QueryBufferDisconnections),
        "client_output_buffer_limit_disconnections": get(Counter::OutputBufferDisconnections),
        "reply_buffer_shrinks": 0,
        "reply_buffer_expands": 0,
        "eventloop_cycles": totals.cycles,
        "eventloop_duration_sum": totals.busy_us,
        "eventloop_duration_cmd_sum": node.observe.commands.total_us(),
        "instantaneous_eventloop_cycles_per_sec": now.cycles_per_s,
        "instantaneous_eventloop_duration_usec": now.cycle_us,
        "acl_access_denied_auth": get(Counter::AuthFailures),
        "acl_access_denied_cmd": get(Counter::DeniedCommands),
        "acl_access_denied_key": get(Counter::DeniedKeys),
        "acl_access_denied_channel": get(Counter::DeniedChannels),
    );
}

fn replication(node: &Node, out: &mut String) {
    let raft = node.mode().raft();
    if let Some(link) = crate::replicaof::cluster::shown_link(node) {
        return super::replication::info(node, &link, out);
    }
    if let Some(raft) = raft {
        return super::raft::replication(node, &raft.monitor.status(), out);
    }
    super::replication::info_of_master(node, out);
}

fn cpu(_: &Node, out: &mut String) {
    let cpu = crate::observe::system::cpu_times();
    lines!(out,
        "used_cpu_sys": format_args!("{:.6}", cpu.own.kernel_s),
        "used_cpu_user": format_args!("{:.6}", cpu.own.user_s),
        "used_cpu_sys_children": format_args!("{:.6}", cpu.children.kernel_s),
        "used_cpu_user_children": format_args!("{:.6}", cpu.children.user_s),
        "used_cpu_sys_main_thread": format_args!("{:.6}", cpu.main_thread.kernel_s),
        "used_cpu_user_main_thread": format_args!("{:.6}", cpu.main_thread.user_s),
    );
}

fn commandstats(node: &Node, out: &mut String) {
    for id in node.observe.commands.used() {
        let name = &table().names()[usize::from(id.0)];
        if let Some(line) = node.observe.commands.of(id).info_line(name) {
            let _ = write!(out, "{line}\r\n");
        }
    }
}

fn errorstats(node: &Node, out: &mut String) {
    for line in node.observe.errors.info_lines() {
        let _ = write!(out, "{line}\r\n");
    }
}

fn latencystats(node: &Node, out: &mut String) {
    let percentiles = node.settings.latency_percentiles();
    for id in node.observe.commands.used() {
        let name = &table().names()[usize::from(id.0)];
        if let Some(line) = node.observe.commands.percentiles_line(id, name, &percentiles) {
            let _ = write!(out, "{line}\r\n");
        }
    }
}

fn cluster(node: &Node, out: &mut String) {
    lines!(out, "cluster_enabled": u8::from(node.shows_cluster()));
}

fn raft(node: &Node, out: &mut String) {
    if let Some(raft) = node.mode().raft() {
        super::raft::info(node, raft, out);
        if let Some(groups) = node.cluster() {
            super::raft::groups::info(groups, out);
        }
        let of_members = groups::sum(node, |replica| replica.blocked.remote_waiters());
        lines!(out, "raft_waiting_clients_of_members": of_members);
    }
}

fn locks(node: &Node, out: &mut String) {
    let (locks, counts) = (node.replica.engine.keyspace().locks(), groups::lock_counts(node));
    let served = groups::sum(node, |replica| replica.blocked.locks().totals().0);
    let waited_us = groups::sum(node, |replica| replica.blocked.locks().totals().1);
    lines!(out,
        "locks_held": holdfast_engine::value::lock::count(),
        "locks_waiting": groups::lock_waiters(node),
        "locks_granted": counts.granted.load(Relaxed),
        "locks_released": counts.released.load(Relaxed),
        "locks_expired": counts.expired.load(Relaxed),
        "locks_broken": counts.broken.load(Relaxed),
        "locks_granted_after_wait": served,
        "locks_average_wait_ms": format_args!("{:.3}", waited_us as f64 / 1000.0 / served.max(1) as f64),
        "locks_last_token": groups::last_token(node),
        "leases": locks.lease_count(),
        "locks_quarantine_left_ms": lost_locks::quarantine_left_ms(node),
    );
}

fn keyspace(node: &Node, own: &Sizes, out: &mut String) {
    let with_groups = node.cluster().filter(|cluster| cluster.home().is_partial());
    let of_all_groups = with_groups.map(|cluster| cluster.gossip.sizes());
    for &(db, size) in of_all_groups.as_deref().unwrap_or(own) {
        let _ = write!(
            out,
            "db{}:keys={},expires={},avg_ttl={}",
            db.0, size.keys, size.expires, size.avg_ttl_ms
        );
        // Other nodes do not report how many hashes have expiring fields.
        if let Some((_, local)) = own.iter().find(|(index, _)| *index == db) {
            let _ = write!(out, ",subexpiry={}", local.expiring_hashes);
        }
        out.push_str("\r\n");
    }
}

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[ServerCommand::new(
    Command::server("info", -1, Group::Server)
        .flags(Flags::LOADING)
        .flags(Flags::STALE)
        .flags(Flags::DANGEROUS)
        .doc(
            "1.0.0",
            "O(1)",
            "[section [section ...]]",
            "Returns information and statistics about the server.",
        )
        .differs(
            "Has the section keysizes of Redis 8, only if it is named: it looks at every key.",
        ),
    At::Here,
    info,
)];
