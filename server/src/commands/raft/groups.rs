//! RAFT.GROUP, and the lines about groups in INFO's section `raft`.

use std::collections::BTreeSet;
use std::fmt::Write;

use holdfast_cluster::membership::status::Status;
use holdfast_cluster::{Cluster, Route};
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::is;
use holdfast_engine::value::integer_text;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::types::GroupId;

use super::{OPERATOR, groups_of, later, node_id, yes_no};
use crate::commands::cluster::keys::slot_argument;
use crate::route::{Answer, At, Call, ServerCommand};

type Answered = Result<Answer, CommandError>;

pub(super) fn group_id(text: &[u8]) -> Result<GroupId, CommandError> {
    let id = integer_text(text).and_then(|id| GroupId::try_from(id).ok());
    id.ok_or(CommandError::known("ERR not the number of a group"))
}

pub(super) fn number(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// `RAFT.GROUP LIST`: the groups in the order of their slots, as this node knows them.
fn list(call: &Call<'_>) -> Answered {
    let cluster = groups_of(call)?;
    let (map, nodes) = (cluster.groups.look(), cluster.groups.nodes());
    let text = |text: &str| Reply::bulk(text.as_bytes());
    let ids = |ids: &BTreeSet<u64>| Reply::Array(ids.iter().copied().map(number).collect());
    let listed = map.routes().iter().map(|route @ Route { view, group }| {
        let own = cluster.groups.replica(view.id).map(|replica| replica.monitor.status());
        let fields = [
            ("id", number(view.id.into())),
            ("first_slot", number(view.slots.first.into())),
            ("last_slot", number(view.slots.last().into())),
            ("leader_id", number(view.leader)),
            ("leader", text(nodes.get(&view.leader).map_or("", |node| &node.client_addr))),
            ("term", number(view.term)),
            ("quorum", text(yes_no(cluster.gossip.is_up(route)))),
            ("voters", ids(&view.voters)),
            ("learners", ids(&view.learners)),
            ("role", text(own.as_ref().map_or("none", |own| own.role))),
            ("applied_index", own.as_ref().map_or(Reply::Nil, |own| number(own.applied_index))),
            ("held_entry", own.and_then(|own| own.held).map_or(Reply::Nil, |at| number(at.index))),
            ("prepared", Reply::count(group.local().map_or(0, |own| own.open_transactions().0))),
            ("leaving_slots", number(group.local().map_or(0, |own| own.leaving_slots().into()))),
        ];
        Reply::Map(fields.into_iter().map(|(name, value)| (text(name), value)).collect())
    });
    Ok(Reply::Array(listed.collect()).into())
}

/// `RAFT.GROUP SPLIT id [AT slot]`: OK once the new group serves.
fn split(call: &Call<'_>) -> Answered {
    let (cluster, id) = (groups_of(call)?, group_id(call.args[2])?);
    let at = match call.args[3..] {
        [] => None,
        [word, slot] if is(word, "AT") => Some(slot_argument(slot)?),
        _ => return Err(CommandError::SYNTAX),
    };
    Ok(later(async move { cluster.operator().split(id, at).await.map(|()| Reply::Ok) }))
}

/// `RAFT.GROUP MERGE id id`: OK once the lower group has all slots of both.
fn merge(call: &Call<'_>) -> Answered {
    let (cluster, one, other) =
        (groups_of(call)?, group_id(call.args[2])?, group_id(call.args[3])?);
    Ok(later(async move { cluster.operator().merge(one, other).await.map(|()| Reply::Ok) }))
}

/// `RAFT.GROUP RECOVER id`: OK once the group serves with its survivors.
fn recover(call: &Call<'_>) -> Answered {
    let (cluster, id) = (groups_of(call)?, group_id(call.args[2])?);
    Ok(later(async move { cluster.orders.recover(id).await.map(|()| Reply::Ok) }))
}

/// `RAFT.GROUP MOVE id FROM node TO node`: OK once the first node is no member any more.
fn move_(call: &Call<'_>) -> Answered {
    let (cluster, id) = (groups_of(call)?, group_id(call.args[2])?);
    if !is(call.args[3], "FROM") || !is(call.args[5], "TO") {
        return Err(CommandError::SYNTAX);
    }
    let nodes = (node_id(call.args[4])?, node_id(call.args[6])?);
    Ok(later(async move { cluster.operator().move_replica(id, nodes).await.map(|()| Reply::Ok) }))
}

/// `RAFT.GROUP TRANSFER id node`: OK once the node leads the group.
fn transfer(call: &Call<'_>) -> Answered {
    let (cluster, id, node) = (groups_of(call)?, group_id(call.args[2])?, node_id(call.args[3])?);
    Ok(later(async move { cluster.orders.transfer(id, node).await.map(|()| Reply::Ok) }))
}

/// The lines of INFO's section `raft` about groups.
pub(crate) fn info(cluster: &Cluster, out: &mut String) {
    let (map, replicas) = (cluster.groups.map(), cluster.groups.replicas());
    let open = replicas.iter().map(|replica| replica.open_transactions());
    let (prepared, decided) = open.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    lines!(out,
        "raft_groups": map.routes().len(),
        "raft_groups_held": replicas.len(),
        "raft_groups_led": replicas.iter().filter(|replica| replica.leads()).count(),
        "raft_rebalancing": yes_no(cluster.home().operations.is_balancing()),
        "raft_transactions_prepared": prepared,
        "raft_transactions_decided": decided,
    );
    let spread = cluster.home().engine().keyspace().colocation().spread().join(&b' ');
    if !spread.is_empty() {
        lines!(out, "raft_spread_keys": String::from_utf8_lossy(&spread));
    }
    for (nth, (prefix, count)) in cluster.crossings().iter().enumerate() {
        let _ = write!(out, "raft_crossing{nth}:prefix={prefix},commands={count}\r\n");
    }
    for route @ Route { view, group } in map.routes() {
        let own = group
            .local()
            .map_or(Status { role: "none", ..Status::default() }, |own| own.monitor.status());
        let _ = write!(
            out,
            "raft_group{}:slots={},leader_id={},term={},quorum={},voters={},role={},\
             applied_index={},snapshot_index={}\r\n",
            view.id,
            view.slots,
            view.leader,
            view.term,
            yes_no(cluster.gossip.is_up(route)),
            view.voters.len(),
            own.role,
            own.applied_index,
            own.snapshot_index,
        );
    }
}

const fn sub(name: &'static str, arity: i32) -> Command {
    Command::server(name, arity, Group::Cluster).of("raft.group").differs("ours")
}

const ANY_TIME: Flags = Flags::LOADING.with(Flags::STALE);

const GROUP: &[ServerCommand] = &[
    ServerCommand::new(
        sub("help", 2).flags(ANY_TIME).doc(
            "7.2.4",
            "O(1)",
            "",
            "Returns helpful text about the different subcommands.",
        ),
        At::Here,
        |_| crate::commands::help_reply(crate::commands::help_texts::RAFT_GROUP),
    ),
    ServerCommand::new(
        sub("list", 2).flags(ANY_TIME.with(Flags::NOSCRIPT)).doc(
            "7.2.4",
            "O(N) with N being the number of groups",
            "",
            "Returns the Raft groups with their slots, nodes and leaders.",
        ),
        At::Here,
        |call| list(call).unwrap_or_else(Answer::from),
    ),
    ServerCommand::new(
        sub("merge", 4).flags(OPERATOR).doc(
            "7.2.4",
            "O(N) with N being the size of the upper group",
            "id other-id",
            "Joins two Raft groups whose slots are neighbours.",
        ),
        At::Here,
        |call| merge(call).unwrap_or_else(Answer::from),
    ),
    ServerCommand::new(
        sub("move", 7).flags(OPERATOR).doc(
            "7.2.4",
            "O(N) with N being the size of the group",
            "id FROM source TO destination",
            "Moves a replica of a Raft group to another node.",
        ),
        At::Here,
        |call| move_(call).unwrap_or_else(Answer::from),
    ),
    ServerCommand::new(
        sub("recover", 3).flags(OPERATOR).doc(
            "7.2.4",
            "O(1)",
            "id",
            "Revives a Raft group whose majority is lost for good.",
        ),
        At::Here,
        |call| recover(call).unwrap_or_else(Answer::from),
    ),
    ServerCommand::new(
        sub("split", -3).flags(OPERATOR).doc(
            "7.2.4",
            "O(N) with N being the size of the group",
            "id [AT slot]",
            "Gives the upper slots of a Raft group to a new group. With several groups, a failover can lose popped jobs.",
        ),
        At::Here,
        |call| split(call).unwrap_or_else(Answer::from),
    ),
    ServerCommand::new(
        sub("transfer", 4).flags(OPERATOR).doc(
            "7.2.4",
            "O(1)",
            "id node",
            "Makes a node the leader of a Raft group.",
        ),
        At::Here,
        |call| transfer(call).unwrap_or_else(Answer::from),
    ),
];

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[ServerCommand::container(
    Command::container("raft.group", Group::Cluster, &[]).doc(
        "7.2.4",
        "Depends on subcommand.",
        "",
        "A container for commands about Raft groups.",
    ),
    GROUP,
)];
