//! Streams: entries by id, and consumer groups.
//!
//! The proposal's time determines ids, delivery times and the times at which consumers were seen. A
//! reader that finds nothing says so with `Wait`. The server then parks the session and runs the
//! command again when an entry is added or the group is deleted.

pub mod add;
mod budget;
pub mod claim;
#[cfg(test)]
mod claim_tests;
mod dead;
pub mod group;
pub mod info;
#[cfg(test)]
mod model;
pub mod pending;
pub mod producers;
pub mod range;
pub mod read;
pub mod recorded;
pub mod references;
pub mod remove;
#[cfg(test)]
mod tests;
mod trim;

use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::integer;
use holdfast_engine::keyspace::{Edit, Newer, Told, View};
use holdfast_engine::record::{Record, Value};
use holdfast_engine::reply::{BulkList, CommandResult, Reply};
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::value::Object;
use holdfast_engine::value::stream::block::Item;
use holdfast_engine::value::stream::group::NOBODY;
use holdfast_engine::value::stream::{BlockLimits, Entries, Group, Stream, StreamId};

const INVALID_ID: CommandError =
    CommandError::known("ERR Invalid stream ID specified as stream command argument");
const INVALID_START: CommandError = CommandError::known("ERR invalid start ID for the interval");
const INVALID_END: CommandError = CommandError::known("ERR invalid end ID for the interval");

/// The stream in a record.
///
/// # Errors
/// `WRONGTYPE` if it has another type.
fn stream_of(record: &Record) -> Result<&Stream, CommandError> {
    match record.value() {
        Value::Object(Object::Stream(stream)) => Ok(stream),
        _ => Err(CommandError::WRONG_TYPE),
    }
}

/// The stream at `key`, if the key exists.
///
/// # Errors
/// `WRONGTYPE`
fn stream_at<'v>(view: &'v View<'_>, key: &[u8]) -> Result<Option<&'v Stream>, CommandError> {
    view.get(key).map(stream_of).transpose()
}

/// [`stream_at`] for another access by the same command, which does not count as a use.
fn peek_stream<'v>(view: &'v View<'_>, key: &[u8]) -> Result<Option<&'v Stream>, CommandError> {
    view.peek(key).map(stream_of).transpose()
}

/// Most delayed messages that one command adds, which takes some milliseconds.
const RELEASED_AT_ONCE: usize = 10_000;

/// The delayed messages of a stream that are due but were not added yet. Readers see them behind
/// the entries. A command that changes the stream adds them first.
fn due_entries(view: &View<'_>, stream: &Stream) -> Option<Entries> {
    stream.due_entries(view.now(), RELEASED_AT_ONCE, BlockLimits::from(view.limits()))
}

/// The last id of a stream, including what is due.
fn last_id(view: &View<'_>, stream: &Stream) -> StreamId {
    due_entries(view, stream).map_or(stream.entries.last_id, |due| due.last_id)
}

/// The id of the last entry that readers see.
fn last_entry_id(view: &View<'_>, stream: &Stream) -> Option<StreamId> {
    let due = due_entries(view, stream).and_then(|due| due.last_entry_id());
    due.or_else(|| stream.entries.last_entry_id())
}

/// Changes the stream at `key` with `work` and returns its result; `None` if the key does not
/// exist. First adds the delayed messages that are due, also if `work` then fails.
///
/// # Errors
/// `WRONGTYPE`, or the error of `work`, which must not have changed anything then.
fn edit_stream<T>(
    view: &mut View<'_>,
    key: &[u8],
    effects: &mut Effects,
    work: impl FnOnce(&mut Stream) -> Result<Edit<T>, CommandError>,
) -> Result<Option<T>, CommandError> {
    let (now, limits) = (view.now(), BlockLimits::from(view.limits()));
    let (mut released, mut has_new_due, mut has_new_sweep) = (0, false, false);
    let (tells, db, mut told) = (view.tells(), view.db(), Told::default());
    let edited = view.edit(key, effects, |record| {
        let Some(Object::Stream(stream)) = record.object_mut() else {
            return Edit::Declined(Err(CommandError::WRONG_TYPE));
        };
        let (due, sweep) = (stream.first_due(), stream.first_sweep());
        let had_given_back = if tells { groups_with_nobody(stream) } else { Vec::new() };
        let last_id = stream.entries.last_id;
        released = stream.release_due(now, RELEASED_AT_ONCE, limits);
        if released > 0 && tells {
            tell_after(&stream.entries, last_id, (db, key), &mut told);
        }
        let edit = match work(stream) {
            Ok(edit) => edit.map(Ok),
            Err(error) => Edit::Declined(Err(error)),
        };
        has_new_due = stream.first_due() != due;
        has_new_sweep = stream.first_sweep() != sweep;
        for name in had_given_back {
            if stream.groups.get(&name).is_some_and(|of| !of.consumers().contains_key(NOBODY)) {
                // On a replica before Redis 8.8 it is a consumer, which would stay.
                told.push(db, &[b"XGROUP", b"DELCONSUMER", key, &name, NOBODY]);
            }
        }
        if released > 0 { Edit::Made(edit.into_result()) } else { edit }
    });
    if has_new_due || has_new_sweep {
        view.note_due(key);
    }
    view.tell(&told);
    if released > 0 {
        event(view, "xadd", key, effects);
        effects.changed(released as u64);
    }
    // Blocked readers also set their timers by what is due next.
    if (released > 0 || has_new_due) && view.host().has_blocked_clients() {
        effects.ready(view.db(), key);
    }
    edited.transpose()
}

/// The names of the groups that have entries which were given back.
fn groups_with_nobody(stream: &Stream) -> Vec<Box<[u8]>> {
    let groups = stream.groups.iter().filter(|(_, group)| group.given_back_len() > 0);
    groups.map(|(name, _)| name.clone()).collect()
}

/// Adds the delayed messages of the stream at `key` that are due, and replies with their number.
/// Forgets the producers whose messages are all too old.
pub(crate) fn sweep(view: &mut View<'_>, key: &[u8], effects: &mut Effects) -> CommandResult {
    /// About the most messages to forget, which takes a millisecond.
    const FORGOTTEN_AT_ONCE: usize = 5_000;
    /// How long the stream is not due again after an old entry has left its producers as they are.
    const RETRY_MS: i64 = 10_000;
    let before = effects.changes;
    let now = view.now();
    let forgets = view.context().rules().sweep_forgets_producers;
    edit_stream(view, key, effects, |stream| {
        let producers = stream.producers.as_mut().filter(|_| forgets);
        let forgotten = producers.map_or(0, |producers| producers.sweep(now, FORGOTTEN_AT_ONCE));
        Ok(if forgotten > 0 { Edit::Bookkeeping(()) } else { Edit::Declined(()) })
    })?;
    if !forgets
        && let Some(stream) = peek_stream(view, key)?
        && stream.first_sweep().is_some_and(|at| at <= now)
    {
        let retry_at = ClockMillis(now.0.saturating_add(RETRY_MS));
        view.defer_due(key, stream.first_due().map_or(retry_at, |due| due.min(retry_at)));
    }
    Ok(Reply::Integer((effects.changes - before) as i64))
}

/// Changes a group of the stream at `key` with `work`; `None` if the key or group does not exist.
/// As in Redis, this is not a change for WATCH.
///
/// # Errors
/// Those of [`edit_stream`].
fn edit_group<T>(
    view: &mut View<'_>,
    (key, group): (&[u8], &[u8]),
    effects: &mut Effects,
    work: impl FnOnce(&Entries, &mut Group) -> Result<Edit<T>, CommandError>,
) -> Result<Option<T>, CommandError> {
    let edited = edit_stream(view, key, effects, |stream| {
        let Stream { entries, groups, .. } = stream;
        let Some(group) = groups.get_mut(group) else { return Ok(Edit::Declined(None)) };
        Ok(work(entries, group)?.map(Some))
    })?;
    Ok(edited.flatten())
}

/// Gives a consumer's first poll in each second a record, even if it finds nothing. Otherwise it would look
/// idle to the next leader, or after a restart. To be called before the poll sets the consumer's time.
fn record_poll(view: &mut View<'_>, key: &[u8], group: &[u8], consumer: &[u8]) {
    let second = |at: ClockMillis| at.0 / 1000;
    let seen_at = || {
        Some(peek_stream(view, key).ok()??.groups.get(group)?.consumers().get(consumer)?.seen_at)
    };
    if view.is_recorded() && seen_at().is_some_and(|at| second(at) != second(view.now())) {
        view.note_write();
    }
}

/// Parses `ms-seq`, or `ms` alone with `missing_seq` as the sequence number.
///
/// # Errors
/// `ERR Invalid stream ID …`
fn strict_id(text: &[u8], missing_seq: u64) -> Result<StreamId, CommandError> {
    StreamId::parse(text, missing_seq).ok_or(INVALID_ID)
}

/// [`strict_id`], but also accepts `-` for the lowest and `+` for the highest id.
///
/// # Errors
/// `ERR Invalid stream ID …`
fn any_id(text: &[u8], missing_seq: u64) -> Result<StreamId, CommandError> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => strict_id(text, missing_seq),
    }
}

/// Parses the first id of a range. `(id` means the next one.
///
/// # Errors
/// `ERR Invalid stream ID …`, `ERR invalid start ID for the interval`
fn range_start(text: &[u8]) -> Result<StreamId, CommandError> {
    match text {
        [b'(', open @ ..] if !open.is_empty() => strict_id(open, 0)?.next().ok_or(INVALID_START),
        _ => any_id(text, 0),
    }
}

/// Parses the last id of a range. `(id` means the previous one.
///
/// # Errors
/// `ERR Invalid stream ID …`, `ERR invalid end ID for the interval`
fn range_end(text: &[u8]) -> Result<StreamId, CommandError> {
    match text {
        [b'(', open @ ..] if !open.is_empty() => {
            strict_id(open, u64::MAX)?.previous().ok_or(INVALID_END)
        }
        _ => any_id(text, u64::MAX),
    }
}

/// Parses a maximum count. 0 or less means all.
///
/// # Errors
/// `ERR value is not an integer or out of range`
fn count_or_all(text: &[u8]) -> Result<usize, CommandError> {
    Ok(match integer(text)? {
        ..=0 => usize::MAX,
        count => usize::try_from(count).unwrap_or(usize::MAX),
    })
}

fn id_reply(id: StreamId) -> Reply {
    Reply::bulk(&id.text())
}

/// An entry as a reply: its id, then alternating fields and values.
fn entry_reply(item: Item<'_>) -> Reply {
    let mut fields = BulkList::with_capacity(2 * item.fields.len(), 16);
    for (field, value) in item.fields {
        field.push_to(&mut fields);
        value.push_to(&mut fields);
    }
    Reply::Array(vec![id_reply(item.id), Reply::Bulks(fields)])
}

fn event(view: &View<'_>, name: &'static str, key: &[u8], effects: &mut Effects) {
    effects.event(EventClass::STREAM, name, view.db(), key);
}

/// Reports a change that does not affect the stream's entries.
fn bookkeeping_event(view: &View<'_>, name: &'static str, key: &[u8], effects: &mut Effects) {
    effects.bookkeeping_event(EventClass::STREAM, name, view.db(), key);
}

/// Tells replicas the entries after `last_id`.
fn tell_after(entries: &Entries, last_id: StreamId, (db, key): (DbIndex, &[u8]), told: &mut Told) {
    let Some(from) = last_id.next() else { return };
    let room = &mut itoa::Buffer::new();
    for item in entries.range(from, StreamId::MAX) {
        let id = item.id.text();
        let mut texts = Vec::with_capacity(2 * item.fields.len());
        for (field, value) in item.fields {
            texts.push(field.text(room).to_vec());
            texts.push(value.text(room).to_vec());
        }
        let mut add: Vec<&[u8]> = vec![b"XADD", key, &id[..]];
        add.extend(texts.iter().map(Vec::as_slice));
        told.push(db, &add);
    }
}

/// Tells replicas how many entries a stream has after a trim. The blocks that `~` removes differ
/// there.
fn tell_length(view: &View<'_>, key: &[u8], told: &mut Told) {
    if let Ok(Some(stream)) = peek_stream(view, key) {
        let len = stream.entries.len().to_string();
        told.push(view.db(), &[b"XTRIM", key, b"MAXLEN", b"=", len.as_bytes()]);
    }
}

/// Tells replicas which of these entries a group has pending, and how far it has read.
fn tell_group(
    view: &View<'_>,
    (key, name, consumer): (&[u8], &[u8], &[u8]),
    ids: &[StreamId],
    told: &mut Told,
) {
    let Ok(Some(stream)) = peek_stream(view, key) else { return };
    let Some(group) = stream.groups.get(name) else { return };
    let db = view.db();
    // No XCLAIM below makes a consumer that has nothing pending, as after NOACK.
    let is_idle = group.consumers().get(consumer).is_some_and(|of| of.pending().is_empty());
    if ids.is_empty() || is_idle {
        told.push(db, &[b"XGROUP", b"CREATECONSUMER", key, name, consumer]);
    }
    let mut given_back = Newer::new(key);
    for id in ids {
        let text = id.text();
        let Some(pending) = group.pending().get(id) else {
            told.push(db, &[b"XACK", key, name, &text]);
            continue;
        };
        if group.is_given_back(pending) {
            given_back.give_back(name, *id, pending.deliveries);
            continue;
        }
        let at = view.date_of(pending.delivered_at).0.to_string();
        let count = pending.deliveries.to_string();
        let owner = &pending.consumer[..];
        let claim: [&[u8]; 12] = [
            b"XCLAIM",
            key,
            name,
            owner,
            b"0",
            &text,
            b"TIME",
            at.as_bytes(),
            b"RETRYCOUNT",
            count.as_bytes(),
            b"FORCE",
            b"JUSTID",
        ];
        told.push(db, &claim);
    }
    told.newer(db, &given_back);
    let last = group.last_id.text();
    let read = group.entries_read.unwrap_or(-1).to_string();
    told.push(db, &[b"XGROUP", b"SETID", key, name, &last, b"ENTRIESREAD", read.as_bytes()]);
}

/// The ids in a list of entries or ids, without those of deleted entries.
fn ids_in(replies: &Reply) -> Vec<StreamId> {
    let Reply::Array(replies) = replies else { return Vec::new() };
    let id_of = |reply: &Reply| {
        let id = match reply {
            Reply::Array(entry) if matches!(entry.get(1), Some(Reply::NilArray)) => return None,
            Reply::Array(entry) => entry.first()?,
            id => id,
        };
        match id {
            Reply::Bulk(text) => StreamId::parse(text, 0),
            _ => None,
        }
    };
    replies.iter().filter_map(id_of).collect()
}

/// `NOGROUP No such key '…' or consumer group '…'`, followed by `rest`.
fn no_key_or_group(key: &[u8], group: &[u8], rest: &str) -> CommandError {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    CommandError::new(format!("NOGROUP No such key '{key}' or consumer group '{group}'{rest}"))
}

/// `NOGROUP No such consumer group '…' for key name '…'`
fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    CommandError::new(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

/// `ERR unknown subcommand or wrong number of arguments for '…'. Try … HELP.`
fn bad_subcommand(args: &[&[u8]]) -> CommandError {
    let sub = String::from_utf8_lossy(&args[1][..args[1].len().min(128)]).into_owned();
    let name = String::from_utf8_lossy(args[0]).to_uppercase();
    CommandError::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{sub}'. Try {name} HELP."
    ))
}
