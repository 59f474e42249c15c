//! CLUSTER's subcommands about the hash slots of keys.

use std::sync::Arc;

use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::{Access, LocalGroup};
use holdfast_commands::keys::browse::SCAN;
use holdfast_engine::command::Args;
use holdfast_engine::context::Touch;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::options::{Options, is};
use holdfast_engine::host::Alone;
use holdfast_engine::slots::{SLOTS, slot_of};
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::value::integer_text;
use holdfast_engine::{CommandError, Reply};

use crate::context;
use crate::node::{Node, groups};
use crate::route::waiting::Later;
use crate::route::{Answer, Call, Waiting};

/// Keys per step when all keys are scanned.
const SCAN_STEP: &[u8] = b"1000";
/// Limit on the keys that GETKEYSINSLOT returns.
const KEYS_MAX: usize = 1_000_000;

const DISABLED: CommandError =
    CommandError::known("ERR This instance has cluster support disabled");

/// The Raft of a node that shows itself as a node of a Redis Cluster.
pub(super) fn raft_of<'a>(call: &'a Call<'_>) -> Result<&'a LocalGroup, CommandError> {
    let raft = call.node.mode().raft().filter(|_| call.node.shows_cluster());
    raft.map(|raft| &**raft).ok_or(DISABLED)
}

/// `CLUSTER KEYSLOT key`
pub(super) fn key_slot(call: &mut Call<'_>) -> Answer {
    match raft_of(call) {
        Ok(_) => Reply::Integer(i64::from(slot_of(call.args[2]))).into(),
        Err(error) => error.into(),
    }
}

pub(crate) fn slot_argument(text: &[u8]) -> Result<u16, CommandError> {
    let slot = integer_text(text).and_then(|slot| u16::try_from(slot).ok());
    slot.filter(|slot| *slot < SLOTS).ok_or(CommandError::known("ERR Invalid or out of range slot"))
}

/// The slot that a subcommand names, if this node holds its keys.
fn held_slot(call: &Call<'_>) -> Result<u16, CommandError> {
    let slot = raft_of(call).and_then(|_| slot_argument(call.args[2]))?;
    groups::holding(call.node, slot).map(|_| slot)
}

/// `CLUSTER COUNTKEYSINSLOT slot`: looks at every key of database 0.
pub(super) fn count_keys_in_slot(call: &mut Call<'_>) -> Answer {
    let slot = match held_slot(call) {
        Ok(slot) => slot,
        Err(error) => return error.into(),
    };
    let mut count = 0;
    each_key(call.node, |key| {
        count += i64::from(slot_of(key) == slot);
        true
    });
    Reply::Integer(count).into()
}

/// `CLUSTER GETKEYSINSLOT slot count`: looks at every key of database 0.
pub(super) fn get_keys_in_slot(call: &mut Call<'_>) -> Answer {
    let slot = match held_slot(call) {
        Ok(slot) => slot,
        Err(error) => return error.into(),
    };
    let count = integer_text(call.args[3]).and_then(|count| usize::try_from(count).ok());
    let Some(count) = count else {
        return CommandError::known("ERR Invalid number of keys").into();
    };
    let mut found = Vec::new();
    each_key(call.node, |key| {
        if slot_of(key) == slot && found.len() < count.min(KEYS_MAX) {
            found.push(Reply::bulk(key));
        }
        found.len() < count.min(KEYS_MAX)
    });
    Reply::Array(found).into()
}

/// The metrics of `CLUSTER SLOT-STATS`. All but the first need `cluster-slot-stats-enabled`.
const METRICS: [&str; 4] = ["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out"];

/// Which slots `CLUSTER SLOT-STATS` returns, and in which order.
enum Wanted {
    Range(u16, u16),
    /// By the metric with this index: the greatest first, or the least; and how many slots.
    Ordered {
        metric: usize,
        ascending: bool,
        limit: usize,
    },
}

impl Wanted {
    /// Parses `SLOTSRANGE start end`, or `ORDERBY metric [LIMIT limit] [ASC | DESC]`.
    fn parse(args: Args<'_>, metrics: &[&str]) -> Result<Self, CommandError> {
        const NO_FORM: CommandError = CommandError::known(
            "ERR unknown subcommand or wrong number of arguments for 'slot-stats'. Try CLUSTER \
             HELP.",
        );
        let [word, first, rest @ ..] = args else { return Err(CommandError::SYNTAX) };
        if is(word, "SLOTSRANGE") {
            let [last] = rest else { return Err(NO_FORM) };
            let (first, last) = (slot_argument(first)?, slot_argument(last)?);
            if first > last {
                return Err(CommandError::new(format!(
                    "ERR Start slot number {first} is greater than end slot number {last}"
                )));
            }
            return Ok(Self::Range(first, last));
        }
        if !is(word, "ORDERBY") {
            return Err(NO_FORM);
        }
        let metric = metrics
            .iter()
            .position(|name| first.eq_ignore_ascii_case(name.as_bytes()))
            .ok_or(CommandError::known("ERR Unrecognized sort metric for ORDERBY."))?;
        let (mut order, mut limit) = (None, None);
        let mut options = Options::after(args, 2);
        while let Some(option) = options.next() {
            let is_repeated = if is(option, "LIMIT") {
                let count =
                    integer_text(options.value()?).and_then(|count| usize::try_from(count).ok());
                let count = count.filter(|count| (1..=usize::from(SLOTS)).contains(count));
                limit
                    .replace(count.ok_or(CommandError::known(
                        "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).",
                    ))?)
                    .is_some()
            } else if is(option, "ASC") || is(option, "DESC") {
                order.replace(is(option, "ASC")).is_some()
            } else {
                return Err(CommandError::SYNTAX);
            };
            if is_repeated {
                return Err(CommandError::known(
                    "ERR Multiple filters of the same type are disallowed.",
                ));
            }
        }
        let limit = limit.unwrap_or(usize::from(SLOTS));
        Ok(Self::Ordered { metric, ascending: order.unwrap_or(false), limit })
    }
}

/// `CLUSTER SLOT-STATS SLOTSRANGE start end | ORDERBY metric [LIMIT limit] [ASC | DESC]`: the
/// metrics of each slot. Looks at every key of database 0.
pub(super) fn slot_stats(call: &mut Call<'_>) -> Answer {
    let is_enabled = call.node.settings.cluster_slot_stats_enabled();
    let metrics = if is_enabled { &METRICS[..] } else { &METRICS[..1] };
    let wanted = match raft_of(call).and_then(|_| Wanted::parse(&call.args[2..], metrics)) {
        Ok(wanted) => wanted,
        Err(error) => return error.into(),
    };
    let mut counts = vec![0u64; usize::from(SLOTS)];
    each_key(call.node, |key| {
        counts[usize::from(slot_of(key))] += 1;
        true
    });
    let with_values = |slot: u16| {
        let (keys, used) = (counts[usize::from(slot)], call.node.observe.slots.of(slot));
        let values = [keys, used.cpu_ns / 1000, used.request_bytes, used.reply_bytes];
        (slot, values.map(|value| i64::try_from(value).unwrap_or(i64::MAX)))
    };
    let slots: Vec<_> = match wanted {
        Wanted::Range(first, last) => (first..=last).map(with_values).collect(),
        Wanted::Ordered { metric, ascending, limit } => {
            let mut slots: Vec<_> = (0..SLOTS).map(with_values).collect();
            slots.sort_by_key(
                |(_, values)| if ascending { values[metric] } else { -values[metric] },
            );
            slots.truncate(limit);
            slots
        }
    };
    let stats = slots.into_iter().map(|(slot, values)| {
        let names = metrics.iter().map(|name| Reply::bulk(name.as_bytes()));
        let stats = Reply::Map(names.zip(values.map(Reply::Integer)).collect());
        Reply::Array(vec![Reply::Integer(i64::from(slot)), stats])
    });
    Reply::Array(stats.collect()).into()
}

/// The text before the hash tag in a cursor of CLUSTERSCAN. Another one begins the slot again.
const CURSOR_MARK: &str = "holdfast";

/// A cursor of CLUSTERSCAN: `mark-{tag}-cursor`, or 0 at the beginning. Returns the tag and SCAN's
/// cursor.
fn parse_cursor(text: &[u8]) -> Option<(Option<&[u8]>, &[u8])> {
    if text == b"0" {
        return Some((None, text));
    }
    let open = text.iter().position(|byte| *byte == b'{')?;
    let close = open + text[open..].iter().position(|byte| *byte == b'}')?;
    let cursor = text[close..].strip_prefix(b"}-")?;
    std::str::from_utf8(cursor).ok()?.parse::<u64>().ok()?;
    let is_ours = text[..open] == *format!("{CURSOR_MARK}-").as_bytes();
    Some((Some(&text[open + 1..close]), if is_ours { cursor } else { b"0" }))
}

/// `CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]`: the next cursor, and
/// some keys. Any node scans the whole database in all groups at once, not slot by slot.
/// With SLOT, the keys of other slots are left out.
pub(super) fn cluster_scan(call: &mut Call<'_>) -> Answer {
    scan_slots(call).unwrap_or_else(Answer::from)
}

fn scan_slots(call: &Call<'_>) -> Result<Answer, CommandError> {
    raft_of(call)?;
    if call.in_transaction {
        call.node.needs_one_group("CLUSTERSCAN in a transaction").map_or(Ok(()), Err)?;
    }
    let (tag, cursor) =
        parse_cursor(call.args[1]).ok_or(CommandError::known("ERR Invalid cursor"))?;
    let (mut slot, mut args) = (None, vec![SCAN.name.as_bytes(), cursor]);
    let mut options = Options::after(call.args, 2);
    while let Some(option) = options.next() {
        let value = options.value()?;
        if !is(option, "SLOT") {
            args.extend([option, value]);
        } else if slot.replace(slot_argument(value)?).is_some() {
            return Err(CommandError::known("ERR SLOT option can only be specified once"));
        }
    }
    if slot.is_some_and(|slot| tag.is_some_and(|tag| slot_of(tag) != slot)) {
        return Err(CommandError::known("ERR Cursor slot mismatch with SLOT argument"));
    }
    let tag = tag.map_or_else(|| tag_of(slot.unwrap_or(0)), <[u8]>::to_vec);
    if let Some(cluster) = call.node.cluster().filter(|_| !call.in_transaction).map(Arc::clone) {
        let mut items = Items::default();
        items.command(call.session.db, Touch::No, &args);
        return Ok(Answer::Wait(Waiting::Later(Later(Box::pin(async move {
            let reply = cluster.router.run_one(Access::Read, items).await.into_reply();
            reply.map_or_else(Reply::error, |reply| page(reply, slot, &tag))
        })))));
    }
    let context = context::new(call.session.db, call.node.now(), Touch::No);
    let mut effects = Effects::new(EventClass::NONE);
    let engine = &call.node.replica.engine;
    let reply = engine.run(&SCAN, &args, context, &Alone, &mut effects).reply;
    Ok(page(reply, slot, &tag).into())
}

/// Turns a reply of SCAN into one of CLUSTERSCAN.
fn page(reply: Reply, slot: Option<u16>, tag: &[u8]) -> Reply {
    let Reply::Array(parts) = &reply else { return reply };
    let [Reply::Bulk(next), keys] = parts.as_slice() else { return reply };
    let is_wanted = |key: &[u8]| slot.is_none_or(|slot| slot_of(key) == slot);
    let keys = match keys {
        Reply::Bulks(keys) => {
            Reply::Bulks(keys.iter().flatten().filter(|key| is_wanted(key)).collect())
        }
        // The keys of several groups.
        Reply::Array(keys) => {
            let keys = keys.iter().filter(|key| matches!(key, Reply::Bulk(key) if is_wanted(key)));
            Reply::Array(keys.cloned().collect())
        }
        _ => return reply,
    };
    let next = if next[..] == *b"0" {
        next.to_vec()
    } else {
        [format!("{CURSOR_MARK}-{{").as_bytes(), tag, b"}-", next].concat()
    };
    Reply::Array(vec![Reply::bulk(&next), keys])
}

/// A short text in this slot, by which clients find its node.
fn tag_of(slot: u16) -> Vec<u8> {
    let texts = (0u32..).map(|number| number.to_string().into_bytes());
    texts.into_iter().find(|text| slot_of(text) == slot).unwrap_or_default()
}

/// Calls `each` with the keys of database 0 in this node's groups, until it returns `false`.
fn each_key(node: &Node, mut each: impl FnMut(&[u8]) -> bool) {
    groups::each(node, |node| each_key_of_group(node, &mut each));
}

fn each_key_of_group(node: &Node, mut each: impl FnMut(&[u8]) -> bool) {
    let mut cursor = b"0".to_vec();
    let mut effects = Effects::new(EventClass::NONE);
    loop {
        let args: [&[u8]; 4] = [SCAN.name.as_bytes(), &cursor, b"count", SCAN_STEP];
        let reply = scan(&node.replica.engine, &args, node.now(), &mut effects);
        let Reply::Array(parts) = reply else { return };
        let [Reply::Bulk(next), Reply::Bulks(keys)] = parts.as_slice() else { return };
        if !keys.iter().flatten().all(&mut each) {
            return;
        }
        if &next[..] == b"0" {
            return;
        }
        cursor = next.to_vec();
    }
}

fn scan(engine: &Engine, args: &[&[u8]], now: ClockMillis, effects: &mut Effects) -> Reply {
    let context = context::new(DbIndex(0), now, Touch::No);
    engine.run(&SCAN, args, context, &Alone, effects).reply
}
