//! HOTKEYS: finds the keys on which this node's clients spend the most time and network bytes.

use std::collections::BTreeSet;
use std::fmt::Write;

use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::{Options, is};
use holdfast_engine::slots::SLOTS;
use holdfast_engine::value::integer_text;
use holdfast_engine::{CommandError, Reply};

use crate::commands::cluster::keys::slot_argument;
use crate::node::Node;
use crate::observe::heaviest::Heaviest;
use crate::observe::hot_keys::{ALREADY_ACTIVE, Collected, HotKeys, Plan, Reading};
use crate::route::{Answer, At, Call, ServerCommand};

/// Keys that are reported without COUNT.
const COUNT_DEFAULT: usize = 10;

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

fn parse_plan(call: &Call<'_>) -> Result<Plan, CommandError> {
    let mut plan = Plan { count: COUNT_DEFAULT, sample_ratio: 1, ..Plan::default() };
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

/// `HOTKEYS START METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS
/// count slot [slot ...]]`
fn start(call: &mut Call<'_>) -> Answer {
    let tracking = tracking(call.node);
    if tracking.is_active() {
        return ALREADY_ACTIVE.into();
    }
    let started =
        parse_plan(call).and_then(|plan| tracking.start(plan, call.node.clock.date().unix_ms()));
    started.map(|()| Reply::Ok).into()
}

/// `HOTKEYS STOP`: nil if no tracking is active.
fn stop(call: &mut Call<'_>) -> Answer {
    let was_active = tracking(call.node).stop(call.node.clock.date().unix_ms());
    if was_active { Reply::Ok.into() } else { Reply::Nil.into() }
}

/// `HOTKEYS RESET`
fn reset(call: &mut Call<'_>) -> Answer {
    tracking(call.node).reset().map(|()| Reply::Ok).into()
}

/// `HOTKEYS GET`: an array with the report of this node; nil if nothing was tracked.
fn get(call: &mut Call<'_>) -> Answer {
    let now = Reading::at(call.node.clock.date().unix_ms());
    let report = tracking(call.node).read(|collected| report(collected, now));
    report.map_or(Reply::Nil, |report| Reply::Array(vec![report])).into()
}

fn number(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

fn report(collected: &Collected, now: Reading) -> Reply {
    let Collected { plan, began, all, selected, sampled, .. } = collected;
    let ended = collected.ended.unwrap_or(now);
    let selects = !plan.slots.is_empty();
    let samples = selects && plan.sample_ratio > 1;
    let ms = |seconds: f64| number((seconds * 1000.0).round() as u64);
    let top = |heaviest: &Heaviest, unit: u64| {
        let keys = heaviest.top(plan.count).into_iter();
        Reply::Array(keys.flat_map(|(key, sum)| [Reply::bulk(key), number(sum / unit)]).collect())
    };
    let fields = [
        (true, "tracking-active", Reply::flag(collected.ended.is_none())),
        (true, "sample-ratio", number(plan.sample_ratio)),
        (true, "selected-slots", slot_ranges(&plan.slots)),
        (samples, "sampled-commands-selected-slots-us", number(sampled.cpu_ns / 1000)),
        (selects, "all-commands-selected-slots-us", number(selected.cpu_ns / 1000)),
        (true, "all-commands-all-slots-us", number(all.cpu_ns / 1000)),
        (samples, "net-bytes-sampled-commands-selected-slots", number(sampled.net_bytes())),
        (selects, "net-bytes-all-commands-selected-slots", number(selected.net_bytes())),
        (true, "net-bytes-all-commands-all-slots", number(all.net_bytes())),
        (true, "collection-start-time-unix-ms", number(began.unix_ms)),
        (true, "collection-duration-ms", number(ended.unix_ms.saturating_sub(began.unix_ms))),
        (plan.by_cpu, "total-cpu-time-user-ms", ms(ended.cpu.user_s - began.cpu.user_s)),
        (plan.by_cpu, "total-cpu-time-sys-ms", ms(ended.cpu.kernel_s - began.cpu.kernel_s)),
        (plan.by_net, "total-net-bytes", number(sampled.net_bytes())),
        (plan.by_cpu, "by-cpu-time-us", top(&collected.by_cpu_ns, 1000)),
        (plan.by_net, "by-net-bytes", top(&collected.by_net_bytes, 1)),
    ];
    let shown = fields.into_iter().filter(|(is_shown, ..)| *is_shown);
    Reply::Map(shown.map(|(_, name, value)| (Reply::bulk(name.as_bytes()), value)).collect())
}

/// Each run of adjacent slots as its first and last slot, or as its only one.
fn slot_ranges(slots: &[u16]) -> Reply {
    let range = |ends: &[u16]| Reply::Array(ends.iter().map(|end| number((*end).into())).collect());
    if slots.is_empty() {
        return Reply::Array(vec![range(&[0, SLOTS - 1])]);
    }
    let ranges = slots.chunk_by(|slot, next| slot + 1 == *next).map(|run| match run {
        [first, .., last] => range(&[*first, *last]),
        only => range(only),
    });
    Reply::Array(ranges.collect())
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
            .differs("Not in Redis 7.2; as Redis 8.6. Keys are cut to 1,024 bytes."),
        At::Here,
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
        At::Here,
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
            .differs("Not in Redis 7.2; as Redis 8.6. Each node tracks the commands of its own clients. A script counts for its declared keys."),
        At::Here,
        start,
    ),
    ServerCommand::new(
        sub("stop", 2, ADMIN).doc("8.6.0", "O(1)", "", "Ends the tracking and keeps its results."),
        At::Here,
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
