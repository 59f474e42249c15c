//! RAFT.CLUSTER IDENTIFY: what a lock client must know about a node, whatever its user may run.
//!
//! Invariant: a client that has not logged in learns only the state.

use std::time::Duration;

use holdfast_cluster::LocalGroup;
use holdfast_engine::Reply;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;

use crate::node::{Node, steady_us};
use crate::route::{Answer, At, Call, ServerCommand};

/// `RAFT.CLUSTER IDENTIFY`: `raft_state`, and after a login `run_id`, `raft_cluster_id`, the ages and
/// the risks, in the format of INFO.
fn identify(call: &mut Call<'_>) -> Answer {
    let raft = call.node.mode().raft();
    let mut text = format!("raft_state:{}\r\n", raft.map_or("off", |raft| state_of(raft)));
    if call.session.authenticated || !call.node.acl.asks_password() {
        text += &format!("run_id:{}\r\n", call.node.run_id);
        text += &ages(call.node);
        text += &risks(call.node);
        if let Some(raft) = raft.filter(|raft| raft.running().is_some()) {
            text += &format!("raft_cluster_id:{:016x}\r\n", raft.monitor.status().cluster);
        }
    }
    Reply::Verbatim(text.into()).into()
}

/// For how long the node has forgotten no native lock, and no key of `SET NX`, without a quarantine.
fn ages(node: &Node) -> String {
    let uptime = Duration::from_micros(node.clock.monotonic_us());
    let (native, classic) = match node.quarantine.age(steady_us()) {
        Some(age) if node.settings.lock_quarantine_all() => (age.covered, age.covered),
        Some(age) => (age.covered, age.journaled),
        None => (uptime, uptime),
    };
    let ms = |age: Duration| i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
    format!("native_locks_age_ms:{}\r\nclassic_locks_age_ms:{}\r\n", ms(native), ms(classic))
}

/// What else could make the node lose a lock: the eviction of classic keys, and a failover.
fn risks(node: &Node) -> String {
    let (limit, policy) = (node.settings.maxmemory(), node.settings.maxmemory_policy().name());
    let fed = node.backlog.status().map_or(Vec::new(), |status| status.replicas);
    // A cluster fails over only to its members, which have every lock.
    let replicas = match node.mode().raft() {
        Some(_) => 0,
        None => fed.iter().filter(|replica| replica.can_take_over()).count(),
    };
    format!("maxmemory:{limit}\r\nmaxmemory_policy:{policy}\r\nfailover_replicas:{replicas}\r\n")
}

/// Only a node that is `serving` is sure to know the cluster's users.
fn state_of(raft: &LocalGroup) -> &'static str {
    if raft.running().is_none() {
        "unjoined"
    } else if raft.monitor.has_caught_up() && raft.monitor.sees_quorum() {
        "serving"
    } else {
        "waiting"
    }
}

/// The row of RAFT.CLUSTER IDENTIFY.
pub(super) const ROW: ServerCommand = ServerCommand::new(
    Command::server("identify", 2, Group::Cluster)
        .of("raft.cluster")
        .flags(Flags::NO_AUTH.with(Flags::NOSCRIPT).with(Flags::LOADING).with(Flags::STALE))
        .doc(
            "7.2.4",
            "O(N) where N is the number of members",
            "",
            "Tells any user whether this node serves, and to which cluster it belongs.",
        )
        .differs("ours; the lock libraries send it"),
    At::Here,
    identify,
);
