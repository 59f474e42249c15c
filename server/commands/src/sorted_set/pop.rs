//! ZPOPMIN, ZPOPMAX, ZMPOP and their blocking forms.
//!
//! A blocking form that finds nothing records a [`Wait`] and returns the reply for clients that may
//! not block. The server parks the session and runs the same command again later.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::{Effects, EventClass, Wait};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::is;
use holdfast_engine::handler::{Command, Retold, Spread};
use holdfast_engine::keyspace::{Edit, View};
use holdfast_engine::reply::{BulkList, CommandResult, Reply};
use holdfast_engine::value::number::parse_f64;
use holdfast_engine::value::sorted_set::Direction;

use super::{Run, edit_sorted_set, positive, sorted_set_at};
use crate::set::random::positive_count;
use crate::set::remove_emptied;
use crate::stepwise;

/// Popped members with their scores.
type Popped = Vec<(Reply, Reply)>;

/// Parses `MIN` or `MAX` into the direction that begins at that end.
pub(super) fn direction_of(word: &[u8]) -> Result<Direction, CommandError> {
    match word {
        word if is(word, "MIN") => Ok(Direction::Ascending),
        word if is(word, "MAX") => Ok(Direction::Descending),
        _ => Err(CommandError::SYNTAX),
    }
}

/// The event of a pop in this direction.
pub(super) fn pop_event(direction: Direction) -> &'static str {
    match direction {
        Direction::Ascending => "zpopmin",
        Direction::Descending => "zpopmax",
    }
}

/// Removes up to `count` elements from the sorted set at `key`, beginning at the end where
/// `direction` begins. `count` must be at least 1. `None` if the key does not exist.
fn pop(
    view: &mut View<'_>,
    key: &[u8],
    direction: Direction,
    count: usize,
    effects: &mut Effects,
) -> Result<Option<Popped>, CommandError> {
    view.expects_part(key, count)?;
    let popped = edit_sorted_set(view, key, effects, |set| {
        let run = Run::cut((0, set.len()), direction, 0, -1);
        let count = count.min(run.count);
        let mut popped = Vec::with_capacity(count);
        set.visit(run.start, count, direction, |member, score| {
            popped.push((member.reply(), Reply::Double(score)));
        });
        set.remove_range(
            match direction {
                Direction::Ascending => 0,
                Direction::Descending => set.len() - count,
            },
            count,
        );
        Ok(Edit::Made((popped, set.is_empty())))
    })?;
    let Some((popped, emptied)) = popped else {
        return Ok(None);
    };
    effects.event(EventClass::SORTED_SET, pop_event(direction), view.db(), key);
    effects.changed(popped.len() as u64);
    if emptied {
        remove_emptied(view, key, effects);
    }
    Ok(Some(popped))
}

/// The first of `keys` that exists.
fn first_present<'a>(view: &View<'_>, keys: Args<'a>) -> Result<Option<&'a [u8]>, CommandError> {
    for key in keys {
        if view.uncounted(|view| sorted_set_at(view, key))?.is_some() {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

fn pop_one_key(
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
    direction: Direction,
) -> CommandResult {
    let count = match args {
        [_, _] => None,
        [_, _, count] => Some(positive_count(count)?),
        _ => return Err(CommandError::SYNTAX),
    };
    if count == Some(0) {
        view.uncounted(|view| sorted_set_at(view, args[1]))?;
        return Ok(Reply::Bulks(BulkList::default()));
    }
    let popped = pop(view, args[1], direction, count.unwrap_or(1), effects)?;
    Ok(match (popped, count) {
        (None, _) => Reply::Bulks(BulkList::default()),
        // As in Redis, a single element is a flat array in RESP3 too.
        (Some(popped), None) => Reply::Array(flat(popped)),
        (Some(popped), Some(_)) => Reply::Pairs(popped),
    })
}

fn flat(popped: Popped) -> Vec<Reply> {
    popped.into_iter().flat_map(|(member, score)| [member, score]).collect()
}

/// `ZPOPMIN key [count]`: the members with the lowest scores, which are removed. O(M log N).
fn zpopmin(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    pop_one_key(view, args, effects, Direction::Ascending)
}

/// `ZPOPMAX key [count]`: the members with the highest scores, which are removed. O(M log N).
fn zpopmax(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    pop_one_key(view, args, effects, Direction::Descending)
}

/// Parses a timeout in seconds.
///
/// # Errors
/// If the text is not a number, or the timeout is negative or out of range.
pub(super) fn timeout(text: &[u8], view: &View<'_>) -> Result<Wait, CommandError> {
    /// The first number of milliseconds that is too large.
    const TOO_LARGE: f64 = i64::MAX as f64;
    let seconds =
        parse_f64(text).ok_or(CommandError::known("ERR timeout is not a float or out of range"))?;
    let ms = (seconds * 1000.0).ceil();
    let out_of_range = CommandError::known("ERR timeout is out of range");
    if ms >= TOO_LARGE {
        return Err(out_of_range);
    }
    match ms as i64 {
        ..0 => Err(CommandError::known("ERR timeout is negative")),
        0 => Ok(Wait::for_key(None)),
        ms => match view.now().checked_add_ms(ms) {
            Some(_) => Ok(Wait::for_key(Some(ms.unsigned_abs()))),
            None => Err(out_of_range),
        },
    }
}

fn blocking_pop(
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
    direction: Direction,
) -> CommandResult {
    let (keys, last) = (&args[1..args.len() - 1], args[args.len() - 1]);
    let wait = timeout(last, view)?;
    view.note_blocking_pop(keys);
    if let Some(key) = first_present(view, keys)?
        && let Some(popped) = pop(view, key, direction, 1, effects)?
    {
        let mut reply = vec![Reply::bulk(key)];
        reply.extend(flat(popped));
        return Ok(Reply::Array(reply));
    }
    effects.wait = Some(wait);
    Ok(Reply::NilArray)
}

/// `BZPOPMIN key [key ...] timeout`: key, member and lowest score of the first sorted set that
/// exists; blocks until one does. O(log N).
fn bzpopmin(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    blocking_pop(view, args, effects, Direction::Ascending)
}

/// `BZPOPMAX key [key ...] timeout`: key, member and highest score of the first sorted set that
/// exists; blocks until one does. O(log N).
fn bzpopmax(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    blocking_pop(view, args, effects, Direction::Descending)
}

/// `numkeys key [key ...] MIN|MAX [COUNT count]`
struct ManyKeys<'a> {
    keys: Args<'a>,
    direction: Direction,
    count: usize,
}

impl<'a> ManyKeys<'a> {
    /// Parses the arguments from `numkeys` on.
    fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        let numkeys = positive(args[0], "ERR numkeys should be greater than 0")?;
        let rest = &args[1..];
        if numkeys >= rest.len() {
            return Err(CommandError::SYNTAX);
        }
        let (keys, rest) = rest.split_at(numkeys);
        let direction = direction_of(rest[0])?;
        let count = match &rest[1..] {
            [] => 1,
            [option, count, more @ ..] if is(option, "COUNT") => {
                let count = positive(count, "ERR count should be greater than 0")?;
                if !more.is_empty() {
                    return Err(CommandError::SYNTAX);
                }
                count
            }
            _ => return Err(CommandError::SYNTAX),
        };
        Ok(Self { keys, direction, count })
    }

    fn pop(
        &self,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> Result<Option<Reply>, CommandError> {
        let Some(key) = first_present(view, self.keys)? else {
            return Ok(None);
        };
        let popped = pop(view, key, self.direction, self.count, effects)?.unwrap_or_default();
        let pair = |(member, score)| Reply::Array(vec![member, score]);
        let pairs = popped.into_iter().map(pair).collect();
        Ok(Some(Reply::Array(vec![Reply::bulk(key), Reply::Array(pairs)])))
    }
}

/// `ZMPOP numkeys key [key ...] MIN|MAX [COUNT count]`: the first key that exists, with the popped
/// members and their scores. O(K + M log N).
fn zmpop(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let popped = ManyKeys::parse(&args[1..])?.pop(view, effects)?;
    Ok(popped.unwrap_or(Reply::NilArray))
}

/// `BZMPOP timeout numkeys key [key ...] MIN|MAX [COUNT count]`: as ZMPOP, but blocks until a key
/// exists. O(K + M log N).
fn bzmpop(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let asked = ManyKeys::parse(&args[2..])?;
    let wait = timeout(args[1], view)?;
    view.note_blocking_pop(asked.keys);
    let popped = asked.pop(view, effects)?;
    if popped.is_none() {
        effects.wait = Some(wait);
    }
    Ok(popped.unwrap_or(Reply::NilArray))
}

const KEY: &[KeySpec] = &[KeySpec::one(1, Access::Take)];
const KEYS_BEFORE_TIMEOUT: &[KeySpec] = &[KeySpec::range(1, -2, 1, Access::Take)];

const COMPLEXITY: &str = "O(log(N)*M) with N being the number of elements in the sorted set, and M being the number of elements popped.";
const MANY_KEYS_COMPLEXITY: &str = "O(K) + O(M*log(N)) where K is the number of provided keys, N being the number of elements in the sorted set, and M being the number of elements popped.";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("zpopmin", -2, Group::SortedSet, zpopmin).retold(Retold::Same)
        .keys(KEY)
        .flags(Flags::FAST)
        .doc(
            "5.0.0",
            COMPLEXITY,
            "key [count]",
            "Returns the lowest-scoring members from a sorted set after removing them. Deletes the sorted set if the last member was popped.",
        ),
    Command::write("zpopmax", -2, Group::SortedSet, zpopmax).retold(Retold::Same)
        .keys(KEY)
        .flags(Flags::FAST)
        .doc(
            "5.0.0",
            COMPLEXITY,
            "key [count]",
            "Returns the highest-scoring members from a sorted set after removing them. Deletes the sorted set if the last member was popped.",
        ),
    Command::write("zmpop", -4, Group::SortedSet, zmpop).spread(Spread::AnyKey).stepwise(stepwise::pop_many::<1>).retold(Retold::Same)
        .keys(&[KeySpec::counted(1, Access::Take)])
        .flags(Flags::MOVABLE_KEYS)
        .doc(
            "7.0.0",
            MANY_KEYS_COMPLEXITY,
            "numkeys key [key ...] <MIN | MAX> [COUNT count]",
            "Returns the highest- or lowest-scoring members from one or more sorted sets after removing them. Deletes the sorted set if the last member was popped.",
        ),
    Command::write("bzpopmin", -3, Group::SortedSet, bzpopmin).spread(Spread::AnyKey).stepwise(stepwise::pop).retold(Retold::Same)
        .keys(KEYS_BEFORE_TIMEOUT)
        .flags(Flags::BLOCKING.with(Flags::FAST))
        .doc(
            "5.0.0",
            "O(log(N)) with N being the number of elements in the sorted set.",
            "key [key ...] timeout",
            "Removes and returns the member with the lowest score from one or more sorted sets. Blocks until a member is available otherwise. Deletes the sorted set if the last element was popped.",
        ),
    Command::write("bzpopmax", -3, Group::SortedSet, bzpopmax).spread(Spread::AnyKey).stepwise(stepwise::pop).retold(Retold::Same)
        .keys(KEYS_BEFORE_TIMEOUT)
        .flags(Flags::BLOCKING.with(Flags::FAST))
        .doc(
            "5.0.0",
            "O(log(N)) with N being the number of elements in the sorted set.",
            "key [key ...] timeout",
            "Removes and returns the member with the highest score from one or more sorted sets. Blocks until a member available otherwise.  Deletes the sorted set if the last element was popped.",
        ),
    Command::write("bzmpop", -5, Group::SortedSet, bzmpop).spread(Spread::AnyKey).stepwise(stepwise::pop_many::<2>).retold(Retold::Same)
        .keys(&[KeySpec::counted(2, Access::Take)])
        .flags(Flags::BLOCKING.with(Flags::MOVABLE_KEYS))
        .doc(
            "7.0.0",
            MANY_KEYS_COMPLEXITY,
            "timeout numkeys key [key ...] <MIN | MAX> [COUNT count]",
            "Removes and returns a member by score from one or more sorted sets. Blocks until a member is available otherwise. Deletes the sorted set if the last element was popped.",
        ),
];
