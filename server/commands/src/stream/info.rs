//! XINFO: information about a stream, its groups and their consumers.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::{integer, is};
use holdfast_engine::keyspace::View;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::stream::entries::Counting;
use holdfast_engine::value::stream::group::Consumer;
use holdfast_engine::value::stream::{Group as StreamGroup, Producers, Stream, StreamId};

use super::pending::idle_ms;
use super::{bad_subcommand, entry_reply, id_reply, no_group, stream_at};

/// Length of each list in FULL without COUNT.
const FULL_COUNT: usize = 10;

fn map(pairs: Vec<(&'static str, Reply)>) -> Reply {
    let pairs = pairs.into_iter();
    Reply::Map(pairs.map(|(name, value)| (Reply::bulk(name.as_bytes()), value)).collect())
}

fn number_or_nil(number: Option<i64>) -> Reply {
    number.map_or(Reply::Nil, Reply::Integer)
}

fn find<'v>(view: &'v View<'_>, key: &[u8]) -> Result<&'v Stream, CommandError> {
    stream_at(view, key)?.ok_or(CommandError::NO_SUCH_KEY)
}

/// `XINFO CONSUMERS key group`: the consumers of a group. O(1) per consumer.
fn consumers(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let (key, name) = (args[2], args[3]);
    view.note_unreplicated();
    let group = find(view, key)?.groups.get(name).ok_or_else(|| no_group(key, name))?;
    let now = view.now();
    let told = group.named_consumers().map(|(name, consumer)| {
        let inactive = consumer.active_at.map_or(-1, |at| idle_ms(at, now).max(0));
        map(vec![
            ("name", Reply::bulk(name)),
            ("pending", Reply::count(consumer.pending().len())),
            ("idle", Reply::Integer(idle_ms(consumer.seen_at, now).max(0))),
            ("inactive", Reply::Integer(inactive)),
        ])
    });
    Ok(Reply::Array(told.collect()))
}

/// `XINFO GROUPS key`: the groups of a stream. O(1) per group.
fn groups(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let stream = find(view, args[2])?;
    let told = stream.groups.iter().map(|(name, group)| {
        let mut told = vec![
            ("name", Reply::bulk(name)),
            ("consumers", Reply::count(group.named_consumers().count())),
            ("pending", Reply::count(group.pending().len())),
            ("last-delivered-id", id_reply(group.last_id)),
            ("entries-read", number_or_nil(group.entries_read)),
            ("lag", number_or_nil(stream.entries.lag_of(group, Counting::from(view.limits())))),
        ];
        if let Some(letters) = &group.dead_letters {
            told.push(("dead-letter-stream", Reply::bulk(&letters.stream)));
            told.push(("max-deliveries", Reply::Integer(letters.deliveries_max as i64)));
        }
        map(told)
    });
    Ok(Reply::Array(told.collect()))
}

/// `XINFO STREAM key [FULL [COUNT count]]`: information about the stream. O(1), with FULL O(N).
fn stream(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let (key, options) = (args[2], &args[3..]);
    let stream = find(view, key)?;
    let full = match options {
        [] => None,
        [full] if is(full, "FULL") => Some(FULL_COUNT),
        [full, word, count] if is(full, "FULL") && is(word, "COUNT") => {
            Some(match integer(count)? {
                ..0 => FULL_COUNT,
                0 => usize::MAX,
                count => usize::try_from(count).unwrap_or(usize::MAX),
            })
        }
        _ => return Err(bad_subcommand(args)),
    };
    if full.is_some() {
        view.note_unreplicated();
    }
    let entries = &stream.entries;
    let blocks = entries.blocks().len();
    let mut told = vec![
        ("length", Reply::Integer(entries.len() as i64)),
        ("radix-tree-keys", Reply::count(blocks)),
        // This is not a radix tree. The number counts its root and a leaf for each block.
        ("radix-tree-nodes", Reply::count(blocks + 1)),
        ("last-generated-id", id_reply(entries.last_id)),
        ("max-deleted-entry-id", id_reply(entries.max_deleted_id)),
        ("entries-added", Reply::Integer(entries.added as i64)),
        ("recorded-first-entry-id", id_reply(entries.first_id())),
    ];
    if let Some(delayed) = stream.delayed.as_ref().filter(|delayed| !delayed.is_empty()) {
        told.push(("delayed", Reply::count(delayed.len())));
    }
    // Redis 8 always shows these.
    let unused = Producers::default();
    let is_shown = stream.producers.is_some() || view.limits().compat_version() >= 8;
    if is_shown {
        let known = stream.producers.as_deref().unwrap_or(&unused);
        told.extend([
            ("idmp-duration", Reply::Integer(known.duration_s.into())),
            ("idmp-maxsize", Reply::Integer(known.messages_max.into())),
            ("pids-tracked", Reply::count(known.len())),
            ("iids-tracked", Reply::count(known.messages_len())),
            ("iids-added", Reply::Integer(known.added as i64)),
            ("iids-duplicates", Reply::Integer(known.duplicates as i64)),
        ]);
    }
    match full {
        None => {
            let (least, greatest) = (StreamId::MIN, StreamId::MAX);
            let first = entries.range(least, greatest).next();
            let last = entries.range_back(least, greatest).next();
            told.extend([
                ("groups", Reply::count(stream.groups.len())),
                ("first-entry", first.map_or(Reply::Nil, entry_reply)),
                ("last-entry", last.map_or(Reply::Nil, entry_reply)),
            ]);
        }
        Some(count) => {
            let all = entries.range(StreamId::MIN, StreamId::MAX).take(count);
            let groups = stream.groups.iter();
            let groups = groups.map(|(name, group)| full_group(view, stream, name, group, count));
            told.extend([
                ("entries", Reply::Array(all.map(entry_reply).collect())),
                ("groups", Reply::Array(groups.collect())),
            ]);
        }
    }
    Ok(map(told))
}

fn full_group(
    view: &View<'_>,
    stream: &Stream,
    name: &[u8],
    group: &StreamGroup,
    count: usize,
) -> Reply {
    let pending = group.pending().iter().take(count).map(|(id, pending)| {
        Reply::Array(vec![
            id_reply(*id),
            Reply::bulk(&pending.consumer),
            Reply::Integer(view.date_of(pending.delivered_at).0),
            Reply::Integer(pending.deliveries as i64),
        ])
    });
    let consumers = group.named_consumers();
    let consumers =
        consumers.map(|(name, consumer)| full_consumer(view, group, name, consumer, count));
    let mut told = vec![
        ("name", Reply::bulk(name)),
        ("last-delivered-id", id_reply(group.last_id)),
        ("entries-read", number_or_nil(group.entries_read)),
        ("lag", number_or_nil(stream.entries.lag_of(group, Counting::from(view.limits())))),
        ("pel-count", Reply::count(group.pending().len())),
    ];
    if group.given_back_len() > 0 || view.limits().compat_version() >= 8 {
        told.push(("nacked-count", Reply::count(group.given_back_len())));
    }
    told.push(("pending", Reply::Array(pending.collect())));
    told.push(("consumers", Reply::Array(consumers.collect())));
    map(told)
}

fn full_consumer(
    view: &View<'_>,
    group: &StreamGroup,
    name: &[u8],
    consumer: &Consumer,
    count: usize,
) -> Reply {
    let pending = consumer.pending().iter().take(count);
    let pending =
        pending.filter_map(|id| group.pending().get_key_value(id)).map(|(id, pending)| {
            Reply::Array(vec![
                id_reply(*id),
                Reply::Integer(view.date_of(pending.delivered_at).0),
                Reply::Integer(pending.deliveries as i64),
            ])
        });
    let active_ms = consumer.active_at.map_or(-1, |at| view.date_of(at).0);
    map(vec![
        ("name", Reply::bulk(name)),
        ("seen-time", Reply::Integer(view.date_of(consumer.seen_at).0)),
        ("active-time", Reply::Integer(active_ms)),
        ("pel-count", Reply::count(consumer.pending().len())),
        ("pending", Reply::Array(pending.collect())),
    ])
}

const HELP: &[&str] = &[
    "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CONSUMERS <key> <groupname>",
    "    Show consumers of <groupname>.",
    "GROUPS <key>",
    "    Show the stream consumer groups.",
    "STREAM <key> [FULL [COUNT <count>]",
    "    Show information about the stream.",
    "HELP",
    "    Prints this help.",
];

/// `XINFO HELP`: what the subcommands do.
fn help(_view: &View<'_>, _args: Args<'_>) -> CommandResult {
    Ok(Reply::Array(HELP.iter().copied().map(Reply::simple).collect()))
}

const KEY: &[KeySpec] = &[KeySpec::one(2, Access::Read)];

const SUBCOMMANDS: &[Command] = &[
    Command::read("consumers", 4, Group::Stream, consumers).of("xinfo").keys(KEY).doc(
        "5.0.0",
        "O(1)",
        "key group",
        "Returns a list of the consumers in a consumer group.",
    ),
    Command::read("groups", 3, Group::Stream, groups).of("xinfo").keys(KEY).doc(
        "5.0.0",
        "O(1)",
        "key",
        "Returns a list of the consumer groups of a stream.",
    ),
    Command::read("help", 2, Group::Stream, help)
        .of("xinfo")
        .without_key_flags()
        .flags(Flags::LOADING.with(Flags::STALE))
        .doc("5.0.0", "O(1)", "", "Returns helpful text about the different subcommands."),
    Command::read("stream", -3, Group::Stream, stream)
        .of("xinfo")
        .keys(KEY)
        .doc("5.0.0", "O(1)", "key [FULL [COUNT count]]", "Returns information about a stream.")
        .differs("radix-tree-nodes counts the blocks of entries and the root of their tree. Delayed messages are counted while there are any."),
];

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::container("xinfo", Group::Stream, SUBCOMMANDS).doc(
    "5.0.0",
    "Depends on subcommand.",
    "",
    "A container for stream introspection commands.",
)];
