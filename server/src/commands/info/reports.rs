//! SLOWLOG, COMMANDLOG and LATENCY: what the server observed of commands.

use holdfast_engine::CommandError;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;

use crate::observe::latency;
use crate::observe::slowlog::SlowLog;
use crate::route::{Answer, At, Call, ServerCommand, table};

/// `SLOWLOG GET [count]`
fn slowlog_get(call: &mut Call<'_>) -> Answer {
    if call.args.len() > 3 {
        return CommandError::wrong_arity("slowlog|get").into();
    }
    call.node.observe.slowlog.get(call.args.get(2).copied()).into()
}

/// `SLOWLOG LEN`
fn slowlog_len(call: &mut Call<'_>) -> Answer {
    call.node.observe.slowlog.len().into()
}

/// `SLOWLOG RESET`
fn slowlog_reset(call: &mut Call<'_>) -> Answer {
    call.node.observe.slowlog.reset().into()
}

fn slowlog_help(_call: &mut Call<'_>) -> Answer {
    SlowLog::help().into()
}

fn now_s(call: &Call<'_>) -> u64 {
    call.node.clock.date().unix_s()
}

/// `LATENCY LATEST`
fn latency_latest(call: &mut Call<'_>) -> Answer {
    call.node.observe.latency.latest().into()
}

/// `LATENCY HISTORY event`
fn latency_history(call: &mut Call<'_>) -> Answer {
    call.node.observe.latency.history(call.args[2]).into()
}

/// `LATENCY RESET [event [event ...]]`
fn latency_reset(call: &mut Call<'_>) -> Answer {
    call.node.observe.latency.reset(&call.args[2..]).into()
}

/// `LATENCY GRAPH event`
fn latency_graph(call: &mut Call<'_>) -> Answer {
    call.node.observe.latency.graph(call.args[2], now_s(call)).into()
}

/// `LATENCY DOCTOR`
fn latency_doctor(call: &mut Call<'_>) -> Answer {
    let settings = &call.node.settings;
    call.node
        .observe
        .latency
        .doctor(
            settings.latency_monitor_threshold_ms(),
            settings.slowlog_log_slower_than_us(),
            now_s(call),
        )
        .into()
}

/// `LATENCY HISTOGRAM [command [command ...]]`
fn latency_histogram(call: &mut Call<'_>) -> Answer {
    let wanted = &call.args[2..];
    let commands = &call.node.observe.commands;
    let used = commands.used().map(|id| (id, table().names()[usize::from(id.0)].as_str()));
    let ids = used.filter(|(_, name)| {
        wanted.is_empty()
            || wanted.iter().any(|wanted| {
                // A container's name stands for its subcommands.
                let name = name.as_bytes();
                name.eq_ignore_ascii_case(wanted)
                    || name
                        .split(|byte| *byte == b'|')
                        .next()
                        .is_some_and(|parent| parent.eq_ignore_ascii_case(wanted))
            })
    });
    commands.histogram_reply(ids).into()
}

fn latency_help(_call: &mut Call<'_>) -> Answer {
    latency::LatencyMonitor::help().into()
}

/// The log that COMMANDLOG names in its last argument.
fn named_log<'a>(call: &'a Call<'_>) -> Result<&'a SlowLog, CommandError> {
    let observed = &call.node.observe;
    match call.args[call.args.len() - 1].to_ascii_lowercase().as_slice() {
        b"slow" => Ok(&observed.slowlog),
        b"large-request" => Ok(&observed.large_requests),
        b"large-reply" => Ok(&observed.large_replies),
        _ => Err(CommandError::known(
            "ERR type should be one of the following: slow, large-request, large-reply",
        )),
    }
}

/// `COMMANDLOG GET count type`
fn commandlog_get(call: &mut Call<'_>) -> Answer {
    named_log(call).and_then(|log| log.get(Some(call.args[2]))).into()
}

/// `COMMANDLOG LEN type`
fn commandlog_len(call: &mut Call<'_>) -> Answer {
    named_log(call).map(SlowLog::len).into()
}

/// `COMMANDLOG RESET type`
fn commandlog_reset(call: &mut Call<'_>) -> Answer {
    named_log(call).map(SlowLog::reset).into()
}

/// `COMMANDLOG HELP`
fn commandlog_help(_call: &mut Call<'_>) -> Answer {
    crate::commands::help_reply(&[
        "COMMANDLOG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "GET <count> <type>",
        "    Return the latest <count> entries (-1: all), in the form of SLOWLOG GET. The type",
        "    slow has microseconds; large-request and large-reply have bytes.",
        "LEN <type>",
        "    Return the length of the log.",
        "RESET <type>",
        "    Reset the log.",
        "HELP",
        "    Prints this help.",
    ])
}

const SLOWLOG_FLAGS: Flags = Flags::ADMIN.with(Flags::LOADING).with(Flags::STALE);
const LATENCY_FLAGS: Flags = SLOWLOG_FLAGS.with(Flags::NOSCRIPT);
const HELP_FLAGS: Flags = Flags::LOADING.with(Flags::STALE);
const HELP: &str = "Returns helpful text about the different subcommands.";

const fn slow(name: &'static str, arity: i32, flags: Flags) -> Command {
    Command::server(name, arity, Group::Server).of("slowlog").flags(flags)
}

const fn late(name: &'static str, arity: i32, flags: Flags) -> Command {
    Command::server(name, arity, Group::Server).of("latency").flags(flags)
}

const SLOWLOG: &[ServerCommand] = &[
    ServerCommand::new(
        slow("get", -2, SLOWLOG_FLAGS).doc(
            "2.2.12",
            "O(N) where N is the number of entries returned",
            "[count]",
            "Returns the slow log's entries.",
        ),
        At::Here,
        slowlog_get,
    ),
    ServerCommand::new(
        slow("help", 2, HELP_FLAGS).doc("6.2.0", "O(1)", "", HELP),
        At::Here,
        slowlog_help,
    ),
    ServerCommand::new(
        slow("len", 2, SLOWLOG_FLAGS).doc(
            "2.2.12",
            "O(1)",
            "",
            "Returns the number of entries in the slow log.",
        ),
        At::Here,
        slowlog_len,
    ),
    ServerCommand::new(
        slow("reset", 2, SLOWLOG_FLAGS).doc(
            "2.2.12",
            "O(N) where N is the number of entries in the slowlog",
            "",
            "Clears all entries from the slow log.",
        ),
        At::Here,
        slowlog_reset,
    ),
];

const fn logged(name: &'static str, arity: i32, flags: Flags) -> Command {
    Command::server(name, arity, Group::Server).of("commandlog").flags(flags)
}

const OF_VALKEY: &str = "Not in Redis; as Valkey 8.1.";

const COMMANDLOG: &[ServerCommand] = &[
    ServerCommand::new(
        logged("get", 4, SLOWLOG_FLAGS)
            .doc(
                "8.1.0",
                "O(N) where N is the number of entries returned",
                "count <SLOW | LARGE-REQUEST | LARGE-REPLY>",
                "Returns the specified command log's entries.",
            )
            .differs("Not in Redis; as Valkey 8.1. A transaction's reply is logged as EXEC's."),
        At::Here,
        commandlog_get,
    ),
    ServerCommand::new(
        logged("help", 2, HELP_FLAGS).doc("8.1.0", "O(1)", "", HELP).differs(OF_VALKEY),
        At::Here,
        commandlog_help,
    ),
    ServerCommand::new(
        logged("len", 3, SLOWLOG_FLAGS)
            .doc(
                "8.1.0",
                "O(1)",
                "<SLOW | LARGE-REQUEST | LARGE-REPLY>",
                "Returns the number of entries in the specified type of command log.",
            )
            .differs(OF_VALKEY),
        At::Here,
        commandlog_len,
    ),
    ServerCommand::new(
        logged("reset", 3, SLOWLOG_FLAGS)
            .doc(
                "8.1.0",
                "O(N) where N is the number of entries in the log",
                "<SLOW | LARGE-REQUEST | LARGE-REPLY>",
                "Clears all entries from the specified type of command log.",
            )
            .differs(OF_VALKEY),
        At::Here,
        commandlog_reset,
    ),
];

const LATENCY: &[ServerCommand] = &[
    ServerCommand::new(
        late("doctor", 2, LATENCY_FLAGS).doc(
            "2.8.13",
            "O(1)",
            "",
            "Returns a human-readable latency analysis report.",
        ),
        At::Here,
        latency_doctor,
    ),
    ServerCommand::new(
        late("graph", 3, LATENCY_FLAGS).doc(
            "2.8.13",
            "O(1)",
            "event",
            "Returns a latency graph for an event.",
        ),
        At::Here,
        latency_graph,
    ),
    ServerCommand::new(
        late("help", 2, HELP_FLAGS).doc("2.8.13", "O(1)", "", HELP),
        At::Here,
        latency_help,
    ),
    ServerCommand::new(
        late("histogram", -2, LATENCY_FLAGS).doc(
            "7.0.0",
            "O(N) where N is the number of commands with latency information being retrieved.",
            "[command [command ...]]",
            "Returns the cumulative distribution of latencies of a subset or all commands.",
        ),
        At::Here,
        latency_histogram,
    ),
    ServerCommand::new(
        late("history", 3, LATENCY_FLAGS).doc(
            "2.8.13",
            "O(1)",
            "event",
            "Returns timestamp-latency samples for an event.",
        ),
        At::Here,
        latency_history,
    ),
    ServerCommand::new(
        late("latest", 2, LATENCY_FLAGS).doc(
            "2.8.13",
            "O(1)",
            "",
            "Returns the latest latency samples for all events.",
        ),
        At::Here,
        latency_latest,
    ),
    ServerCommand::new(
        late("reset", -2, LATENCY_FLAGS).doc(
            "2.8.13",
            "O(1)",
            "[event [event ...]]",
            "Resets the latency data for one or more events.",
        ),
        At::Here,
        latency_reset,
    ),
];

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[
    ServerCommand::container(
        Command::container("slowlog", Group::Server, &[]).doc(
            "2.2.12",
            "Depends on subcommand.",
            "",
            "A container for slow log commands.",
        ),
        SLOWLOG,
    ),
    ServerCommand::container(
        Command::container("commandlog", Group::Server, &[])
            .doc("8.1.0", "Depends on subcommand.", "", "A container for command log commands.")
            .differs(OF_VALKEY),
        COMMANDLOG,
    ),
    ServerCommand::container(
        Command::container("latency", Group::Server, &[]).doc(
            "2.8.13",
            "Depends on subcommand.",
            "",
            "A container for latency diagnostics commands.",
        ),
        LATENCY,
    ),
];
