//! SADD, SREM, SMOVE, SISMEMBER, SMISMEMBER, SCARD and SMEMBERS.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::is;
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, View};
use holdfast_engine::reply::{BulkList, CommandResult, Reply};
use holdfast_engine::value::Object;
use holdfast_engine::value::mortal::Perishable;
use holdfast_engine::value::set::{Entry, Set};

use super::{edit_set, living_set_at, remove_emptied, set_at, set_of};
use crate::live_members::Living;
use crate::stepwise;

/// Adds members to the set at `key`, which is created if it does not exist. Returns the number of
/// new members.
fn add(
    view: &mut View<'_>,
    key: &[u8],
    members: Args<'_>,
    effects: &mut Effects,
) -> Result<usize, CommandError> {
    let limits = view.limits();
    let insert_all =
        |set: &mut Set| members.iter().filter(|member| set.insert(member, limits)).count();
    let added = edit_set(view, key, effects, |set| {
        set.expect(members.len(), limits);
        match insert_all(set) {
            0 => Edit::Declined(0),
            added => Edit::Made(added),
        }
    })?;
    if let Some(added) = added {
        return Ok(added);
    }
    let mut set = Set::for_members(members[0], members.len(), limits);
    if members.len() > 2 {
        set = set.filled(members.iter().map(|member| Entry::Bytes(member)), limits);
    } else {
        insert_all(&mut set);
    }
    let added = set.len();
    view.set_object(key, Object::Set(set), None, effects);
    Ok(added)
}

/// `SADD key member [member ...]`: the number of new members. O(1) per member.
fn sadd(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let added = add(view, args[1], &args[2..], effects)?;
    if added > 0 {
        effects.event(EventClass::SET, "sadd", view.db(), args[1]);
        effects.changed(added as u64);
    }
    Ok(Reply::count(added))
}

/// `SREM key member [member ...]`: the number of removed members. O(1) per member.
fn srem(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let key = args[1];
    let removed = edit_set(view, key, effects, |set| {
        let removed = args[2..].iter().filter(|member| set.remove(member)).count();
        match removed {
            0 => Edit::Declined((0, false)),
            _ => Edit::Made((removed, set.is_empty())),
        }
    })?;
    let (removed, emptied) = removed.unwrap_or((0, false));
    if removed > 0 {
        effects.event(EventClass::SET, "srem", view.db(), key);
        effects.changed(removed as u64);
    }
    if emptied {
        remove_emptied(view, key, effects);
    }
    Ok(Reply::count(removed))
}

/// `SMOVE source destination member`: 1 if the member was in the source, else 0. A member takes its
/// expiry with it. O(1).
fn smove(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (source, destination, member) = (args[1], args[2], args[3]);
    let Some(from) = view.uncounted(|view| set_at(view, source))? else {
        return Ok(Reply::flag(false));
    };
    let is_there = has_member(view, from, member);
    let expires_at = from.expiry_of(member);
    let to = view.uncounted(|view| view.get(destination)).map(set_of).transpose()?;
    if source == destination || !is_there {
        return Ok(Reply::flag(is_there));
    }
    let follows_redis = view.context().rules().smove_follows_redis;
    if follows_redis && to.is_some_and(|set| set.mortal().is_some()) {
        // A long removal of expired members starts the command again, so it must precede the move.
        edit_set(view, destination, effects, |_| Edit::Declined(()))?;
    }
    let emptied = edit_set(view, source, effects, |set| {
        set.remove(member);
        Edit::Made(set.is_empty())
    })?;
    effects.event(EventClass::SET, "srem", view.db(), source);
    if emptied.unwrap_or(false) {
        remove_emptied(view, source, effects);
    }
    effects.changed(1);
    if add(view, destination, &[member], effects)? > 0 {
        effects.changed(1);
        effects.event(EventClass::SET, "sadd", view.db(), destination);
    }
    let before = view.uncounted(|view| set_at(view, destination))?;
    let is_other = before.and_then(|set| set.expiry_of(member)) != expires_at;
    if is_other || follows_redis && expires_at.is_some() {
        edit_set(view, destination, effects, |set| {
            set.set_expiry(member, expires_at);
            Edit::Made(())
        })?;
        let event = if expires_at.is_some() { "sexpire" } else { "spersist" };
        effects.event(EventClass::SET, event, view.db(), destination);
    }
    Ok(Reply::flag(true))
}

/// Whether a set has a member that has not expired.
fn has_member(view: &View<'_>, set: &Set, member: &[u8]) -> bool {
    set.contains(member) && !set.has_expired(member, view.now())
}

/// `SISMEMBER key member [XX]`: 1 if the set has this member, else 0. With XX, -1 if the key does not exist. O(1).
fn sismember(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let without_key = match args[3..] {
        [] => 0,
        [word] if is(word, "XX") && view.context().rules().has_options_of_valkey_9_2 => -1,
        _ => return Err(CommandError::wrong_arity("sismember")),
    };
    Ok(match set_at(view, args[1])? {
        Some(set) => Reply::flag(has_member(view, set, args[2])),
        None => Reply::Integer(without_key),
    })
}

/// `SMISMEMBER key member [member ...]`: 1 or 0 for each member, as SISMEMBER. O(1) per member.
fn smismember(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let set = set_at(view, args[1])?;
    let is_member =
        |member: &&[u8]| Reply::flag(set.is_some_and(|set| has_member(view, set, member)));
    Ok(Reply::Array(args[2..].iter().map(is_member).collect()))
}

/// `SCARD key`: the number of members. O(1).
fn scard(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let len = set_at(view, args[1])?.map_or(0, |set| set.len() - set.expired_len(view.now()));
    Ok(Reply::count(len))
}

/// `SMEMBERS key`: the members. O(N).
fn smembers(view: &View<'_>, args: Args<'_>) -> CommandResult {
    Ok(Reply::BulkSet(match living_set_at(view, args[1])? {
        Some(set) => {
            view.expects(set.len())?;
            living_members_of(&set)
        }
        None => BulkList::default(),
    }))
}

/// All members as one list.
pub(super) fn members_of(set: &Set) -> BulkList {
    living_members_of(&Living::all(set))
}

/// The members that have not expired, as one list.
pub(super) fn living_members_of(set: &Living<'_, Set>) -> BulkList {
    let mut list = BulkList::with_capacity(set.len(), 16);
    for member in set.iter() {
        member.push_to(&mut list);
    }
    list
}

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("sadd", -3, Group::Set, sadd).retold(Retold::Same)
        .keys(&[KeySpec::one(1, Access::Insert)])
        .flags(Flags::DENYOOM.with(Flags::FAST))
        .doc(
            "1.0.0",
            "O(1) for each element added, so O(N) to add N elements when the command is called with multiple arguments.",
            "key member [member ...]",
            "Adds one or more members to a set. Creates the key if it doesn't exist.",
        ),
    Command::write("srem", -3, Group::Set, srem).retold(Retold::Same)
        .keys(&[KeySpec::one(1, Access::Remove)])
        .flags(Flags::FAST)
        .doc(
            "1.0.0",
            "O(N) where N is the number of members to be removed.",
            "key member [member ...]",
            "Removes one or more members from a set. Deletes the set if the last member was removed.",
        ),
    Command::write("smove", 4, Group::Set, smove).stepwise(stepwise::smove).retold(Retold::Same)
        .keys(&[KeySpec::one(1, Access::Take), KeySpec::one(2, Access::Insert)])
        .flags(Flags::FAST)
        .doc(
            "1.0.0",
            "O(1)",
            "source destination member",
            "Moves a member from one set to another.",
        ),
    Command::read("sismember", -3, Group::Set, sismember)
        .keys(&[KeySpec::one(1, Access::Look)])
        .flags(Flags::FAST)
        .doc(
            "1.0.0",
            "O(1)",
            "key member [XX]",
            "Determines whether a member belongs to a set.",
        )
        .differs("Has XX, as Valkey 9.2."),
    Command::read("smismember", -3, Group::Set, smismember)
        .keys(&[KeySpec::one(1, Access::Read)])
        .flags(Flags::FAST)
        .doc(
            "6.2.0",
            "O(N) where N is the number of elements being checked for membership",
            "key member [member ...]",
            "Determines whether multiple members belong to a set.",
        ),
    Command::read("scard", 2, Group::Set, scard)
        .keys(&[KeySpec::one(1, Access::Look)])
        .flags(Flags::FAST)
        .doc("1.0.0", "O(1)", "key", "Returns the number of members in a set."),
    Command::read("smembers", 2, Group::Set, smembers)
        .keys(&[KeySpec::one(1, Access::Read)])
        .doc(
            "1.0.0",
            "O(N) where N is the set cardinality.",
            "key",
            "Returns all members of a set.",
        ),
];
