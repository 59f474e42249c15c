//! RAFT.STATUS: one Raft group and its members, as this node sees them.

use std::sync::Arc;

use holdfast_cluster::membership::status::{MemberStatus, Status};
use holdfast_cluster::{LocalGroup, Route};
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::is;
use holdfast_engine::{CommandError, Reply};

use super::groups::{group_id, number};
use super::{groups_of, leader_addr, raft_of, yes_no};
use crate::route::{At, Call, ServerCommand};

/// This node's replica of the group that the arguments name, by default of group 0.
fn chosen(call: &Call<'_>) -> Result<Arc<LocalGroup>, CommandError> {
    let id = match call.args[1..] {
        [] => return raft_of(call),
        [word, id] if is(word, "GROUP") => group_id(id)?,
        _ => return Err(CommandError::SYNTAX),
    };
    let cluster = groups_of(call)?;
    cluster.groups.replica(id).ok_or_else(|| {
        let leader = cluster
            .groups
            .map()
            .group(id)
            .map(|route| cluster.groups.nodes().remove(&route.view.leader));
        CommandError::new(match leader {
            None => format!("ERR there is no group {id}"),
            Some(None) => format!("ERR this node does not hold group {id}: see RAFT.GROUP LIST"),
            Some(Some(leader)) => {
                format!("ERR this node does not hold group {id}: ask {}", leader.client_addr)
            }
        })
    })
}

/// The status of a replica. Addresses and releases come from `home`, because only group 0 keeps them
/// up to date.
fn status_of(raft: &LocalGroup, home: &LocalGroup) -> Status {
    let mut status = raft.monitor.status();
    if raft.is_home() {
        return status;
    }
    for node in home.monitor.status().members {
        if let Some(leader) = status.leader.as_mut().filter(|leader| leader.0 == node.id) {
            leader.1 = node.member.clone();
        }
        if let Some(member) = status.members.iter_mut().find(|member| member.id == node.id) {
            let receives = member.own.receives;
            (member.member, member.own) = (node.member, node.own);
            member.own.receives = receives;
        }
    }
    status
}

/// `RAFT.STATUS [GROUP id]`
fn status(call: &Call<'_>) -> Result<Reply, CommandError> {
    let (home, raft) = (raft_of(call)?, chosen(call)?);
    let status = status_of(&raft, &home);
    let cluster = call.node.groups.get();
    let map = cluster.map(|cluster| cluster.groups.look()).unwrap_or_default();
    let ids = |is_wanted: &dyn Fn(&Route) -> bool| {
        let routes = map.routes().iter().filter(|route| is_wanted(route));
        Reply::Array(routes.map(|route| number(route.view.id.into())).collect())
    };
    let is_up = |route: &Route| cluster.is_some_and(|cluster| cluster.gossip.is_up(route));
    let text = |text: &str| Reply::bulk(text.as_bytes());
    let pair = |name: &str, value| (Reply::bulk(name.as_bytes()), value);
    // Text, because RESP2 has no fractions.
    let sync_ms = |us: u64| match us {
        0 => Reply::Nil,
        _ => text(&format!("{:.3}", us as f64 / 1000.0)),
    };
    let members = status.members.iter().map(|other| {
        Reply::Map(vec![
            pair("node_id", number(other.id)),
            pair("addr", text(&other.member.client_addr)),
            pair("raft_addr", text(&other.member.raft_addr)),
            pair("voter", text(yes_no(other.voter))),
            pair("role", text(role_of(&status, other))),
            pair("lag", other.lag.map_or(Reply::Nil, |lag| number(lag.entries))),
            pair("lag_bytes", other.lag.map_or(Reply::Nil, |lag| number(lag.bytes))),
            pair("last_contact_ms", other.silent_ms.map_or(Reply::Nil, number)),
            pair("version", text(&other.own.version)),
            pair("sync_p50_ms", sync_ms(other.own.sync_us.0)),
            pair("sync_p99_ms", sync_ms(other.own.sync_us.1)),
            pair("disk_free_bytes", disk_free(other.own.disk_free)),
            pair("snapshot_received_bytes", number(other.own.receives.0)),
            pair("snapshot_bytes", number(other.own.receives.1)),
            pair("relay", other.relay.map_or(Reply::Nil, number)),
            pair("groups_held", ids(&|route| route.view.has(other.id))),
            pair("groups_led", ids(&|route| route.view.leader == other.id && is_up(route))),
            pair("zone", text(&home.peers().zone_of(other.id))),
        ])
    });
    let members = Reply::Array(members.collect());
    // Only those of group 0 are counted.
    let elections = raft.is_home().then(|| call.node.observe.elections.count());
    let own = raft.monitor.own();
    let (log_len, snapshot_len) = raft.disk_use().unwrap_or_default();
    Ok(Reply::Map(vec![
        pair("role", text(status.role)),
        pair("node_id", number(status.id)),
        pair("cluster_id", text(&format!("{:016x}", status.cluster))),
        pair("term", number(status.term)),
        pair("leader_id", number(status.leader.as_ref().map_or(0, |leader| leader.0))),
        pair("leader", text(leader_addr(&status))),
        pair("quorum", text(yes_no(status.quorum))),
        pair("last_index", number(status.last_index)),
        pair("commit_index", number(status.commit_index)),
        pair("applied_index", number(status.applied_index)),
        pair("snapshot_index", number(status.snapshot_index)),
        pair("held_entry", status.held.as_ref().map_or(Reply::Nil, |held| number(held.index))),
        pair("held_command", text(status.held.as_ref().map_or("", |held| &held.command))),
        pair("error", text(status.failed.as_deref().unwrap_or(""))),
        pair("members", members),
        pair("version", text(env!("CARGO_PKG_VERSION"))),
        pair("protocol", number(u64::from(status.protocol))),
        pair("log_bytes", number(log_len)),
        pair("snapshot_bytes", number(snapshot_len)),
        pair("disk_free_bytes", disk_free(own.disk_free)),
        pair("sync_p50_ms", sync_ms(own.sync_us.0)),
        pair("sync_p99_ms", sync_ms(own.sync_us.1)),
        pair("leader_changes", elections.map_or(Reply::Nil, number)),
        pair("groups", Reply::count(map.routes().len())),
        pair("group", number(raft.group().into())),
        pair("groups_down", ids(&|route| !is_up(route))),
        pair("clock_offset_ms", Reply::Integer(status.clock_offset_ms)),
        pair("preferred_zone", text(&call.node.settings.preferred_zone())),
        pair(
            "preferred_zone_state",
            cluster.map_or(Reply::Nil, |cluster| text(&cluster.preference.state())),
        ),
    ]))
}

/// The role of a member, as this node sees it.
fn role_of(status: &Status, member: &MemberStatus) -> &'static str {
    match &status.leader {
        Some((id, _)) if *id == member.id => "leader",
        _ if member.voter => "follower",
        _ => "learner",
    }
}

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[ServerCommand::new(
    Command::server("raft.status", -1, Group::Cluster)
        .flags(Flags::NOSCRIPT)
        .flags(Flags::LOADING)
        .flags(Flags::STALE)
        .doc(
            "7.2.4",
            "O(1)",
            "[GROUP id]",
            "Returns the state of the cluster as this node sees it.",
        )
        .differs("ours"),
    At::Here,
    |call| status(call).into(),
)];

/// 0 if the file system does not tell.
fn disk_free(bytes: u64) -> Reply {
    Reply::Integer(i64::try_from(bytes).unwrap_or(0))
}
