//! How Redis tells replicas and its append-only file of entries: XIDMPRECORD, and the forms of XADD
//! and XTRIM that clients may not send.

use std::borrow::Cow;

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::context::PROTOCOL;
use holdfast_engine::context::rules::Rules;
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::is;
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, Newer, Told, View};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::stream::StreamId;

use super::producers::Mark;
use super::{edit_stream, strict_id};
use crate::translation::Translation;

/// Translates an XADD or XTRIM of another server; `None` if clients may send it as it is.
///
/// A master turns `~` into `=` and leaves LIMIT, which then means nothing. It adds the id to an
/// XADD with IDMP, unless it has found the message to be a duplicate.
pub(crate) fn translate(args: Args<'_>) -> Option<Translation<'_>> {
    let (mut at, mut is_exact, mut marked, mut limit) = (2, true, None, None);
    // The id of XADD is the first argument that is no option and no value of one.
    let is_id = |word: &[u8]| word == b"*" || word.first().is_some_and(u8::is_ascii_digit);
    while let Some(word) = args.get(at).filter(|word| !is_id(word)) {
        if let Some((mark, count)) = Mark::read(word, &args[at + 1..], marked.is_none()).ok()? {
            marked = Some((mark, at..=at + count));
            at += count;
        } else if is(word, "LIMIT") {
            limit = Some(at..=at + 1);
            at += 1;
        } else if is(word, "MAXLEN") || is(word, "MINID") {
            let next = *args.get(at + 1)?;
            is_exact = next != b"~";
            at += 1 + usize::from(matches!(next, b"=" | b"~"));
        }
        at += 1;
    }
    let places = marked.iter().map(|(_, place)| place.clone());
    let dropped: Vec<usize> = places.chain(limit.filter(|_| is_exact)).flatten().collect();
    if dropped.is_empty() {
        return None;
    }
    let kept = args.iter().enumerate().filter(|(nth, _)| !dropped.contains(nth));
    let mut commands = vec![kept.map(|(_, word)| Cow::Borrowed(*word)).collect()];
    if let Some((mark, _)) = marked {
        let (id, fields) = args.get(at..)?.split_first()?;
        if *id == b"*" {
            return Some(Translation(Vec::new()));
        }
        let [name, key, producer] =
            [ROWS[0].name.as_bytes(), args[1], mark.producer].map(Cow::from);
        let message = mark.message_id(fields, Rules::of(PROTOCOL));
        commands.push(vec![name, key, producer, message, Cow::from(*id)]);
    }
    Some(Translation(commands))
}

/// Tells replicas which entry a message of a producer has become.
pub(super) fn tell_remembered(
    view: &mut View<'_>,
    key: &[u8],
    (producer, message): (&[u8], &[u8]),
    id: StreamId,
) {
    if view.tells() {
        let (mut newer, mut told) = (Newer::new(key), Told::default());
        newer.remember(producer, message, id);
        told.newer(view.db(), &newer);
        view.tell(&told);
    }
}

/// `XIDMPRECORD key producer message id`: OK. The stream then knows that this message of the
/// producer has become the entry `id`. O(log N) in the known messages.
fn xidmprecord(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    // Checks the lengths.
    Mark::read(b"IDMP", &args[2..], true)?;
    let (producer, message, id, now) = (args[2], args[3], strict_id(args[4], 0)?, view.now());
    let rules = view.context().rules();
    let recorded = edit_stream(view, args[1], effects, |stream| {
        if id > stream.entries.last_id {
            return Err(CommandError::known("ERR No such message in stream"));
        }
        let producers = stream.producers.get_or_insert_default();
        // Being told the same again is no duplicate.
        let is_known = rules.xidmprecord_is_idempotent && producers.knows(producer, message, id);
        if !is_known && producers.find(producer, message, now).is_none() {
            producers.remember(producer, message, id, now);
        }
        Ok(Edit::Bookkeeping(()))
    })?;
    recorded.ok_or(CommandError::NO_SUCH_KEY)?;
    tell_remembered(view, args[1], (producer, message), id);
    effects.changed(1);
    Ok(Reply::Ok)
}

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::write("xidmprecord", 5, Group::Stream, xidmprecord)
    .retold(Retold::Never)
    .keys(&[KeySpec::one(1, Access::Modify)])
    .flags(Flags::DENYOOM.with(Flags::FAST))
    .doc("8.6.2", "O(1)", "key pid iid id", "Records which entry a producer's message has become.")
    .differs("Not in Redis 7.2; for append-only files of Redis 8.6. The entry may be deleted.")];
