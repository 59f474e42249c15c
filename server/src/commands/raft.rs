//! RAFT.CLUSTER, RAFT.NODE, RAFT.TRANSFER_LEADER, and INFO's section about Raft.
//!
//! The names are those of RedisRaft. Commands that take time answer later; their connection waits
//! without holding a thread.

pub mod autopilot;
pub mod groups;
mod identify;
mod locate;
pub mod status;

use std::fmt::Write;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_cluster::membership::status::Status;
use holdfast_cluster::{Cluster, GROUPS_MAX, LocalGroup, OperationError, Refusal, held};
use holdfast_config::HostPort;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::is;
use holdfast_engine::slots::slot_of;
use holdfast_engine::value::integer_text;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::types::{HOME_GROUP, Member};

use crate::member::slots::host_and_port;
use crate::member::{forming, logins};
use crate::node::Node;
use crate::route::waiting::Later;
use crate::route::{Answer, At, Call, ServerCommand, Waiting};
use crate::task;

const OFF: CommandError =
    CommandError::known("ERR Raft is off on this node: start it with --raft yes");
const NOT_AN_ADDRESS: CommandError = CommandError::known("ERR not an address: give host:port");

pub(super) fn raft_of(call: &Call<'_>) -> Result<Arc<LocalGroup>, CommandError> {
    call.node.mode().raft().map(Arc::clone).ok_or(OFF)
}

/// Runs `work` beside the connection, whose client waits for its reply.
pub(super) fn later(
    work: impl Future<Output = Result<Reply, OperationError>> + Send + 'static,
) -> Answer {
    // A separate task, so that the work goes on if the operator's connection breaks.
    let work = task::spawn(work);
    Answer::Wait(Waiting::Later(Later(Box::pin(async {
        let done =
            work.await.unwrap_or_else(|error| Err(OperationError::Rejected(error.to_string())));
        done.unwrap_or_else(|error| Reply::error(error.into()))
    }))))
}

/// The groups of a node that belongs to a cluster.
pub(super) fn groups_of(call: &Call<'_>) -> Result<Arc<Cluster>, CommandError> {
    let groups = call.node.groups.get().ok_or(OFF)?;
    groups.home().running().ok_or(CommandError::known("ERR this node belongs to no cluster"))?;
    Ok(Arc::clone(groups))
}

/// Parses `[GROUPS count]`.
fn group_count(options: &[&[u8]], default: usize) -> Result<usize, CommandError> {
    let count = match options {
        [] => return Ok(default),
        [word, count] if is(word, "GROUPS") => integer_text(count),
        _ => return Err(CommandError::SYNTAX),
    };
    let count = count.and_then(|count| usize::try_from(count).ok());
    count
        .filter(|count| (1..=GROUPS_MAX).contains(count))
        .ok_or_else(|| CommandError::new(format!("ERR a cluster has 1 to {GROUPS_MAX} groups")))
}

/// `RAFT.CLUSTER REBALANCE [DRYRUN]`: the steps, which go on after the reply.
fn rebalance(call: &mut Call<'_>) -> Answer {
    let (cluster, is_dry) = match (groups_of(call), &call.args[2..]) {
        (Err(error), _) => return error.into(),
        (Ok(cluster), []) => (cluster, false),
        (Ok(cluster), [word]) if is(word, "DRYRUN") => (cluster, true),
        _ => return CommandError::SYNTAX.into(),
    };
    later(async move {
        let steps = if is_dry {
            cluster.operator().plan_rebalance()
        } else {
            cluster.operator().rebalance()
        };
        Ok(Reply::Bulks(steps.await?.iter().map(String::as_bytes).collect()))
    })
}

/// `RAFT.CLUSTER COLOCATE prefix`: OK once its keys are in one group. With LIST: the rules.
fn colocate(call: &Call<'_>) -> Result<Answer, CommandError> {
    let (cluster, prefix) = (groups_of(call)?, Bytes::copy_from_slice(call.args[2]));
    if !is(&prefix, "LIST") {
        return Ok(later(
            async move { cluster.operator().colocate(prefix).await.map(|()| Reply::Ok) },
        ));
    }
    Ok(later(async move {
        let (prefixes, map) = (cluster.operator().colocated().await?, cluster.groups.map());
        let rule = |prefix: &Bytes| {
            Reply::Map(vec![
                (Reply::bulk(b"prefix"), Reply::bulk(prefix)),
                (Reply::bulk(b"slot"), Reply::Integer(slot_of(prefix).into())),
                (
                    Reply::bulk(b"group"),
                    map.owner(slot_of(prefix))
                        .map_or(Reply::Nil, |of| Reply::Integer(of.view.id.into())),
                ),
            ])
        };
        Ok(Reply::Array(prefixes.iter().map(rule).collect()))
    }))
}

/// `RAFT.CLUSTER INIT [GROUPS count] [FORCE]`
fn init(call: &mut Call<'_>) -> Answer {
    let raft = match raft_of(call) {
        Ok(raft) => raft,
        Err(error) => return error.into(),
    };
    let (options, is_forced) = match &call.args[2..] {
        [options @ .., word] | [word, options @ ..] if is(word, "FORCE") => (options, true),
        options => (options, false),
    };
    let has_peers = !call.node.settings.raft_peers().is_empty();
    let count =
        match group_count(options, if has_peers { call.node.settings.raft_groups() } else { 1 }) {
            Ok(count) => count,
            Err(error) => return error.into(),
        };
    let local = call.session.client.local_addr.clone();
    let node = Arc::clone(call.node);
    later(async move {
        let cluster = match has_peers && !is_forced && raft.running().is_none() {
            true => forming::wait_for_founding(&node, &raft, count).await?,
            false => forming::found(&node, &raft, &local, count).await?,
        };
        Ok(Reply::Simple(format!("OK {cluster:016x}").into()))
    })
}

fn help(_: &mut Call<'_>) -> Answer {
    super::help_reply(super::help_texts::RAFT_CLUSTER)
}

fn node_help(_: &mut Call<'_>) -> Answer {
    super::help_reply(super::help_texts::RAFT_NODE)
}

fn entry_help(_: &mut Call<'_>) -> Answer {
    super::help_reply(super::help_texts::RAFT_ENTRY)
}

/// `RAFT.CLUSTER JOIN host:port`
fn join(call: &mut Call<'_>) -> Answer {
    let raft = match raft_of(call) {
        Ok(raft) => raft,
        Err(error) => return error.into(),
    };
    let Some(addr) = address(call.args[2]) else {
        return CommandError::known("ERR not an address: give host:port of any member").into();
    };
    let node = Arc::clone(call.node);
    let client = Arc::clone(&call.session.client);
    later(async move {
        // The operator gets the reply even if the cluster refuses this login.
        client.set_changes_users(true);
        let joined = forming::join(&node, &raft, &addr).await;
        if joined.is_ok() {
            logins::wait_for_review(&node).await;
        }
        client.set_changes_users(false);
        joined.map(|id| Reply::Simple(format!("OK {id}").into()))
    })
}

fn address(text: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(text).ok()?;
    let address = HostPort::split(text)?;
    let fits = (1..=255).contains(&address.host.len()) && address.port_number()? != 0;
    fits.then(|| text.to_owned())
}

pub(super) fn node_id(text: &[u8]) -> Result<u64, CommandError> {
    let id = integer_text(text).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
    id.ok_or(CommandError::known("ERR not the number of a node"))
}

fn entry_index(text: &[u8]) -> Result<u64, CommandError> {
    let index = integer_text(text).and_then(|index| u64::try_from(index).ok());
    index.ok_or(CommandError::known("ERR not the index of an entry"))
}

/// Does `work` if this node leads group 0, and otherwise sends the command to the node that does.
fn at_leader(
    call: &Call<'_>,
    raft: Arc<LocalGroup>,
    work: impl Future<Output = Result<(), OperationError>> + Send + 'static,
) -> Answer {
    let args = call.args.iter().map(|arg| arg.to_vec()).collect();
    later(async move {
        match raft.client.run_at_leader(args).await {
            Err(Refusal::NotLeader) => work.await.map(|()| Reply::Ok),
            end => Ok(end.unwrap_or_else(|refusal| Reply::error(refusal.into()))),
        }
    })
}

/// `RAFT.NODE REMOVE id`
fn remove(call: &mut Call<'_>) -> Answer {
    let (raft, id) = match (raft_of(call), node_id(call.args[2])) {
        (Ok(raft), Ok(id)) => (raft, id),
        (Err(error), _) | (_, Err(error)) => return error.into(),
    };
    match call.node.cluster().filter(|cluster| cluster.groups.must_drain(id)).map(Arc::clone) {
        Some(cluster) => {
            later(async move { cluster.operator().drain(id).await.map(|()| Reply::Ok) })
        }
        None => at_leader(call, Arc::clone(&raft), async move { raft.changes.remove(id).await }),
    }
}

/// `RAFT.NODE UPDATE id address [raft-address]`. Without the second address, the member keeps its
/// port for members.
fn update(call: &mut Call<'_>) -> Answer {
    let (raft, id) = match (raft_of(call), node_id(call.args[2])) {
        (Ok(raft), Ok(id)) => (raft, id),
        (Err(error), _) | (_, Err(error)) => return error.into(),
    };
    if call.args.len() > 5 {
        return CommandError::SYNTAX.into();
    }
    let Some(client_addr) = address(call.args[3]) else { return NOT_AN_ADDRESS.into() };
    let raft_addr = match call.args.get(4).map(|text| address(text)) {
        Some(None) => return NOT_AN_ADDRESS.into(),
        Some(Some(given)) => given,
        None => {
            let status = raft.monitor.status();
            let known = status.members.iter().find(|other| other.id == id);
            let before = known.and_then(|other| HostPort::split(&other.member.raft_addr));
            let host = HostPort::split(&client_addr).unwrap_or_default().host;
            // An unknown id is refused below, whatever its address.
            format!("{host}:{}", before.map_or("0", |before| before.port))
        }
    };
    let member = Member { raft_addr, client_addr };
    later(async move { raft.changes.update(id, member).await.map(|()| Reply::Ok) })
}

/// The replica of this node that is held at an entry.
fn held_at(node: &Node, index: u64) -> Option<Arc<LocalGroup>> {
    let mut replicas = node.groups.get()?.groups.replicas().into_iter();
    replicas.find(|raft| raft.monitor.status().held.is_some_and(|held| held.index == index))
}

/// `RAFT.ENTRY SKIP index`
fn skip_entry(call: &mut Call<'_>) -> Answer {
    let (raft, index) = match (raft_of(call), entry_index(call.args[2])) {
        (Ok(raft), Ok(index)) => (raft, index),
        (Err(error), _) | (_, Err(error)) => return error.into(),
    };
    let group = held_at(call.node, index).map_or(HOME_GROUP, |held| held.group());
    match call.node.cluster().filter(|_| group != HOME_GROUP).map(Arc::clone) {
        Some(cluster) => {
            later(async move { cluster.orders.skip_entry(group, index).await.map(|()| Reply::Ok) })
        }
        None => {
            at_leader(call, Arc::clone(&raft), async move { held::skip_entry(&raft, index).await })
        }
    }
}

/// `RAFT.ENTRY RETRY index`
fn retry_entry(call: &mut Call<'_>) -> Answer {
    let (raft, index) = match (raft_of(call), entry_index(call.args[2])) {
        (Ok(raft), Ok(index)) => (raft, index),
        (Err(error), _) | (_, Err(error)) => return error.into(),
    };
    let raft = held_at(call.node, index).unwrap_or(raft);
    later(async move { held::retry_entry(&raft, index).await.map(|()| Reply::Ok) })
}

/// `RAFT.TRANSFER_LEADER [id]`
fn transfer_leader(call: &mut Call<'_>) -> Answer {
    let raft = match raft_of(call) {
        Ok(raft) => raft,
        Err(error) => return error.into(),
    };
    let to = match call.args.get(1).map(|text| node_id(text)).transpose() {
        Ok(to) => to,
        Err(error) => return error.into(),
    };
    let cluster = call.node.groups.get().cloned();
    later(async move {
        let id = raft.succession.hand_over(to).await?;
        if let Some(cluster) = cluster {
            cluster.preference.note_transfer(id).await;
        }
        Ok(Reply::Simple(format!("OK {id}").into()))
    })
}

/// `RAFT.ONCE client number command [arg ...]`: gets here only if the call is refused.
fn once(call: &mut Call<'_>) -> Answer {
    if let Err(error) = raft_of(call) {
        return error.into();
    }
    match crate::member::classify::tagged(call.args) {
        Ok(_) => CommandError::known("ERR not allowed here").into(),
        Err(error) => error.into(),
    }
}

pub(super) fn yes_no(yes: bool) -> &'static str {
    if yes { "yes" } else { "no" }
}

pub(super) fn leader_addr(status: &Status) -> &str {
    status.leader.as_ref().map_or("", |leader| leader.1.client_addr.as_str())
}

/// INFO's section `raft`.
pub(super) fn info(node: &Node, raft: &LocalGroup, out: &mut String) {
    let status = raft.monitor.status();
    let leader_raft = status.leader.as_ref().map_or("", |leader| leader.1.raft_addr.as_str());
    let leader_id = status.leader.as_ref().map_or(0, |leader| leader.0);
    let (entries, bytes) = status.log;
    let _ = write!(
        out,
        "raft_role:{}\r\nraft_node_id:{}\r\nraft_cluster_id:{:016x}\r\nraft_leader:{}\r\n\
         raft_leader_id:{leader_id}\r\nraft_leader_raft:{leader_raft}\r\nraft_term:{}\r\n\
         raft_quorum:{}\r\nraft_read_lease:{}\r\nraft_caught_up:{}\r\nraft_last_index:{}\r\nraft_commit_index:{}\r\n\
         raft_applied_index:{}\r\nraft_snapshot_index:{}\r\nraft_log_entries:{entries}\r\n\
         raft_log_cached_bytes:{bytes}\r\nraft_held_entry:{}\r\nraft_held_command:{}\r\n\
         raft_error:{}\r\nraft_protocol:{}\r\n\
         raft_clock_offset_ms:{}\r\nraft_members:{}\r\n",
        status.role,
        status.id,
        status.cluster,
        leader_addr(&status),
        status.term,
        yes_no(status.quorum),
        yes_no(raft.has_lease()),
        yes_no(node.groups.get().is_some_and(|cluster| cluster.groups.has_caught_up())),
        status.last_index,
        status.commit_index,
        status.applied_index,
        status.snapshot_index,
        status.held.as_ref().map_or(0, |held| held.index),
        status.held.as_ref().map_or("", |held| &held.command),
        status.failed.as_deref().unwrap_or("").replace(['\r', '\n'], " "),
        status.protocol,
        status.clock_offset_ms,
        status.members.len(),
    );
    let copy = node.data_counts();
    let _ = write!(
        out,
        "raft_reloads:{}\r\nraft_compared_shards:{}\r\nraft_differences:{}\r\nraft_slowed_percent:{}\r\n",
        copy.reloads, copy.compared_shards, copy.differences, copy.slowed_percent
    );
    lines!(out, "raft_unchanged_replies_waited": copy.unchanged_waits);
    let differing: Vec<_> =
        crate::member::peers::agreement::differences(node).iter().map(|one| one.name).collect();
    lines!(out, "raft_differing_settings": differing.join(","));
    let stuck: Vec<_> = raft.peers().stuck_links().iter().map(ToString::to_string).collect();
    lines!(out, "raft_stuck_links": stuck.join(","));
    for other in &status.members {
        let lag = other.lag.map_or("?".to_owned(), |lag| lag.entries.to_string());
        let contact = other.silent_ms.map_or("?".to_owned(), |ms| ms.to_string());
        let _ = write!(
            out,
            "raft_member{}:addr={},raft_addr={},voter={},lag={lag},last_contact_ms={contact},\
             version={}\r\n",
            other.id,
            other.member.client_addr,
            other.member.raft_addr,
            yes_no(other.voter),
            other.own.version
        );
    }
}

/// INFO's section `replication` in a cluster. The master is the leader, or with
/// `raft-client-mode standalone` every node.
pub(super) fn replication(node: &Node, status: &Status, out: &mut String) {
    let fed = node.backlog.status();
    if !node.shows_cluster() {
        lines!(out, "role": "master");
        let replicas = fed.as_ref().map_or(&[][..], |fed| &fed.replicas);
        super::replication::replicas(replicas, node.clock.monotonic_us(), out);
    } else if status.role == "leader" {
        // Clients pass this number to WAIT, which counts the followers that every group has.
        let waitable = node.cluster().map_or(usize::MAX, |cluster| cluster.gossip.followers_min());
        let others = status.members.iter().filter(|other| other.id != status.id);
        let others: Vec<_> = others.filter(|other| !other.is_lost).take(waitable).collect();
        let _ = write!(out, "role:master\r\nconnected_slaves:{}\r\n", others.len());
        for (place, other) in others.iter().enumerate() {
            let (host, port) = host_and_port(&other.member.client_addr);
            let lag = other.lag.map_or(status.last_index, |lag| lag.entries);
            let _ = write!(
                out,
                "slave{place}:ip={host},port={port},state=online,offset={},lag={}\r\n",
                status.last_index.saturating_sub(lag),
                // In seconds, as in Redis.
                other.silent_ms.unwrap_or(0) / 1000
            );
        }
    } else {
        let (host, port) = host_and_port(leader_addr(status));
        let link = if status.leader.is_some() { "up" } else { "down" };
        let leader = status.members.iter().find(|member| status.last_leader == Some(member.id));
        let silent_ms = leader.and_then(|leader| leader.silent_ms).filter(|_| link == "up");
        let silent_s = silent_ms.map_or(-1, |ms| (ms / 1000) as i64);
        let _ = write!(
            out,
            "role:slave\r\nmaster_host:{host}\r\nmaster_port:{port}\r\n\
             master_link_status:{link}\r\nmaster_last_io_seconds_ago:{silent_s}\r\n\
             master_sync_in_progress:0\r\nslave_read_repl_offset:{}\r\n\
             slave_repl_offset:{}\r\nslave_priority:0\r\nslave_read_only:1\r\n\
             replica_announced:1\r\nconnected_slaves:0\r\n",
            status.last_index, status.applied_index
        );
    }
    // A replica of Redis's kind counts bytes, and is compared with this offset.
    let (history, offset) = match &fed {
        Some(fed) => (fed.end.history.clone(), fed.end.offset),
        None => (format!("{:016x}{}", status.cluster, &node.run_id[..24]), status.applied_index),
    };
    super::replication::position(&history, offset, out);
    super::replication::backlog(node, fed.as_ref(), out);
}

pub(super) const OPERATOR: Flags =
    Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::NO_MULTI).with(Flags::STALE);

/// The row of the subcommand HELP of a container.
const fn help_of(container: &'static str) -> Command {
    Command::server("help", 2, Group::Cluster)
        .of(container)
        .flags(Flags::LOADING.with(Flags::STALE))
        .doc("7.2.4", "O(1)", "", "Returns helpful text about the different subcommands.")
        .differs("ours")
}

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[
    ServerCommand::container(
        Command::container("raft.cluster", Group::Cluster, &[]).doc(
            "7.2.4",
            "Depends on subcommand.",
            "",
            "A container for commands that make a cluster.",
        ),
        &[
            ServerCommand::new(
                Command::server("colocate", 3, Group::Cluster)
                    .of("raft.cluster")
                    .flags(OPERATOR)
                    .doc(
                        "7.2.4",
                        "O(N) with N being the number of all keys",
                        "<prefix | LIST>",
                        "Keeps all keys with a prefix in one Raft group, or lists such prefixes.",
                    )
                    .differs("ours"),
                At::Here,
                |call| colocate(call).unwrap_or_else(Answer::from),
            ),
            ServerCommand::new(help_of("raft.cluster"), At::Here, help),
            identify::ROW,
            ServerCommand::new(
                Command::server("init", -2, Group::Cluster)
                    .of("raft.cluster")
                    .flags(OPERATOR)
                    .doc("7.2.4", "O(1)", "[GROUPS count] [FORCE]", "Founds a cluster of this node alone.")
                    .differs("ours; the name is RedisRaft's"),
                At::Here,
                init,
            ),
            ServerCommand::new(
                Command::server("join", 3, Group::Cluster)
                    .of("raft.cluster")
                    .flags(OPERATOR)
                    .doc(
                        "7.2.4",
                        "O(N) with N being the size of the data set",
                        "address",
                        "Joins the cluster of which a member is at this address; answers once this node votes.",
                    )
                    .differs("ours; the name is RedisRaft's"),
                At::Here,
                join,
            ),
            locate::ROW,
            ServerCommand::new(
                Command::server("rebalance", -2, Group::Cluster)
                    .of("raft.cluster")
                    .flags(OPERATOR)
                    .doc(
                        "7.2.4",
                        "O(N) with N being the size of the groups that move",
                        "[DRYRUN]",
                        "Spreads the replicas and leaders of the Raft groups evenly.",
                    )
                    .differs("ours"),
                At::Leader,
                rebalance,
            ),
        ],
    ),
    ServerCommand::container(
        Command::container("raft.node", Group::Cluster, &[]).doc(
            "7.2.4",
            "Depends on subcommand.",
            "",
            "A container for commands about members of the cluster.",
        ),
        &[
            ServerCommand::new(help_of("raft.node"), At::Here, node_help),
            ServerCommand::new(
                Command::server("remove", 3, Group::Cluster)
                    .of("raft.node")
                    .flags(OPERATOR)
                    .doc("7.2.4", "O(1)", "id", "Removes a member from the cluster.")
                    .differs("ours; the name is RedisRaft's"),
                At::AsksLeaders,
                remove,
            ),
            ServerCommand::new(
                Command::server("update", -4, Group::Cluster)
                    .of("raft.node")
                    .flags(OPERATOR)
                    .doc(
                        "7.2.4",
                        "O(1)",
                        "id address [raft-address]",
                        "Tells all members where a member is now.",
                    )
                    .differs("ours"),
                At::Leader,
                update,
            ),
        ],
    ),
    ServerCommand::container(
        Command::container("raft.entry", Group::Cluster, &[]).doc(
            "7.2.4",
            "Depends on subcommand.",
            "",
            "A container for commands about an entry of the log that ends the server.",
        ),
        &[
            ServerCommand::new(help_of("raft.entry"), At::Here, entry_help),
            ServerCommand::new(
                Command::server("skip", 3, Group::Cluster)
                    .of("raft.entry")
                    .flags(OPERATOR)
                    .doc(
                        "7.2.4",
                        "O(1)",
                        "index",
                        "Makes all members skip the log entry at which they have stopped.",
                    )
                    .differs("ours"),
                At::AsksLeaders,
                skip_entry,
            ),
            ServerCommand::new(
                Command::server("retry", 3, Group::Cluster)
                    .of("raft.entry")
                    .flags(OPERATOR)
                    .doc(
                        "7.2.4",
                        "O(N) with N being the length of the log behind it",
                        "index",
                        "Makes this node apply again the log entry at which it has stopped.",
                    )
                    .differs("ours"),
                At::Here,
                retry_entry,
            ),
        ],
    ),
    ServerCommand::new(
        Command::server("raft.transfer_leader", -1, Group::Cluster)
            .flags(OPERATOR)
            .doc("7.2.4", "O(1)", "[id]", "Hands leadership over to another member.")
            .differs("ours; the name is RedisRaft's"),
        At::Leader,
        transfer_leader,
    ),
    ServerCommand::new(
        Command::server("raft.once", -4, Group::Cluster)
            .flags(Flags::NOSCRIPT.with(Flags::NO_MULTI))
            .doc(
                "7.2.4",
                "That of the command",
                "client number command [arg ...]",
                "Runs a command unless it ran before under this number; answers the first reply.",
            )
            .differs("ours: makes the retry of a write safe whose outcome was unknown"),
        At::Once,
        once,
    ),
];
