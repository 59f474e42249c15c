//! SYNC, PSYNC and REPLCONF: what replicas of Redis send, and tools that copy the data.

use std::fs::File;
use std::io;
use std::sync::Arc;

use holdfast_config::HostPort;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::value::integer_text;
use holdfast_engine::{CommandError, Reply};
use tokio::sync::oneshot;

use crate::commands::current::wait_until_current;
use crate::node::backlog::{Named, Place};
use crate::node::source::Stage;
use crate::node::{Node, random_hex};
use crate::persistence::saves::{Reader, functions_for_client, snapshot_for_client};
use crate::replicaof::cluster::shown_link;
use crate::replicaof::promotion;
use crate::route::waiting::{Feeding, LaterFile};
use crate::route::{Answer, At, Call, ServerCommand, Waiting, table};
use crate::session::SnapshotContent;
use crate::settings::profile;

/// Writes a snapshot. Calls `at_cut` at the moment whose state it holds.
fn snapshot(
    node: &Arc<Node>,
    reader: Reader,
    profile: String,
    at_cut: impl FnOnce() + Send + 'static,
) -> LaterFile {
    let node = Arc::clone(node);
    in_background(move || snapshot_for_client(&node, reader, profile, at_cut))
}

fn in_background(write: impl FnOnce() -> io::Result<File> + Send + 'static) -> LaterFile {
    let work = tokio::task::spawn_blocking(write);
    LaterFile(Box::pin(async {
        let written = work.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        written.map_err(|error| CommandError::new(format!("ERR no snapshot can be sent: {error}")))
    }))
}

/// Begins to feed a replica, after a snapshot. PSYNC also tells it where the changes begin.
fn begin(call: &Call<'_>, tells_place: bool) -> Answer {
    // `redis-cli --replica` asks for an empty snapshot, and discards a full one just as well.
    let node = Arc::clone(call.node);
    let (client, named) = (call.session.client.id, named(call));
    let (tell, place) = oneshot::channel::<Place>();
    let at_cut = move || {
        let record = || {
            node.replica.engine.keyspace().tell_changes(true);
            random_hex(40)
        };
        let _ = tell.send(node.backlog.begin(client, named, record));
    };
    let file = snapshot(call.node, Reader::AnyRedis, String::new(), at_cut);
    Answer::Wait(Waiting::Feed(Feeding::Begins { place: tells_place.then_some(place), file }))
}

/// The address that INFO shows for a replica.
fn named(call: &Call<'_>) -> Named {
    let copier = &call.session.copier;
    let seen = HostPort::split(&call.session.client.addr).unwrap_or_default().host;
    let host_of_copy = copier.host.strip_prefix(Named::COPY_PREFIX);
    let announced = host_of_copy.unwrap_or(&copier.host);
    let host = if announced.is_empty() { seen } else { announced };
    let is_copy = host_of_copy.is_some() || call.session.client.names().name == Named::COPY;
    Named { host: host.trim_matches(['[', ']']).to_owned(), port: copier.port, is_copy }
}

/// Checks that this node has the data of its cluster, and of its own source. That also ends the attempt of a server to
/// replicate itself.
fn check_data(node: &Node) -> Result<(), CommandError> {
    wait_until_current(node)?;
    if node.source.is_loading() || shown_link(node).is_some_and(|link| link.stage != Stage::Up) {
        return Err(CommandError::known(
            "NOMASTERLINK Can't SYNC while not connected with my master",
        ));
    }
    Ok(())
}

/// The error for replicas, if this node cannot feed one.
fn refusal(node: &Node) -> Option<CommandError> {
    node.needs_one_group("feeding a replica").or_else(|| check_data(node).err())
}

/// `SYNC`: a snapshot as an RDB file, and then all changes. After `REPLCONF rdb-only 1`, as from
/// `redis-cli --rdb`, only the snapshot.
fn sync(call: &mut Call<'_>) -> Answer {
    if call.session.copier.rdb_only {
        if let Err(error) = check_data(call.node) {
            return error.into();
        }
        let content = call.session.copier.content;
        if content != SnapshotContent::Everything {
            let node = Arc::clone(call.node);
            let file = in_background(move || functions_for_client(&node, content));
            return Answer::Wait(Waiting::File(file));
        }
        let user = call.node.acl.get(&call.session.client.user());
        // The file must not show a user what no command would.
        let may = |args| user.as_deref().is_some_and(|user| table().allows(user, args));
        let profile = (may(&[b"ACL", b"LIST"]) && may(&[b"CONFIG", b"GET", b"*"]))
            .then(|| profile::of(call.node));
        if profile.is_none() {
            tracing::warn!(
                "a snapshot is sent without users and settings, because its client may not run ACL LIST and CONFIG GET"
            );
        }
        return Answer::Wait(Waiting::File(snapshot(
            call.node,
            Reader::Client,
            profile.unwrap_or_default(),
            || {},
        )));
    }
    refusal(call.node).map_or_else(|| begin(call, false), Answer::from)
}

/// `PSYNC replicationid offset [FAILOVER]`: all changes from this byte on; before them a snapshot,
/// if this server has not kept them so long. With FAILOVER, this replica becomes the master first.
fn psync(call: &mut Call<'_>) -> Answer {
    let (history, next) = (call.args[1], integer_text(call.args[2]));
    let Some(next) = next else { return CommandError::NOT_AN_INTEGER.into() };
    if call.args.get(3).is_some_and(|word| word.eq_ignore_ascii_case(b"failover"))
        && let Err(error) = promotion::take_over(call.node, history)
    {
        return error.into();
    }
    if let Some(error) = refusal(call.node) {
        return error.into();
    }
    if history != b"?"
        && let Some(history) =
            call.node.backlog.resume(call.session.client.id, named(call), (history, next))
    {
        return Answer::Wait(Waiting::Feed(Feeding::GoesOn(history)));
    }
    begin(call, true)
}

/// `REPLCONF option value ...`: what a client says about itself before it asks for a copy.
fn replconf(call: &mut Call<'_>) -> Answer {
    let (pairs, []) = call.args[1..].as_chunks::<2>() else { return CommandError::SYNTAX.into() };
    let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
    for [name, value] in pairs {
        let copier = &mut call.session.copier;
        match name.to_ascii_lowercase().as_slice() {
            b"rdb-only" => copier.rdb_only = *value == b"1",
            b"rdb-filter-only" => match filtered(&text(value)) {
                Ok(content) => copier.content = content,
                Err(error) => return error.into(),
            },
            b"ip-address" => copier.host = text(value),
            b"listening-port" => match integer_text(value).and_then(|port| port.try_into().ok()) {
                Some(port) => copier.port = port,
                None => return CommandError::NOT_AN_INTEGER.into(),
            },
            // A file of known length suits every replica. None depends on this server's release.
            b"capa" | b"version" => {}
            // Only a replica that is being fed has anything to acknowledge.
            b"ack" | b"getack" => return Answer::Many(Vec::new()),
            _ => {
                let name = text(name);
                return CommandError::new(format!("ERR Unrecognized REPLCONF option: {name}"))
                    .into();
            }
        }
    }
    Reply::Ok.into()
}

/// Parses the list of `rdb-filter-only`.
fn filtered(list: &str) -> Result<SnapshotContent, CommandError> {
    let mut content = SnapshotContent::Nothing;
    for word in list.split_whitespace() {
        if !word.eq_ignore_ascii_case("functions") {
            return Err(CommandError::new(format!(
                "ERR Unsupported rdb-filter-only option: {word}"
            )));
        }
        content = SnapshotContent::Functions;
    }
    Ok(content)
}

const ADMIN: Flags = Flags::ADMIN.with(Flags::NOSCRIPT);
const DIFFERS: &str = "for replicas of version 7 and later, which get no locks, and of the rest \
                       what their release can store";

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[
    ServerCommand::new(
        Command::server("sync", 1, Group::Server)
            .flags(ADMIN.with(Flags::NO_MULTI))
            .doc("1.0.0", "", "", "An internal command used in replication.")
            .differs(DIFFERS),
        At::Here,
        sync,
    ),
    ServerCommand::new(
        Command::server("psync", -3, Group::Server)
            .flags(ADMIN.with(Flags::NO_MULTI))
            .doc("2.8.0", "", "replicationid offset", "An internal command used in replication.")
            .differs(DIFFERS),
        At::Here,
        psync,
    ),
    ServerCommand::new(
        Command::server("replconf", -1, Group::Server)
            .flags(ADMIN.with(Flags::LOADING).with(Flags::STALE).with(Flags::ALLOW_BUSY))
            .doc(
                "3.0.0",
                "O(1)",
                "",
                "An internal command for configuring the replication stream.",
            ),
        At::Here,
        replconf,
    ),
];
