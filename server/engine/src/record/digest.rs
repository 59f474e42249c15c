//! Digests of values.

use std::hash::{BuildHasher, Hasher};

use foldhash::fast::FixedState;

use super::layout::{Record, Value};
use crate::time::ClockMillis;
use crate::value::Object;

/// The length of a value, and the number of elements that take as long to read.
pub(crate) fn size_of_value(record: &Record, now: ClockMillis) -> (usize, usize) {
    let count = match record.value() {
        Value::String(bytes) => return (bytes.len(), bytes.len() / 100),
        Value::Object(Object::Hash(hash)) => hash.len(now),
        Value::Object(Object::List(list)) => list.len(),
        Value::Object(Object::Set(set)) => set.len(),
        Value::Object(Object::SortedSet(set)) => set.len(),
        Value::Object(Object::Stream(stream)) => stream.entries.len() as usize,
        Value::Integer(_) | Value::Object(_) => 1,
    };
    (count, count)
}

/// [`value_digest`] if that is quick, and else the length.
pub(crate) fn small_value_digest(record: &Record, now: ClockMillis) -> u64 {
    const COUNT_MAX: usize = 32;
    match size_of_value(record, now) {
        (len, weight) if weight.max(record.free_effort()) > COUNT_MAX => len as u64,
        _ => value_digest(record),
    }
}

/// A digest of a record's value alone, whatever its encoding.
pub(crate) fn value_digest(record: &Record) -> u64 {
    let mut hasher = FixedState::with_seed(0).build_hasher();
    feed_value(record, &mut hasher);
    hasher.finish()
}

pub(crate) fn feed_value(record: &Record, hasher: &mut impl Hasher) {
    match record.value() {
        // As text, because the same number may be stored as an integer or as text.
        Value::Integer(number) => hasher.write(itoa::Buffer::new().format(number).as_bytes()),
        Value::String(bytes) => hasher.write(bytes),
        Value::Object(object) => object.digest(hasher),
    }
}
