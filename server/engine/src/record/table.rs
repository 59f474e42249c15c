//! The table of a shard, and iteration over it.
#![allow(unsafe_code)]

use dashmap::SharedValue;

use super::{Record, Value};

/// The content of a shard's lock: records in an open-addressing table.
pub type Table = hashbrown::raw::RawTable<(Record, SharedValue<()>)>;

/// Bytes used by a record, its value and its slot in the table.
#[must_use]
pub fn memory_len(record: &Record) -> usize {
    /// Bytes of a slot: a pointer and a tag, at the table's average load.
    const PLACE_LEN: usize = 14;
    let behind = match record.value() {
        Value::Object(object) => object.memory_len(),
        Value::Integer(_) | Value::String(_) => 0,
    };
    PLACE_LEN + record.memory_len() + behind
}

/// The records of `table`. Their order must not become visible.
pub fn iterate(table: &Table) -> impl Iterator<Item = &Record> {
    // SAFETY: `RawTable::iter` requires that the table outlives the iterator and does not change
    // meanwhile. The shared borrow of `table`, carried by the lifetime of the returned items,
    // ensures both. Every bucket it yields is full, so `as_ref` is valid for that lifetime.
    unsafe { table.iter().map(|bucket| &bucket.as_ref().0) }
}

/// All records of `table`, from a place given by `start`. The first ones are practically random,
/// because hashes decide the places.
pub fn iterate_from(table: &Table, start: usize) -> impl Iterator<Item = &Record> {
    let buckets = table.buckets();
    // The number of buckets is a power of two.
    (0..buckets).map(move |step| start.wrapping_add(step) & (buckets - 1)).filter_map(|index| {
        // SAFETY: both calls require that `index` is below `buckets()`, which the mask ensures, and
        // that the table is neither changed nor dropped meanwhile, which the shared borrow carried
        // by the lifetime of the items ensures. `bucket` also requires an allocated table: one
        // without an allocation has no full bucket. A full bucket holds a record, so `as_ref` is
        // valid.
        unsafe { table.is_bucket_full(index).then(|| &table.bucket(index).as_ref().0) }
    })
}

/// The record in a slot of `table`, if there is one.
#[must_use]
pub fn record_in(table: &Table, slot: usize) -> Option<&Record> {
    // SAFETY: as in `iterate_from`, with the bound checked here.
    unsafe {
        (slot < table.buckets() && table.is_bucket_full(slot))
            .then(|| &table.bucket(slot).as_ref().0)
    }
}

/// [`record_in`] for a change. Its key must not be changed.
pub fn record_at(table: &mut Table, slot: usize) -> Option<&mut Record> {
    // SAFETY: as in `iterate_from`, with the bound checked here. The borrow of `table` is exclusive.
    unsafe {
        (slot < table.buckets() && table.is_bucket_full(slot))
            .then(|| &mut table.bucket(slot).as_mut().0)
    }
}
