//! SCRIPT LOAD, EXISTS, SHOW, FLUSH, KILL, DEBUG, HELP.

use holdfast_cluster::protocol::requests::RunCommand;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::host::ScriptKind;
use holdfast_engine::{CommandError, Reply};

use super::client::remote_clients;
use crate::route::exec::scripts::{Cache, SHOW, is_flush};
use crate::route::{Answer, At, Call, ServerCommand};

/// `SCRIPT LOAD script`: keeps a script and answers its SHA1.
fn load(call: &mut Call<'_>) -> Answer {
    call.node.replica.engine.load_script(call.args[2]).map(|sha| Reply::bulk(sha.as_bytes())).into()
}

/// `SCRIPT EXISTS sha1 [sha1 ...]`: 1 or 0 for each.
fn exists(call: &mut Call<'_>) -> Answer {
    Cache::of(&call.node.replica.engine).exists(&call.args[2..]).into()
}

/// `SCRIPT SHOW sha1`: the text of a script.
fn show(call: &mut Call<'_>) -> Answer {
    Cache::of(&call.node.replica.engine).show(call.args[2]).into()
}

/// `SCRIPT FLUSH [ASYNC | SYNC]`
fn flush(call: &mut Call<'_>) -> Answer {
    if !is_flush(call.args) {
        return CommandError::known("ERR SCRIPT FLUSH only support SYNC|ASYNC option").into();
    }
    call.node.replica.engine.scripts().flush();
    Reply::Ok.into()
}

/// `SCRIPT KILL`: stops scripts that run for long and have not written.
fn kill(call: &mut Call<'_>) -> Answer {
    match call.node.scripts.kill(ScriptKind::Script) {
        Ok(()) => Reply::Ok.into(),
        Err(error) if error == CommandError::NOT_BUSY => kill_elsewhere(call),
        Err(error) => error.into(),
    }
}

/// In a cluster a script runs at the leader of its keys, whichever node its client has reached.
fn kill_elsewhere(call: &Call<'_>) -> Answer {
    if call.in_transaction {
        return CommandError::NOT_BUSY.into();
    }
    let request = RunCommand(call.args.iter().map(|arg| arg.to_vec()).collect());
    remote_clients::ask_reachable(call, remote_clients::others(call), request, |answers| {
        let mut reply = Reply::error(CommandError::NOT_BUSY);
        for answer in answers {
            match answer {
                Reply::Ok => return Reply::Ok,
                Reply::Error(error) if error.code() == "UNKILLABLE" => {
                    reply = Reply::Error(error);
                }
                _ => {}
            }
        }
        reply
    })
}

/// `SCRIPT DEBUG YES|SYNC|NO`: there is no debugger. A client that asks for it sends its script
/// anyway (`redis-cli --ldb` does) and expects that it changes nothing. So the connection's scripts
/// are refused until it sends NO.
fn debug(call: &mut Call<'_>) -> Answer {
    let mode = call.args[2];
    if mode.eq_ignore_ascii_case(b"no") {
        call.session.wants_debugger = false;
        return Reply::Ok.into();
    }
    if mode.eq_ignore_ascii_case(b"yes") || mode.eq_ignore_ascii_case(b"sync") {
        call.session.wants_debugger = true;
        return CommandError::known("ERR the Lua debugger is not supported").into();
    }
    CommandError::known("ERR Use SCRIPT DEBUG YES/SYNC/NO").into()
}

/// `SCRIPT HELP`
fn help(_call: &mut Call<'_>) -> Answer {
    const LINES: &[&str] = &[
        "SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "DEBUG (YES|SYNC|NO)",
        "    Set the debug mode for subsequent scripts executed. Only NO is supported.",
        "EXISTS <sha1> [<sha1> ...]",
        "    Return information about the existence of the scripts in the script cache.",
        "FLUSH [ASYNC|SYNC]",
        "    Flush the Lua scripts cache. Very dangerous on replicas.",
        "    When called without the optional mode argument, the behavior is determined by the",
        "    lazyfree-lazy-user-flush configuration directive. Valid modes are:",
        "    * ASYNC: Asynchronously flush the scripts cache.",
        "    * SYNC: Synchronously flush the scripts cache.",
        "KILL",
        "    Kill the currently executing Lua script.",
        "LOAD <script>",
        "    Load a script into the scripts cache without executing it.",
        "HELP",
        "    Print this help.",
    ];
    super::help_reply(LINES)
}

const SCRIPT: &[ServerCommand] = &[
    ServerCommand::new(
        Command::server("debug", 3, Group::Scripting)
            .of("script")
            .flags(Flags::NOSCRIPT)
            .doc("3.2.0", "O(1)", "<YES | SYNC | NO>", "Sets the debug mode of server-side Lua scripts.")
            .differs("there is no Lua debugger: after `YES` or `SYNC` the connection's scripts are refused"),
        At::Here,
        debug,
    ),
    ServerCommand::new(
        Command::server("exists", -3, Group::Scripting).of("script").flags(Flags::NOSCRIPT).doc(
            "2.6.0",
            "O(N) with N being the number of scripts to check (so checking a single script is an O(1) operation).",
            "sha1 [sha1 ...]",
            "Determines whether server-side Lua scripts exist in the script cache.",
        ),
        At::Barrier,
        exists,
    ),
    ServerCommand::new(
        Command::server("flush", -2, Group::Scripting).of("script").flags(Flags::NOSCRIPT).doc(
            "2.6.0",
            "O(N) with N being the number of scripts in cache",
            "[ASYNC | SYNC]",
            "Removes all server-side Lua scripts from the script cache.",
        ),
        At::ScriptFlush,
        flush,
    ),
    ServerCommand::new(
        Command::server("help", 2, Group::Scripting)
            .of("script")
            .flags(Flags::LOADING)
            .flags(Flags::STALE)
            .doc("5.0.0", "O(1)", "", "Returns helpful text about the different subcommands."),
        At::Here,
        help,
    ),
    ServerCommand::new(
        Command::server("kill", 2, Group::Scripting)
            .of("script")
            .flags(Flags::NOSCRIPT)
            .flags(Flags::ALLOW_BUSY)
            .doc("2.6.0", "O(1)", "", "Terminates a server-side Lua script during execution.")
            .differs("stops every script that runs for long, for several may run at once"),
        At::NamedClient,
        kill,
    ),
    ServerCommand::new(
        Command::server("load", 3, Group::Scripting)
            .of("script")
            .flags(Flags::NOSCRIPT)
            .flags(Flags::STALE)
            .doc(
                "2.6.0",
                "O(N) with N being the length in bytes of the script body.",
                "script",
                "Loads a server-side Lua script to the script cache.",
            ),
        At::ScriptLoad,
        load,
    ),
    ServerCommand::new(
        SHOW
            .flags(Flags::NOSCRIPT)
            .doc("8.0.0", "O(1)", "sha1", "Returns the text of a script in the script cache.")
            .differs("Not in Redis; as Valkey 8."),
        At::Barrier,
        show,
    ),
];

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[ServerCommand::container(
    Command::container("script", Group::Scripting, &[]).doc(
        "2.6.0",
        "Depends on subcommand.",
        "",
        "A container for Lua scripts management commands.",
    ),
    SCRIPT,
)];
