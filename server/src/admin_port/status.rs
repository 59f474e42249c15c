//! `/status`: the state of the node and of its cluster as JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join, join_all};
use holdfast_cluster::{Cluster, LocalGroup, Route};
use holdfast_engine::error::CommandError;
use holdfast_raft::types::NodeId;
use holdfast_store::durations::{Counts, Durations};
use serde_json::{Value, json};

use super::health;
use crate::backup;
use crate::commands::info::jobs::JobStats;
use crate::commands::raft::autopilot;
use crate::member::peers::{self, agreement, condition};
use crate::node::mode::Mode;
use crate::node::source::Stage;
use crate::node::{Node, groups, lost_locks};
use crate::observe::panics;
use crate::replicaof::cluster::shown_link;

/// Seconds of a day: the console shows the elections of the last one.
const DAY_S: u64 = 86_400;
/// The status matters most while a member hangs, so it waits only briefly for that member's answers.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(250);

/// Everything that `/status` shows.
pub(super) async fn of(node: &Node) -> Value {
    let (clients, write_error) = join(client_counts(node), write_error(node)).await;
    let unready = health::unready(node);
    let disk = rustix::fs::statvfs(node.settings.dir()).ok();
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "run_id": node.run_id,
        "port": node.settings.client_port(),
        "time_ms": node.clock.date().unix_ms(),
        "uptime_s": node.clock.monotonic_us() / 1_000_000,
        "clock_offset_ms": node.clock.wall_offset_ms(),
        "ready": unready.is_none(),
        "reason": unready,
        "replica_of": node.source.link().map(|link| link.address.to_string()),
        "replica_link": shown_link(node).map(|link| json!({ "up": link.stage == Stage::Up, "failure": link.failure })),
        "read_only": node.persist.is_read_only(),
        "write_error": write_error,
        "clients": node.clients.len(),
        "ops_per_s": node.observe.stats.instantaneous().ops_per_s,
        "memory": {
            "used": holdfast_alloc::used_memory(),
            "counted": holdfast_alloc::counted_memory(),
            "peak": holdfast_alloc::peak_memory(),
            "rss": holdfast_alloc::rss(),
            "max": node.settings.maxmemory(),
        },
        "disk": disk.map(|disk| json!({
            "free": disk.f_bavail * disk.f_frsize,
            "total": disk.f_blocks * disk.f_frsize,
        })),
        "errors": errors(node),
        "last_panic": panics::last(),
        "deleted_files": node.deleted_files.get(),
        "wrong_clock": node.wrong_clock.get(),
        "refused": refused(node),
        "locks": locks(node),
        "jobs": jobs(node),
        "journal": node.persist.journal.is_on().then(|| syncs(&node.persist.journal.syncs)),
        "backup": backup::state(node).map(|of| json!({ "url": of.url, "age_s": of.age_s, "branch": of.branch, "error": of.error })),
        "raft": node.mode().raft().map(|raft| self::raft(node, raft, &clients)),
    })
}

/// How many clients each member has. Members that are silent are left out.
async fn client_counts(node: &Node) -> BTreeMap<NodeId, usize> {
    let Some(raft) = node.mode().raft() else { return BTreeMap::new() };
    let status = raft.monitor.status();
    let others = status.members.iter().filter(|member| member.id != status.id && !member.is_lost);
    let calls = others.map(|member| async move {
        Some((member.id, peers::ask_for_client_count(raft, member.id, MEMBER_TIMEOUT).await?))
    });
    let answers = join_all(calls).await;
    answers.into_iter().flatten().chain([(status.id, peers::client_count(node))]).collect()
}

/// Why the writes of this node's clients are refused, whether by itself or by a leader.
async fn write_error(node: &Node) -> Option<String> {
    if let Some(error) = node.persist.refusal() {
        return Some(error.text().to_owned());
    }
    if node.mode().raft().is_some_and(|raft| raft.disks().majority_lacks_room()) {
        return Some("MISCONF No space left on the disks of a majority".to_owned());
    }
    let is_full = condition::is_out_of_memory(node) || is_a_leader_out_of_memory(node).await;
    is_full.then(|| CommandError::OUT_OF_MEMORY.text().to_owned())
}

/// Whether another member that leads a group is out of memory. Only it knows whether it can still evict.
async fn is_a_leader_out_of_memory(node: &Node) -> bool {
    let (Mode::Member(raft, own), Some(cluster)) = (node.mode(), node.groups.get()) else {
        return false;
    };
    let mut leaders: BTreeSet<NodeId> =
        cluster.groups.look().routes().iter().map(|route| route.view.leader).collect();
    // A group without a leader has 0.
    leaders.retain(|id| ![0, own.id].contains(id));
    let calls = leaders.iter().map(|id| condition::ask_if_out_of_memory(raft, *id, MEMBER_TIMEOUT));
    join_all(calls).await.contains(&true)
}

/// Error replies by code.
fn errors(node: &Node) -> BTreeMap<String, u64> {
    let lines = node.observe.errors.info_lines();
    let parse = |line: &String| {
        let (code, count) = line.strip_prefix("errorstat_")?.rsplit_once(":count=")?;
        Some((code.to_owned(), count.parse().ok()?))
    };
    lines.iter().filter_map(parse).collect()
}

/// Commands that were refused because of the state of the server or its cluster.
fn refused(node: &Node) -> Value {
    let (count, last) = node.observe.errors.refusals();
    let last = last.map(|last| json!({ "unix_ms": last.unix_ms, "error": last.text }));
    json!({ "count": count, "last": last })
}

fn locks(node: &Node) -> Value {
    let (locks, counts) = (node.replica.engine.keyspace().locks(), groups::lock_counts(node));
    json!({
        "held": holdfast_engine::value::lock::count(),
        "waiting": groups::lock_waiters(node),
        "granted": counts.granted.load(Relaxed),
        "released": counts.released.load(Relaxed),
        "expired": counts.expired.load(Relaxed),
        "broken": counts.broken.load(Relaxed),
        "leases": locks.lease_count(),
        "last_token": groups::last_token(node),
        "quarantine_left_ms": lost_locks::quarantine_left_ms(node),
    })
}

fn jobs(node: &Node) -> Value {
    let stats = JobStats::of(node);
    json!({
        "redelivery": stats.redelivery,
        "inactive": stats.is_inactive,
        "covered_pops": stats.covered_pops,
        "uncovered_blocking_pops": stats.uncovered_blocking_pops,
        "unconfirmed": stats.unconfirmed,
        "returned": stats.returned,
    })
}

/// How long syncs take.
fn syncs(durations: &Durations) -> Value {
    let counts = durations.counts();
    // Infinity is no number in JSON.
    let ms = |percent| counts.percentile_s(percent).filter(|s| s.is_finite()).map(|s| s * 1000.0);
    json!({
        "syncs": counts.count(),
        "sync_p50_ms": ms(50.0),
        "sync_p99_ms": ms(99.0),
        "timings": timings([durations.counts()]),
    })
}

/// The number and the sum of durations since the start, from which the console plots their mean.
fn timings(all: impl IntoIterator<Item = Counts>) -> Value {
    let counts = all.into_iter();
    let (count, sum_s) =
        counts.fold((0, 0.0), |(count, sum_s), more| (count + more.count(), sum_s + more.sum_s));
    json!({ "count": count, "sum_ms": sum_s * 1000.0 })
}

fn raft(node: &Node, raft: &LocalGroup, clients: &BTreeMap<NodeId, usize>) -> Value {
    let mut commits = Vec::new();
    groups::each(node, |group| {
        commits.extend(group.mode().raft().and_then(|raft| Some(raft.running()?.commits.counts())));
    });
    let status = raft.monitor.status();
    let members = status.members.iter().map(|other| {
        let leads = status.leader.as_ref().is_some_and(|(id, _)| *id == other.id);
        json!({
            "id": other.id,
            "addr": other.member.client_addr,
            "raft_addr": other.member.raft_addr,
            "role": if leads { "leader" } else if other.voter { "follower" } else { "learner" },
            "voter": other.voter,
            "lag": other.lag.map(|lag| lag.entries),
            "lag_bytes": other.lag.map(|lag| lag.bytes),
            "version": other.own.version,
            "last_contact_ms": other.silent_ms,
            "clients": clients.get(&other.id),
            "lost": other.is_lost,
            "zone": raft.peers().zone_of(other.id),
        })
    });
    let members: Vec<Value> = members.collect();
    let now_s = node.clock.date().unix_s();
    let elections = node.observe.elections.since(now_s.saturating_sub(DAY_S));
    let shown = elections.iter().rev().take(20).map(|election| {
        json!({
            "unix_s": election.unix_s,
            "is_dated": election.is_dated,
            "leader": election.leader,
            "took_ms": election.took_ms,
            "is_lower_bound": election.is_lower_bound,
        })
    });
    let shown: Vec<Value> = shown.collect();
    let (log_bytes, snapshot_bytes) = raft.disk_use().unzip();
    json!({
        "role": status.role,
        "id": status.id,
        "cluster": format!("{:016x}", status.cluster),
        "term": status.term,
        "leader": status.leader.as_ref().map(|(id, _)| id),
        "leader_addr": status.leader.as_ref().map(|(_, member)| &member.client_addr),
        "quorum": status.quorum,
        "removed": health::is_removed(node),
        "last_index": status.last_index,
        "commit_index": status.commit_index,
        "applied_index": status.applied_index,
        "snapshot_index": status.snapshot_index,
        "log_entries": status.log.0,
        "log_bytes": log_bytes,
        "snapshot_bytes": snapshot_bytes,
        "held_entry": status.held.as_ref().map(|held| held.index),
        "held_command": status.held.as_ref().map(|held| &held.command),
        "error": status.failed,
        "protocol": status.protocol,
        "members": members,
        "differing_settings": differing_settings(node),
        "preferred_zone": node.settings.preferred_zone(),
        "preferred_zone_state": node.groups.get().map(|cluster| cluster.preference.state()),
        "autopilot": autopilot_of(node),
        "leader_changes": node.observe.elections.count(),
        "leader_changes_24h": elections.len(),
        "elections": shown,
        "log": raft.log_syncs().map(syncs),
        "commits": timings(commits),
        "forwards": timings([raft.peers().forwarded().took.counts()]),
        "groups": node.groups.get().map(|all| raft_groups(all)),
        "crossings": node.groups.get().map(|cluster| cluster.crossings()),
    })
}

fn differing_settings(node: &Node) -> Value {
    let all = agreement::differences(node).into_iter();
    all.map(|one| json!({ "name": one.name, "text": one.to_string() })).collect()
}

fn autopilot_of(node: &Node) -> Value {
    let report = autopilot::report(node);
    let actions: Value = report
        .actions
        .iter()
        .map(|(unix_s, text)| json!({ "unix_s": unix_s, "text": text }))
        .collect();
    json!({ "state": autopilot::state(node), "waits_for": report.waits_for, "actions": actions })
}

/// The groups in the order of their slots. `replica` is null if this node holds none.
fn raft_groups(cluster: &Cluster) -> Value {
    let group = |route @ Route { view, .. }: &Route| {
        json!({
            "id": view.id,
            "first_slot": view.slots.first,
            "last_slot": view.slots.last(),
            "leader": (view.leader != 0).then_some(view.leader),
            "term": view.term,
            "quorum": cluster.gossip.is_up(route),
            "voters": view.voters,
            "learners": view.learners,
            "replica": cluster.groups.replica(view.id).map(|raft| replica(&raft)),
        })
    };
    cluster.groups.look().routes().iter().map(group).collect()
}

fn replica(raft: &LocalGroup) -> Value {
    let status = raft.monitor.status();
    json!({
        "role": status.role,
        "commit_index": status.commit_index,
        "applied_index": status.applied_index,
        "snapshot_index": status.snapshot_index,
        "prepared": raft.open_transactions().0,
        "held_entry": status.held.as_ref().map(|held| held.index),
        "held_command": status.held.as_ref().map(|held| &held.command),
        "error": status.failed,
    })
}
