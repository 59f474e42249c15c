//! HOTKEYS: finds the keys on which clients spend the most time and network bytes.
//!
//! Each node tracks the commands of its own clients. The node that gets a subcommand passes it on to the others.

mod report;

use std::collections::BTreeSet;
use std::fmt::Write;

use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::{Options, is};
use holdfast_engine::slots::SLOTS;
use holdfast_engine::value::integer_text;
use holdfast_engine::{CommandError, Reply};

use self::report::Share;
use crate::commands::client::remote_clients::Members;
use crate::commands::cluster::keys::slot_argument;
use crate::node::Node;
use crate::observe::hot_keys::{ALREADY_ACTIVE, HotKeys, Plan, Reading, STILL_ACTIVE};
use crate::route::{Answer, At, Call, ServerCommand};

/// Keys that are reported without COUNT.
const COUNT_DEFAULT: usize = 10;
/// The option of START by which one member tells another [`Plan::id`].
const ID: &str = "ID";

/// Parses a number from 1 to `max`.
fn positive(text: &[u8], max: u32, error: &'static str) -> Result<u32, CommandError> {
    let number = integer_text(text).and_then(|number| u32::try_from(number).ok());
    number.filter(|number| (1..=max).contains(number)).ok_or(CommandError::known(error))
}

/// Parses `METRICS count [CPU] [NET]`. Returns the arguments after it.
fn parse_metrics<'a>(args: Args<'a>, plan: &mut Plan) -> Result<Args<'a>, CommandError> {
    let (count, rest) = match args {
        [word, count, rest @ ..] if is(word, "METRICS") => (count, rest),
        _ => return Err(CommandError::known("ERR METRICS parameter is required")),
    };
    let count = positive(count, 2, "ERR METRICS count must be > 0 and <= 2")?;
    let (metrics, rest) = rest.split_at_checked(count as usize).ok_or(CommandError::known(
        "ERR METRICS count does not match number of metric types provided",
    ))?;
    for (name, wanted) in [("CPU", &mut plan.by_cpu), ("NET", &mut plan.by_net)] {
        let times = metrics.iter().filter(|metric| is(metric, name)).count();
        if times > 1 {
            return Err(CommandError::new(format!("ERR METRICS {name} defined more than once!")));
        }
        *wanted = times == 1;
    }
    if !plan.by_cpu && !plan.by_net {
        return Err(CommandError::known("ERR METRICS no valid metrics passed. Supported: CPU|NET"));
    }
    Ok(rest)
}

/// Parses `count` slots. Returns them in ascending order.
fn parse_slots(count: &[u8], options: &mut Options<'_>) -> Result<Vec<u16>, CommandError> {
    let count = positive(count, SLOTS.into(), "ERR SLOTS count must be between 1 and 16384")?;
    if options.left() < count as usize {
        return Err(CommandError::known("ERR not enough slot numbers provided"));
    }
    let mut slots = BTreeSet::new();
    for _ in 0..count {
        if !slots.insert(slot_argument(options.value()?)?) {
            return Err(CommandError::known("ERR duplicate slot number"));
        }
    }
    Ok(slots.into_iter().collect())
}

fn parse_plan(call: &Call<'_>, now_ms: u64) -> Result<Plan, CommandError> {
    let mut plan = Plan { id: now_ms, count: COUNT_DEFAULT, sample_ratio: 1, ..Plan::default() };
    let mut options = Options::after(parse_metrics(&call.args[2..], &mut plan)?, 0);
    while let Some(option) = options.next() {
        let value = options.value()?;
        if is(option, "COUNT") {
            plan.count = positive(value, 64, "ERR COUNT must be between 1 and 64")? as usize;
        } else if is(option, "DURATION") {
            let seconds = positive(value, 1_000_000, "ERR DURATION must be between 1 and 1000000")?;
            plan.duration_ms = Some(u64::from(seconds) * 1000);
        } else if is(option, "SAMPLE") {
            let max = i32::MAX.cast_unsigned();
            plan.sample_ratio = positive(value, max, "ERR SAMPLE ratio must be positive")?.into();
        } else if is(option, ID) && call.session.client.is_stand_in() {
            plan.id = integer_text(value).ok_or(CommandError::SYNTAX)?.unsigned_abs();
        } else if !is(option, "SLOTS") {
            return Err(CommandError::SYNTAX);
        } else if call.node.mode().raft().is_none() {
            let error = "ERR SLOTS parameter cannot be used in non-cluster mode";
            return Err(CommandError::known(error));
        } else if plan.slots.is_empty() {
            plan.slots = parse_slots(value, &mut options)?;
        } else {
            return Err(CommandError::known("ERR SLOTS parameter already specified"));
        }
    }
    Ok(plan)
}

/// The node's tracking, which has ended if its DURATION is over.
fn tracking(node: &Node) -> &HotKeys {
    node.observe.hot_keys.stop_if_due(node.clock.date().unix_ms());
    &node.observe.hot_keys
}

fn owned_args(call: &Call<'_>) -> Vec<Vec<u8>> {
    call.args.iter().map(|arg| arg.to_vec()).collect()
}

/// `HOTKEYS START METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS
/// count slot [slot ...]]`
fn start(call: &mut Call<'_>) -> Answer {
    let (tracking, now_ms) = (tracking(call.node), call.node.clock.date().unix_ms());
    if call.session.client.is_stand_in() {
        // The client's node has no active tracking, so this one has missed a STOP.
        tracking.stop(now_ms);
    } else if tracking.is_active() {
        return ALREADY_ACTIVE.into();
    }
    if let Err(error) = parse_plan(call, now_ms).and_then(|plan| tracking.start(plan, now_ms)) {
        return error.into();
    }
    let mut args = owned_args(call);
    args.extend([ID.into(), now_ms.to_string().into()]);
    // GET names the members that have not begun.
    Members::behind_one_address(call).ask_each(call, args, |_| Reply::Ok)
}

/// `HOTKEYS STOP`: nil if no tracking is active.
fn stop(call: &mut Call<'_>) -> Answer {
    let was_active = tracking(call.node).stop(call.node.clock.date().unix_ms());
    Members::behind_one_address(call).ask_each(call, owned_args(call), move |others| {
        let has_stopped = others.iter().any(|(_, reply)| matches!(reply, Some(Reply::Ok)));
        if was_active || has_stopped { Reply::Ok } else { Reply::Nil }
    })
}

/// `HOTKEYS RESET`
fn reset(call: &mut Call<'_>) -> Answer {
    if let Err(error) = tracking(call.node).reset() {
        return error.into();
    }
    Members::behind_one_address(call).ask_each(call, owned_args(call), |others| {
        let mut replies = others.into_iter().filter_map(|(_, reply)| reply);
        replies.find(|reply| *reply == Reply::error(STILL_ACTIVE)).unwrap_or(Reply::Ok)
    })
}

/// `HOTKEYS GET`: an array with one report for all nodes; nil if nothing was tracked.
fn get(call: &mut Call<'_>) -> Answer {
    let now = Reading::at(call.node.clock.date().unix_ms());
    let own = tracking(call.node).read(|collected| Share::of(collected, now));
    if call.session.client.is_stand_in() {
        return own.map_or(Reply::Nil, Share::encode).into();
    }
    let own_id = call.node.mode().member_id().unwrap_or(0);
    Members::behind_one_address(call).ask_each(call, owned_args(call), move |others| {
        let others = others.into_iter().map(|(id, reply)| (id, reply.and_then(Share::decode)));
        let report = report::merge(others.chain([(own_id, own)]).collect());
        report.map_or(Reply::Nil, |report| Reply::Array(vec![report]))
    })
}

/// Writes the section `hotkeys` of INFO, which is empty if nothing was tracked.
pub(super) fn info(node: &Node, out: &mut String) {
    if let Some(is_active) = tracking(node).read(|collected| collected.ended.is_none()) {
        lines!(out, "hotkeys-tracking-active": u8::from(is_active));
    }
}

/// `HOTKEYS HELP`
fn help(_call: &mut Call<'_>) -> Answer {
    crate::commands::help_reply(&[
        "HOTKEYS <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "START METRICS <count> [CPU] [NET] [COUNT <k>] [DURATION <seconds>] [SAMPLE <ratio>]",
        "      [SLOTS <count> <slot> ...]",
        "    Track the <k> keys (default: 10) that use the most processor time or network bytes.",
        "    SAMPLE counts one of <ratio> commands. SLOTS needs a cluster.",
        "STOP",
        "    End the tracking and keep its results.",
        "GET",
        "    Return the results.",
        "RESET",
        "    Drop the results of a tracking that has ended.",
        "HELP",
        "    Prints this help.",
    ])
}

const ADMIN: Flags = Flags::ADMIN.with(Flags::NOSCRIPT);
const NEWER: &str = "Not in Redis 7.2; as Redis 8.6.";

const fn sub(name: &'static str, arity: i32, flags: Flags) -> Command {
    Command::server(name, arity, Group::Server).of("hotkeys").flags(flags).differs(NEWER)
}

const SUBCOMMANDS: &[ServerCommand] = &[
    ServerCommand::new(
        sub("get", 2, ADMIN)
            .doc("8.6.0", "O(1)", "", "Returns the keys that have used the most.")
            .differs("Not in Redis 7.2; as Redis 8.6. Keys are cut to 1,024 bytes. The report adds up all nodes, and `missing-nodes` names any that it lacks."),
        At::NamedClient,
        get,
    ),
    ServerCommand::new(
        sub("help", 2, Flags::LOADING.with(Flags::STALE))
            .doc("8.6.0", "O(1)", "", "Returns helpful text about the different subcommands."),
        At::Here,
        help,
    ),
    ServerCommand::new(
        sub("reset", 2, ADMIN).doc("8.6.0", "O(1)", "", "Drops the results of the last tracking."),
        At::NamedClient,
        reset,
    ),
    ServerCommand::new(
        sub("start", -2, ADMIN)
            .doc(
                "8.6.0",
                "O(1)",
                "METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS count slot [slot ...]]",
                "Starts to track which keys use the most processor time or network bytes.",
            )
            .differs("Not in Redis 7.2; as Redis 8.6. It covers all nodes, except inside MULTI or with `raft-client-mode cluster`. A script counts for its declared keys."),
        At::NamedClient,
        start,
    ),
    ServerCommand::new(
        sub("stop", 2, ADMIN).doc("8.6.0", "O(1)", "", "Ends the tracking and keeps its results."),
        At::NamedClient,
        stop,
    ),
];

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[ServerCommand::container(
    Command::container("hotkeys", Group::Server, &[])
        .doc("8.6.0", "Depends on subcommand.", "", "A container for commands that find hot keys.")
        .differs(NEWER),
    SUBCOMMANDS,
)];
