//! WAIT, LOLWUT, MONITOR and MODULE.

use std::time::Duration;

use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::value::integer_text;
use holdfast_engine::{CommandError, Reply};

use super::{help_reply, help_texts};
use crate::node::Node;
use crate::route::{Answer, At, Call, ServerCommand, Waiting, WantedCopies};

/// The server's mode in INFO and HELLO, except on `sentinel-port`.
pub(super) fn mode(node: &Node) -> &'static str {
    if node.shows_cluster() { "cluster" } else { "standalone" }
}

/// Parses a timeout in milliseconds. 0 means no timeout.
pub(super) fn timeout(text: &[u8]) -> Result<Option<Duration>, CommandError> {
    let ms = integer_text(text)
        .ok_or(CommandError::known("ERR timeout is not an integer or out of range"))?;
    let ms = u64::try_from(ms).map_err(|_| CommandError::known("ERR timeout is negative"))?;
    Ok((ms > 0).then(|| Duration::from_millis(ms)))
}

/// `WAIT numreplicas timeout`: how many replicas have what this client wrote. Outside a cluster
/// there are no replicas, so a client that asks for any waits for its timeout.
fn wait(call: &mut Call<'_>) -> Answer {
    let Some(replicas) = integer_text(call.args[1]) else {
        return CommandError::NOT_AN_INTEGER.into();
    };
    match timeout(call.args[2]) {
        Err(error) => error.into(),
        Ok(_) if call.in_transaction => Reply::Integer(0).into(),
        Ok(_) if replicas <= 0 && call.node.mode().raft().is_none() => Reply::Integer(0).into(),
        Ok(timeout) => Answer::Wait(Waiting::Replicas {
            wanted: WantedCopies { local: None, replicas: u64::try_from(replicas).unwrap_or(0) },
            timeout,
        }),
    }
}

/// `LOLWUT [VERSION version]`
fn lolwut(call: &mut Call<'_>) -> Answer {
    if let [_, option, version, ..] = call.args
        && option.eq_ignore_ascii_case(b"version")
        && integer_text(version).is_none()
    {
        return CommandError::NOT_AN_INTEGER.into();
    }
    const PICTURE: &str = "\
        \x20      .--.\n\
        \x20     / .. \\\n\
        \x20     | || |\n\
        \x20   .-'----'-.\n\
        \x20   |  .--.  |\n\
        \x20   |  '||'  |   hold fast\n\
        \x20   |   ''   |\n\
        \x20   '--------'\n";
    let text = format!(
        "{PICTURE}\nRedis ver. {} (Holdfast {})\n",
        holdfast_config::REDIS_VERSION,
        env!("CARGO_PKG_VERSION")
    );
    Reply::Verbatim(text.into()).into()
}

/// `MONITOR`: sends the client every command from now on.
fn monitor(call: &mut Call<'_>) -> Answer {
    if call.in_transaction {
        return CommandError::known("ERR MONITOR isn't allowed for DENY BLOCKING client").into();
    }
    if !call.session.monitor {
        call.session.monitor = true;
        call.session.publish();
        // OK must come before the first line, and lines are queued from now on.
        call.node.monitors.add(std::sync::Arc::clone(&call.session.client));
    }
    Reply::Ok.into()
}

/// `MODULE LIST`: always empty.
fn module_list(_: &mut Call<'_>) -> Answer {
    Reply::Array(Vec::new()).into()
}

/// `MODULE LOAD | LOADEX | UNLOAD`
fn no_modules(_: &mut Call<'_>) -> Answer {
    CommandError::known("ERR modules are not supported").into()
}

fn module_help(_: &mut Call<'_>) -> Answer {
    help_reply(help_texts::MODULE)
}

const ADMIN: Flags = Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::LOADING).with(Flags::STALE);

const fn module(name: &'static str, arity: i32) -> Command {
    Command::server(name, arity, Group::Server).of("module")
}

const OPERATOR: Flags = Flags::ADMIN.with(Flags::NOSCRIPT);
const NO_MODULES: &str = "refused: modules are not supported";

const MODULE: &[ServerCommand] = &[
    ServerCommand::new(
        module("help", 2).flags(Flags::LOADING.with(Flags::STALE)).doc(
            "5.0.0",
            "O(1)",
            "",
            "Returns helpful text about the different subcommands.",
        ),
        At::Here,
        module_help,
    ),
    ServerCommand::new(
        module("list", 2)
            .flags(OPERATOR)
            .doc(
                "4.0.0",
                "O(N) where N is the number of loaded modules.",
                "",
                "Returns all loaded modules.",
            )
            .differs("always empty: modules are not supported"),
        At::Here,
        module_list,
    ),
    ServerCommand::new(
        module("load", -3)
            .flags(OPERATOR)
            .doc("4.0.0", "O(1)", "path [arg [arg ...]]", "Loads a module.")
            .differs(NO_MODULES),
        At::Here,
        no_modules,
    ),
    ServerCommand::new(
        module("loadex", -3)
            .flags(OPERATOR)
            .doc(
                "7.0.0",
                "O(1)",
                "path [CONFIG name value [CONFIG name value ...]] [ARGS arg [arg ...]]",
                "Loads a module using extended parameters.",
            )
            .differs(NO_MODULES),
        At::Here,
        no_modules,
    ),
    ServerCommand::new(
        module("unload", 3)
            .flags(OPERATOR)
            .doc("4.0.0", "O(1)", "name", "Unloads a module.")
            .differs(NO_MODULES),
        At::Here,
        no_modules,
    ),
];

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[
    ServerCommand::new(
        Command::server("wait", 3, Group::Generic).flags(Flags::BLOCKING.with(Flags::CONNECTION)).doc(
            "3.0.0",
            "O(1)",
            "numreplicas timeout",
            "Blocks until the asynchronous replication of all preceding write commands sent by the connection is completed.",
        ),
        At::Here,
        wait,
    ),
    ServerCommand::new(
        Command::server("lolwut", -1, Group::Server)
            .flags(Flags::READONLY.with(Flags::FAST))
            .doc("5.0.0", "", "[VERSION version]", "Displays computer art and the Redis version"),
        At::Here,
        lolwut,
    ),
    ServerCommand::new(
        Command::server("monitor", 1, Group::Server)
            .flags(ADMIN)
            .doc("1.0.0", "", "", "Listens for all requests received by the server in real-time."),
        At::Here,
        monitor,
    ),
    ServerCommand::container(
        Command::container("module", Group::Server, &[]).doc(
            "4.0.0",
            "Depends on subcommand.",
            "",
            "A container for module commands.",
        ),
        MODULE,
    ),
];
