//! Metrics of Raft, in the words of etcd.

use std::sync::atomic::Ordering::Relaxed;

use holdfast_cluster::membership::status::{MemberStatus, Status};
use holdfast_cluster::{Cluster, LocalGroup, Route};
use holdfast_raft::peers::contacts::Lag;

use super::family::{Families, Labels, Sample};
use crate::member::peers::agreement;
use crate::node::Node;

/// The codes of errors that say that a write was not committed, or may not have been.
const FAILED: [&str; 3] = ["CLUSTERDOWN", "MISCONF", "UNKNOWN"];

/// Adds the metrics.
pub(super) fn collect(node: &Node, raft: &LocalGroup, out: &mut Families) {
    let status = raft.monitor.status();
    let yes = |yes: bool| f64::from(u8::from(yes));
    // A leader that is cut off keeps its role here. In etcd it steps down, and alerts rely on that.
    let has_leader = yes(status.leader.is_some() && status.quorum);
    out.gauge("holdfast_raft_has_leader", "Whether a leader with a majority is known", has_leader);
    if !node.settings.raft_peers().is_empty() {
        out.gauge(
            "holdfast_autopilot_paused",
            "Whether the autopilot is paused",
            yes(node.settings.raft_autopilot_paused()),
        );
    }
    let is_leader = yes(status.role == "leader");
    out.gauge("holdfast_raft_is_leader", "Whether this node leads", is_leader);
    out.gauge("holdfast_raft_has_quorum", "Whether a majority answers", yes(status.quorum));
    out.gauge("holdfast_raft_is_held", "Whether it applies no entries", yes(status.held.is_some()));
    out.gauge(
        "holdfast_raft_clock_offset_seconds",
        "The cluster's date less this node's wall clock",
        status.clock_offset_ms as f64 / 1000.0,
    );
    out.gauge("holdfast_raft_term", "The term", status.term as f64);
    out.counter(
        "holdfast_raft_leader_changes_seen_total",
        "New leaders that this node has seen",
        node.observe.elections.count(),
    );
    out.counter(
        "holdfast_raft_proposals_committed_total",
        "The last entry known to be committed",
        status.commit_index,
    );
    out.counter(
        "holdfast_raft_proposals_applied_total",
        "The last entry applied here",
        status.applied_index,
    );
    let pending = status.last_index.saturating_sub(status.commit_index);
    out.gauge("holdfast_raft_proposals_pending", "Entries to be committed", pending as f64);
    out.counter(
        "holdfast_raft_proposals_failed_total",
        "Commands answered with CLUSTERDOWN, MISCONF or UNKNOWN",
        FAILED.iter().map(|code| node.observe.errors.count(code)).sum(),
    );
    if let Some(syncs) = raft.log_syncs() {
        out.add(
            "holdfast_raft_wal_fsync_duration_seconds",
            "How long syncs of the log took",
            Sample::from(syncs),
        );
    }
    if let Some((log, snapshot)) = raft.disk_use() {
        out.gauge("holdfast_raft_log_size_bytes", "Size of the log's files", log as f64);
        out.gauge("holdfast_raft_snapshot_size_bytes", "Size of the snapshot", snapshot as f64);
    }
    if let Some(age) = raft.snapshot_age() {
        let age_s = age.as_secs_f64();
        out.gauge("holdfast_raft_snapshot_age_seconds", "Time since the last snapshot", age_s);
    }
    out.gauge("holdfast_raft_log_entries", "Entries in the log", status.log.0 as f64);
    out.gauge(
        "holdfast_raft_snapshot_index",
        "The last entry in the snapshot",
        status.snapshot_index as f64,
    );
    let counts = node.data_counts();
    out.counter(
        "holdfast_raft_reloads_total",
        "Reloads of a deposed leader's data",
        counts.reloads,
    );
    out.counter(
        "holdfast_raft_differences_total",
        "Times that this node's data differed from a leader's",
        counts.differences,
    );
    out.gauge(
        "holdfast_raft_differing_settings",
        "Settings on which the members must agree, and do not",
        agreement::differences(node).len() as f64,
    );
    out.gauge(
        "holdfast_raft_stuck_links",
        "Links of this node that carry heartbeats, but no entries",
        raft.peers().stuck_links().len() as f64,
    );
    members(&status, out);
    if let Some(all) = node.cluster() {
        groups(all, out);
        replicas(all, out);
    }
    round_trips(raft, &status, out);
    let forwarded = raft.peers().forwarded();
    for (name, help, count) in [
        (
            "holdfast_raft_forwarded_commands_total",
            "Commands that this node has passed on to a leader",
            &forwarded.commands,
        ),
        (
            "holdfast_raft_forwarded_commands_failed_total",
            "Those of them without an outcome",
            &forwarded.failed,
        ),
    ] {
        out.counter(name, help, count.load(Relaxed));
    }
    out.add(
        "holdfast_raft_forwarding_duration_seconds",
        "How long clients of this node have waited for a leader, once per group of commands",
        Sample::from(&forwarded.took),
    );
}

/// A leader measures all members, the others measure the leader.
fn round_trips(raft: &LocalGroup, status: &Status, out: &mut Families) {
    let samples = status.members.iter().filter_map(|other| {
        let durations = raft.running()?.round_trips.to(other.id)?;
        Some((labels(other), Sample::from(&*durations)))
    });
    out.add_all(
        "holdfast_raft_network_peer_round_trip_time_seconds",
        "How long a message to a member and its answer take",
        samples.collect(),
    );
}

fn labels(other: &MemberStatus) -> Labels {
    vec![("member", other.id.to_string()), ("addr", other.member.client_addr.clone())]
}

/// What is known of each member.
fn members(status: &Status, out: &mut Families) {
    let silences = status
        .members
        .iter()
        .filter_map(|other| Some((labels(other), Sample::Gauge(other.silent_ms? as f64 / 1000.0))));
    out.add_all(
        "holdfast_raft_peer_last_contact_seconds",
        "Time since a member answered the leader",
        silences.collect(),
    );
    let lags = |of: fn(Lag) -> u64| {
        let members = status.members.iter();
        members.filter_map(move |other| Some((labels(other), Sample::Gauge(of(other.lag?) as f64))))
    };
    let (entries, bytes) = (lags(|lag| lag.entries).collect(), lags(|lag| lag.bytes).collect());
    out.add_all("holdfast_raft_peer_lag_entries", "Entries a member lacks", entries);
    out.add_all("holdfast_raft_peer_lag_bytes", "Bytes of the log a member lacks", bytes);
    let lost = status
        .members
        .iter()
        .map(|other| (labels(other), Sample::Gauge(f64::from(u8::from(other.is_lost)))));
    out.add_all("holdfast_raft_peer_lost", "Whether a member has been silent", lost.collect());
}

/// The other metrics of Raft are those of group 0.
fn groups(cluster: &Cluster, out: &mut Families) {
    let map = cluster.groups.map();
    let mut gauge = |name, help, value: &dyn Fn(&Route) -> u64| {
        let sample = |route: &Route| {
            (vec![("group", route.view.id.to_string())], Sample::Gauge(value(route) as f64))
        };
        out.add_all(name, help, map.routes().iter().map(sample).collect());
    };
    gauge("holdfast_raft_group_has_quorum", "Whether the group serves", &|route| {
        cluster.gossip.is_up(route).into()
    });
    gauge("holdfast_raft_group_is_leader", "Whether this node leads it", &|route| {
        route.group.leads().into()
    });
    gauge("holdfast_raft_group_term", "Its term", &|route| route.view.term);
    gauge("holdfast_raft_group_voters", "Its replicas", &|route| route.view.voters.len() as u64);
    gauge("holdfast_raft_group_learners", "Its replicas that catch up", &|route| {
        route.view.learners.len() as u64
    });
    gauge("holdfast_raft_group_slots", "Its hash slots", &|route| {
        (route.view.slots.end - route.view.slots.first).into()
    });
}

/// Only for the groups that this node holds: a 0 would look like a replica that is far behind.
fn replicas(cluster: &Cluster, out: &mut Families) {
    let all: Vec<_> =
        cluster.groups.replicas().into_iter().map(|raft| (raft.monitor.status(), raft)).collect();
    let mut gauge = |name, help, value: &dyn Fn(&Status, &LocalGroup) -> Option<u64>| {
        let samples = all.iter().filter_map(|(status, raft)| {
            let labels = vec![("group", raft.group().to_string())];
            Some((labels, Sample::Gauge(value(status, raft)? as f64)))
        });
        out.add_all(name, help, samples.collect());
    };
    gauge("holdfast_raft_group_applied_index", "Its last entry applied here", &|status, _| {
        Some(status.applied_index)
    });
    gauge("holdfast_raft_group_is_held", "Whether it applies no entries here", &|status, _| {
        Some(status.held.is_some().into())
    });
    gauge("holdfast_raft_group_prepared", "Transactions that lock its slots here", &|_, raft| {
        Some(raft.open_transactions().0 as u64)
    });
    gauge(
        "holdfast_raft_group_lag_entries",
        "Entries its slowest member lacks",
        &|status, raft| {
            // Only the leader knows.
            let lags = status.members.iter().filter_map(|other| Some(other.lag?.entries));
            lags.max().filter(|_| raft.leads())
        },
    );
}
