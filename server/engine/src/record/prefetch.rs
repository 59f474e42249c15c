//! Prefetching: the processor loads memory before it is needed.
#![allow(unsafe_code)]

use std::sync::atomic::AtomicBool;

use super::{Record, Table, Value, iterate};
use crate::value::Object;
use crate::value::search::{SearchStep, first_read};
use crate::value::set::Set;
use crate::value::sorted_set::{Boxed, SortedSet};

/// How many records ahead a walk through a table loads.
const AHEAD: usize = 24;
/// Where most keys have ended in a record.
const KEY_END: isize = 47;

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
    const LEN: usize = 256;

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

    /// Starts loading a value at once. Does not read it.
    #[inline]
    pub fn load_now<T>(value: &T) {
        load(std::ptr::from_ref(value).cast());
    }

    /// Adds where the search for `hash` begins in `table`. Does not read it.
    #[inline]
    pub fn add_slots(&mut self, table: &Table, hash: u64) {
        first_read(table, hash).into_iter().for_each(|address| self.add(address));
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

    /// Starts loading the cache line of each added slot, collection or element.
    #[inline]
    pub fn load_lines(&mut self) {
        self.load([0]);
    }

    /// Adds what searches for these elements will read in this step, if `record` is a large
    /// collection. Returns the next step, if there is one.
    pub(crate) fn add_elements(
        &mut self,
        record: &Record,
        elements: &[&[u8]],
        step: SearchStep,
    ) -> Option<SearchStep> {
        /// A collection of fewer elements probably is in a cache.
        const LEN_MIN: usize = 4096;
        let Value::Object(object) = record.value() else { return None };
        if record.free_effort() < LEN_MIN {
            return None;
        }
        for element in elements {
            let add = |address| self.add(address);
            match object {
                Object::Hash(hash) => hash.prefetch(element, step, add),
                Object::Set(Set::Table(table)) => table.prefetch(element, step, add),
                Object::SortedSet(SortedSet::Boxed(Boxed::Table(table))) => {
                    table.prefetch(element, step, add);
                }
                _ => return None,
            }
        }
        match (step, object) {
            (SearchStep::Slots, _) => Some(SearchStep::Element),
            (SearchStep::Element, Object::Hash(_)) => Some(SearchStep::Bytes),
            _ => None,
        }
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

/// [`iterate`] for a caller that reads every key. The records are prefetched.
pub fn iterate_keys(table: &Table) -> impl Iterator<Item = &Record> {
    let mut ahead = iterate(table).map(|record| {
        load(record.address());
        load(record.address().wrapping_offset(KEY_END));
    });
    ahead.by_ref().take(AHEAD).for_each(drop);
    iterate(table).inspect(move |_| _ = ahead.next())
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
    const AT_ONCE: usize = 48;
    let full = std::mem::replace(table, Table::with_capacity(table.len() + 1));
    let (mut rest, mut lines) = (Vec::from_iter(full).into_iter(), Lines::default());
    while rest.len() > 0 {
        rest.as_slice().iter().take(AT_ONCE).for_each(|(record, _)| lines.add_record(record));
        lines.load([0, KEY_END]);
        for slot in rest.by_ref().take(AT_ONCE) {
            table.insert(hash(&slot.0), slot, |(record, _)| hash(record));
        }
    }
}
