//! Drops records: reports expired ones, and defers the work of freeing large values.

use crate::effects::{Effects, EventClass, Notice};
use crate::keyspace::{Keyspace, locks};
use crate::record::{Garbage, Record, Value, is_stream};
use crate::reply::Blob;
use crate::time::{ClockMillis, DbIndex};
use crate::value::Object;
use crate::value::lock::Lock;

/// A value that takes more steps to free is freed after the command.
const FREE_EFFORT_INLINE: usize = 64;

/// Reports that a record has expired, and drops it.
pub(in crate::keyspace) fn drop_expired(
    keyspace: &Keyspace,
    record: Record,
    db: DbIndex,
    effects: &mut Effects,
) {
    if record.own_expiry() == record.expires_at() {
        effects.expired_keys += 1;
        effects.event(EventClass::EXPIRED, "expired", db, record.key());
    } else {
        // A hash has lost its last field, before the key's own expiry.
        if let Value::Object(Object::Hash(hash)) = record.value() {
            effects.expired_fields += hash.stored_len() as u64;
        }
        effects.event(EventClass::HASH, "hexpired", db, record.key());
        effects.event(EventClass::GENERIC, "del", db, record.key());
    }
    if is_stream(&record) {
        effects.notices.push(Notice::StreamExpired(db, Blob::copy_from(record.key())));
    }
    if let Value::Object(object) = record.value()
        && let Some(lock) = Lock::of(object)
    {
        // Only the remaining holders: the expiry of earlier ones was reported when they were
        // removed.
        for holder in lock.holders(ClockMillis(i64::MAX), ClockMillis(i64::MIN)) {
            locks::count(&keyspace.locks().counts.expired, 1);
            effects.lock_event("lock.expired", db, record.key(), (holder.owner, holder.token));
        }
    }
    drop_later(record, effects);
}

/// Drops a record. If freeing it takes long, this happens after the command.
#[inline]
pub(in crate::keyspace) fn drop_later(record: Record, effects: &mut Effects) {
    if record.free_effort() > FREE_EFFORT_INLINE {
        effects.garbage.push(Garbage::of(record));
    }
}
