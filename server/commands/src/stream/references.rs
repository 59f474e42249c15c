//! XACKDEL, XDELEX and XNACK: they delete entries with regard to groups, and give them back.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{integer, is};
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, Told, View};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::stream::group::NOBODY;
use holdfast_engine::value::stream::{Stream, StreamId};

use super::{
    edit_group, edit_stream, event, no_key_or_group, peek_stream, stream_at, strict_id, tell_group,
};

/// What happens to the groups' references to an entry that is to be deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum References {
    /// `KEEPREF`: they stay.
    Kept,
    /// `DELREF`: they are removed.
    Deleted,
    /// `ACKED`: the entry is deleted only if no group has one, and every group has read it.
    Respected,
}

impl References {
    pub(super) fn of(word: &[u8]) -> Option<Self> {
        [("KEEPREF", Self::Kept), ("DELREF", Self::Deleted), ("ACKED", Self::Respected)]
            .into_iter()
            .find_map(|(name, references)| is(word, name).then_some(references))
    }
}

/// Parses `count id [id ...]`. Returns the ids and the arguments after them.
fn split_ids<'a>(
    args: Args<'a>,
    bad_count: &'static str,
    too_few: &'static str,
) -> Result<(Args<'a>, Args<'a>), CommandError> {
    let [count, ids @ ..] = args else { return Err(CommandError::SYNTAX) };
    let count = integer(count)
        .ok()
        .and_then(|count| usize::try_from(count).ok())
        .filter(|count| *count > 0)
        .ok_or(CommandError::known(bad_count))?;
    ids.split_at_checked(count).ok_or(CommandError::known(too_few))
}

fn parse_ids(ids: Args<'_>) -> Result<Vec<StreamId>, CommandError> {
    ids.iter().map(|id| strict_id(id, 0)).collect()
}

/// Parses `[KEEPREF | DELREF | ACKED] IDS numids id [id ...]`, in any order.
fn parse_deletion(args: Args<'_>) -> Result<(References, Args<'_>), CommandError> {
    let (mut chosen, mut ids) = (None, None);
    let mut rest = args;
    while let [word, after @ ..] = rest {
        if chosen.is_none()
            && let Some(references) = References::of(word)
        {
            (chosen, rest) = (Some(references), after);
        } else if is(word, "IDS") {
            let (found, after) = split_ids(
                after,
                "ERR Number of IDs must be a positive integer",
                "ERR The `numids` parameter must match the number of arguments",
            )?;
            (ids, rest) = (Some(found), after);
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    Ok((chosen.unwrap_or(References::Kept), ids.ok_or(CommandError::SYNTAX)?))
}

/// There is no such entry, or it was not pending.
const MISSING: i64 = -1;
/// The entry was deleted.
const DELETED: i64 = 1;
/// The entry stays, because a group still needs it.
const NEEDED: i64 = 2;

fn all_missing(ids: Args<'_>) -> Reply {
    Reply::Array(vec![Reply::Integer(MISSING); ids.len()])
}

/// Whether a group has yet to read or acknowledge the entry.
fn is_needed(stream: &Stream, id: StreamId) -> bool {
    stream.groups.values().any(|group| group.last_id < id || group.pending().contains_key(&id))
}

/// Deletes an entry, with regard to references. Returns its code.
fn delete(stream: &mut Stream, id: StreamId, references: References) -> i64 {
    match references {
        References::Kept => {}
        References::Deleted => {
            for group in stream.groups.values_mut() {
                group.acknowledge(id);
            }
        }
        References::Respected if is_needed(stream, id) => {
            return NEEDED;
        }
        References::Respected => {}
    }
    if stream.delete(&[id]) > 0 { DELETED } else { MISSING }
}

/// Number of entries and delayed messages.
fn messages_len(stream: &Stream) -> u64 {
    stream.entries.len() + stream.delayed.as_ref().map_or(0, |delayed| delayed.len() as u64)
}

/// Number of pending entries of all groups.
fn pending_len(stream: &Stream) -> u64 {
    stream.groups.values().map(|group| group.pending().len() as u64).sum()
}

/// Deletes entries of an existing stream by `work`, which returns the code of an id. Replies with
/// the codes.
fn delete_each(
    view: &mut View<'_>,
    key: &[u8],
    ids: &[StreamId],
    effects: &mut Effects,
    mut work: impl FnMut(&mut Stream, StreamId) -> i64,
) -> CommandResult {
    let done = edit_stream(view, key, effects, |stream| {
        let (messages, pending) = (messages_len(stream), pending_len(stream));
        let codes: Vec<i64> = ids.iter().map(|id| work(stream, *id)).collect();
        // References may have been removed although no entry was.
        let done = (codes, messages - messages_len(stream), pending - pending_len(stream));
        Ok(match done {
            (_, 0, 0) => Edit::Declined(done),
            (_, 0, _) => Edit::Bookkeeping(done),
            _ => Edit::Made(done),
        })
    })?;
    let (codes, gone, released) = done.unwrap_or_default();
    if view.tells() && gone + released > 0 {
        let told = deletions(view, key, ids);
        view.tell(&told);
    }
    if gone > 0 {
        event(view, "xdel", key, effects);
    }
    effects.changed(gone.max(released));
    Ok(Reply::Array(codes.into_iter().map(Reply::Integer).collect()))
}

/// Tells replicas which of these entries are deleted, and in which groups they are not pending.
fn deletions(view: &View<'_>, key: &[u8], ids: &[StreamId]) -> Told {
    let mut told = Told::default();
    let Ok(Some(stream)) = peek_stream(view, key) else { return told };
    for id in ids {
        for (name, _) in stream.groups.iter().filter(|(_, of)| !of.pending().contains_key(id)) {
            told.push(view.db(), &[b"XACK", key, name, &id.text()]);
        }
        if stream.entries.get(*id).is_none() {
            told.push(view.db(), &[b"XDEL", key, &id.text()]);
        }
    }
    told
}

/// `XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]`: for each id 1 if the entry was
/// deleted, 2 if a group still needs it, -1 if there is no such entry. O(1) per id
/// and group.
fn xdelex(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let exists = peek_stream(view, args[1])?.is_some();
    let (references, ids) = parse_deletion(&args[2..])?;
    if !exists {
        return Ok(all_missing(ids));
    }
    let ids = parse_ids(ids)?;
    delete_each(view, args[1], &ids, effects, |stream, id| delete(stream, id, references))
}

/// `XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]`: for each id 1 if it was
/// acknowledged and the entry deleted, 2 if another group still needs the entry, -1 if it was not
/// pending. O(1) per id and group.
fn xackdel(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let exists = peek_stream(view, args[1])?.is_some_and(|of| of.groups.contains_key(args[2]));
    let (references, ids) = parse_deletion(&args[3..])?;
    if !exists {
        return Ok(all_missing(ids));
    }
    let ids = parse_ids(ids)?;
    delete_each(view, args[1], &ids, effects, |stream, id| {
        let group = stream.groups.get_mut(args[2]);
        if !group.is_some_and(|group| group.acknowledge(id)) {
            return MISSING;
        }
        // An entry that was deleted before is acknowledged all the same.
        if delete(stream, id, references) == NEEDED { NEEDED } else { DELETED }
    })
}

/// What XNACK does to the number of deliveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    /// `SILENT`: the last delivery does not count.
    Silent,
    /// `FAIL`: it counts.
    Fail,
    /// `FATAL`: the entry counts as delivered too often.
    Fatal,
}

impl Failure {
    fn parse(word: &[u8]) -> Result<Self, CommandError> {
        [("SILENT", Self::Silent), ("FAIL", Self::Fail), ("FATAL", Self::Fatal)]
            .into_iter()
            .find_map(|(name, failure)| is(word, name).then_some(failure))
            .ok_or(CommandError::known("ERR mode must be SILENT, FAIL, or FATAL"))
    }

    fn deliveries(self, before: u64) -> u64 {
        match self {
            Self::Silent => before.saturating_sub(1),
            Self::Fail => before,
            Self::Fatal => i64::MAX as u64,
        }
    }
}

/// The arguments of XNACK after the mode.
#[derive(Debug, Default)]
struct Nack {
    ids: Vec<StreamId>,
    /// `RETRYCOUNT`
    deliveries: Option<u64>,
    /// `FORCE`: also entries that are not pending.
    force: bool,
}

impl Nack {
    fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let mut parsed = Self::default();
        let mut rest = args;
        while let [word, after @ ..] = rest {
            rest = match after {
                _ if is(word, "FORCE") => {
                    parsed.force = true;
                    after
                }
                [count, after @ ..] if is(word, "RETRYCOUNT") => {
                    let count = u64::try_from(integer(count)?).map_err(|_| {
                        CommandError::known("ERR Invalid RETRYCOUNT value, must be >= 0")
                    })?;
                    parsed.deliveries = Some(count);
                    after
                }
                _ if is(word, "IDS") => {
                    let (ids, after) = split_ids(
                        after,
                        "ERR numids must be a positive integer",
                        "ERR number of IDs doesn't match numids",
                    )?;
                    parsed.ids = parse_ids(ids)?;
                    after
                }
                _ => {
                    let word = String::from_utf8_lossy(word);
                    return Err(CommandError::new(format!(
                        "ERR Unrecognized XNACK option '{word}'"
                    )));
                }
            };
        }
        if parsed.ids.is_empty() {
            return Err(CommandError::known("ERR syntax error, expected IDS keyword"));
        }
        Ok(parsed)
    }
}

/// `XNACK key group SILENT | FAIL | FATAL IDS numids id [id ...] [RETRYCOUNT count] [FORCE]`: the
/// number of entries that were given back. Nobody has them then, and anyone may claim them at once.
/// O(log N) per entry.
fn xnack(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (key, name) = (args[1], args[2]);
    let stream = view.uncounted(|view| stream_at(view, key))?;
    if !stream.is_some_and(|stream| stream.groups.contains_key(name)) {
        return Err(no_key_or_group(key, name, ""));
    }
    let failure = Failure::parse(args[3])?;
    let nack = Nack::parse(&args[4..])?;
    let count = edit_group(view, (key, name), effects, |entries, group| {
        let mut count = 0;
        for id in &nack.ids {
            let before = match group.pending().get(id) {
                Some(pending) => pending.deliveries,
                None if nack.force && entries.get(*id).is_some() => 0,
                None => continue,
            };
            group.give_back(*id, nack.deliveries.unwrap_or(failure.deliveries(before)));
            count += 1;
        }
        Ok(if count > 0 { Edit::Bookkeeping(count) } else { Edit::Declined(0) })
    })?;
    let count = count.unwrap_or(0);
    effects.changed(count);
    if count > 0 && view.host().has_blocked_clients() {
        effects.ready(view.db(), key);
    }
    Ok(Reply::Integer(count as i64))
}

fn tell_given_back(view: &View<'_>, args: Args<'_>, _: &Reply, told: &mut Told) {
    if let Ok(nack) = Nack::parse(&args[4..]) {
        tell_group(view, (args[1], args[2], NOBODY), &nack.ids, told);
    }
}

const PER_ID: &str = "O(1) for each entry ID processed.";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("xdelex", -5, Group::Stream, xdelex)
        .retold(Retold::Never)
        .keys(&[KeySpec::one(1, Access::Remove)])
        .flags(Flags::FAST)
        .doc(
            "8.2.0",
            PER_ID,
            "key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
            "Deletes one or multiple entries from the stream.",
        )
        .differs("Not in Redis 7.2; as Redis 8.2."),
    Command::write("xackdel", -6, Group::Stream, xackdel)
        .retold(Retold::Never)
        .keys(&[KeySpec::one(1, Access::Remove)])
        .flags(Flags::FAST)
        .doc(
            "8.2.0",
            PER_ID,
            "key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
            "Acknowledges and conditionally deletes one or multiple entries for a stream consumer group.",
        )
        .differs("Not in Redis 7.2; as Redis 8.2."),
    Command::write("xnack", -7, Group::Stream, xnack).for_feeds()
        .retold(Retold::With(tell_given_back))
        .keys(&[KeySpec::one(1, Access::Modify)])
        .flags(Flags::FAST)
        .doc(
            "8.8.0",
            PER_ID,
            "key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]",
            "Releases pending messages back to the group's pending entries list, so that others can claim them at once.",
        )
        .differs("Not in Redis 7.2; as Redis 8.8. Entries given back are claimed in the order of their ids."),
];
