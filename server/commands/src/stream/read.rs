//! XREAD and XREADGROUP.
//!
//! A reader with BLOCK that finds nothing says so with [`Wait`]. The server then parks the session
//! and runs the same command again later. Before that, `settle` replaces each `$` by the present
//! last id, because `$` would mean another id each time.

use holdfast_engine::command::{Access, Args, Begin, Find, Flags, Group, KeySpec, Scope};
use holdfast_engine::effects::{Effects, Wait};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{integer, is};
use holdfast_engine::handler::{Command, Retold, Spread, Stepper};
use holdfast_engine::keyspace::{Edit, Told, View};
use holdfast_engine::record::Record;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::stream::entries::Counting;
use holdfast_engine::value::stream::feed::is_lost;
use holdfast_engine::value::stream::{Entries, Stream, StreamId};

use super::budget::{self, Budget};
use super::claim::{Claims, Done, idle_steps};
use super::dead::{Dead, bury, can_bury};
use super::{
    bookkeeping_event, due_entries, edit_group, entry_reply, ids_in, last_entry_id, last_id,
    no_key_or_group, peek_stream, record_poll, stream_at, strict_id, tell_group,
};
use crate::stepwise;

/// The command whose arguments are parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Xread,
    Xreadgroup,
}

/// The group and consumer of XREADGROUP.
#[derive(Debug, Clone, Copy)]
struct Member<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    /// Whether entries must be acknowledged: false with NOACK.
    acknowledges: bool,
    counting: Counting,
}

/// The arguments of a reader.
#[derive(Debug)]
struct Request<'a> {
    /// Most entries of each stream.
    count: usize,
    /// `MAXCOUNT` and `MAXSIZE`
    budget: Budget,
    wait: Option<Wait>,
    /// `CLAIM`: also take entries that have been pending for this long.
    claim_idle_ms: Option<i64>,
    member: Option<Member<'a>>,
    keys: Args<'a>,
    ids: Args<'a>,
}

/// Parses a timeout in milliseconds. 0 means no timeout.
///
/// # Errors
/// `ERR timeout is not an integer or out of range`, `ERR timeout is negative`,
/// `ERR timeout is out of range`
fn timeout(text: &[u8], now: ClockMillis) -> Result<Wait, CommandError> {
    let ms = integer(text)
        .map_err(|_| CommandError::known("ERR timeout is not an integer or out of range"))?;
    let ms = u64::try_from(ms).map_err(|_| CommandError::known("ERR timeout is negative"))?;
    if now.checked_add_ms(ms as i64).is_none() {
        return Err(CommandError::known("ERR timeout is out of range"));
    }
    Ok(Wait::for_key(Some(ms).filter(|ms| *ms > 0)))
}

/// Parses the value of `CLAIM`.
fn min_idle_ms(text: &[u8]) -> Result<i64, CommandError> {
    match integer(text) {
        Ok(ms @ 0..) => Ok(ms),
        Ok(_) => Err(CommandError::known("ERR min-idle-time must be a positive integer")),
        Err(_) => Err(CommandError::known("ERR min-idle-time is not an integer or out of range")),
    }
}

impl<'a> Request<'a> {
    /// Parses the arguments.
    ///
    /// # Errors
    /// Redis's errors.
    fn parse(args: Args<'a>, form: Form, view: &View<'_>) -> Result<Self, CommandError> {
        let mut request = Self {
            count: usize::MAX,
            budget: Budget::ALL,
            wait: None,
            claim_idle_ms: None,
            member: None,
            keys: &[],
            ids: &[],
        };
        let mut named = None;
        let mut acknowledges = true;
        let mut at = 1;
        loop {
            let Some(option) = args.get(at) else { return Err(CommandError::SYNTAX) };
            let more = args.len() - 1 - at;
            if more > 0 && is(option, "BLOCK") {
                request.wait = Some(timeout(args[at + 1], view.now())?);
                at += 2;
            } else if more > 0 && is(option, "COUNT") {
                request.count = super::count_or_all(args[at + 1])?;
                at += 2;
            } else if more > 0 && is(option, "MAXCOUNT") {
                let error = "ERR MAXCOUNT must be a positive integer";
                request.budget.entries = budget::limit(args[at + 1], error)?;
                at += 2;
            } else if more > 0 && is(option, "MAXSIZE") {
                let error = "ERR MAXSIZE must be a positive integer";
                request.budget.bytes = budget::limit(args[at + 1], error)?;
                at += 2;
            } else if more > 0 && is(option, "CLAIM") {
                if form == Form::Xread {
                    return Err(CommandError::known(
                        "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD \
                         instead.",
                    ));
                }
                request.claim_idle_ms = Some(min_idle_ms(args[at + 1])?);
                at += 2;
            } else if more > 0 && is(option, "STREAMS") {
                let streams = &args[at + 1..];
                if !streams.len().is_multiple_of(2) {
                    return Err(CommandError::known(match form {
                        Form::Xread if view.limits().compat_version() >= 8 => {
                            "ERR Unbalanced 'xread' list of streams: for each stream key an ID, \
                             '+', or '$' must be specified."
                        }
                        Form::Xread => {
                            "ERR Unbalanced 'xread' list of streams: for each stream key an ID \
                             or '$' must be specified."
                        }
                        Form::Xreadgroup => {
                            "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an \
                             ID or '>' must be specified."
                        }
                    }));
                }
                (request.keys, request.ids) = streams.split_at(streams.len() / 2);
                break;
            } else if more > 1 && is(option, "GROUP") {
                if form == Form::Xread {
                    return Err(CommandError::known(
                        "ERR The GROUP option is only supported by XREADGROUP. You called XREAD \
                         instead.",
                    ));
                }
                named = Some((args[at + 1], args[at + 2]));
                at += 3;
            } else if is(option, "NOACK") {
                if form == Form::Xread {
                    return Err(CommandError::known(
                        "ERR The NOACK option is only supported by XREADGROUP. You called XREAD \
                         instead.",
                    ));
                }
                acknowledges = false;
                at += 1;
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        let counting = Counting::from(view.limits());
        request.member =
            named.map(|(group, consumer)| Member { group, consumer, acknowledges, counting });
        if form == Form::Xreadgroup && named.is_none() {
            return Err(CommandError::known("ERR Missing GROUP option for XREADGROUP"));
        }
        if request.count != usize::MAX && request.budget.entries < request.count {
            let error = "ERR MAXCOUNT must be greater than or equal to COUNT";
            return Err(CommandError::known(error));
        }
        Ok(request)
    }
}

/// The options that have one value.
const VALUED: [&str; 5] = ["BLOCK", "COUNT", "MAXCOUNT", "MAXSIZE", "CLAIM"];

/// The index of the first key: after STREAMS, unless that word is the value of an option.
fn first_key(args: Args<'_>) -> Option<usize> {
    let mut at = 1;
    loop {
        at += match *args.get(at)? {
            option if VALUED.iter().any(|word| is(option, word)) => 2,
            option if is(option, "GROUP") => 3,
            option if is(option, "NOACK") => 1,
            option if is(option, "STREAMS") => break,
            _ => return None,
        };
    }
    let count = args.len() - at - 1;
    (count > 0 && count.is_multiple_of(2)).then_some(at + 1)
}

/// Whether a reader has the option BLOCK, which Redis 7 does not allow in scripts.
#[must_use]
pub fn would_wait(args: Args<'_>) -> bool {
    block_value(args).is_some()
}

/// Whether an XREAD that waits may find something in the record of `key`, now or by time alone.
#[must_use]
pub fn may_find(args: Args<'_>, key: &[u8], record: &Record) -> bool {
    let (Some(first), Ok(stream)) = (first_key(args), super::stream_of(record)) else {
        return false;
    };
    let (keys, ids) = args[first..].split_at((args.len() - first) / 2);
    let has_entry_after = |id: StreamId| {
        id.next().is_some_and(|from| stream.entries.range(from, StreamId::MAX).next().is_some())
    };
    let mut positions = keys.iter().zip(ids).filter(|(named, _)| **named == key);
    stream.first_due().is_some()
        || positions.any(|(_, id)| strict_id(id, 0).ok().is_none_or(has_entry_after))
}

/// How long a reader waits if it finds nothing. `None` without a valid option BLOCK.
#[must_use]
pub fn wait_of_reader(args: Args<'_>, now: ClockMillis) -> Option<Wait> {
    timeout(block_value(args)?, now).ok()
}

fn block_value<'a>(args: Args<'a>) -> Option<&'a [u8]> {
    let mut at = 1;
    while let Some(option) = args.get(at) {
        at += match *option {
            option if is(option, "BLOCK") => return args.get(at + 1).copied(),
            option if VALUED.iter().any(|word| is(option, word)) => 2,
            option if is(option, "GROUP") => 3,
            option if is(option, "NOACK") => 1,
            _ => return None,
        };
    }
    None
}

/// The arguments with each `$` replaced by the present last id; `None` if there is no `$`.
fn with_last_ids(view: &View<'_>, args: Args<'_>) -> Option<Vec<Vec<u8>>> {
    let first = first_key(args)?;
    let count = (args.len() - first) / 2;
    if !args[first + count..].contains(&&b"$"[..]) {
        return None;
    }
    let mut settled: Vec<Vec<u8>> = args.iter().map(|arg| arg.to_vec()).collect();
    for at in first..first + count {
        if args[at + count] == b"$" {
            let stream = peek_stream(view, args[at]).ok().flatten();
            let id = stream.map_or(StreamId::MIN, |stream| last_id(view, stream));
            settled[at + count] = id.to_string().into_bytes();
        }
    }
    Some(settled)
}

/// `XREAD [COUNT count] [MAXCOUNT count] [MAXSIZE bytes] [BLOCK milliseconds] STREAMS key [key ...]
/// id [id ...]`: for each stream that has any, the entries after the id; nil if none has. O(log N)
/// per stream, O(1) per entry. The id `+` asks for the last entry.
fn xread(view: &View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let request = Request::parse(args, Form::Xread, view)?;
    let mut after = Vec::with_capacity(request.keys.len());
    for (key, id) in request.keys.iter().zip(request.ids) {
        let stream = stream_at(view, key)?;
        after.push(match *id {
            b"$" => stream.map_or(StreamId::MIN, |stream| last_id(view, stream)),
            b"+" => stream
                .and_then(|stream| last_entry_id(view, stream)?.previous())
                .unwrap_or_default(),
            b">" => {
                return Err(CommandError::known(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                     <group> <consumer> option.",
                ));
            }
            id => {
                let position = strict_id(id, 0)?;
                check_position(
                    stream,
                    key,
                    position,
                    "go on from its last id, or from 0 for the oldest entry",
                )?;
                position
            }
        });
    }
    let mut found = Vec::new();
    let mut budget = request.budget;
    for (key, after) in request.keys.iter().zip(after) {
        let (Some(stream), Some(from)) = (peek_stream(view, key)?, after.next()) else { continue };
        let due = due_entries(view, stream);
        let due = due.iter().flat_map(|due| due.range(from, StreamId::MAX));
        let items = stream.entries.range(from, StreamId::MAX).chain(due).take(request.count);
        let entries = budget.take(items.map(entry_reply));
        if !entries.is_empty() {
            found.push((Reply::bulk(key), Reply::Array(entries)));
        }
    }
    let wait = request.wait.map(|wait| wait_for_due(view, request.keys, wait));
    Ok(found_or_wait(found, wait, effects))
}

/// Checks that a reader of a change feed misses nothing after `position`. `advice` says how it goes on otherwise.
fn check_position(
    stream: Option<&Stream>,
    key: &[u8],
    position: StreamId,
    advice: &str,
) -> Result<(), CommandError> {
    match stream {
        Some(Stream { feed: Some(_), entries, .. }) if is_lost(entries, position) => {
            Err(CommandError::new(format!(
                "FEEDGAP the feed '{}' no longer has all changes after {position}: read the keys again, and {advice}",
                key.escape_ascii()
            )))
        }
        _ => Ok(()),
    }
}

/// A reader of streams in several Raft groups.
fn read_stepwise(steps: &mut dyn Stepper, args: Args<'_>) -> CommandResult {
    let (options, streams) = args.split_at(first_key(args).ok_or(CommandError::SYNTAX)?);
    let (mut rest, mut group) = (&options[1..], None);
    while let [option, value, ..] = rest {
        if is(option, "MAXCOUNT") || is(option, "MAXSIZE") {
            // The streams share a budget.
            return steps.call(args).into_result();
        }
        group = if is(option, "GROUP") { Some(*value) } else { group };
        rest = &rest[2 + usize::from(is(option, "GROUP")) - usize::from(is(option, "NOACK"))..];
    }
    let (keys, ids) = streams.split_at(streams.len() / 2);
    stepwise::read_streams(steps, [options, keys, ids], group)
}

/// The wait of a reader that has found nothing. It ends by itself when a delayed message is due.
fn wait_for_due(view: &View<'_>, keys: Args<'_>, wait: Wait) -> Wait {
    let first_due = |key: &&[u8]| peek_stream(view, key).ok().flatten()?.first_due();
    let due = keys.iter().filter_map(first_due).filter(|at| *at > view.now()).min();
    Wait { retry_at: wait.retry_at.into_iter().chain(due).min(), ..wait }
}

fn found_or_wait(found: Vec<(Reply, Reply)>, wait: Option<Wait>, effects: &mut Effects) -> Reply {
    if !found.is_empty() {
        return Reply::PairMap(found);
    }
    effects.wait = wait;
    Reply::NilArray
}

/// The result of XREADGROUP for one stream.
struct Given {
    /// `None` if new entries were requested and there are none.
    entries: Option<Reply>,
    /// Whether the consumer was created.
    created: bool,
    /// Number of changes.
    changes: u64,
    /// Entries that were delivered too often.
    dead: Vec<Dead>,
}

/// `XREADGROUP GROUP group consumer [COUNT count] [MAXCOUNT count] [MAXSIZE bytes] [BLOCK
/// milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key [key ...] id [id ...]`: for each stream,
/// with the id `>` the entries that are new to the group, else the consumer's pending entries after
/// the id. O(log N) per stream and per entry.
///
/// With CLAIM, entries that have been pending for at least that time come first, whichever consumer
/// has them. Each entry then also has its idle time and its number of earlier deliveries. O(log P)
/// per entry for P pending entries, which the group's first CLAIM sorts.
fn xreadgroup(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let now = view.now();
    let request = Request::parse(args, Form::Xreadgroup, view)?;
    let Some(member) = request.member else { return Err(CommandError::SYNTAX) };
    let mut after = Vec::with_capacity(request.keys.len());
    for (key, id) in request.keys.iter().zip(request.ids) {
        let stream = stream_at(view, key)?;
        if !stream.is_some_and(|stream| stream.groups.contains_key(member.group)) {
            let rest = " in XREADGROUP with GROUP option";
            return Err(no_key_or_group(key, member.group, rest));
        }
        if let (Some(min_idle_ms), Some(stream)) = (request.claim_idle_ms, stream) {
            if *id == b">" {
                let group = &stream.groups[member.group];
                let count = request.count.min(request.budget.entries);
                view.expects(group.pending().len() - group.indexed_len())?;
                view.expects(idle_steps(&stream.entries, group, count, min_idle_ms, now))?;
            }
            can_bury(view, key, member.group, effects)?;
        }
        after.push(match *id {
            [sign @ (b'$' | b'+')] => {
                let sign = char::from(*sign);
                return Err(CommandError::new(format!(
                    "ERR The {sign} ID is meaningless in the context of XREADGROUP: you want to \
                     read the history of this consumer by specifying a proper ID, or use the > ID \
                     to get new messages. The {sign} ID would just return an empty result set."
                )));
            }
            b">" => None,
            // As in Redis, the highest id means the same as `>`.
            id => Some(strict_id(id, 0)?).filter(|id| *id != StreamId::MAX),
        });
        if after.last() == Some(&None)
            && let Some(group) = stream.and_then(|stream| stream.groups.get(member.group))
        {
            check_position(
                stream,
                key,
                group.last_id,
                "move the consumer group with XGROUP SETID to $, or to 0 for the oldest entry",
            )?;
        }
    }
    let mut found = Vec::new();
    let mut retry_at: Option<ClockMillis> = None;
    let mut budget = request.budget;
    for (key, after) in request.keys.iter().zip(after) {
        if budget.is_spent() {
            break;
        }
        record_poll(view, key, member.group, member.consumer);
        let given = edit_group(view, (key, member.group), effects, |entries, group| {
            let created = group.create_consumer(member.consumer, now);
            if let Some(consumer) = group.consumer_mut(member.consumer) {
                consumer.seen_at = now;
            }
            let mut given = match (after, request.claim_idle_ms) {
                (None, Some(min_idle_ms)) => {
                    let mut claims =
                        Claims::new(entries, group, (member.consumer, min_idle_ms), now);
                    if let Some(next) = claims.claim_idle(request.count, &mut budget) {
                        retry_at = Some(retry_at.map_or(next, |at| at.min(next)));
                    }
                    let claimed = claims.finish().into_result();
                    let most = (request.count, &mut budget);
                    read_after_claims(entries, group, member, (claimed, most), now)
                }
                (None, None) => {
                    let most = (request.count, &mut budget);
                    let new = read_new(entries, group, member, most, now);
                    let changes = new.len() as u64;
                    let entries = (!new.is_empty()).then_some(Reply::Array(new));
                    Given { entries, created, changes, dead: Vec::new() }
                }
                (Some(after), _) => {
                    let from = (after, request.count, &mut budget);
                    let (entries, changes) = read_again(entries, group, member, from, now);
                    Given { entries, created, changes, dead: Vec::new() }
                }
            };
            given.created = created;
            given.changes += u64::from(created);
            let changes = given.changes;
            Ok(if changes > 0 { Edit::Bookkeeping(given) } else { Edit::Declined(given) })
        })?;
        let Some(given) = given else { continue };
        if given.created {
            bookkeeping_event(view, "xgroup-createconsumer", key, effects);
        }
        effects.changed(given.changes);
        bury(view, (key, member.group), &given.dead, effects)?;
        if let Some(entries) = given.entries {
            found.push((Reply::bulk(key), entries));
        }
    }
    let wait = request.wait.map(|wait| Wait { retry_at, ..wait });
    let wait = wait.map(|wait| wait_for_due(view, request.keys, wait));
    Ok(found_or_wait(found, wait, effects))
}

type StreamGroup = holdfast_engine::value::stream::Group;

/// Delivers the group's new entries behind those that were claimed, `count` in all.
fn read_after_claims(
    entries: &Entries,
    group: &mut StreamGroup,
    member: Member<'_>,
    (claimed, (count, budget)): (Done, (usize, &mut Budget)),
    now: ClockMillis,
) -> Given {
    let Done { replies: mut all, changes, dead, .. } = claimed;
    let most = (count.saturating_sub(all.len()), budget);
    let new = read_new(entries, group, member, most, now);
    let changes = changes + new.len() as u64;
    all.extend(new.into_iter().map(|entry| match entry {
        Reply::Array(mut parts) => {
            // A new entry has not been idle, nor delivered before.
            parts.extend([Reply::Integer(0), Reply::Integer(0)]);
            Reply::Array(parts)
        }
        other => other,
    }));
    let entries = (!all.is_empty()).then_some(Reply::Array(all));
    Given { entries, created: false, changes, dead }
}

/// Delivers the group's new entries to a consumer and returns them.
fn read_new(
    entries: &Entries,
    group: &mut StreamGroup,
    member: Member<'_>,
    (count, budget): (usize, &mut Budget),
    now: ClockMillis,
) -> Vec<Reply> {
    let Some(from) = group.last_id.next() else { return Vec::new() };
    let mut replies = Vec::new();
    for item in entries.range(from, StreamId::MAX).take(count) {
        if budget.is_spent() {
            break;
        }
        let id = item.id;
        group.entries_read = entries.read_count_after(group, id, member.counting);
        group.last_id = id;
        if member.acknowledges {
            group.assign(id, member.consumer, now, 1);
        }
        let entry = entry_reply(item);
        budget.spend(&entry);
        replies.push(entry);
    }
    if !replies.is_empty()
        && member.acknowledges
        && let Some(consumer) = group.consumer_mut(member.consumer)
    {
        consumer.active_at = Some(now);
    }
    replies
}

/// Delivers a consumer's pending entries again. Returns them, with nil for deleted ones, and the
/// number delivered.
fn read_again(
    entries: &Entries,
    group: &mut StreamGroup,
    member: Member<'_>,
    (after, count, budget): (StreamId, usize, &mut Budget),
    now: ClockMillis,
) -> (Option<Reply>, u64) {
    let pending = group.consumers().get(member.consumer).map(|consumer| consumer.pending());
    let ids: Vec<StreamId> = match (pending, after.next()) {
        (Some(pending), Some(from)) => pending.range(from..).take(count).copied().collect(),
        _ => Vec::new(),
    };
    let mut delivered = 0;
    let replies = ids.into_iter().map(|id| match entries.get(id) {
        Some(item) => {
            group.deliver_again(id, now);
            delivered += 1;
            entry_reply(item)
        }
        None => Reply::Array(vec![super::id_reply(id), Reply::NilArray]),
    });
    let replies = budget.take(replies);
    (Some(Reply::Array(replies)), delivered)
}

/// Tells replicas which entries the consumer got, and when.
fn tell_read(view: &View<'_>, args: Args<'_>, reply: &Reply, told: &mut Told) {
    let Ok(Request { keys, member: Some(member), .. }) =
        Request::parse(args, Form::Xreadgroup, view)
    else {
        return;
    };
    let found: &[(Reply, Reply)] = if let Reply::PairMap(found) = reply { found } else { &[] };
    for key in keys {
        let entries = found.iter().find(|(name, _)| *name == Reply::bulk(key));
        let ids = entries.map_or(Vec::new(), |(_, entries)| ids_in(entries));
        tell_group(view, (key, member.group, member.consumer), &ids, told);
    }
}

const fn keys(from: i64) -> KeySpec {
    KeySpec {
        begin: Begin::Keyword("STREAMS", from, first_key),
        find: Find::Range { last: -1, step: 1, limit: 2 },
        access: Access::Read,
    }
}

const READ_COMPLEXITY: &str = "For each stream mentioned: O(N) with N being the number of elements being returned, it means that XREAD-ing with a fixed COUNT is O(1). Note that when the BLOCK option is used, XADD will pay O(M) time in order to serve the M clients blocked on the stream getting new data.";
const GROUP_COMPLEXITY: &str = "For each stream mentioned: O(M) with M being the number of elements returned. If M is constant (e.g. always asking for the first 10 elements with COUNT), you can consider it O(1). On the other side when XREADGROUP blocks, XADD will pay the O(N) time in order to serve the N clients blocked on the stream getting new data.";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::wait("xread", -4, Group::Stream, xread).spread(Spread::AnyKey).stepwise(read_stepwise)
        .keys(&[keys(1)])
        .flags(Flags::MOVABLE_KEYS)
        .waits_with(with_last_ids)
        .doc(
            "5.0.0",
            READ_COMPLEXITY,
            "[COUNT count] [MAXCOUNT maxcount] [MAXSIZE maxsize] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
            "Returns messages from multiple streams with IDs greater than the ones requested. Blocks until a message is available otherwise.",
        )
        .differs("Has the id +, as Redis 7.4. Has MAXCOUNT and MAXSIZE, as Redis 8.10; the size is an estimate."),
    Command::write("xreadgroup", -7, Group::Stream, xreadgroup).for_feeds().spread(Spread::AnyKey).stepwise(read_stepwise).retold(Retold::With(tell_read))
        .keys(&[keys(4)])
        .scope(Scope::KeysUnlessClaims)
        .flags(Flags::BLOCKING.with(Flags::MOVABLE_KEYS))
        // Deleting the key also deletes the group.
        .flags(Flags::ENDS_WITH_KEY)
        .doc(
            "5.0.0",
            GROUP_COMPLEXITY,
            "GROUP group consumer [COUNT count] [MAXCOUNT maxcount] [MAXSIZE maxsize] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key [key ...] id [id ...]",
            "Returns new or historical messages from a stream for a consumer in a group. Blocks until a message is available otherwise.",
        )
        .differs("Has CLAIM, as Redis 8.4, and MAXCOUNT and MAXSIZE, as Redis 8.10; the size is an estimate."),
];
