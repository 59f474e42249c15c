//! Commands on the values and expiries of fields together, as in Redis 8: HGETDEL, HGETEX, HSETEX.

use std::collections::BTreeSet;

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{ExpiryForm, is};
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, Told, View};
use holdfast_engine::reply::{BulkList, CommandResult, Reply};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::hash::{FieldExpiry, Hash};

use super::expire::{
    NO_FIELDS, REPEATED_FIELDS, parse_fields, parse_instant, split_fields, tell_listed, type_first,
    unknown_argument,
};
use super::replicas::tell_fields;
use super::{change, change_or_create, find, hash_in};

fn values_of(hash: Option<&Hash>, fields: Args<'_>, now: ClockMillis) -> BulkList {
    let mut values = BulkList::with_capacity(fields.len(), 16);
    for field in fields {
        match hash.and_then(|hash| hash.get(field, now)) {
            Some(value) => value.push_to(&mut values),
            None => values.push_nil(),
        }
    }
    values
}

/// Like [`values_of`], but a repeated field is nil, because it is deleted by then.
fn values_to_delete(hash: Option<&Hash>, fields: Args<'_>, now: ClockMillis) -> BulkList {
    let (mut values, mut seen) = (BulkList::with_capacity(fields.len(), 16), BTreeSet::new());
    for field in fields {
        match hash.and_then(|hash| hash.get(field, now)) {
            Some(value) if fields.len() == 1 || seen.insert(field) => value.push_to(&mut values),
            _ => values.push_nil(),
        }
    }
    values
}

/// `HGETDEL key FIELDS numfields field [field …]`: the values, nil for missing fields. Deletes the
/// fields. O(N).
fn hgetdel(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let fields = type_first(view, args[1], parse_fields(&args[2..]))?;
    let values = values_to_delete(find(view, args[1])?, fields, view.now());
    if values.iter().all(|value| value.is_none()) {
        return Ok(Reply::Bulks(values));
    }
    let removed = change(view, args[1], Some("hdel"), effects, |draft| {
        let hash = draft.swept();
        Ok(Edit::Made(fields.iter().filter(|field| hash.remove(field)).count()))
    })?;
    effects.changed(removed.unwrap_or(0) as u64);
    Ok(Reply::Bulks(values))
}

/// What happens to the fields' expiries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    /// No option was given.
    Unsaid,
    /// `PERSIST`: they are removed.
    Forever,
    /// `KEEPTTL`: they stay when the values change.
    Kept,
    /// The fields expire at this time.
    Until(ClockMillis),
}

/// `HGETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS numfields field [field …]`: the
/// values, nil for missing fields. Changes the fields' expiries. O(N).
fn hgetex(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (_, lifetime, fields) = type_first(view, args[1], parse_options(view, args, Form::Hgetex))?;
    let (hash, now) = (find(view, args[1])?, view.now());
    let passed = matches!(lifetime, Lifetime::Until(at) if at <= now);
    let values =
        if passed { values_to_delete(hash, fields, now) } else { values_of(hash, fields, now) };
    let is_changed = |field: &&&[u8]| {
        hash.is_some_and(|hash| {
            hash.get(field, now).is_some()
                && (lifetime != Lifetime::Forever || hash.field_expiry(field).is_some())
        })
    };
    let touched: Vec<&[u8]> = fields.iter().filter(is_changed).copied().collect();
    if lifetime == Lifetime::Unsaid || touched.is_empty() {
        return Ok(Reply::Bulks(values));
    }
    let event = match lifetime {
        Lifetime::Until(_) if passed => "hdel",
        Lifetime::Until(_) => "hexpire",
        _ => "hpersist",
    };
    change(view, args[1], Some(event), effects, |draft| {
        let hash = draft.swept();
        for field in &touched {
            match lifetime {
                Lifetime::Until(_) if passed => {
                    hash.remove(field);
                }
                // The time is the same for all fields, so a repeated field is treated alike each
                // time.
                Lifetime::Until(at) => hash.set_field_expiry(field, Some(at)),
                _ => hash.set_field_expiry(field, None),
            }
        }
        Ok(Edit::Made(()))
    })?;
    if passed {
        effects.expired_fields += touched.len() as u64;
    }
    effects.changed(touched.len() as u64);
    Ok(Reply::Bulks(values))
}

/// A condition of HSETEX.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Always,
    NoneThere,
    AllThere,
}

/// What HSETEX requires: of the key with Valkey's `NX` and `XX`, of the fields with `FNX` and `FXX`.
#[derive(Debug, Clone, Copy)]
struct Conditions {
    key: Condition,
    fields: Condition,
}

impl Conditions {
    fn hold(self, hash: Option<&Hash>, pairs: Args<'_>, now: ClockMillis) -> bool {
        let there =
            |[field, _]: &[&[u8]; 2]| hash.is_some_and(|hash| hash.get(field, now).is_some());
        let of_key = match self.key {
            Condition::Always => true,
            Condition::NoneThere => hash.is_none(),
            Condition::AllThere => hash.is_some(),
        };
        let of_fields = match self.fields {
            Condition::Always => true,
            Condition::NoneThere => !pairs.as_chunks().0.iter().any(there),
            Condition::AllThere => pairs.as_chunks().0.iter().all(there),
        };
        of_key && of_fields
    }
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL] FIELDS numfields
/// field value [field value …]`: 1, or 0 if a condition is false. O(N).
fn hsetex(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (conditions, lifetime, pairs) = parse_options(view, args, Form::Hsetex)?;
    let (key, db, now) = (args[1], view.db(), view.now());
    let passed = matches!(lifetime, Lifetime::Until(at) if at <= now);
    let hash = view.peek(key).map(hash_in).transpose()?;
    let allowed = conditions.hold(hash, pairs, now);
    if passed && allowed {
        effects.expired_fields += pairs.len() as u64 / 2;
    }
    if passed && hash.is_none() {
        // All fields would expire at once, so no key is created. Redis reports one that comes and
        // goes.
        if allowed {
            view.note_message();
            effects.event(EventClass::NEW, "new", db, key);
            effects.event(EventClass::HASH, "hset", db, key);
            effects.event(EventClass::HASH, "hdel", db, key);
            effects.event(EventClass::GENERIC, "del", db, key);
        }
        return Ok(Reply::flag(allowed));
    }
    if passed && allowed {
        effects.event(EventClass::HASH, "hset", db, key);
    }
    let expiry = if lifetime == Lifetime::Kept { FieldExpiry::Kept } else { FieldExpiry::Dropped };
    let event = if passed { "hdel" } else { "hset" };
    let set = change_or_create(view, key, event, effects, |draft| {
        if !allowed {
            return Ok(Edit::Declined(false));
        }
        let limits = draft.limits;
        let hash = draft.swept();
        hash.prepare(pairs, limits);
        for pair in pairs.as_chunks::<2>().0 {
            hash.set(pair[0], pair[1], expiry, limits);
            if let Lifetime::Until(at) = lifetime {
                if passed {
                    hash.remove(pair[0]);
                } else {
                    hash.set_field_expiry(pair[0], Some(at));
                }
            }
        }
        Ok(Edit::Made(true))
    })?;
    if set {
        effects.changed(pairs.len() as u64 / 2);
        if matches!(lifetime, Lifetime::Until(_)) && !passed {
            effects.event(EventClass::HASH, "hexpire", db, key);
        }
    }
    Ok(Reply::flag(set))
}

/// The command whose options are parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Hgetex,
    Hsetex,
}

/// Parses the options and FIELDS, in any order. For HSETEX, the fields alternate with their values.
fn parse_options<'a>(
    view: &View<'_>,
    args: Args<'a>,
    form: Form,
) -> Result<(Conditions, Lifetime, Args<'a>), CommandError> {
    let (command, per_field, own_word, own_lifetime) = match form {
        Form::Hgetex => ("hgetex", 1, "PERSIST", Lifetime::Forever),
        Form::Hsetex => ("hsetex", 2, "KEEPTTL", Lifetime::Kept),
    };
    let only_one =
        |of: &str| CommandError::new(format!("ERR Only one of {of} arguments can be specified"));
    let (mut condition, mut lifetime, mut fields) = (Condition::Always, Lifetime::Unsaid, None);
    let mut of_key = Condition::Always;
    let has_key_conditions =
        form == Form::Hsetex && view.context().rules().hsetex_has_key_conditions;
    let mut rest = &args[2..];
    while let [word, after @ ..] = rest {
        let expiry = ExpiryForm::of_option(word);
        if is(word, "FIELDS") {
            if fields.is_some() {
                return Err(REPEATED_FIELDS);
            }
            if after.is_empty() {
                return Err(CommandError::wrong_arity(command));
            }
            let (found, after) = split_fields(after, per_field, "ERR invalid number of fields")?;
            (fields, rest) = (Some(found), after);
        } else if expiry.is_some() || is(word, own_word) {
            if lifetime != Lifetime::Unsaid {
                return Err(only_one(&format!("EX, PX, EXAT, PXAT or {own_word}")));
            }
            (lifetime, rest) = match (expiry, after) {
                (None, _) => (own_lifetime, after),
                (Some(expiry), [time, after @ ..]) => {
                    (Lifetime::Until(parse_instant(time, expiry, view, command)?), after)
                }
                (Some(_), []) => return Err(CommandError::known("ERR missing expire time")),
            };
        } else if form == Form::Hsetex && (is(word, "FNX") || is(word, "FXX")) {
            if condition != Condition::Always {
                return Err(only_one("FXX or FNX"));
            }
            condition = if is(word, "FNX") { Condition::NoneThere } else { Condition::AllThere };
            rest = after;
        } else if has_key_conditions && (is(word, "NX") || is(word, "XX")) {
            if of_key != Condition::Always {
                return Err(CommandError::SYNTAX);
            }
            of_key = if is(word, "NX") { Condition::NoneThere } else { Condition::AllThere };
            rest = after;
        } else {
            return Err(unknown_argument(word));
        }
    }
    Ok((Conditions { key: of_key, fields: condition }, lifetime, fields.ok_or(NO_FIELDS)?))
}

fn tell_hgetex(view: &View<'_>, args: Args<'_>, _: &Reply, told: &mut Told) {
    let (.., fields) =
        parse_options(view, args, Form::Hgetex).expect("Invariant: the command has run");
    tell_fields(view, args[1], fields.iter().copied(), told);
}

fn tell_hsetex(view: &View<'_>, args: Args<'_>, _: &Reply, told: &mut Told) {
    let (.., pairs) =
        parse_options(view, args, Form::Hsetex).expect("Invariant: the command has run");
    tell_fields(view, args[1], pairs.iter().copied().step_by(2), told);
}

const COMPLEXITY: &str = "O(N) where N is the number of specified fields";
const FLAGS: Flags = Flags::DENYOOM.with(Flags::FAST);

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("hgetdel", -5, Group::Hash, hgetdel)
        .retold(Retold::With(tell_listed))
        .keys(&[KeySpec::one(1, Access::Take)])
        .flags(Flags::FAST)
        .doc(
            "8.0.0",
            COMPLEXITY,
            "key FIELDS numfields field [field ...]",
            "Returns the value of a field and deletes it from the hash.",
        ),
    Command::write("hgetex", -5, Group::Hash, hgetex)
        .retold(Retold::With(tell_hgetex))
        .keys(&[KeySpec::one(1, Access::Update)])
        .flags(Flags::FAST)
        .doc(
            "8.0.0",
            COMPLEXITY,
            "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] FIELDS numfields field [field ...]",
            "Get the value of one or more fields of a given hash key, and optionally set their expiration.",
        ),
    Command::write("hsetex", -6, Group::Hash, hsetex)
        .retold(Retold::With(tell_hsetex))
        .keys(&[KeySpec::one(1, Access::Modify)])
        .flags(FLAGS)
        .doc(
            "8.0.0",
            COMPLEXITY,
            "key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value [field value ...]",
            "Set the value of one or more fields of a given hash key, and optionally set their expiration.",
        )
        .differs("Has NX and XX, as Valkey 9.1."),
];
