//! Commands that change a list at any position: LSET, LINSERT, LREM, LTRIM.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{self, integer};
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, View};
use holdfast_engine::record::Value;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::Object;
use holdfast_engine::value::list::{Beside, End};

use super::{change, grown, place, range, removed};

/// Announces that the command may visit every element of the list.
fn expects_all(view: &View<'_>, key: &[u8]) -> Result<(), CommandError> {
    match view.peek(key).map(|record| record.value()) {
        Some(Value::Object(Object::List(list))) => view.expects(list.len()),
        _ => Ok(()),
    }
}

/// `LSET key index element`: OK. O(S) for S skipped nodes.
fn lset(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let done = change(view, args[1], effects, |list, limit| {
        // As in Redis, a missing key is reported before an invalid index.
        let place = place(integer(args[2])?, list.len()).ok_or(CommandError::INDEX_OUT_OF_RANGE)?;
        list.prepare(&args[3..4], limit);
        list.set(place, args[3], limit);
        list.settle(limit);
        Ok(Edit::Made(()))
    })?;
    done.ok_or(CommandError::NO_SUCH_KEY)?;
    effects.changed(1);
    effects.event(EventClass::LIST, "lset", view.db(), args[1]);
    Ok(Reply::Ok)
}

/// `LINSERT key BEFORE|AFTER pivot element`: the new length; -1 if the pivot does not exist, 0 if
/// the list does not. O(N).
fn linsert(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let side = if options::is(args[2], "after") {
        Beside::After
    } else if options::is(args[2], "before") {
        Beside::Before
    } else {
        return Err(CommandError::SYNTAX);
    };
    expects_all(view, args[1])?;
    let inserted = change(view, args[1], effects, |list, limit| {
        // As in Redis, this may change the encoding even if the pivot is not found.
        list.prepare(&args[4..5], limit);
        Ok(if list.insert_beside(side, args[3], args[4], limit) {
            Edit::Made(Some(list.len()))
        } else {
            Edit::Declined(None)
        })
    })?;
    Ok(match inserted {
        None => Reply::Integer(0),
        Some(None) => Reply::Integer(-1),
        Some(Some(len)) => {
            effects.changed(1);
            effects.event(EventClass::LIST, "linsert", view.db(), args[1]);
            grown(view, args[1], effects);
            Reply::count(len)
        }
    })
}

/// `LREM key count element`: the number of removed elements. A negative count begins at the end, 0
/// means all. O(N).
fn lrem(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let count = integer(args[2])?;
    let end = if count < 0 { End::Right } else { End::Left };
    let most = match usize::try_from(count.unsigned_abs()) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(count) => count,
    };
    expects_all(view, args[1])?;
    let done = change(view, args[1], effects, |list, limit| {
        let gone = list.remove(end, args[3], most);
        if gone == 0 {
            return Ok(Edit::Declined((0, list.len())));
        }
        list.settle(limit);
        Ok(Edit::Made((gone, list.len())))
    })?;
    Ok(match done {
        None | Some((0, _)) => Reply::Integer(0),
        Some((gone, left)) => {
            removed(view, args[1], "lrem", (gone, left), effects);
            Reply::count(gone)
        }
    })
}

/// `LTRIM key start stop`: OK. Keeps the elements from start to stop. O(N) for N removed elements.
fn ltrim(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (start, stop) = (integer(args[2])?, integer(args[3])?);
    let done = change(view, args[1], effects, |list, limit| {
        let len = list.len();
        let (first, count) = range(start, stop, len);
        let gone = len - count;
        if count > 0 {
            list.remove_range(first + count, len - first - count);
            list.remove_range(0, first);
            list.settle(limit);
        }
        Ok(Edit::Made((gone, count)))
    })?;
    if let Some((gone, left)) = done {
        removed(view, args[1], "ltrim", (gone, left), effects);
    }
    Ok(Reply::Ok)
}

const REMOVE: &[KeySpec] = &[KeySpec::one(1, Access::Remove)];

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("lset", 4, Group::List, lset).retold(Retold::Same)
        .keys(&[KeySpec::one(1, Access::Modify)])
        .flags(Flags::DENYOOM)
        .doc(
            "1.0.0",
            "O(N) where N is the length of the list. Setting either the first or the last element of the list is O(1).",
            "key index element",
            "Sets the value of an element in a list by its index.",
        ),
    Command::write("linsert", 5, Group::List, linsert).retold(Retold::Same)
        .keys(&[KeySpec::one(1, Access::Insert)])
        .flags(Flags::DENYOOM)
        .doc(
            "2.2.0",
            "O(N) where N is the number of elements to traverse before seeing the value pivot. This means that inserting somewhere on the left end on the list (head) can be considered O(1) and inserting somewhere on the right end (tail) is O(N).",
            "key <BEFORE | AFTER> pivot element",
            "Inserts an element before or after another element in a list.",
        ),
    Command::write("lrem", 4, Group::List, lrem).retold(Retold::Same).keys(REMOVE).doc(
        "1.0.0",
        "O(N+M) where N is the length of the list and M is the number of elements removed.",
        "key count element",
        "Removes elements from a list. Deletes the list if the last element was removed.",
    ),
    Command::write("ltrim", 4, Group::List, ltrim).retold(Retold::Same).keys(REMOVE).doc(
        "1.0.0",
        "O(N) where N is the number of elements to be removed by the operation.",
        "key start stop",
        "Removes elements from both ends a list. Deletes the list if all elements were trimmed.",
    ),
];
