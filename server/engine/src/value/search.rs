//! What searches in hash tables read, so that it can be prefetched.

use hashbrown::raw::RawTable;

/// A step of the search for an element of a large collection. Each step reads memory whose address
/// the step before has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SearchStep {
    /// The slots of the hash table.
    Slots,
    /// What a slot refers to.
    Element,
    /// The bytes of an element that only points to them, as the field of a hash does.
    Bytes,
}

/// Addresses in the cache lines that the search for `hash` in `table` will probably read: of the tags,
/// and of the slots, which grow downwards from them. Reads neither.
#[inline]
pub(crate) fn first_read<T>(table: &RawTable<T>, hash: u64) -> [*const u8; 4] {
    /// A search compares this many tags at once.
    const TAGS: usize = 16;
    /// Most keys are within this many slots from the first one searched.
    const REACH: usize = 8;
    let end = table.data_end().cast::<u8>().as_ptr().cast_const();
    let first = hash as usize & (table.buckets() - 1);
    let slot = |nth: usize| end.wrapping_sub((first + nth + 1) * size_of::<T>());
    [end.wrapping_add(first), slot(0), end.wrapping_add(first + TAGS - 1), slot(REACH)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_searches_end_in_the_lines_that_are_prefetched() {
        let hash = |key: &u64| crate::random::next(&mut { *key });
        let mut table = RawTable::with_capacity(7000);
        (0..6000).for_each(|key| _ = table.insert(hash(&key), key, hash));
        let is_prefetched = |key: &u64| {
            let slot = table.get(hash(key), |other| other == key).expect("it was inserted");
            let line = std::ptr::from_ref(slot).addr() / 64;
            first_read(&table, hash(key)).iter().any(|address| address.addr() / 64 == line)
        };
        assert!((0..6000).filter(is_prefetched).count() > 5700);
    }
}
