//! Intersections, unions and differences: SINTER, SUNION, SDIFF, and their STORE and CARD forms.

use holdfast_engine::collections::ordered_map;
use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::{Options, integer, is};
use holdfast_engine::keyspace::View;
use holdfast_engine::limits::Limits;
use holdfast_engine::reply::{BulkList, CommandResult, Reply};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::Object;
use holdfast_engine::value::intset::{IntSet, Kept};
use holdfast_engine::value::listpack::{Entry, Listpack};
use holdfast_engine::value::mortal::Perishable;
use holdfast_engine::value::set::Set;

use super::{living_set_at, remove_emptied};
use crate::live_members::Living;
use crate::lock::spare_lock;
use crate::overwrite::OldType;

/// An input; `None` for a missing key.
type Input<'v> = Option<Living<'v, Set>>;

/// The sets at `keys`.
fn sets_at<'v>(view: &'v View<'_>, keys: Args<'_>) -> Result<Vec<Input<'v>>, CommandError> {
    keys.iter().map(|key| living_set_at(view, key)).collect()
}

/// The sets at `keys`, for a command that visits all their members.
fn whole_sets_at<'v>(view: &'v View<'_>, keys: Args<'_>) -> Result<Vec<Input<'v>>, CommandError> {
    let sets = sets_at(view, keys)?;
    view.expects(sets.iter().flatten().map(|set| set.len()).sum())?;
    Ok(sets)
}

/// The sets at `keys`, for a command that visits only the members of the smallest.
fn sets_to_intersect<'v>(
    view: &'v View<'_>,
    keys: Args<'_>,
) -> Result<Vec<Input<'v>>, CommandError> {
    let sets = sets_at(view, keys)?;
    let smallest = sets.iter().map(|set| set.as_ref().map_or(0, Living::len)).min();
    view.expects(smallest.unwrap_or(0).saturating_mul(sets.len()))?;
    Ok(sets)
}

/// The members of the intersection. Walks the smallest set and looks up its members in the others,
/// smaller sets first.
fn intersection<'v>(sets: &[Input<'v>], limit: usize) -> impl Iterator<Item = Entry<'v>> {
    let present: Option<Vec<_>> = sets.iter().map(Option::as_ref).collect();
    let mut others = present.unwrap_or_default();
    others.sort_by_key(|set| set.len());
    let smallest = others.first().copied();
    // The same set may be named twice.
    others.retain(|set| smallest.is_some_and(|first| !std::ptr::eq(set.stored(), first.stored())));
    sifted(smallest, others, Kept::Members, limit)
}

/// The members of `first` that are in all of the `others`, or in none of them. The caller takes at most `limit`, unless
/// that is 0.
fn sifted<'s, 'v>(
    first: Option<&'s Living<'v, Set>>,
    others: Vec<&'s Living<'v, Set>>,
    kept: Kept,
    limit: usize,
) -> impl Iterator<Item = Entry<'v>> {
    // A search for each member can stop at the limit, which a pass over whole sets cannot.
    let (numbers, searched) = match first.and_then(intset_of) {
        Some(first) if limit == 0 && others.iter().all(|other| intset_of(other).is_some()) => {
            let mut numbers = Vec::from_iter(first.iter());
            for other in others.iter().filter_map(|other| intset_of(other)) {
                other.sift(&mut numbers, kept);
            }
            (numbers, None)
        }
        _ => (Vec::new(), first),
    };
    let found = searched.into_iter().flat_map(Living::iter).filter(move |member| {
        others.iter().all(|other| other.contains_entry(*member) == (kept == Kept::Members))
    });
    numbers.into_iter().map(Entry::Integer).chain(found)
}

/// `None` also if any member expires.
fn intset_of<'v>(set: &Living<'v, Set>) -> Option<&'v IntSet> {
    if let Set::Ints(ints) = set.stored() { Some(ints) } else { None }
}

fn reply_of<'v>(members: impl Iterator<Item = Entry<'v>>) -> CommandResult {
    /// Enough for the results of small sets.
    const USUAL_COUNT: usize = 16;
    let mut list = BulkList::with_capacity(USUAL_COUNT, 16);
    members.for_each(|member| member.push_to(&mut list));
    Ok(Reply::BulkSet(list))
}

/// The number of members, or the limit if that is smaller and not 0.
fn card(members: impl Iterator, limit: usize) -> CommandResult {
    Ok(Reply::count(members.take(if limit == 0 { usize::MAX } else { limit }).count()))
}

/// `SINTER key [key ...]`: the members that all sets have in common. O(N × M) for M sets, the
/// smallest with N members.
fn sinter(view: &View<'_>, args: Args<'_>) -> CommandResult {
    reply_of(intersection(&sets_to_intersect(view, &args[1..])?, 0))
}

/// Parses the arguments of `SINTERCARD numkeys key [key ...] [LIMIT limit]` into the keys and the
/// limit; 0 means no limit. The words in `without_effect` are allowed too.
fn keys_and_limit<'a>(
    args: Args<'a>,
    without_effect: &[&str],
) -> Result<(Args<'a>, usize), CommandError> {
    let count = integer(args[1])
        .ok()
        .and_then(|count| usize::try_from(count).ok())
        .filter(|count| *count > 0)
        .ok_or(CommandError::known("ERR numkeys should be greater than 0"))?;
    if count > args.len() - 2 {
        return Err(CommandError::known("ERR Number of keys can't be greater than number of args"));
    }
    let mut limit = 0;
    let mut options = Options::after(args, 2 + count);
    while let Some(option) = options.next() {
        if without_effect.iter().any(|word| is(option, word)) {
            continue;
        }
        if !is(option, "LIMIT") {
            return Err(CommandError::SYNTAX);
        }
        limit = limit_value(options.value()?)?;
    }
    Ok((&args[2..2 + count], limit))
}

/// `SINTERCARD numkeys key [key ...] [LIMIT limit]`: the number of members that all sets have in
/// common, at most the limit. O(N × M).
fn sintercard(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let (keys, limit) = keys_and_limit(args, &[])?;
    card(intersection(&sets_to_intersect(view, keys)?, limit), limit)
}

/// The value of LIMIT in SINTERCARD and ZINTERCARD.
///
/// # Errors
/// `ERR LIMIT can't be negative`, also if the text is not an integer.
pub(crate) fn limit_value(text: &[u8]) -> Result<usize, CommandError> {
    integer(text)
        .ok()
        .and_then(|limit| usize::try_from(limit).ok())
        .ok_or(CommandError::known("ERR LIMIT can't be negative"))
}

fn has_only_integers(sets: &[Input<'_>]) -> bool {
    sets.iter().flatten().all(|set| matches!(set.stored().plain(), Set::Ints(_)))
}

/// An empty set for the members of a union or difference. If all inputs contain only integers, it
/// returns its members in ascending order, as Redis does, otherwise in the order of insertion.
fn empty_result(sets: &[Input<'_>]) -> Set {
    if has_only_integers(sets) {
        return Set::default();
    }
    let count = sets.iter().flatten().map(|set| set.len()).max();
    Set::hashed(count.unwrap_or(0))
}

/// The members of all sets, with repetitions.
fn all_members<'v>(sets: &[Input<'v>]) -> impl Iterator<Item = Entry<'v>> {
    sets.iter().flatten().flat_map(Living::iter)
}

/// The members of the union, each where it occurs first.
fn union<'v>(sets: &[Input<'v>]) -> impl Iterator<Item = Entry<'v>> {
    let lens = || sets.iter().flatten().map(Living::len);
    let mut members = ordered_map(lens().sum::<usize>().min(2 * lens().max().unwrap_or(0)));
    all_members(sets).for_each(|member| _ = members.insert(member.canonical(), ()));
    members.into_keys()
}

/// The members of the first set that are in no other set, in its order. `None` if looking up each of them takes more
/// steps than all sets have members.
fn difference<'v>(sets: &[Input<'v>], limit: usize) -> Option<impl Iterator<Item = Entry<'v>>> {
    let (first, others) = sets.split_first()?;
    let first = first.as_ref()?;
    let mut others: Vec<_> = others.iter().flatten().collect();
    let total = first.len() + others.iter().map(|set| set.len()).sum::<usize>();
    if first.len() * (others.len() + 1) / 2 > total {
        return None;
    }
    // The largest set is the most likely to contain a member.
    others.sort_by_key(|set| std::cmp::Reverse(set.len()));
    Some(sifted(Some(first), others, Kept::Others, limit))
}

/// The difference where [`difference`] gives none: copies the first set, and removes the members of the others.
fn subtract(sets: &[Input<'_>], mut result: Set, limits: &Limits) -> Set {
    let Some((Some(first), others)) = sets.split_first() else {
        return result;
    };
    for member in first.iter() {
        result.insert_entry(member, limits);
    }
    for member in all_members(others) {
        if result.is_empty() {
            break;
        }
        result.remove(member.text(&mut itoa::Buffer::new()));
    }
    result
}

/// `SUNION key [key ...]`: the members of any set. O(N).
fn sunion(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let sets = whole_sets_at(view, &args[1..])?;
    if let [Some(only)] = sets.as_slice() {
        return Ok(Reply::BulkSet(super::basic::living_members_of(only)));
    }
    if has_only_integers(&sets) {
        return reply_of(Set::default().filled(all_members(&sets), view.limits()).iter());
    }
    reply_of(union(&sets))
}

/// `SDIFF key [key ...]`: the members of the first set that are in no other. O(N).
fn sdiff(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let sets = whole_sets_at(view, &args[1..])?;
    match difference(&sets, 0) {
        Some(members) => reply_of(members),
        None => reply_of(subtract(&sets, empty_result(&sets), view.limits()).iter()),
    }
}

/// `SUNIONCARD numkeys key [key ...] [APPROX] [LIMIT limit]`: the size of the union, which is exact
/// also with APPROX. O(N).
fn sunioncard(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let (keys, limit) = keys_and_limit(args, &["APPROX"])?;
    let sets = whole_sets_at(view, keys)?;
    card(union(&sets), limit)
}

/// `SDIFFCARD numkeys key [key ...] [LIMIT limit]`: the size of the difference. O(N).
fn sdiffcard(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let (keys, limit) = keys_and_limit(args, &[])?;
    let sets = whole_sets_at(view, keys)?;
    match difference(&sets, limit) {
        Some(members) => card(members, limit),
        None => card(subtract(&sets, empty_result(&sets), view.limits()).iter(), limit),
    }
}

/// Those of `sets` whose expiries a stored result gets.
fn expiring<'v>(view: &View<'_>, sets: &[Input<'v>]) -> Vec<&'v Set> {
    if !view.context().rules().stored_sets_keep_expiries {
        return Vec::new();
    }
    sets.iter().flatten().map(Living::stored).filter(|set| set.mortal().is_some()).collect()
}

/// Gives each member of `result` the earliest expiry that it has in any of `sets`.
fn keep_earliest_expiries(result: &mut Set, sets: &[&Set]) {
    if !sets.is_empty() {
        result.set_expiries(|member| sets.iter().filter_map(|set| set.expiry_of(member)).min());
    }
}

/// Gives each member of `result` the latest expiry that it has in any of `sets`. As in Redis, it expires even if
/// another set has it for ever.
fn keep_latest_expiries(result: &mut Set, sets: &[&Set]) {
    let Some(most) = sets.iter().map(|set| set.expiring_len()).max() else { return };
    let mut latest = ordered_map::<Box<[u8]>, ClockMillis>(most);
    for set in sets {
        set.each_expiry(|member, at| {
            latest.entry(member.into()).and_modify(|known| *known = at.max(*known)).or_insert(at);
        });
    }
    result.set_expiries(|member| latest.get(member).copied());
}

/// Stores a result at `key`, whatever it held before. An empty result deletes the key.
fn store(
    view: &mut View<'_>,
    key: &[u8],
    result: Set,
    event: &'static str,
    effects: &mut Effects,
) -> CommandResult {
    let len = result.len();
    spare_lock(view, key)?;
    if len > 0 {
        let old = OldType::of(view, key, effects);
        view.set_object(key, Object::Set(result), None, effects);
        old.report(view, key, effects);
        effects.event(EventClass::SET, event, view.db(), key);
        effects.changed(1);
    } else if view.peek(key).is_some() {
        remove_emptied(view, key, effects);
        effects.changed(1);
    }
    Ok(Reply::count(len))
}

/// `SINTERSTORE destination key [key ...]`: the size of the intersection. O(N × M).
fn sinterstore(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let limits = view.limits();
    let sets = sets_to_intersect(view, &args[2..])?;
    let smallest = sets.iter().flatten().min_by_key(|set| set.len());
    let empty = match smallest.map(|set| set.stored().plain()) {
        Some(Set::Ints(_)) => Set::default(),
        _ => Set::Pack(Listpack::new()),
    };
    let mut result = empty.filled(intersection(&sets, 0), limits);
    result.prefer_ints(limits);
    keep_earliest_expiries(&mut result, &expiring(view, &sets));
    store(view, args[1], result, "sinterstore", effects)
}

/// `SUNIONSTORE destination key [key ...]`: the size of the union. O(N).
fn sunionstore(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let limits = view.limits();
    let sets = whole_sets_at(view, &args[2..])?;
    let mut union = Set::default().filled(all_members(&sets), limits);
    keep_latest_expiries(&mut union, &expiring(view, &sets));
    store(view, args[1], union, "sunionstore", effects)
}

/// `SDIFFSTORE destination key [key ...]`: the size of the difference. O(N).
fn sdiffstore(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let limits = view.limits();
    let sets = whole_sets_at(view, &args[2..])?;
    let mut result = match difference(&sets, 0) {
        Some(members) => Set::default().filled(members, limits),
        None => subtract(&sets, Set::default(), limits),
    };
    keep_earliest_expiries(&mut result, &expiring(view, &sets[..1]));
    store(view, args[1], result, "sdiffstore", effects)
}

/// Keys of SINTER, SUNION and SDIFF.
const SOURCES: &[KeySpec] = &[KeySpec::range(1, -1, 1, Access::Read)];
/// Keys of the STORE forms.
const STORES: &[KeySpec] =
    &[KeySpec::one(1, Access::Overwrite), KeySpec::range(2, -1, 1, Access::Read)];

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::read("sinter", -2, Group::Set, sinter)
        .keys(SOURCES)
        .doc(
            "1.0.0",
            "O(N*M) worst case where N is the cardinality of the smallest set and M is the number of sets.",
            "key [key ...]",
            "Returns the intersect of multiple sets.",
        ),
    Command::read("sintercard", -3, Group::Set, sintercard)
        .keys(&[KeySpec::counted(1, Access::Read)])
        .flags(Flags::MOVABLE_KEYS)
        .doc(
            "7.0.0",
            "O(N*M) worst case where N is the cardinality of the smallest set and M is the number of sets.",
            "numkeys key [key ...] [LIMIT limit]",
            "Returns the number of members of the intersect of multiple sets.",
        ),
    Command::write("sinterstore", -3, Group::Set, sinterstore)
        .keys(&[
            KeySpec::one(1, Access::Modify),
            KeySpec::range(2, -1, 1, Access::Read),
        ])
        .flags(Flags::DENYOOM)
        .doc(
            "1.0.0",
            "O(N*M) worst case where N is the cardinality of the smallest set and M is the number of sets.",
            "destination key [key ...]",
            "Stores the intersect of multiple sets in a key.",
        ),
    Command::read("sunion", -2, Group::Set, sunion)
        .keys(SOURCES)
        .doc(
            "1.0.0",
            "O(N) where N is the total number of elements in all given sets.",
            "key [key ...]",
            "Returns the union of multiple sets.",
        ),
    Command::read("sunioncard", -3, Group::Set, sunioncard)
        .keys(&[KeySpec::counted(1, Access::Read)])
        .flags(Flags::MOVABLE_KEYS)
        .doc(
            "8.10.0",
            "O(N) where N is the total number of elements in all given sets.",
            "numkeys key [key ...] [APPROX] [LIMIT limit]",
            "Returns the number of members of the union of multiple sets.",
        )
        .differs("Not in Redis 7.2; as Redis 8.10. The count is exact also with APPROX."),
    Command::write("sunionstore", -3, Group::Set, sunionstore)
        .keys(STORES)
        .flags(Flags::DENYOOM)
        .doc(
            "1.0.0",
            "O(N) where N is the total number of elements in all given sets.",
            "destination key [key ...]",
            "Stores the union of multiple sets in a key.",
        ),
    Command::read("sdiff", -2, Group::Set, sdiff)
        .keys(SOURCES)
        .doc(
            "1.0.0",
            "O(N) where N is the total number of elements in all given sets.",
            "key [key ...]",
            "Returns the difference of multiple sets.",
        ),
    Command::read("sdiffcard", -3, Group::Set, sdiffcard)
        .keys(&[KeySpec::counted(1, Access::Read)])
        .flags(Flags::MOVABLE_KEYS)
        .doc(
            "8.10.0",
            "O(N) where N is the total number of elements in all given sets.",
            "numkeys key [key ...] [LIMIT limit]",
            "Returns the number of members of the difference of multiple sets.",
        )
        .differs("Not in Redis 7.2; as Redis 8.10."),
    Command::write("sdiffstore", -3, Group::Set, sdiffstore)
        .keys(STORES)
        .flags(Flags::DENYOOM)
        .doc(
            "1.0.0",
            "O(N) where N is the total number of elements in all given sets.",
            "destination key [key ...]",
            "Stores the difference of multiple sets in a key.",
        ),
];
