//! Tells replicas the fields that a command has changed, so that a change costs the same in a hash of any size.
//!
//! Invariant: a replica gets an HDEL for each expired field that is removed here, because Redis 7.0 has no expiries of fields.

use holdfast_engine::command::Args;
use holdfast_engine::keyspace::{Newer, Told, View};
use holdfast_engine::record::{Record, Value};
use holdfast_engine::reply::Reply;
use holdfast_engine::value::Object;

/// Most fields of one HDEL. Older releases of Redis limit the number of arguments.
const DELETED_AT_ONCE: usize = 1_000;

/// Tells that these fields have expired, ahead of what the running command tells.
#[inline(never)]
pub(super) fn tell_expired(view: &mut View<'_>, key: &[u8], fields: &[Vec<u8>]) {
    for some in fields.chunks(DELETED_AT_ONCE) {
        let mut told = Told::default();
        told.members(view.db(), b"HDEL", key, some.iter().map(Vec::as_slice));
        view.tell(&told);
    }
}

/// Tells the value and the expiry that each of these fields has now, or that it is gone.
pub(super) fn tell_fields<'a>(
    view: &View<'_>,
    key: &'a [u8],
    fields: impl Iterator<Item = &'a [u8]>,
    told: &mut Told,
) {
    let Some(Value::Object(Object::Hash(hash))) = view.peek(key).map(Record::value) else {
        return told.removal(view.db(), key);
    };
    let (mut expiries, mut absent) = (Newer::new(key), Vec::new());
    for field in fields {
        let Some(value) = hash.get(field, view.now()) else {
            absent.push(field);
            continue;
        };
        // HSET also clears the expiry that the replica has.
        told.push(view.db(), &[b"HSET", key, field, value.text(&mut itoa::Buffer::new())]);
        if let Some(at) = hash.field_expiry(field) {
            expiries.expire_field(field, view.date_of(at));
        }
    }
    // These come second, because a hash that was empty for a moment would lose the expiry of its key.
    for some in absent.chunks(DELETED_AT_ONCE) {
        told.members(view.db(), b"HDEL", key, some.iter().copied());
    }
    told.newer(view.db(), &expiries);
}

/// [`tell_fields`] for the field that is the second argument.
pub(super) fn tell_field(view: &View<'_>, args: Args<'_>, _: &Reply, told: &mut Told) {
    tell_fields(view, args[1], std::iter::once(args[2]), told);
}
