//! XDEL, XTRIM and XSETID: they remove entries or set the stream's counters.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{integer, is};
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, Told, View};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::stream::StreamId;

use super::add::{AddOptions, Reader};
use super::{bookkeeping_event, edit_stream, event, strict_id};

/// `XDEL key id [id ...]`: the number of removed entries. O(1) per entry.
fn xdel(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let key = args[1];
    let gone = {
        // As in Redis, a key of another type is reported before an invalid id.
        super::peek_stream(view, key)?;
        let ids = if view.peek(key).is_some() {
            args[2..].iter().map(|id| strict_id(id, 0)).collect::<Result<Vec<_>, _>>()?
        } else {
            Vec::new()
        };
        edit_stream(view, key, effects, |stream| Ok(made_if_any(stream.delete(&ids))))?
    };
    let gone = gone.unwrap_or(0);
    if gone > 0 {
        event(view, "xdel", key, effects);
        effects.changed(gone);
    }
    Ok(Reply::Integer(gone as i64))
}

fn made_if_any(count: u64) -> Edit<u64> {
    if count > 0 { Edit::Made(count) } else { Edit::Declined(count) }
}

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`: the number of
/// removed entries. O(N) in their number; with ACKED, also in that of the pending entries it keeps.
fn xtrim(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let key = args[1];
    let (mut options, _) = AddOptions::parse(args, Reader::Xtrim, view.limits())?;
    options.follow(view);
    let trimmed = edit_stream(view, key, effects, |stream| {
        let trimmed = options.trim(stream);
        Ok(if trimmed.count() > 0 { Edit::Made(trimmed) } else { Edit::Declined(trimmed) })
    })?;
    let Some(trimmed) = trimmed else { return Ok(Reply::Integer(0)) };
    options.tell(&trimmed, view, key);
    let gone = trimmed.count();
    if gone > 0 {
        event(view, "xtrim", key, effects);
        effects.changed(gone);
    }
    Ok(Reply::Integer(gone as i64))
}

/// `XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]`: OK. Sets the
/// last id and the counters. O(1).
fn xsetid(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let key = args[1];
    let id = strict_id(args[2], 0)?;
    let (mut added, mut max_deleted) = (None, StreamId::MIN);
    let mut rest = &args[3..];
    while let [option, value, after @ ..] = rest {
        if is(option, "ENTRIESADDED") {
            let count = u64::try_from(integer(value)?)
                .map_err(|_| CommandError::known("ERR entries_added must be positive"))?;
            added = Some(count);
        } else if is(option, "MAXDELETEDID") {
            max_deleted = strict_id(value, 0)?;
            if id < max_deleted {
                return Err(CommandError::known(
                    "ERR The ID specified in XSETID is smaller than the provided \
                     max_deleted_entry_id",
                ));
            }
        } else {
            return Err(CommandError::SYNTAX);
        }
        rest = after;
    }
    if !rest.is_empty() {
        return Err(CommandError::SYNTAX);
    }
    let rules = view.context().rules();
    let set = edit_stream(view, key, effects, |stream| {
        let entries = &mut stream.entries;
        if id < entries.max_deleted_id {
            return Err(CommandError::known(
                "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
            ));
        }
        if entries.last_entry_id().is_some_and(|last| id < last) {
            return Err(CommandError::known(
                "ERR The ID specified in XSETID is smaller than the target stream top item",
            ));
        }
        if !entries.is_empty() && added.is_some_and(|added| added < entries.len()) {
            return Err(CommandError::known(
                "ERR The entries_added specified in XSETID is smaller than the target stream \
                 length",
            ));
        }
        let goes_back = id < entries.last_id;
        entries.last_id = id;
        if goes_back && rules.xsetid_forgets_trimmed {
            entries.forget_after_last_id();
        }
        entries.added = added.unwrap_or(entries.added);
        if max_deleted != StreamId::MIN {
            entries.max_deleted_id = max_deleted;
        }
        Ok(Edit::Bookkeeping(goes_back))
    })?;
    let goes_back = set.ok_or(CommandError::NO_SUCH_KEY)?;
    if view.tells() {
        let mut told = Told::default();
        if goes_back {
            // A replica may count other ids as deleted, and would refuse to go back before them.
            told.value(view.db(), key, view.peek(key), view.date_offset());
        } else {
            told.push(view.db(), &[&[&b"XSETID"[..]], &args[1..]].concat());
        }
        view.tell(&told);
    }
    bookkeeping_event(view, "xsetid", key, effects);
    effects.changed(1);
    Ok(Reply::Ok)
}

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("xdel", -3, Group::Stream, xdel).retold(Retold::Same)
        .keys(&[KeySpec::one(1, Access::Remove)])
        .flags(Flags::FAST)
        .doc(
            "5.0.0",
            "O(1) for each single item to delete in the stream, regardless of the stream size.",
            "key id [id ...]",
            "Returns the number of messages after removing them from a stream.",
        ),
    Command::write("xtrim", -4, Group::Stream, xtrim).retold(Retold::Never)
        .keys(&[KeySpec::one(1, Access::Remove)])
        .doc(
            "5.0.0",
            "O(N), with N being the number of evicted entries. Constant times are very small however, since entries are organized in macro nodes containing multiple entries that can be released with a single deallocation.",
            "key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
            "Deletes messages from the beginning of a stream.",
        )
        .differs("Has KEEPREF, DELREF and ACKED, as Redis 8.2."),
    Command::write("xsetid", -3, Group::Stream, xsetid).retold(Retold::Never)
        .keys(&[KeySpec::one(1, Access::Modify)])
        .flags(Flags::DENYOOM.with(Flags::FAST))
        .doc(
            "5.0.0",
            "O(1)",
            "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
            "An internal command for replicating stream values.",
        ),
];
