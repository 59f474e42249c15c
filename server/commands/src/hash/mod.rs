//! Hashes, with one file for each group of commands.
//!
//! All handlers access their hash through the functions here, which do the common work: check the
//! type, hide expired fields, delete the key with its last field, and adjust the record's expiry to
//! those of the fields.

pub mod counter;
pub mod expire;
pub mod fields;
pub mod lifetime;
mod replicas;
pub mod whole;

use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::keyspace::{Edit, View};
use holdfast_engine::record::{Record, Value};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::Object;
use holdfast_engine::value::hash::{Hash, HashLimits};

fn hash_in(record: &Record) -> Result<&Hash, CommandError> {
    match record.value() {
        Value::Object(Object::Hash(hash)) => Ok(hash),
        _ => Err(CommandError::WRONG_TYPE),
    }
}

/// The hash at `key`, if the key exists.
#[inline]
fn find<'v>(view: &'v View<'_>, key: &[u8]) -> Result<Option<&'v Hash>, CommandError> {
    view.get(key).map(hash_in).transpose()
}

/// A hash that a command may change.
///
/// Expired fields are removed only when the command certainly changes something. A command that
/// changes nothing must leave no trace: it is not in the journal, so a replay would have its fields
/// in another order.
struct Draft<'h> {
    hash: &'h mut Hash,
    now: ClockMillis,
    limits: HashLimits,
    expired: usize,
    /// Collects the expired fields that were removed, if replicas are to be told.
    names: Option<&'h mut Vec<Vec<u8>>>,
}

impl Draft<'_> {
    /// The hash without its expired fields. The caller must then change the hash.
    #[inline]
    fn swept(&mut self) -> &mut Hash {
        self.sweep(usize::MAX);
        self.hash
    }

    /// Removes at most `limit` expired fields, and returns their number.
    #[inline]
    fn sweep(&mut self, limit: usize) -> usize {
        let removed = self.hash.remove_expired(self.now, limit, self.names.as_deref_mut());
        self.expired += removed;
        removed
    }
}

/// The remaining work after the hash was changed.
#[derive(Default)]
struct Rest {
    expired: usize,
    emptied: bool,
    /// The key's own expiry, if the record's expiry may have to change.
    own_expiry: Option<Option<ClockMillis>>,
}

/// Changes the hash at `key` with `work`; `None` if the key does not exist. Afterwards reports
/// `event`, if there is one, and deletes the key if no field is left.
#[inline]
fn change<T>(
    view: &mut View<'_>,
    key: &[u8],
    event: Option<&'static str>,
    effects: &mut Effects,
    work: impl FnOnce(&mut Draft<'_>) -> Result<Edit<T>, CommandError>,
) -> Result<Option<T>, CommandError> {
    let (now, limits) = (view.now(), HashLimits::from(view.limits()));
    let mut rest = None;
    let mut names = view.tells().then(Vec::new);
    let result = view.edit(key, effects, |record| {
        let in_record = record.expires_at();
        let Some(Object::Hash(hash)) = record.object_mut() else {
            return Edit::Declined(Err(CommandError::WRONG_TYPE));
        };
        let had_expiries = hash.expiries().is_some();
        let mut draft = Draft { hash, now, limits, expired: 0, names: names.as_mut() };
        match work(&mut draft) {
            Ok(Edit::Made(result)) => {
                let (hash, expired) = (&*draft.hash, draft.expired);
                rest = Some(Rest {
                    expired,
                    emptied: hash.stored_len() == 0,
                    own_expiry: (had_expiries || hash.may_shadow_expiry())
                        .then(|| hash.own_expiry(in_record)),
                });
                Edit::Made(Ok(result))
            }
            Ok(unchanged) => unchanged.map(Ok),
            Err(error) => Edit::Declined(Err(error)),
        }
    });
    if let Some(names) = &names {
        replicas::tell_expired(view, key, names);
    }
    if let Some(rest) = rest {
        finish(view, key, event, rest, effects);
    }
    result.transpose()
}

#[inline]
fn finish(
    view: &mut View<'_>,
    key: &[u8],
    event: Option<&'static str>,
    rest: Rest,
    effects: &mut Effects,
) {
    let db = view.db();
    if rest.expired > 0 {
        effects.expired_fields += rest.expired as u64;
        effects.event(EventClass::HASH, "hexpired", db, key);
    }
    if let Some(event) = event {
        effects.event(EventClass::HASH, event, db, key);
    }
    if rest.emptied {
        view.remove(key, effects);
        effects.event(EventClass::GENERIC, "del", db, key);
    } else if let Some(own) = rest.own_expiry {
        view.set_expiry(key, own, effects);
    }
}

/// [`change`], but creates the hash if the key does not exist. `work` must then add a field.
#[inline]
fn change_or_create<T>(
    view: &mut View<'_>,
    key: &[u8],
    event: &'static str,
    effects: &mut Effects,
    work: impl Fn(&mut Draft<'_>) -> Result<Edit<T>, CommandError>,
) -> Result<T, CommandError> {
    if let Some(result) = change(view, key, Some(event), effects, &work)? {
        return Ok(result);
    }
    let mut hash = Hash::default();
    let (now, limits) = (view.now(), HashLimits::from(view.limits()));
    let mut draft = Draft { hash: &mut hash, now, limits, expired: 0, names: None };
    let result = work(&mut draft)?.into_result();
    if hash.stored_len() > 0 {
        let expires_at = hash.settle_expiry(None);
        view.set_object(key, Object::Hash(hash), expires_at, effects);
        effects.event(EventClass::HASH, event, view.db(), key);
    }
    Ok(result)
}

#[cfg(test)]
mod tests;
