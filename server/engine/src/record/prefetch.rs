//! Prefetching: the processor loads memory before it is needed.
#![allow(unsafe_code)]

use std::sync::atomic::AtomicBool;

use super::{Record, Table, Value};
use crate::value::Object;
use crate::value::set::Set;
use crate::value::sorted_set::{Boxed, SortedSet};

/// How many records ahead a walk through a table loads.
const AHEAD: usize = 24;

/// Memory that will soon be read. The addresses are collected first and then loaded in one short
/// loop, because the processor can then translate more of them at the same time.
#[derive(Debug)]
pub struct Lines {
    addresses: [*const u8; Self::LEN],
    len: usize,
}

impl Default for Lines {
    #[inline]
    fn default() -> Self {
        Self { addresses: [std::ptr::null(); Self::LEN], len: 0 }
    }
}

impl Lines {
    /// Of more addresses, only the last ones are loaded.
    const LEN: usize = 128;

    #[inline]
    fn add(&mut self, address: *const u8) {
        self.addresses[self.len % Self::LEN] = address;
        self.len += 1;
    }

    /// Starts loading the lines at these distances from each address, and forgets the addresses.
    #[inline]
    fn load<const N: usize>(&mut self, distances: [isize; N]) {
        for address in &self.addresses[..std::mem::take(&mut self.len).min(Self::LEN)] {
            distances.iter().for_each(|distance| load(address.wrapping_offset(*distance)));
        }
    }

    /// Adds where the search for `hash` begins in `table`: the tags, and the slots, which grow
    /// downwards from them. Reads neither.
    #[inline]
    pub fn add_slots(&mut self, table: &Table, hash: u64) {
        /// Most keys are within this many slots of the first one searched.
        const REACH: usize = 5;
        let tags = table.data_end().cast::<u8>().as_ptr().cast_const();
        let first = hash as usize & (table.buckets() - 1);
        self.add(tags.wrapping_add(first));
        self.add(tags.wrapping_sub((first + REACH) * size_of::<Record>()));
    }

    /// Starts loading the added slots and tags.
    #[inline]
    pub fn load_slots(&mut self) {
        self.load([0, 32]);
    }

    /// Adds a record. Does not read it.
    #[inline]
    pub fn add_record(&mut self, record: &Record) {
        self.add(record.address());
    }

    /// Adds a flag instead of a record. Does not read it.
    #[inline]
    pub fn add_flag(&mut self, flag: &AtomicBool) {
        self.add(flag.as_ptr().cast_const().cast());
    }

    /// Starts loading the first two cache lines of each added record: its header, key and short value.
    #[inline]
    pub fn load_records(&mut self) {
        self.load([0, 64]);
    }

    /// Adds the beginning of a small collection, where a search in it begins. Reads the record.
    #[inline]
    pub fn add_value(&mut self, record: &Record) {
        self.add(match record.value() {
            Value::Object(Object::Hash(hash)) => hash.address(),
            Value::Object(
                Object::Set(Set::Pack(pack)) | Object::SortedSet(SortedSet::Pack(pack)),
            ) => pack.address(),
            _ => return,
        });
    }

    /// Starts loading the added collections.
    #[inline]
    pub fn load_values(&mut self) {
        self.load([0]);
    }
}

/// Starts loading what searches for these elements will read, if `record` is a large collection.
pub fn prefetch_elements(record: &Record, elements: &[&[u8]]) {
    /// A collection of fewer elements probably is in a cache.
    const LEN_MIN: usize = 4096;
    match record.value() {
        _ if record.free_effort() < LEN_MIN => {}
        Value::Object(Object::Hash(hash)) => hash.prefetch(elements, load),
        Value::Object(Object::Set(Set::Table(table))) => table.prefetch(elements, load),
        Value::Object(Object::SortedSet(SortedSet::Boxed(Boxed::Table(table)))) => {
            table.prefetch(elements, load);
        }
        _ => {}
    }
}

#[inline]
fn load(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch never faults and changes no state, whatever the address.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast::<i8>()) };
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// Removes the records that `leaves` selects, and gives each to `take`. Records are prefetched, so this
/// is several times faster than a look-up for each.
pub fn extract(table: &mut Table, leaves: impl Fn(&Record) -> bool, mut take: impl FnMut(Record)) {
    // SAFETY: the table is borrowed exclusively and is never resized here, so its buckets stay valid.
    // Each of them is full until it is removed, which is its last use: `AHEAD` only looks forward.
    unsafe {
        let buckets: Vec<_> = table.iter().collect();
        for (nth, bucket) in buckets.iter().enumerate() {
            if let Some(later) = buckets.get(nth + AHEAD) {
                let address = later.as_ref().0.address();
                load(address);
                // The end of a short key.
                load(address.wrapping_add(31));
            }
            if leaves(&bucket.as_ref().0) {
                take(table.remove(bucket.clone()).0.0);
            }
        }
    }
}

/// Doubles a table that is full. It would do that by itself, but wait for one key after the other.
#[inline]
pub fn grow_if_full(table: &mut Table, hash: impl Fn(&Record) -> u64) {
    if table.len() > AHEAD && table.len() == table.buckets() / 8 * 7 {
        grow(table, hash);
    }
}

#[cold]
fn grow(table: &mut Table, hash: impl Fn(&Record) -> u64) {
    let full = std::mem::replace(table, Table::with_capacity(table.len() + 1));
    let mut rest = Vec::from_iter(full).into_iter();
    while let Some(slot) = rest.next() {
        if let Some((later, _)) = rest.as_slice().get(AHEAD) {
            load(later.address());
            load(later.address().wrapping_add(64));
        }
        table.insert(hash(&slot.0), slot, |(record, _)| hash(record));
    }
}
