//! Random members: SPOP and SRANDMEMBER, drawn from the proposal's seed.

use holdfast_engine::collections::FixedMap;
use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::integer;
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, Told, View};
use holdfast_engine::reply::{BulkList, CommandResult, Reply};
use holdfast_engine::value::listpack::Listpack;
use holdfast_engine::value::set::Set;

use super::basic::{living_members_of, members_of};
use super::{edit_set, living_set_at, remove_emptied, set_at};

/// As in Redis, SPOP usually removes members one by one. If it removes at least this many times as
/// many members as stay, it moves those that stay to a new set instead.
const STAY_FACTOR: usize = 5;
/// Which members a record of SPOP names.
const POPPED: u8 = 0;
const STAYING: u8 = 1;

/// Parses a count. A negative count allows repeated members.
///
/// # Errors
/// If the text is not an integer, or is `i64::MIN`, which has no positive counterpart.
pub(crate) fn signed_count(text: &[u8]) -> Result<i64, CommandError> {
    match integer(text)? {
        i64::MIN => Err(CommandError::known(
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        )),
        count => Ok(count),
    }
}

/// Parses a count that may be 0.
///
/// # Errors
/// `ERR value is out of range, must be positive`, also if the text is not an integer.
pub(crate) fn positive_count(text: &[u8]) -> Result<usize, CommandError> {
    let count = integer(text).map_err(|_| CommandError::NOT_POSITIVE)?;
    usize::try_from(count).map_err(|_| CommandError::NOT_POSITIVE)
}

/// Most bytes of elements that the negative counts of one command or transaction may request. The size of the
/// collection does not limit them, and the whole reply is built in memory and then copied.
const REPEATED_LEN_MAX: usize = 64 << 20;
/// The same for one command that every member runs, where all releases must give the same reply.
const REPLICATED_LEN_MAX: usize = 512 << 20;
/// A shorter element counts this many bytes, which limits their number.
const ELEMENT_LEN_MIN: usize = 16;
const TOO_MANY_REPEATS: CommandError = CommandError::known(
    "ERR value is out of range: the negative counts of a command or transaction may return 64 MiB, so ask for fewer elements at a time",
);
/// The difference from Redis for the command reference.
pub(crate) const REPETITIONS_DIFFER: &str =
    "a negative count asks for at most 4,194,304 elements, or 64 MiB";

/// Calls `push` with random indices below `len`, as many as a negative `count` requests. `push`
/// returns the length of the element at that index.
///
/// # Errors
/// `ERR value is out of range` if the reply would be too large.
pub(crate) fn repeated(
    view: &View<'_>,
    len: usize,
    count: i64,
    mut push: impl FnMut(usize) -> usize,
) -> Result<(), CommandError> {
    let wanted = count.unsigned_abs();
    if wanted > (REPEATED_LEN_MAX / ELEMENT_LEN_MIN) as u64 {
        return Err(CommandError::OUT_OF_RANGE);
    }
    let is_replicated = view.host().is_replica();
    let mut bytes = if is_replicated { 0 } else { view.repeated_len() };
    for _ in 0..wanted {
        // It is checked before each element, so that a single one of any size can be drawn.
        if bytes >= REPEATED_LEN_MAX && !is_replicated {
            return Err(TOO_MANY_REPEATS);
        }
        let element_len = push(view.random_below(len));
        bytes += if is_replicated { element_len } else { element_len.max(ELEMENT_LEN_MIN) };
        if bytes > REPLICATED_LEN_MAX && is_replicated {
            return Err(CommandError::OUT_OF_RANGE);
        }
    }
    view.set_repeated_len(bytes);
    Ok(())
}

/// Draws `count` distinct indices below `len`, which must be at least `count`. Not every order of
/// them is equally likely.
pub(crate) fn sample(view: &View<'_>, len: usize, count: usize) -> Vec<usize> {
    // For a small part of the indices, Floyd's algorithm needs memory only for the result.
    if count < len / 3 {
        let mut drawn: FixedMap<usize, ()> =
            FixedMap::with_capacity_and_hasher(count, Default::default());
        return (len - count..len)
            .map(|last| {
                let index = view.random_below(last + 1);
                let index = if drawn.insert(index, ()).is_none() {
                    return index;
                } else {
                    last
                };
                drawn.insert(index, ());
                index
            })
            .collect();
    }
    let mut all: Vec<usize> = (0..len).collect();
    for at in 0..count {
        let other = at + view.random_below(len - at);
        all.swap(at, other);
    }
    all.truncate(count);
    all
}

/// `SPOP key [count]`: a random member, or a set of `count` members, which are removed. O(N) in the
/// count.
fn spop(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    if let Some(choice) = view.given_choice() {
        return pop_chosen(view, args[1], &choice, effects);
    }
    match args {
        [_, key] => spop_one(view, key, effects),
        [_, key, count] => spop_count(view, key, positive_count(count)?, effects),
        _ => Err(CommandError::SYNTAX),
    }
}

fn spop_one(view: &mut View<'_>, key: &[u8], effects: &mut Effects) -> CommandResult {
    let random = view.random();
    let popped = edit_set(view, key, effects, |set| {
        let index = ((u128::from(random) * set.len() as u128) >> 64) as usize;
        let reply = set.get(index).map_or(Reply::Nil, |member| member.reply());
        set.remove_at(index);
        Edit::Made((reply, set.is_empty()))
    })?;
    let Some((reply, emptied)) = popped else {
        return Ok(Reply::Nil);
    };
    if let Reply::Bulk(member) = &reply {
        view.note_choice(|_| choice(POPPED, [Some(&member[..])]));
    }
    effects.event(EventClass::SET, "spop", view.db(), key);
    if emptied {
        remove_emptied(view, key, effects);
    }
    effects.changed(1);
    Ok(reply)
}

fn spop_count(
    view: &mut View<'_>,
    key: &[u8],
    count: usize,
    effects: &mut Effects,
) -> CommandResult {
    let Some(set) = view.uncounted(|view| set_at(view, key))? else {
        return Ok(Reply::BulkSet(BulkList::default()));
    };
    if count == 0 {
        return Ok(Reply::BulkSet(BulkList::default()));
    }
    view.expects(count.min(set.len()))?;
    let set = if matches!(set, Set::Mortal(_)) {
        // A large set may still have members that have expired. They must not be drawn.
        edit_set(view, key, effects, |_| Edit::Declined(()))?;
        view.uncounted(|view| set_at(view, key))?
    } else {
        Some(set)
    };
    let Some(set) = set else {
        return Ok(Reply::BulkSet(BulkList::default()));
    };
    let len = set.len();
    if count >= len {
        let all = members_of(set);
        effects.event(EventClass::SET, "spop", view.db(), key);
        remove_emptied(view, key, effects);
        effects.changed(len as u64);
        return Ok(Reply::BulkSet(all));
    }
    let stay = len - count;
    // Members that stay keep their expiries.
    let few_stay = stay * STAY_FACTOR <= count && !matches!(set, Set::Mortal(_));
    let draws = if few_stay { stay } else { count };
    let draws: Vec<usize> = (0..draws).map(|drawn| view.random_below(len - drawn)).collect();
    let (limits, mut staying) = (view.limits(), BulkList::default());
    let popped = edit_set(view, key, effects, |set| {
        let mut popped = BulkList::with_capacity(count, 16);
        if few_stay {
            let mut rest = empty_like(set);
            for index in draws {
                if let Some(member) = set.get(index) {
                    rest.insert_entry(member, limits);
                    member.push_to(&mut staying);
                    set.remove_at(index);
                }
            }
            popped = members_of(set);
            *set = rest;
        } else {
            for index in draws {
                if let Some(member) = set.get(index) {
                    member.push_to(&mut popped);
                    set.remove_at(index);
                }
            }
        }
        Edit::Made(popped)
    })?;
    let popped = popped.unwrap_or_default();
    view.note_choice(|_| match few_stay {
        true => choice(STAYING, staying.iter()),
        false => choice(POPPED, popped.iter()),
    });
    effects.event(EventClass::SET, "spop", view.db(), key);
    effects.changed(count as u64);
    Ok(Reply::BulkSet(popped))
}

/// As in Redis, the few members that stay start again in a small encoding.
fn empty_like(set: &Set) -> Set {
    match set {
        Set::Ints(_) => Set::default(),
        _ => Set::Pack(Listpack::new()),
    }
}

/// The choice of SPOP in a record: `POPPED or STAYING | (length u32 LE, member)*`. Frozen.
fn choice<'m>(which: u8, members: impl IntoIterator<Item = Option<&'m [u8]>>) -> Vec<u8> {
    let mut out = vec![which];
    for member in members.into_iter().flatten() {
        out.extend_from_slice(&(member.len() as u32).to_le_bytes());
        out.extend_from_slice(member);
    }
    out
}

/// Repeats a recorded SPOP. The reply has the members, for replicas that speak Redis's protocol.
fn pop_chosen(
    view: &mut View<'_>,
    key: &[u8],
    choice: &[u8],
    effects: &mut Effects,
) -> CommandResult {
    let (which, mut rest) = choice.split_first().ok_or(CommandError::SYNTAX)?;
    let members = std::iter::from_fn(|| {
        let (len, after) = rest.split_first_chunk()?;
        let member;
        (member, rest) = after.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        Some(member)
    });
    let limits = view.limits();
    let popped = edit_set(view, key, effects, |set| {
        let mut removed: BulkList = members.filter(|member| set.remove(member)).collect();
        if *which == STAYING {
            let mut rest = empty_like(set);
            removed.iter().flatten().for_each(|member| _ = rest.insert(member, limits));
            removed = members_of(&std::mem::replace(set, rest));
        }
        Edit::Made((removed, set.is_empty()))
    })?;
    let (popped, emptied) = popped.unwrap_or_default();
    effects.event(EventClass::SET, "spop", view.db(), key);
    if emptied {
        remove_emptied(view, key, effects);
    }
    effects.changed(popped.len() as u64);
    Ok(Reply::BulkSet(popped))
}

/// `SRANDMEMBER key [count]`: a random member, or `count` distinct ones; a negative count allows
/// repeats. O(N) in the count.
fn srandmember(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let count = match args {
        [_, _] => None,
        [_, _, count] => Some(signed_count(count)?),
        _ => return Err(CommandError::SYNTAX),
    };
    let set = living_set_at(view, args[1])?;
    let Some(count) = count else {
        return Ok(set
            .and_then(|set| set.get(view.random_below(set.len())))
            .map_or(Reply::Nil, |member| member.reply()));
    };
    let Some(set) = set else {
        return Ok(Reply::Array(Vec::new()));
    };
    let (len, wanted) = (set.len(), count.unsigned_abs() as usize);
    view.expects(if count > 0 { wanted.min(len) } else { wanted })?;
    if count > 0 && wanted >= len {
        return Ok(Reply::Bulks(living_members_of(&set)));
    }
    let mut list = BulkList::with_capacity(wanted, 16);
    let mut push = |index| {
        let before = list.packed_len();
        if let Some(member) = set.get(index) {
            member.push_to(&mut list);
        }
        list.packed_len() - before
    };
    if count < 0 {
        repeated(view, len, count, push)?;
    } else {
        sample(view, len, wanted).into_iter().for_each(|index| {
            push(index);
        });
    }
    Ok(Reply::Bulks(list))
}

/// Tells replicas which members were drawn here.
fn tell_popped(view: &View<'_>, args: Args<'_>, reply: &Reply, told: &mut Told) {
    let key = args[1];
    if view.peek(key).is_none() {
        return told.removal(view.db(), key);
    }
    removal(key, reply).inspect(|remove| told.push(view.db(), remove));
}

/// The call that removes the members of a reply.
fn removal<'a>(key: &'a [u8], reply: &'a Reply) -> Option<Vec<&'a [u8]>> {
    let mut remove: Vec<&[u8]> = vec![b"SREM", key];
    match reply {
        Reply::Bulk(member) => remove.push(member),
        Reply::BulkSet(members) => remove.extend(members.iter().flatten()),
        _ => {}
    }
    (remove.len() > 2).then_some(remove)
}

fn pin_popped(args: Args<'_>, reply: &Reply) -> Option<Vec<Vec<u8>>> {
    Some(
        removal(args[1], reply).as_deref().unwrap_or(args).iter().map(|arg| arg.to_vec()).collect(),
    )
}

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("spop", -2, Group::Set, spop).retold(Retold::With(tell_popped)).pinned(pin_popped)
        .keys(&[KeySpec::one(1, Access::Take)])
        .flags(Flags::FAST)
        .doc(
            "1.0.0",
            "Without the count argument O(1), otherwise O(N) where N is the value of the passed count.",
            "key [count]",
            "Returns one or more random members from a set after removing them. Deletes the set if the last member was popped.",
        ),
    Command::read("srandmember", -2, Group::Set, srandmember)
        .keys(&[KeySpec::one(1, Access::Read)])
        .doc(
            "1.0.0",
            "Without the count argument O(1), otherwise O(N) where N is the absolute value of the passed count.",
            "key [count]",
            "Get one or multiple random members from a set",
        ).differs(REPETITIONS_DIFFER),
];
