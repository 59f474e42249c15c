//! Commands for locks and leases, and for information about holders and waiting clients.
//!
//! Like all handlers, these depend only on the state and the proposal: locks expire by the
//! proposal's time, and tokens come from a counter in the state. A handler never blocks. If a lock
//! is not available, LOCK.ACQUIRE says so in the effects, with the time at which to retry. The
//! server then parks the client in the queue of the lock. When the lock is released, it runs the
//! command of the first client in the queue again.

pub mod acquire;
pub mod hold;
pub mod inspect;
pub mod lease;
#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;

use holdfast_engine::command::{Access, KeySpec};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::integer;
use holdfast_engine::keyspace::{Edit, View, locks};
use holdfast_engine::record::{Record, Value, is_lock};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::lock::{self, Full, Lock};

/// Longest owner in bytes. An owner is a name, not a message.
const OWNER_LEN_MAX: usize = 1024;
/// Longest data in bytes.
const DATA_LEN_MAX: usize = 4096;

const TOKEN_OUT_OF_RANGE: CommandError = CommandError::known("ERR token is out of range");

const LOCK_KEY: &[KeySpec] = &[KeySpec::one(1, Access::Update)];

/// Protects locks from commands that would replace, move or delete any key.
///
/// # Errors
/// `WRONGTYPE` if the key is a lock.
pub(crate) fn spare_lock(view: &View<'_>, key: &[u8]) -> Result<(), CommandError> {
    if lock::count() > 0 && view.peek(key).is_some_and(is_lock) {
        return Err(CommandError::WRONG_TYPE);
    }
    Ok(())
}

/// Reports that DEL is about to delete a lock.
pub(crate) fn break_lock(view: &View<'_>, key: &[u8], effects: &mut Effects) {
    if lock::count() > 0
        && let Ok(Some((lock, ends_at))) = find(view, key)
    {
        locks::count(&view.locks().counts.broken, 1);
        match lock.holders(ends_at, view.now()).next() {
            Some(first) => {
                effects.lock_event("lock.broken", view.db(), key, (first.owner, first.token))
            }
            None => effects.event(EventClass::LOCK, "lock.broken", view.db(), key),
        }
    }
}

/// The lock of a record, and the record's expiry.
fn lock_in(record: &Record) -> Result<(Lock<'_>, ClockMillis), CommandError> {
    let Value::Object(object) = record.value() else { return Err(CommandError::WRONG_TYPE) };
    let lock = Lock::of(object).ok_or(CommandError::WRONG_TYPE)?;
    Ok((lock, record.expires_at().unwrap_or(ClockMillis(i64::MAX))))
}

/// Until when no new holder can have this lock, if the key does not change. The inner `None` means
/// forever. The outer `None` means that the lock may be available, which only LOCK.ACQUIRE can find
/// out.
#[must_use]
pub fn closed_until(record: &Record, now: ClockMillis) -> Option<Option<ClockMillis>> {
    match lock_in(record) {
        // A key of another type counts as a lock that somebody else made.
        Err(_) => Some(record.expires_at()),
        Ok((Lock::Full(full), _)) => {
            let alone = full.mode() == lock::Mode::Exclusive;
            let until = full.next_change(now).filter(|until| alone && *until > now);
            until.map(Some)
        }
        Ok((_, expires_at)) => Some(Some(expires_at)),
    }
}

/// The lock at `key`, if the key exists, and the record's expiry.
fn find<'v>(
    view: &'v View<'_>,
    key: &[u8],
) -> Result<Option<(Lock<'v>, ClockMillis)>, CommandError> {
    view.peek(key).map(lock_in).transpose()
}

/// Changes the lock at `key`, in its full form, with `work`. Then updates the record's expiry, or
/// deletes the key if the lock is over. `None` if the key does not exist.
fn change<T>(
    view: &mut View<'_>,
    key: &[u8],
    effects: &mut Effects,
    work: impl FnOnce(&mut Full) -> T,
) -> Option<T> {
    let now = view.now();
    let (result, ends_at, over) = view.edit(key, effects, |record| {
        let expires_at = record.expires_at().unwrap_or(ClockMillis(i64::MAX));
        match record.object_mut().and_then(|object| lock::full_mut(object, expires_at)) {
            Some(full) => {
                let result = work(full);
                Edit::Made(Some((result, full.ends_at(), full.is_over(now))))
            }
            None => Edit::Declined(None),
        }
    })??;
    if over {
        view.note_due(key);
        view.remove(key, effects);
    } else {
        view.set_expiry(key, Some(ends_at), effects);
    }
    Some(result)
}

/// Notes that the owner of an unconfirmed hold learns of it by a second reply.
fn confirm(view: &mut View<'_>, key: &[u8], owner: &[u8], effects: &mut Effects) {
    view.edit(key, effects, |record| {
        Edit::Made(record.object_mut().map(|object| lock::confirm(object, owner)))
    });
}

/// HSWEEP of a lock: removes its expired holders, and replies with their number.
pub(crate) fn sweep(view: &mut View<'_>, key: &[u8], effects: &mut Effects) -> CommandResult {
    /// How long the lock is not due again after an old entry has left it as it is.
    const RETRY_MS: i64 = 10_000;
    let now = view.now();
    if !view.context().rules().sweep_purges_locks {
        if view.peek(key).is_some_and(|record| record.has_due_part(now)) {
            view.defer_due(key, ClockMillis(now.0.saturating_add(RETRY_MS)));
        }
        return Err(CommandError::WRONG_TYPE);
    }
    let purged = purge(view, key, effects);
    effects.changed(purged as u64);
    Ok(Reply::count(purged))
}

/// Removes the expired holders of a lock and reports them. Returns their number.
fn purge(view: &mut View<'_>, key: &[u8], effects: &mut Effects) -> usize {
    let (now, db) = (view.now(), view.db());
    let mut expired = Vec::new();
    view.edit(key, effects, |record| {
        if let Some(holdfast_engine::value::Object::Lock(full)) = record.object_mut() {
            expired = full.purge(now);
        }
        // This is no change for WATCH, because expired holders were already invisible.
        if expired.is_empty() { Edit::Declined(()) } else { Edit::Bookkeeping(()) }
    });
    if !expired.is_empty() {
        view.note_due(key);
    }
    locks::count(&view.locks().counts.expired, expired.len());
    for hold in &expired {
        effects.lock_event("lock.expired", db, key, (&hold.owner, hold.token));
    }
    expired.len()
}

/// Wakes the clients that wait for the lock.
fn wake(view: &View<'_>, key: &[u8], effects: &mut Effects) {
    if view.host().has_lock_waiters() {
        effects.ready(view.db(), key);
    }
}

/// Parses a lifetime in ms.
fn ttl_of(arg: &[u8], now: ClockMillis, command: &str) -> Result<i64, CommandError> {
    let ttl_ms = integer(arg)?;
    if ttl_ms <= 0 || now.checked_add_ms(ttl_ms).is_none() {
        return Err(CommandError::invalid_expire(command));
    }
    Ok(ttl_ms)
}

/// Parses an owner.
fn owner_of(arg: &[u8]) -> Result<&[u8], CommandError> {
    if arg.is_empty() || arg.len() > OWNER_LEN_MAX {
        return Err(CommandError::known("ERR owner must be 1 to 1024 bytes"));
    }
    Ok(arg)
}

/// Parses a fencing token.
fn token_of(arg: &[u8]) -> Result<u64, CommandError> {
    u64::try_from(integer(arg)?).map_err(|_| TOKEN_OUT_OF_RANGE)
}
