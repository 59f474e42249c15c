//! RAFT.AUTOPILOT

use holdfast_backup::Time;
use holdfast_cluster::Report;
use holdfast_cluster::entry::batch::Items;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::{CommandError, Reply};

use super::{OPERATOR, groups_of, raft_of};
use crate::commands::config::proposed;
use crate::node::Node;
use crate::route::{Answer, At, Call, ServerCommand};
use crate::settings::shared;

/// `off`, `paused` or `on`.
pub fn state(node: &Node) -> &'static str {
    match node.settings.raft_autopilot_paused() {
        _ if node.settings.raft_peers().is_empty() => "off",
        true => "paused",
        false => "on",
    }
}

/// What the autopilot has done, and what it or this node waits for.
pub fn report(node: &Node) -> Report {
    let mut report =
        node.mode().raft().map(|raft| raft.operations.report().clone()).unwrap_or_default();
    report.waits_for.extend(node.presence.waits_for());
    report
}

fn status(call: &Call<'_>) -> Result<Reply, CommandError> {
    let report = raft_of(call).map(|_| report(call.node))?;
    let text = |text: &str| Reply::bulk(text.as_bytes());
    let actions = report.actions.iter().map(|(unix_s, action)| {
        text(&format!("{} {action}", Time(unix_s * 1000)).replacen(".000Z", "Z", 1))
    });
    Ok(Reply::Map(vec![
        (text("state"), text(state(call.node))),
        (text("waits_for"), Reply::Array(report.waits_for.iter().map(|what| text(what)).collect())),
        (text("actions"), Reply::Array(actions.collect())),
    ]))
}

/// Through the log, so that it holds for the next leader too.
fn set_paused(call: &Call<'_>, value: &[u8]) -> Result<Answer, CommandError> {
    let (cluster, mut items) = (groups_of(call)?, Items::default());
    if state(call.node) == "off" {
        return Err(CommandError::known(
            "ERR the autopilot is off: start the nodes with raft-peers",
        ));
    }
    items.settings(&[b"raft-autopilot-paused", value]);
    Ok(proposed(async move { shared::propose(cluster.home(), items).await.map(|()| Reply::Ok) }))
}

const fn sub(name: &'static str, flags: Flags, about: &'static str) -> Command {
    Command::server(name, 2, Group::Cluster)
        .of("raft.autopilot")
        .flags(flags)
        .doc("7.2.4", "O(1)", "", about)
        .differs("ours")
}

const ANY_TIME: Flags = Flags::LOADING.with(Flags::STALE);

const AUTOPILOT: &[ServerCommand] = &[
    ServerCommand::new(
        sub("help", ANY_TIME, "Returns helpful text about the different subcommands."),
        At::Here,
        |_| crate::commands::help_reply(crate::commands::help_texts::RAFT_AUTOPILOT),
    ),
    ServerCommand::new(
        sub("pause", OPERATOR, "Lets the autopilot begin no further change."),
        At::Here,
        |call| set_paused(call, b"yes").unwrap_or_else(Answer::from),
    ),
    ServerCommand::new(sub("resume", OPERATOR, "Lets the autopilot go on."), At::Here, |call| {
        set_paused(call, b"no").unwrap_or_else(Answer::from)
    }),
    ServerCommand::new(
        sub(
            "status",
            ANY_TIME.with(Flags::NOSCRIPT),
            "Returns what the autopilot has done, and what it waits for.",
        ),
        At::Here,
        |call| status(call).into(),
    ),
];

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[ServerCommand::container(
    Command::container("raft.autopilot", Group::Cluster, &[]).doc(
        "7.2.4",
        "Depends on subcommand.",
        "",
        "A container for commands about the autopilot.",
    ),
    AUTOPILOT,
)];
