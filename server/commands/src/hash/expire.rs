//! Expiries of fields, as in Redis 7.4: HEXPIRE, HTTL, HPERSIST and their variants.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{ExpiryForm, integer, is};
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, Told, View};
use holdfast_engine::record::{Record, Value};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::Object;
use holdfast_engine::value::hash::{FIELD_EXPIRY_MAX, Hash};
use holdfast_engine::value::set::Set;
use holdfast_engine::value::sorted_set::SortedSet;

use super::replicas::tell_fields;
use super::{change, find};
use crate::live_members::sweep;

/// The field does not exist.
const NO_FIELD: i64 = -2;
/// The field has no expiry.
const NO_EXPIRY: i64 = -1;
/// A condition is false.
const FORBIDDEN: i64 = 0;
/// Done.
const DONE: i64 = 1;
/// The time is in the past, so the field was deleted.
const DELETED: i64 = 2;

/// Parses `FIELDS numfields field [field …]`, which must be all of `args`.
pub(super) fn parse_fields(args: Args<'_>) -> Result<Args<'_>, CommandError> {
    let [word, count, fields @ ..] = args else {
        return Err(CommandError::known(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    };
    if !is(word, "FIELDS") {
        return Err(CommandError::known(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    let count = integer(count).ok().filter(|count| *count > 0);
    let count =
        count.ok_or(CommandError::known("ERR Number of fields must be a positive integer"))?;
    if count.unsigned_abs() != fields.len() as u64 {
        return Err(CommandError::known(
            "ERR The `numfields` parameter must match the number of arguments",
        ));
    }
    Ok(fields)
}

/// Parses `numfields` and as many groups of `each` arguments. Also returns the arguments after them.
pub(crate) fn split_fields<'a>(
    args: Args<'a>,
    each: usize,
    bad_count: &'static str,
) -> Result<(Args<'a>, Args<'a>), CommandError> {
    let count = args.first().and_then(|count| i32::try_from(integer(count).ok()?).ok());
    let count = count.filter(|count| *count > 0).ok_or(CommandError::known(bad_count))?;
    let split = args[1..].split_at_checked(count as usize * each);
    split.ok_or(CommandError::known("ERR wrong number of arguments"))
}

/// The error for a second FIELDS.
pub(super) const REPEATED_FIELDS: CommandError =
    CommandError::known("ERR FIELDS keyword specified multiple times");
/// The error for options without FIELDS.
pub(super) const NO_FIELDS: CommandError = CommandError::known("ERR missing FIELDS argument");

/// The error for a word that is no option.
pub(crate) fn unknown_argument(word: &[u8]) -> CommandError {
    CommandError::new(format!("ERR unknown argument: {}", String::from_utf8_lossy(word)))
}

/// Passes `parsed` on. As in Redis, a key of another type is reported before invalid arguments.
pub(super) fn type_first<T>(
    view: &View<'_>,
    key: &[u8],
    parsed: Result<T, CommandError>,
) -> Result<T, CommandError> {
    parsed.map_err(|error| find(view, key).err().unwrap_or(error))
}

/// Parses `[NX|XX|GT|LT] FIELDS numfields field [field …]`, in any order.
fn parse_condition_and_fields(mut args: Args<'_>) -> Result<(Condition, Args<'_>), CommandError> {
    let (mut condition, mut fields, mut are_several) = (None, None, false);
    while let [word, after @ ..] = args {
        if !is(word, "FIELDS") {
            let named = Condition::of(word).ok_or_else(|| unknown_argument(word))?;
            are_several |= condition.replace(named).is_some_and(|before| before != named);
            args = after;
        } else if fields.is_some() {
            return Err(REPEATED_FIELDS);
        } else if after.len() < 2 {
            let error = "ERR FIELDS requires at least numfields and one field argument";
            return Err(CommandError::known(error));
        } else {
            let bad_count = "ERR Parameter `numFields` should be greater than 0";
            let (found, after) = split_fields(after, 1, bad_count)?;
            (fields, args) = (Some(found), after);
        }
    }
    let fields = fields.ok_or(NO_FIELDS)?;
    if are_several {
        return Err(CommandError::known("ERR Multiple condition flags specified"));
    }
    Ok((condition.unwrap_or(Condition::Always), fields))
}

/// When HEXPIRE may set an expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    Always,
    Nx,
    Xx,
    Gt,
    Lt,
}

impl Condition {
    pub(crate) fn of(word: &[u8]) -> Option<Self> {
        [("NX", Self::Nx), ("XX", Self::Xx), ("GT", Self::Gt), ("LT", Self::Lt)]
            .into_iter()
            .find_map(|(name, condition)| is(word, name).then_some(condition))
    }

    /// For GT and LT, a missing expiry counts as infinitely late.
    pub(crate) fn allows(self, current: Option<ClockMillis>, wanted: ClockMillis) -> bool {
        match self {
            Self::Always => true,
            Self::Nx => current.is_none(),
            Self::Xx => current.is_some(),
            Self::Gt => current.is_some_and(|at| wanted > at),
            Self::Lt => current.is_none_or(|at| wanted < at),
        }
    }
}

/// The point in time that HEXPIRE's number gives.
pub(crate) fn parse_instant(
    arg: &[u8],
    form: ExpiryForm,
    view: &View<'_>,
    command: &str,
) -> Result<ClockMillis, CommandError> {
    let number = integer(arg)?;
    if number < 0 {
        return Err(CommandError::known("ERR invalid expire time, must be >= 0"));
    }
    form.instant(number, view.now(), view.date_offset())
        .filter(|at| view.date_of(*at) <= FIELD_EXPIRY_MAX)
        .ok_or_else(|| CommandError::invalid_expire(command))
}

fn set_expiry(
    view: &mut View<'_>,
    args: Args<'_>,
    (form, command): (ExpiryForm, &'static str),
    effects: &mut Effects,
) -> CommandResult {
    let parsed = parse_instant(args[2], form, view, command)
        .and_then(|at| Ok((at, parse_condition_and_fields(&args[3..])?)));
    let (at, (condition, fields)) = type_first(view, args[1], parsed)?;
    let passed = at <= view.now();
    let event = if passed { "hdel" } else { "hexpire" };
    let codes = change(view, args[1], Some(event), effects, |draft| {
        let now = draft.now;
        let code_of = |hash: &Hash, field: &[u8]| match hash.get(field, now) {
            None => NO_FIELD,
            Some(_) if !condition.allows(hash.field_expiry(field), at) => FORBIDDEN,
            Some(_) if passed => DELETED,
            Some(_) => DONE,
        };
        if fields.iter().all(|field| code_of(draft.hash, field) <= FORBIDDEN) {
            let codes = fields.iter().map(|field| Reply::Integer(code_of(draft.hash, field)));
            return Ok(Edit::Declined((codes.collect(), 0)));
        }
        let hash = draft.swept();
        let mut changes = 0;
        let mut set = |field: &&[u8]| {
            let code = code_of(hash, field);
            match code {
                DELETED => {
                    hash.remove(field);
                }
                DONE => hash.set_field_expiry(field, Some(at)),
                _ => return code,
            }
            changes += 1;
            code
        };
        let codes: Vec<Reply> = fields.iter().map(&mut set).map(Reply::Integer).collect();
        Ok(Edit::Made((codes, changes)))
    })?;
    let (codes, changes) =
        codes.unwrap_or_else(|| (vec![Reply::Integer(NO_FIELD); fields.len()], 0));
    if passed {
        effects.expired_fields += changes;
    }
    effects.changed(changes);
    Ok(Reply::Array(codes))
}

/// `HEXPIRE key seconds [NX|XX|GT|LT] FIELDS numfields field [field …]`: for each field -2 if it
/// does not exist, 0 if a condition is false, 1 if the expiry was set, 2 if the time is in the past
/// and the field was deleted. O(N).
fn hexpire(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    set_expiry(view, args, (ExpiryForm::InSeconds, "hexpire"), effects)
}

/// `HPEXPIRE key milliseconds …`, as HEXPIRE. O(N).
fn hpexpire(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    set_expiry(view, args, (ExpiryForm::InMillis, "hpexpire"), effects)
}

/// `HEXPIREAT key unix-time-seconds …`, as HEXPIRE. O(N).
fn hexpireat(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    set_expiry(view, args, (ExpiryForm::AtSecond, "hexpireat"), effects)
}

/// `HPEXPIREAT key unix-time-milliseconds …`, as HEXPIRE. O(N).
fn hpexpireat(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    set_expiry(view, args, (ExpiryForm::AtMilli, "hpexpireat"), effects)
}

/// `HPERSIST key FIELDS numfields field [field …]`: for each field -2 if it does not exist, -1 if
/// it has no expiry, 1 if the expiry was removed. O(N).
fn hpersist(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let fields = type_first(view, args[1], parse_fields(&args[2..]))?;
    let codes = change(view, args[1], Some("hpersist"), effects, |draft| {
        let now = draft.now;
        let code_of = |hash: &Hash, field: &[u8]| match hash.get(field, now) {
            None => NO_FIELD,
            Some(_) if hash.field_expiry(field).is_none() => NO_EXPIRY,
            Some(_) => DONE,
        };
        if fields.iter().all(|field| code_of(draft.hash, field) != DONE) {
            let codes = fields.iter().map(|field| code_of(draft.hash, field)).collect();
            return Ok(Edit::Declined(codes));
        }
        let hash = draft.swept();
        let mut codes = Vec::with_capacity(fields.len());
        for field in fields {
            let code = code_of(hash, field);
            if code == DONE {
                hash.set_field_expiry(field, None);
            }
            codes.push(code);
        }
        Ok(Edit::Made(codes))
    })?;
    let codes: Vec<i64> = codes.unwrap_or_else(|| vec![NO_FIELD; fields.len()]);
    effects.changed(codes.iter().filter(|code| **code == DONE).count() as u64);
    Ok(Reply::Array(codes.into_iter().map(Reply::Integer).collect()))
}

/// Most fields that HSWEEP removes, which takes less than a millisecond.
const SWEPT_AT_ONCE: usize = 1_000;

/// `HSWEEP key`: the number of removed fields. Removes at most 1,000 fields that have expired. From
/// a set or a lock it removes expired members or holders; to a stream it adds delayed messages that are
/// due, and it forgets what producers sent too long ago. O(N).
///
/// Expired fields are absent for every command. This frees their memory and reports `hexpired`. The
/// server runs it for hashes that nobody writes to.
fn hsweep(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    match view.peek(args[1]).map(|record| record.value()) {
        Some(Value::Object(Object::Stream(_))) => {
            return crate::stream::sweep(view, args[1], effects);
        }
        Some(Value::Object(Object::Lock(_))) => return crate::lock::sweep(view, args[1], effects),
        Some(Value::Object(Object::Set(_))) => return sweep::<Set>(view, args[1], effects),
        Some(Value::Object(Object::SortedSet(_))) => {
            return sweep::<SortedSet>(view, args[1], effects);
        }
        _ => {}
    }
    let removed = change(view, args[1], None, effects, |draft| {
        let removed = draft.sweep(SWEPT_AT_ONCE);
        Ok(if removed > 0 { Edit::Made(removed) } else { Edit::Declined(0) })
    })?;
    let removed = removed.unwrap_or(0);
    effects.changed(removed as u64);
    Ok(Reply::count(removed))
}

/// The reply with `tell` applied to the expiry of each field.
fn of_expiries(
    view: &View<'_>,
    args: Args<'_>,
    tell: impl Fn(ClockMillis) -> i64,
) -> CommandResult {
    let fields = type_first(view, args[1], parse_fields(&args[2..]))?;
    let hash = find(view, args[1])?;
    let code_of = |field: &&[u8]| {
        let Some(hash) = hash.filter(|hash| hash.get(field, view.now()).is_some()) else {
            return NO_FIELD;
        };
        hash.field_expiry(field).map_or(NO_EXPIRY, &tell)
    };
    Ok(Reply::Array(fields.iter().map(|field| Reply::Integer(code_of(field))).collect()))
}

/// Milliseconds as seconds, rounded up.
pub(crate) fn seconds(ms: i64) -> i64 {
    ms / 1000 + i64::from(ms % 1000 > 0)
}

/// `HTTL key FIELDS numfields field [field …]`: for each field the seconds left, rounded up; -1 if
/// it has no expiry, -2 if it does not exist. O(N).
fn httl(view: &View<'_>, args: Args<'_>) -> CommandResult {
    of_expiries(view, args, |at| seconds(at.ms_since(view.now())))
}

/// `HPTTL key FIELDS numfields field [field …]`: as HTTL, in milliseconds. O(N).
fn hpttl(view: &View<'_>, args: Args<'_>) -> CommandResult {
    of_expiries(view, args, |at| at.ms_since(view.now()))
}

/// `HEXPIRETIME key FIELDS numfields field [field …]`: for each field its expiry in seconds since
/// the Unix epoch, rounded up; -1 and -2 as in HTTL. O(N).
fn hexpiretime(view: &View<'_>, args: Args<'_>) -> CommandResult {
    of_expiries(view, args, |at| seconds(view.date_of(at).0))
}

/// `HPEXPIRETIME key FIELDS numfields field [field …]`: as HEXPIRETIME, in milliseconds. O(N).
fn hpexpiretime(view: &View<'_>, args: Args<'_>) -> CommandResult {
    of_expiries(view, args, |at| view.date_of(at).0)
}

const UPDATE: &[KeySpec] = &[KeySpec::one(1, Access::Modify)];
const READ: &[KeySpec] = &[KeySpec::one(1, Access::Read)];
const SET_FLAGS: Flags = Flags::DENYOOM.with(Flags::FAST);
const COMPLEXITY: &str = "O(N) where N is the number of specified fields";
const FIELDS: &str = "key FIELDS numfields field [field ...]";

fn tell_expiries(view: &View<'_>, args: Args<'_>, _: &Reply, told: &mut Told) {
    let (_, fields) =
        parse_condition_and_fields(&args[3..]).expect("Invariant: the command has run");
    tell_fields(view, args[1], fields.iter().copied(), told);
}

/// Tells replicas the fields of a command whose key is followed by `FIELDS`.
pub(super) fn tell_listed(view: &View<'_>, args: Args<'_>, _: &Reply, told: &mut Told) {
    let fields = parse_fields(&args[2..]).expect("Invariant: the command has run");
    tell_fields(view, args[1], fields.iter().copied(), told);
}

/// Tells replicas what a value is now, unless the sweep itself has told what it removed or added.
fn tell_swept(view: &View<'_>, args: Args<'_>, _: &Reply, told: &mut Told) {
    let record = view.peek(args[1]);
    let has_told = |record: &Record| {
        matches!(
            record.value(),
            Value::Object(Object::Stream(_) | Object::Set(_) | Object::Hash(_))
        )
    };
    if !record.is_some_and(has_told) {
        told.value(view.db(), args[1], record, view.date_offset());
    }
}

/// HSWEEP. The server also runs it on its own.
pub const HSWEEP: Command = Command::write("hsweep", 2, Group::Hash, hsweep)
    .retold(Retold::With(tell_swept))
    .keys(UPDATE)
    .flags(Flags::FAST)
    .doc(
        "holdfast 0.1",
        "O(N) where N is the number of expired fields, 1000 at most",
        "key",
        "Frees the memory of fields and members that have expired, or adds the delayed messages of a stream that are due.",
    )
    .differs("Holdfast's own; the server calls it by itself.");

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("hexpire", -6, Group::Hash, hexpire)
        .retold(Retold::With(tell_expiries))
        .keys(UPDATE)
        .flags(SET_FLAGS)
        .doc(
            "7.4.0",
            COMPLEXITY,
            "key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            "Set expiry for hash field using relative time to expire (seconds)",
        ),
    Command::write("hpexpire", -6, Group::Hash, hpexpire)
        .retold(Retold::With(tell_expiries))
        .keys(UPDATE)
        .flags(SET_FLAGS)
        .doc(
            "7.4.0",
            COMPLEXITY,
            "key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            "Set expiry for hash field using relative time to expire (milliseconds)",
        ),
    Command::write("hexpireat", -6, Group::Hash, hexpireat)
        .retold(Retold::With(tell_expiries))
        .deadline(ExpiryForm::AtSecond)
        .keys(UPDATE)
        .flags(SET_FLAGS)
        .doc(
            "7.4.0",
            COMPLEXITY,
            "key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            "Set expiry for hash field using an absolute Unix timestamp (seconds)",
        ),
    Command::write("hpexpireat", -6, Group::Hash, hpexpireat)
        .retold(Retold::With(tell_expiries))
        .deadline(ExpiryForm::AtMilli)
        .keys(UPDATE)
        .flags(SET_FLAGS)
        .doc(
            "7.4.0",
            COMPLEXITY,
            "key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            "Set expiry for hash field using an absolute Unix timestamp (milliseconds)",
        ),
    Command::write("hpersist", -5, Group::Hash, hpersist)
        .retold(Retold::With(tell_listed))
        .keys(UPDATE)
        .flags(Flags::FAST)
        .doc("7.4.0", COMPLEXITY, FIELDS, "Removes the expiration time for each specified field"),
    HSWEEP,
    Command::read("httl", -5, Group::Hash, httl).keys(READ).flags(Flags::FAST).doc(
        "7.4.0",
        COMPLEXITY,
        FIELDS,
        "Returns the TTL in seconds of a hash field.",
    ),
    Command::read("hpttl", -5, Group::Hash, hpttl).keys(READ).flags(Flags::FAST).doc(
        "7.4.0",
        COMPLEXITY,
        FIELDS,
        "Returns the TTL in milliseconds of a hash field.",
    ),
    Command::read("hexpiretime", -5, Group::Hash, hexpiretime).keys(READ).flags(Flags::FAST).doc(
        "7.4.0",
        COMPLEXITY,
        FIELDS,
        "Returns the expiration time of a hash field as a Unix timestamp, in seconds.",
    ),
    Command::read("hpexpiretime", -5, Group::Hash, hpexpiretime).keys(READ).flags(Flags::FAST).doc(
        "7.4.0",
        COMPLEXITY,
        FIELDS,
        "Returns the expiration time of a hash field as a Unix timestamp, in msec.",
    ),
];
