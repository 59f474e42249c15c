//! ROLE, REPLICAOF and FAILOVER, and what INFO says of the source and of replicas.

pub mod sentinel;
pub mod sync;

use std::fmt::Write;
use std::sync::Arc;

use holdfast_cluster::membership::status::MemberStatus;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::value::integer_text;
use holdfast_engine::{CommandError, Reply};

use self::sentinel::is_on_own_port;
use crate::member::slots::host_and_port;
use crate::node::Node;
use crate::node::backlog::{RedisReplica, Status};
use crate::node::source::{Address, Link, Stage};
use crate::route::{Answer, At, Call, ServerCommand};
use crate::{replicaof, task};

const NOBODY: &str = "0000000000000000000000000000000000000000";

/// `ROLE`
fn role(call: &mut Call<'_>) -> Answer {
    let number = |number: u64| Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX));
    if is_on_own_port(call) {
        let names = vec![Reply::bulk(&call.node.settings.sentinel_master_name())];
        return Reply::Array(vec![Reply::bulk(b"sentinel"), Reply::Array(names)]).into();
    }
    let raft = call.node.mode().member();
    if let Some(link) = replicaof::cluster::shown_link(call.node) {
        let state: &[u8] = match link.stage {
            Stage::Down | Stage::Stopped => b"connect",
            Stage::Connecting => b"connecting",
            Stage::Receiving { .. } | Stage::Loading => b"sync",
            Stage::Up => b"connected",
        };
        let offset = if link.history.is_empty() { Reply::Integer(-1) } else { number(link.offset) };
        return Reply::Array(vec![
            Reply::bulk(b"slave"),
            Reply::bulk(link.address.host.as_bytes()),
            Reply::Integer(link.address.port.into()),
            Reply::bulk(state),
            offset,
        ])
        .into();
    }
    let status = call.node.backlog.status();
    let Some(raft) = raft.filter(|_| status.is_none() || call.node.shows_cluster()) else {
        let (end, fed) = status.map_or((0, Vec::new()), |now| (now.end.offset, now.replicas));
        let replica = |replica: &RedisReplica| {
            let RedisReplica { named, acknowledged, .. } = replica;
            let fields = [named.host.clone(), named.port.to_string(), acknowledged.to_string()];
            Reply::Array(fields.map(|field| Reply::bulk(field.as_bytes())).into())
        };
        let replicas = Reply::Array(fed.iter().map(replica).collect());
        return Reply::Array(vec![Reply::bulk(b"master"), number(end), replicas]).into();
    };
    let status = raft.monitor.status();
    if !call.node.shows_cluster() {
        let offset = number(status.applied_index);
        return Reply::Array(vec![Reply::bulk(b"master"), offset, Reply::Array(Vec::new())]).into();
    }
    if raft.leads() {
        let replica = |other: &MemberStatus| {
            let (host, port) = host_and_port(&other.member.client_addr);
            let offset = status.last_index.saturating_sub(other.lag?.entries).to_string();
            let fields =
                [host, &port.to_string(), &offset].map(|field| Reply::bulk(field.as_bytes()));
            Some(Reply::Array(fields.into()))
        };
        let others = status.members.iter().filter(|other| other.id != status.id && !other.is_lost);
        let replicas = Reply::Array(others.filter_map(replica).collect());
        let offset = number(status.last_index);
        return Reply::Array(vec![Reply::bulk(b"master"), offset, replicas]).into();
    }
    let leader =
        raft.known().last_leader().map(|(_, member)| member.client_addr).unwrap_or_default();
    let (host, port) = host_and_port(&leader);
    let state: &[u8] = if status.leader.is_some() { b"connected" } else { b"connect" };
    Reply::Array(vec![
        Reply::bulk(b"slave"),
        Reply::bulk(host.as_bytes()),
        Reply::Integer(port.into()),
        Reply::bulk(state),
        number(status.applied_index),
    ])
    .into()
}

/// `REPLICAOF host port | NO ONE`: after `NO ONE` clients can write, and the source changes nothing
/// any more.
fn replicaof(call: &mut Call<'_>) -> Answer {
    let node = call.node;
    let to_none =
        call.args[1].eq_ignore_ascii_case(b"no") && call.args[2].eq_ignore_ascii_case(b"one");
    if to_none {
        if node.source.is_set() {
            if let Err(error) = replicaof::promotion::check_messages(node) {
                return error.into();
            }
            tracing::warn!("MASTER MODE enabled (user request)");
            return choose(call, None);
        }
        return Reply::Ok.into();
    }
    let port = integer_text(call.args[2]).and_then(|port| u16::try_from(port).ok());
    let Some(port) = port else {
        return CommandError::known("ERR Invalid master port").into();
    };
    let Ok(host) = std::str::from_utf8(call.args[1]) else {
        return CommandError::known("ERR Invalid master host").into();
    };
    let address = Address { host: host.to_owned(), port };
    let same = |link: Link| link.address == address && link.stage != Stage::Stopped;
    if node.source.link().is_some_and(same) {
        return Reply::simple("OK Already connected to specified master").into();
    }
    tracing::warn!("REPLICAOF {address} enabled (user request)");
    choose(call, Some(address))
}

/// Replicates `address`, or nothing any more.
fn choose(call: &Call<'_>, address: Option<Address>) -> Answer {
    if call.node.mode().is_single() {
        replicaof::follow(call.node, address);
        return Reply::Ok.into();
    }
    let node = Arc::clone(call.node);
    match address {
        _ if !call.in_transaction => {
            super::config::proposed(replicaof::cluster::choose(node, address))
        }
        // Sentinel names a new master inside MULTI, and its failover waits until every replica
        // follows. It must neither promote a cluster nor make one a replica again.
        Some(address) if node.source.is_set() => {
            task::spawn(replicaof::cluster::change_source(node, address));
            Reply::simple("OK The change of the master is being proposed").into()
        }
        _ => CommandError::known("ERR REPLICAOF in a cluster is not allowed inside MULTI, because it is a log entry of its own").into(),
    }
}

/// INFO's section `replication` on a replica.
pub(super) fn info(node: &Node, link: &Link, out: &mut String) {
    let now_us = node.clock.monotonic_us();
    let seconds_since = |us: u64| now_us.saturating_sub(us) / 1_000_000;
    let silent_s = link.last_io_us.map_or(-1, |us| seconds_since(us) as i64);
    let syncs = matches!(link.stage, Stage::Receiving { .. } | Stage::Loading);
    let is_up = link.stage == Stage::Up;
    lines!(out,
        "role": "slave",
        "master_host": link.address.host,
        "master_port": link.address.port,
        "master_link_status": if is_up { "up" } else { "down" },
        "master_last_io_seconds_ago": silent_s,
        "master_sync_in_progress": u8::from(syncs),
        "slave_read_repl_offset": link.offset,
        "slave_repl_offset": link.offset,
    );
    if let Stage::Receiving { total, received } = link.stage {
        // As in Redis, 0 stands for an unknown length.
        let total = total.unwrap_or(0);
        let percent = 100.0 * received as f64 / total.max(1) as f64;
        lines!(out,
            "master_sync_total_bytes": total,
            "master_sync_read_bytes": received,
            "master_sync_left_bytes": total as i64 - received as i64,
            "master_sync_perc": format_args!("{:.2}", if total == 0 { 0.0 } else { percent }),
            "master_sync_last_io_seconds_ago": silent_s,
        );
    }
    if !is_up {
        lines!(out, "master_link_down_since_seconds": seconds_since(link.down_since_us));
    }
    if let Some(failure) = &link.failure {
        let failure = failure.replace(['\r', '\n'], " ");
        lines!(out, "holdfast_master_link_failure": failure);
    }
    lines!(out,
        "slave_priority": replicaof::promotion::priority(node, link),
        "slave_read_only": u8::from(node.settings.replica_read_only()),
        "replica_announced": u8::from(node.settings.replica_announced()),
    );
    let status = node.backlog.status();
    replicas(status.as_ref().map_or(&[], |status| &status.replicas), now_us, out);
    position(if link.history.is_empty() { NOBODY } else { &link.history }, link.offset, out);
    backlog(node, status.as_ref(), out);
}

/// Where the changes of this server end.
pub(super) fn position(history: &str, offset: u64, out: &mut String) {
    lines!(out,
        "master_failover_state": "no-failover",
        "master_replid": history,
        "master_replid2": NOBODY,
        "master_repl_offset": offset,
        "second_repl_offset": -1,
    );
}

/// The changes that this server keeps for its replicas.
pub(super) fn backlog(node: &Node, status: Option<&Status>, out: &mut String) {
    lines!(out,
        "repl_backlog_active": u8::from(status.is_some()),
        "repl_backlog_size": node.settings.repl_backlog_size(),
        "repl_backlog_first_byte_offset": status.map_or(0, |now| now.end.offset - now.kept + 1),
        "repl_backlog_histlen": status.map_or(0, |now| now.kept),
    );
    if let Some(status) = status {
        lines!(out, "holdfast_sync_in_progress": u8::from(status.is_syncing));
    }
}

/// The replicas that this server feeds.
pub(super) fn replicas(fed: &[RedisReplica], now_us: u64, out: &mut String) {
    lines!(out, "connected_slaves": fed.len());
    for (nth, RedisReplica { named, acknowledged, heard_us, .. }) in fed.iter().enumerate() {
        let state = if heard_us.is_some() { "online" } else { "send_bulk" };
        let lag_s = heard_us.map_or(0, |at| now_us.saturating_sub(at) / 1_000_000);
        let (host, port) = (&named.host, named.port);
        let _ = write!(
            out,
            "slave{nth}:ip={host},port={port},state={state},offset={acknowledged},lag={lag_s}\r\n"
        );
    }
}

/// INFO's section `replication` on a server without a source that belongs to no cluster.
pub(super) fn info_of_master(node: &Node, out: &mut String) {
    let status = node.backlog.status();
    let (history, end, fed) = match &status {
        Some(now) => (&now.end.history, now.end.offset, &now.replicas[..]),
        None => (&node.run_id, 0, &[][..]),
    };
    lines!(out, "role": "master");
    replicas(fed, node.clock.monotonic_us(), out);
    position(history, end, out);
    backlog(node, status.as_ref(), out);
}

/// `FAILOVER`: replicas of Redis's kind have no locks, so none can take over.
fn failover(call: &mut Call<'_>) -> Answer {
    if call.node.mode().raft().is_some() {
        return CommandError::known("ERR FAILOVER not allowed in cluster mode.").into();
    }
    if let [_, option] = call.args
        && option.eq_ignore_ascii_case(b"abort")
    {
        return CommandError::known("ERR No failover in progress.").into();
    }
    CommandError::known("ERR FAILOVER requires connected replicas.").into()
}

const ADMIN: Flags = Flags::ADMIN.with(Flags::NOSCRIPT);
const HERE: Flags = ADMIN.with(Flags::LOADING).with(Flags::STALE);
const DIFFERS: &str = "the old data is served until the snapshot of the source is complete";

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[
    ServerCommand::new(
        Command::server("role", 1, Group::Server)
            .flags(Flags::FOR_ADMINS)
            .flags(Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE).with(Flags::FAST))
            .doc("2.8.12", "O(1)", "", "Returns the replication role."),
        At::Here,
        role,
    ),
    ServerCommand::new(
        Command::server("replicaof", 3, Group::Server)
            .flags(HERE)
            .doc(
                "5.0.0",
                "O(1)",
                "<host port | NO ONE>",
                "Configures a server as replica of another, or promotes it to a master.",
            )
            .differs(DIFFERS),
        At::Leader,
        replicaof,
    ),
    ServerCommand::new(
        Command::server("slaveof", 3, Group::Server)
            .flags(HERE)
            .doc(
                "1.0.0",
                "O(1)",
                "<host port | NO ONE>",
                "Sets a Redis server as a replica of another, or promotes it to being a master.",
            )
            .differs(DIFFERS),
        At::Leader,
        replicaof,
    ),
    ServerCommand::new(
        Command::server("failover", -1, Group::Server)
            .flags(ADMIN.with(Flags::STALE))
            .doc(
                "6.2.0",
                "O(1)",
                "[TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]",
                "Starts a coordinated failover from a server to one of its replicas.",
            )
            .differs("refused; in a cluster use RAFT.TRANSFER_LEADER"),
        At::Here,
        failover,
    ),
];
