//! CLIENT: a client's own settings, and commands about other clients.

pub mod connection;
pub(crate) mod filter;
pub(crate) mod remote_clients;
pub(crate) mod tracking;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_blocking::PauseScope;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::context::Touch;
use holdfast_engine::handler::Command;
use holdfast_engine::value::integer_text;
use holdfast_engine::{CommandError, Reply};

use self::connection::{invalid_name, is_valid_name};
use self::filter::Filter;
use self::remote_clients::Members;
use super::config::switch;
use crate::route::client_line::{self, Kind};
use crate::route::{Answer, At, Call, ServerCommand};
use crate::session::client::Unblock;
use crate::session::{Client, Kill, ReplyMode};

/// `CLIENT ID`
fn id(call: &mut Call<'_>) -> Answer {
    Reply::Integer(call.session.client.id as i64).into()
}

/// `CLIENT GETNAME`: nil if the client has no name.
fn getname(call: &mut Call<'_>) -> Answer {
    let name = call.session.client.names().name;
    if name.is_empty() { Reply::Nil.into() } else { Reply::bulk(&name).into() }
}

/// `CLIENT SETNAME connection-name`
fn setname(call: &mut Call<'_>) -> Answer {
    let name = call.args[2];
    if !is_valid_name(name) {
        return invalid_name().into();
    }
    call.session.client.rename(|names| names.name = name.to_vec());
    Reply::Ok.into()
}

/// `CLIENT SETINFO LIB-NAME libname | LIB-VER libver`
fn setinfo(call: &mut Call<'_>) -> Answer {
    let (option, value) = (call.args[2], call.args[3]);
    let is_name = option.eq_ignore_ascii_case(b"lib-name");
    if !is_name && !option.eq_ignore_ascii_case(b"lib-ver") {
        let option = String::from_utf8_lossy(option);
        return CommandError::new(format!("ERR Unrecognized option '{option}'")).into();
    }
    if !is_valid_name(value) {
        let option = if is_name { "lib-name" } else { "lib-ver" };
        return CommandError::new(format!(
            "ERR {option} cannot contain spaces, newlines or special characters."
        ))
        .into();
    }
    call.session.client.rename(|names| {
        *(if is_name { &mut names.lib_name } else { &mut names.lib_ver }) = value.to_vec();
    });
    Reply::Ok.into()
}

/// `CLIENT CAPA capability [capability ...]`: the only known capability is `redirect`, to be sent
/// to another node, and that never happens. Only the filter CAPA looks at it.
fn capa(call: &mut Call<'_>) -> Answer {
    if call.args[2..].iter().any(|name| name.eq_ignore_ascii_case(b"redirect")) {
        call.session.client.shown.capa_redirect.store(true, Relaxed);
    }
    Reply::Ok.into()
}

/// `CLIENT INFO`
fn info(call: &mut Call<'_>) -> Answer {
    note_self(call);
    let mut line = client_line::line(&call.session.client, call.node.clock.monotonic_us());
    line.push('\n');
    Reply::Verbatim(line.into()).into()
}

/// Updates the caller's own data, so that its line shows this command.
fn note_self(call: &mut Call<'_>) {
    if let Ok(entry) = crate::route::table().resolve(call.args) {
        call.session.client.shown.last_command.store(u32::from(entry.id) + 1, Relaxed);
    }
    call.session.client.shown.last_used_us.store(call.node.clock.monotonic_us(), Relaxed);
    call.session.publish();
}

/// The clients, except those that are being disconnected.
fn present(call: &Call<'_>) -> Vec<Arc<Client>> {
    let mut clients = call.node.clients.all();
    clients.retain(|client| client.killed() != Kill::Now);
    clients
}

/// Whether the arguments after ID are Redis's form of CLIENT LIST: no option with a value follows.
fn are_only_ids(args: &[&[u8]]) -> bool {
    args.split_last().is_some_and(|(_, before)| before.iter().all(|id| integer_text(id).is_some()))
}

/// `CLIENT LIST [TYPE normal|master|replica|pubsub] [ID client-id [client-id ...]]`, or the options
/// of CLIENT KILL.
fn list(call: &mut Call<'_>) -> Answer {
    note_self(call);
    let mut members = Members::behind_one_address(call);
    let clients = match call.args[2..] {
        [] => present(call),
        [option, kind] if option.eq_ignore_ascii_case(b"type") => {
            let kind = match Kind::parse(kind) {
                Ok(kind) => kind,
                Err(error) => return error.into(),
            };
            let mut clients = present(call);
            clients.retain(|client| Kind::of(client) == kind);
            clients
        }
        [option, ref ids @ ..] if option.eq_ignore_ascii_case(b"id") && are_only_ids(ids) => {
            let mut clients = Vec::new();
            for id in ids {
                let Some(id) = integer_text(id).and_then(|id| u64::try_from(id).ok()) else {
                    return CommandError::known("ERR Invalid client ID").into();
                };
                clients.extend(call.node.clients.get(id));
            }
            members
                .keep_owners(call, &Vec::from_iter(ids.iter().filter_map(|id| integer_text(id))));
            clients
        }
        ref options => {
            let filter = match Filter::parse(options, call.node, false) {
                Ok(filter) => filter,
                Err(error) => return error.into(),
            };
            match filter.node().map(|id| Members::only(call, id)) {
                Some(Ok(named)) => members = named,
                Some(Err(error)) => return error.into(),
                None => {}
            }
            let own = call.session.client.id;
            let now_us = call.node.clock.monotonic_us();
            let mut clients = present(call);
            clients.retain(|client| filter.selects(client, own, now_us));
            clients
        }
    };
    let now_us = call.node.clock.monotonic_us();
    let mut text = String::new();
    for client in clients {
        text.push_str(&client_line::line(&client, now_us));
        text.push('\n');
    }
    members.pass_on(call, Reply::Verbatim(text.into()))
}

/// `CLIENT KILL ip:port | option value [option value ...]`
fn kill(call: &mut Call<'_>) -> Answer {
    if let [_, _, addr] = call.args {
        let all = call.node.clients.all();
        let Some(client) = all.iter().find(|client| client.addr.as_bytes() == *addr) else {
            let missing = Reply::error(CommandError::known("ERR No such client"));
            return Members::behind_one_address(call).pass_on(call, missing);
        };
        end(call, client);
        return Reply::Ok.into();
    }
    let filter = match Filter::parse(&call.args[2..], call.node, true) {
        Ok(filter) => filter,
        Err(error) => return error.into(),
    };
    let members = match members_to_kill_at(call, &filter) {
        Ok(members) => members,
        Err(error) => return error.into(),
    };
    let own = call.session.client.id;
    let now_us = call.node.clock.monotonic_us();
    let mut killed = 0;
    for client in call.node.clients.all() {
        if filter.selects(&client, own, now_us) {
            end(call, &client);
            killed += 1;
        }
    }
    // A caller that has selected itself must still wait for the other nodes. It is disconnected afterwards.
    call.session.closing &= members.ids.is_empty();
    members.pass_on(call, Reply::Integer(killed))
}

/// The other nodes at which a filter acts.
fn members_to_kill_at(call: &Call<'_>, filter: &Filter<'_>) -> Result<Members, CommandError> {
    if let Some(id) = filter.node() {
        Members::only(call, id)
    } else if !filter.ids().is_empty() {
        Members::owners(call, filter.ids())
    } else if filter.has_user() {
        // Inside MULTI other filters stay on this node, because Sentinel sends TYPE there.
        Members::in_view(call).awaitable(call)
    } else {
        Ok(Members::behind_one_address(call))
    }
}

/// Disconnects a client. The caller itself gets its reply first.
pub(super) fn end(call: &mut Call<'_>, client: &Arc<Client>) {
    if client.id == call.session.client.id {
        call.session.closing = true;
        client.kill(Kill::AfterReply);
    } else {
        client.kill(Kill::Now);
        // Its connection ends later, but the next command must not feed or count it.
        if client.shown.replica.load(Relaxed) {
            call.node.backlog.leave(client.id, call.node.clock.monotonic_us());
        }
    }
}

/// `CLIENT PAUSE timeout [WRITE | ALL]`
fn pause(call: &mut Call<'_>) -> Answer {
    let Some(timeout_ms) = integer_text(call.args[2]) else {
        return CommandError::known("ERR timeout is not an integer or out of range").into();
    };
    let Ok(timeout_ms) = u64::try_from(timeout_ms) else {
        return CommandError::known("ERR timeout is negative").into();
    };
    let scope = match call.args[3..] {
        [] => PauseScope::All,
        [mode] if mode.eq_ignore_ascii_case(b"all") => PauseScope::All,
        [mode] if mode.eq_ignore_ascii_case(b"write") => PauseScope::Writes,
        [_] => {
            return CommandError::known("ERR CLIENT PAUSE mode must be WRITE or ALL").into();
        }
        _ => return CommandError::SYNTAX.into(),
    };
    call.node.pause.begin(Duration::from_millis(timeout_ms), scope);
    Reply::Ok.into()
}

/// `CLIENT UNPAUSE`
fn unpause(call: &mut Call<'_>) -> Answer {
    call.node.pause.end();
    Reply::Ok.into()
}

/// `CLIENT NO-EVICT ON | OFF`
fn no_evict(call: &mut Call<'_>) -> Answer {
    match switch(call.args[2]) {
        Ok(on) => {
            call.session.client.set_no_evict(on);
            Reply::Ok.into()
        }
        Err(error) => error.into(),
    }
}

/// `CLIENT NO-TOUCH ON | OFF`
fn no_touch(call: &mut Call<'_>) -> Answer {
    match switch(call.args[2]) {
        Ok(on) => {
            call.session.touch = if on { Touch::No } else { Touch::Counts };
            call.session.publish();
            Reply::Ok.into()
        }
        Err(error) => error.into(),
    }
}

/// `CLIENT REPLY ON | OFF | SKIP`
fn reply(call: &mut Call<'_>) -> Answer {
    let mode = call.args[2];
    if mode.eq_ignore_ascii_case(b"on") {
        call.session.reply_mode = ReplyMode::On;
        return Reply::Ok.into();
    }
    if mode.eq_ignore_ascii_case(b"off") {
        call.session.reply_mode = ReplyMode::Off;
    } else if mode.eq_ignore_ascii_case(b"skip") {
        if call.session.reply_mode != ReplyMode::Off {
            call.session.reply_mode = ReplyMode::SkipNext;
        }
    } else {
        return CommandError::SYNTAX.into();
    }
    Answer::Many(Vec::new())
}

/// `CLIENT UNBLOCK client-id [TIMEOUT | ERROR]`
fn unblock(call: &mut Call<'_>) -> Answer {
    let how = match call.args[3..] {
        [] => Unblock::Timeout,
        [how] if how.eq_ignore_ascii_case(b"timeout") => Unblock::Timeout,
        [how] if how.eq_ignore_ascii_case(b"error") => Unblock::Error,
        _ => {
            return CommandError::known("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
                .into();
        }
    };
    let Some(id) = integer_text(call.args[2]) else {
        return CommandError::NOT_AN_INTEGER.into();
    };
    if let Some(client) = u64::try_from(id).ok().and_then(|id| call.node.clients.get(id)) {
        return Reply::flag(client.unblock(how)).into();
    }
    match Members::owners(call, &[id]) {
        Ok(owners) => owners.pass_on(call, Reply::Integer(0)),
        Err(error) => error.into(),
    }
}

/// `CLIENT HELP`
fn help(_call: &mut Call<'_>) -> Answer {
    super::help_reply(super::help_texts::CLIENT)
}

const BASE: Flags = Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE);
const ADMIN: Flags = BASE.with(Flags::ADMIN);

const fn sub(name: &'static str, arity: i32, flags: Flags) -> Command {
    Command::server(name, arity, Group::Connection)
        .of("client")
        .flags(flags.with(Flags::KEEPS_CACHING))
}

const CLIENT: &[ServerCommand] = &[
    ServerCommand::new(
        sub("caching", 3, BASE)
            .doc("6.0.0", "O(1)", "<YES | NO>", "Instructs the server whether to track the keys in the next request."),
        At::Here,
        tracking::caching,
    ),
    ServerCommand::new(
        sub("capa", -3, BASE.with(Flags::ALLOW_BUSY))
            .doc("8.0.0", "O(1)", "capability [capability ...]", "Tells the server what the client can do.")
            .differs("Not in Redis; as Valkey 8. Nobody is redirected: every node serves every client."),
        At::Here,
        capa,
    ),
    ServerCommand::new(
        sub("getname", 2, BASE).doc("2.6.9", "O(1)", "", "Returns the name of the connection."),
        At::Here,
        getname,
    ),
    ServerCommand::new(
        sub("getredir", 2, BASE).doc("6.0.0", "O(1)", "", "Returns the client ID to which the connection's tracking notifications are redirected."),
        At::Here,
        tracking::getredir,
    ),
    ServerCommand::new(
        Command::server("help", 2, Group::Connection).of("client").flags(Flags::LOADING).flags(Flags::STALE)
            .doc("5.0.0", "O(1)", "", "Returns helpful text about the different subcommands."),
        At::Here,
        help,
    ),
    ServerCommand::new(
        sub("id", 2, BASE).doc("5.0.0", "O(1)", "", "Returns the unique client ID of the connection."),
        At::Here,
        id,
    ),
    ServerCommand::new(
        sub("info", 2, BASE).doc("6.2.0", "O(1)", "", "Returns information about the connection."),
        At::Here,
        info,
    ),
    ServerCommand::new(
        sub("kill", -3, ADMIN).flags(Flags::ALLOW_BUSY).doc(
            "2.4.0",
            "O(N) where N is the number of client connections",
            "<ip:port | <[ID client-id] | [TYPE <NORMAL | MASTER | SLAVE | REPLICA | PUBSUB>] | [USER username] | [ADDR ip:port] | [LADDR ip:port] | [SKIPME <YES | NO>] | [MAXAGE maxage] | [NAME name] | [LIB-NAME lib-name] | [LIB-VER lib-ver] | [IP ip] | [IDLE idle] | [FLAGS flags] | [DB db] | [CAPA capa] | [NODE node-id]> [...]>",
            "Terminates open connections.",
        )
        .differs("Has the filters of Valkey 9, also several ids and those that begin with NOT-. In standalone mode it acts on the clients of all nodes. NODE chooses one: its id, or MYSELF."),
        At::NamedClient,
        kill,
    ),
    ServerCommand::new(
        sub("list", -2, ADMIN).doc(
            "2.4.0",
            "O(N) where N is the number of client connections",
            "[TYPE <NORMAL | MASTER | REPLICA | PUBSUB>] [ID client-id [client-id ...]] [USER username] [ADDR ip:port] [LADDR ip:port] [SKIPME <YES | NO>] [MAXAGE maxage] [NAME name] [LIB-NAME lib-name] [LIB-VER lib-ver] [IP ip] [IDLE idle] [FLAGS flags] [DB db] [CAPA capa] [NODE node-id]",
            "Lists open connections.",
        )
        .differs("Has the filters of Valkey 9, also those that begin with NOT-. In standalone mode it lists the clients of all nodes. NODE chooses one: its id, or MYSELF. `tot-cmds` does not count what a script calls."),
        At::NamedClient,
        list,
    ),
    ServerCommand::new(
        sub("no-evict", 3, ADMIN).doc("7.0.0", "O(1)", "<ON | OFF>", "Sets the client eviction mode of the connection."),
        At::Here,
        no_evict,
    ),
    ServerCommand::new(
        sub("no-touch", 3, BASE).doc("7.2.0", "O(1)", "<ON | OFF>", "Controls whether commands sent by the client affect the LRU/LFU of accessed keys."),
        At::Here,
        no_touch,
    ),
    ServerCommand::new(
        sub("pause", -3, ADMIN).flags(Flags::ALLOW_BUSY).doc("3.0.0", "O(1)", "timeout [WRITE | ALL]", "Suspends commands processing."),
        At::Here,
        pause,
    ),
    ServerCommand::new(
        sub("reply", 3, BASE).doc("3.2.0", "O(1)", "<ON | OFF | SKIP>", "Instructs the server whether to reply to commands."),
        At::Here,
        reply,
    ),
    ServerCommand::new(
        sub("setinfo", 4, BASE).doc("7.2.0", "O(1)", "<LIB-NAME libname | LIB-VER libver>", "Sets information specific to the client or connection."),
        At::Here,
        setinfo,
    ),
    ServerCommand::new(
        sub("setname", 3, BASE).doc("2.6.9", "O(1)", "connection-name", "Sets the connection name."),
        At::Here,
        setname,
    ),
    ServerCommand::new(
        sub("tracking", -3, BASE)
            .doc("6.0.0", "O(1). Some options may introduce additional complexity.", "<ON | OFF> [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]", "Controls server-assisted client-side caching for the connection.")
            .differs("BCAST sends invalidations after each command, not once per event loop"),
        At::Tracking,
        tracking::tracking,
    ),
    ServerCommand::new(
        sub("trackinginfo", 2, BASE).doc("6.2.0", "O(1)", "", "Returns information about server-assisted client-side caching for the connection."),
        At::Here,
        tracking::trackinginfo,
    ),
    ServerCommand::new(
        sub("unblock", -3, ADMIN).flags(Flags::ALLOW_BUSY).doc("5.0.0", "O(log N) where N is the number of client connections", "client-id [TIMEOUT | ERROR]", "Unblocks a client blocked by a blocking command from a different connection."),
        At::NamedClient,
        unblock,
    ),
    ServerCommand::new(
        sub("unpause", 2, ADMIN).flags(Flags::ALLOW_BUSY).doc("6.2.0", "O(N) Where N is the number of paused clients", "", "Resumes processing commands from paused clients."),
        At::Here,
        unpause,
    ),
];

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[ServerCommand::container(
    Command::container("client", Group::Connection, &[]).doc(
        "2.4.0",
        "Depends on subcommand.",
        "",
        "A container for client connection commands.",
    ),
    CLIENT,
)];
