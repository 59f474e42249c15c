//! How Redis 8.6 tells replicas and its append-only file what producers have sent: XIDMPRECORD, and
//! an XADD that has both IDMP and an id, which clients may not send.

use std::borrow::Cow;

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::is;
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, View};
use holdfast_engine::reply::{CommandResult, Reply};

use super::producers::Mark;
use super::{edit_stream, strict_id};

/// An XADD with IDMP and an id, as two commands that clients may send.
#[derive(Debug)]
pub struct Marked<'a> {
    add: Vec<&'a [u8]>,
    producer: &'a [u8],
    message: Cow<'a, [u8]>,
    id: &'a [u8],
}

impl Marked<'_> {
    /// Calls `run` with the XADD, and then with the XIDMPRECORD.
    ///
    /// # Errors
    /// The first error of `run`.
    pub fn each<E>(&self, mut run: impl FnMut(Args<'_>) -> Result<(), E>) -> Result<(), E> {
        run(&self.add)?;
        run(&[ROWS[0].name.as_bytes(), self.add[1], self.producer, &self.message, self.id])
    }
}

/// Splits an XADD of another server that has IDMP or IDMPAUTO; `None` for any other command.
#[must_use]
pub fn split_marked<'a>(row: &Command, args: Args<'a>) -> Option<Marked<'a>> {
    if row.name != super::add::ROWS[0].name {
        return None;
    }
    let (mut at, mut found) = (2, None);
    // The id is the first argument that is no option, no value of one, and begins with a digit.
    while let Some(word) = args.get(at).filter(|word| !word.first().is_some_and(u8::is_ascii_digit))
    {
        if let Some((mark, count)) = Mark::read(word, &args[at + 1..], found.is_none()).ok()? {
            found = Some((mark, at..at + 1 + count));
            at += count;
        } else if is(word, "MAXLEN") || is(word, "MINID") || is(word, "LIMIT") {
            at += 1 + usize::from(matches!(*args.get(at + 1)?, b"=" | b"~"));
        } else if *word == b"*" {
            return None;
        }
        at += 1;
    }
    let ((mark, place), (id, fields)) = (found?, args.get(at..)?.split_first()?);
    let add = [&args[..place.start], &args[place.end..]].concat();
    Some(Marked { add, producer: mark.producer, message: mark.message_id(fields), id })
}

/// `XIDMPRECORD key producer message id`: OK. The stream then knows that this message of the
/// producer has become the entry `id`. O(log N) in the known messages.
fn xidmprecord(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    // Checks the lengths.
    Mark::read(b"IDMP", &args[2..], true)?;
    let (producer, message, id, now) = (args[2], args[3], strict_id(args[4], 0)?, view.now());
    let recorded = edit_stream(view, args[1], effects, |stream| {
        if id > stream.entries.last_id {
            return Err(CommandError::known("ERR No such message in stream"));
        }
        let producers = stream.producers.get_or_insert_default();
        if producers.find(producer, message, now).is_none() {
            producers.remember(producer, message, id, now);
        }
        Ok(Edit::Bookkeeping(()))
    })?;
    recorded.ok_or(CommandError::NO_SUCH_KEY)?;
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
