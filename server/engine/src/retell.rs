//! Says what a command has changed in commands that a replica of Redis understands.
//!
//! A row says how ([`Retold`]). What a replica gets must not depend on when it runs it: expiries
//! are points in time, ids and random choices are those that were made here.

use crate::command::{Access, Args, Flags, Group};
use crate::effects::Effects;
use crate::handler::{Command, NamedDatabases, Retold};
use crate::keyspace::{Told, View};
use crate::record::Value;
use crate::reply::CommandResult;
use crate::time::DbIndex;
use crate::value::Object;
use crate::value::mortal::Perishable;

/// Removes the expired keys of a write that replicas may run too, because they take no key for expired. A follower
/// finds the removals in its leader's record.
///
/// A write on one key needs none of this: it either removes an expired key itself, or changes nothing.
pub(crate) fn remove_expired(
    row: &Command,
    args: Args<'_>,
    view: &mut View<'_>,
    effects: &mut Effects,
) {
    let is_repeated =
        matches!(row.retold, Retold::Same | Retold::With(_)) && row.flags.has(Flags::WRITE);
    if is_repeated && row.single_key(args).is_none() && view.host().is_origin() {
        row.each_named_key(args, |key| {
            if view.holds_expired(key) {
                view.expire(key, effects);
            }
        });
    }
}

/// Whether a replica that runs this command does the same, as far as the values of its keys decide.
/// Must be called before the command runs here.
///
/// Redis 7.0 has no expiries of fields and members, so a replica may still have some that are gone
/// here. A command on one set or hash first tells it to remove those.
pub(crate) fn is_repeatable(row: &Command, args: Args<'_>, view: &View<'_>) -> bool {
    let mut repeatable = true;
    if matches!(row.group, Group::Hash | Group::Set | Group::SortedSet) {
        let _ = row.each_key(args, |index, _| {
            let record = view.peek(args[index]);
            repeatable &= record.is_none_or(|record| match record.value() {
                Value::Object(Object::Set(set)) => row.keys.len() == 1 || set.mortal().is_none(),
                Value::Object(Object::SortedSet(set)) => set.mortal().is_none(),
                Value::Object(Object::Hash(_)) if row.group == Group::Hash => true,
                Value::Object(Object::Stream(_)) => true,
                _ => record.first_field_expiry().is_none(),
            });
        });
    }
    repeatable
}

/// Adds the commands that repeat a change. `repeatable` is the answer of [`is_repeatable`].
pub(crate) fn retell(
    (row, args): (&Command, Args<'_>),
    view: &View<'_>,
    result: &CommandResult,
    repeatable: bool,
    told: &mut Told,
) {
    let args = &*view.recorded_args(args);
    match (row.retold, result) {
        (Retold::Never, _) => {}
        (Retold::Same | Retold::Databases, Ok(_)) if repeatable => {
            // Not the name in the arguments, which `rename-command` may have changed.
            let mut own = args.to_vec();
            own[0] = row.parent.unwrap_or(row.name).as_bytes();
            told.push(view.db(), &own);
            if matches!(row.retold, Retold::Databases) {
                kept_feeds((row, args), view, told);
            }
        }
        (Retold::With(retell), Ok(reply)) if repeatable => retell(view, args, reply, told),
        (Retold::Expiry, _) => expiry(view, args[1], told),
        _ => {
            let _ = row.each_key(args, |index, access| {
                if !matches!(access, Access::Read | Access::Look | Access::NotKey) {
                    told.value(view.db(), args[index], view.peek(args[index]), view.date_offset());
                }
            });
        }
    }
}

impl View<'_> {
    /// Tells replicas the expiry of a key that the command does not name, or that the key is gone.
    pub fn tell_expiry(&mut self, key: &[u8]) {
        if self.tells() {
            let mut told = Told::default();
            expiry(self, key, &mut told);
            self.tell(&told);
        }
    }
}

fn expiry(view: &View<'_>, key: &[u8], told: &mut Told) {
    match view.peek(key).map(|record| record.own_expiry()) {
        None => told.removal(view.db(), key),
        Some(None) => told.push(view.db(), &[b"PERSIST", key]),
        Some(Some(at)) => {
            told.push(view.db(), &[b"PEXPIREAT", key, view.date_of(at).0.to_string().as_bytes()]);
        }
    }
}

/// Puts back what [`View::keeping_feeds`] has kept.
fn kept_feeds((row, args): (&Command, Args<'_>), view: &View<'_>, told: &mut Told) {
    for feed in view.keyspace().feeds().iter() {
        let dbs = match (row.databases)(args) {
            NamedDatabases::None => [Some(view.db()), None],
            NamedDatabases::These(named) => named.map(|db| u16::try_from(db?).ok().map(DbIndex)),
            NamedDatabases::All => [Some(feed.place.db), None],
        };
        for db in dbs.into_iter().flatten().filter(|_| dbs.contains(&Some(feed.place.db))) {
            told.value(db, &feed.key, view.stored(db, &feed.key), view.date_offset());
        }
    }
}
