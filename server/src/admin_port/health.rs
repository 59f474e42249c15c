//! `/health/live`, `/health/ready` and `/health/leader`, for load balancers and Kubernetes, and `/health/backup`
//! for monitors.

use holdfast_cluster::Role;
use hyper::{Response, StatusCode};

use super::page::{Page, text};
use crate::backup;
use crate::node::mode::Mode;
use crate::node::{Node, Shutdown};
use crate::process::restart::{self, Files};

/// The process answers.
pub(super) fn live() -> Response<Page> {
    text(StatusCode::OK, "live\n")
}

/// 200 while the backup works. It is no part of readiness: a store that fails must not take all nodes out of service.
pub(super) fn backup(node: &Node) -> Response<Page> {
    // Anybody may ask, so the error itself, which names the store, is left out.
    let problem = match backup::state(node) {
        None => "there is no backup-url\n",
        Some(state) if state.error.is_some() => "failing: see backup_error in INFO persistence\n",
        Some(state) if state.age_s.is_none() => "nothing can be restored yet\n",
        Some(_) => return text(StatusCode::OK, "backed up\n"),
    };
    text(StatusCode::SERVICE_UNAVAILABLE, problem)
}

/// 200 if the node can serve clients, else 503 with the reason.
pub(super) fn ready(node: &Node) -> Response<Page> {
    match unready(node) {
        None => text(StatusCode::OK, "ready\n"),
        Some(reason) => not_ready(&reason),
    }
}

/// 200 if the node is ready and runs writes itself: it leads group 0, or is a single server.
pub(super) fn leader(node: &Node) -> Response<Page> {
    match unready(node) {
        Some(reason) => not_ready(&reason),
        None if node.mode().raft().is_some_and(|raft| raft.role() != Role::Leading) => {
            text(StatusCode::SERVICE_UNAVAILABLE, "not the leader\n")
        }
        None => text(StatusCode::OK, "leader\n"),
    }
}

fn not_ready(reason: &str) -> Response<Page> {
    text(StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n"))
}

/// Why the node cannot serve clients now, if it cannot.
pub(crate) fn unready(node: &Node) -> Option<String> {
    // It comes first, because all other symptoms would suggest that the cluster is in trouble.
    if is_removed(node) {
        return Some("it was removed from its cluster; stop it, or let it join anew".to_owned());
    }
    match (obstacle(node), node.presence.waits_for()) {
        (Some(obstacle), Some(what)) => Some(format!("{obstacle}; it waits for {what}")),
        (obstacle, what) => {
            obstacle.map(str::to_owned).or(what.map(|what| format!("it waits for {what}")))
        }
    }
}

/// Whether this node knows that it was removed from its cluster.
pub(super) fn is_removed(node: &Node) -> bool {
    node.mode().raft().is_some_and(|raft| raft.peers().removal().is_known())
}

fn obstacle(node: &Node) -> Option<&'static str> {
    if restart::files() == Files::SetAside {
        return Some("its Raft files were given up, so it will join anew");
    }
    if node.persist.loading.is_active() {
        return Some("it is loading its data");
    }
    if node.import.is_active() {
        return Some("its cluster is being restored; see the log of the node that has the file");
    }
    if node.source.is_loading() {
        return Some("its cluster is loading the snapshot of a source");
    }
    if *node.shutdown_signal().borrow() == Shutdown::Requested {
        return Some("it is shutting down");
    }
    let raft = match node.mode() {
        Mode::Single => return None,
        Mode::Opening(_) => return Some("Raft has not started"),
        Mode::Unformed(_) => return Some("it belongs to no cluster"),
        Mode::Member(raft, _) => raft,
    };
    if raft.role() == Role::Held {
        return Some("it is held at an entry of the log; see docs/operating/recovery.md");
    }
    if raft.failure().is_some() {
        return Some("Raft has stopped; see the log");
    }
    // It comes first, because it also costs the leader and the majority. While its reserve lasts, a node serves.
    if raft.disks().waits_for_room() {
        return Some("its disk is full; it goes on by itself once there is room for the log");
    }
    if node.groups.get().is_some_and(|cluster| cluster.groups.has_stuck_entries()) {
        return Some("its links carry heartbeats, but no entries; check the MTU, and see the log");
    }
    if raft.known().leadership().leader.is_none() {
        return Some("it knows of no leader");
    }
    if !raft.monitor.sees_quorum() {
        return Some("no majority of the members answers");
    }
    let is_behind = node.groups.get().is_none_or(|cluster| !cluster.groups.has_caught_up());
    is_behind.then_some("it has not caught up with the leader yet")
}
