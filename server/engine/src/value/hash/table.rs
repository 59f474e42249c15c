//! The table of a large hash: pairs in order of insertion, and an index that finds them.
//!
//! A field and its value share one allocation. The index stores half of each field's hash. So it
//! grows without reading the pairs, and a search reads almost no pair but the right one.

use std::hash::{BuildHasher, Hasher};
use std::sync::LazyLock;

use hashbrown::raw::RawTable;

use holdfast_alloc::cow::CowBytes;
use holdfast_alloc::defrag::{Defrag, Mover};

use super::field_set::FieldSet;
use crate::collections::HiddenState;
use crate::value::equal;
use crate::value::search::{SearchStep, first_read};

/// The seed is random per process, so that clients cannot choose fields that collide. Clients
/// cannot see it, because the order of iteration is that of the pairs.
static HASHER: LazyLock<HiddenState> = LazyLock::new(HiddenState::default);

fn half_hash(field: &[u8]) -> u32 {
    let mut hasher = HASHER.build_hasher();
    hasher.write(field);
    hasher.finish() as u32
}

/// Spreads half a hash over 64 bits: `RawTable` uses the highest bits as tags and the lowest as
/// positions.
#[inline]
fn whole(half: u32) -> u64 {
    u64::from(half).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// A field and its value: length of the field (7 bits per byte, lowest first), field, value.
#[derive(Clone)]
pub(crate) struct Pair(CowBytes);

impl Pair {
    fn new(field: &[u8], value: &[u8]) -> Self {
        let mut len = field.len();
        let mut prefix = [0u8; 10];
        let mut prefix_len = 0;
        loop {
            let more = len >= 0x80;
            prefix[prefix_len] = (len & 0x7f) as u8 | if more { 0x80 } else { 0 };
            prefix_len += 1;
            len >>= 7;
            if !more {
                break;
            }
        }
        Self(CowBytes::concat(&[&prefix[..prefix_len], field, value]))
    }

    #[inline]
    pub(crate) fn split(&self) -> (&[u8], &[u8]) {
        let bytes: &[u8] = &self.0;
        let (mut len, mut at) = (0usize, 0);
        loop {
            let byte = bytes[at];
            len |= usize::from(byte & 0x7f) << (7 * at);
            at += 1;
            if byte < 0x80 {
                break;
            }
        }
        bytes[at..].split_at(len)
    }

    #[inline]
    fn field(&self) -> &[u8] {
        self.split().0
    }
}

#[derive(Debug, Clone, Copy)]
struct Position {
    pair: u32,
    half_hash: u32,
}

/// Pairs in order of insertion. A removal moves the last pair to the free place.
#[derive(Clone, Default)]
pub struct Table {
    places: RawTable<Position>,
    pairs: Vec<Pair>,
    /// The bytes that the pairs have allocated. Adding them up would read each one.
    pairs_len: usize,
}

impl Table {
    /// An empty table with room for `fields` fields.
    #[must_use]
    pub fn with_capacity(fields: usize) -> Self {
        Self {
            places: RawTable::with_capacity(fields),
            pairs: Vec::with_capacity(fields),
            pairs_len: 0,
        }
    }

    /// Number of pairs.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.pairs.len()
    }

    /// Whether the table has no pairs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// The value of a field.
    #[inline]
    #[must_use]
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        Some(self.pairs[self.place_of(field, half_hash(field))? as usize].split().1)
    }

    #[inline]
    fn place_of(&self, field: &[u8], half_hash: u32) -> Option<u32> {
        let is_it = |place: &Position| {
            place.half_hash == half_hash && equal(self.pairs[place.pair as usize].field(), field)
        };
        self.places.get(whole(half_hash), is_it).map(|place| place.pair)
    }

    /// Gives `add` the addresses that a search for `field` will read in this step.
    #[inline]
    pub(super) fn prefetch(&self, field: &[u8], step: SearchStep, mut add: impl FnMut(*const u8)) {
        let hash = whole(half_hash(field));
        let likeliest = || self.pairs.get(self.places.get(hash, |_| true)?.pair as usize);
        match step {
            SearchStep::Slots => first_read(&self.places, hash).into_iter().for_each(add),
            SearchStep::Element => {
                likeliest().into_iter().for_each(|pair| add(std::ptr::from_ref(pair).cast()));
            }
            SearchStep::Bytes => likeliest().into_iter().for_each(|pair| add(pair.0.address())),
        }
    }

    /// The pair at a place.
    #[inline]
    #[must_use]
    pub fn at(&self, place: usize) -> Option<(&[u8], &[u8])> {
        self.pairs.get(place).map(Pair::split)
    }

    /// The pairs in order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.pairs.iter().map(Pair::split)
    }

    pub(super) fn pairs(&self) -> &[Pair] {
        &self.pairs
    }

    /// Sets a field.
    ///
    /// # Panics
    /// Panics at more than 2^32 fields.
    pub fn insert(&mut self, field: &[u8], value: &[u8]) -> FieldSet {
        let half_hash = half_hash(field);
        let Some(at) = self.place_of(field, half_hash) else {
            let Ok(pair) = u32::try_from(self.pairs.len()) else {
                panic!("Invariant: a hash holds fewer than 2^32 fields")
            };
            let hash_of = |place: &Position| whole(place.half_hash);
            self.places.insert(whole(half_hash), Position { pair, half_hash }, hash_of);
            let pair = Pair::new(field, value);
            self.pairs_len += pair.0.heap_len();
            self.pairs.push(pair);
            return FieldSet::Created;
        };
        let pair = &mut self.pairs[at as usize];
        let old = pair.split().1.len();
        if old == value.len() {
            let at = pair.0.len() - old;
            pair.0[at..].copy_from_slice(value);
        } else {
            self.pairs_len = self.pairs_len - old + value.len();
            *pair = Pair::new(field, value);
        }
        FieldSet::Replaced
    }

    /// Removes a field. Returns whether it existed.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        let half_hash = half_hash(field);
        let Some(hole) = self.place_of(field, half_hash) else { return false };
        self.places.erase_entry(whole(half_hash), |place| place.pair == hole);
        self.pairs_len -= self.pairs.swap_remove(hole as usize).0.heap_len();
        if let Some(moved) = self.pairs.get(hole as usize) {
            let half_hash = self::half_hash(moved.field());
            let from = self.pairs.len() as u32;
            if let Some(place) = self.places.get_mut(whole(half_hash), |place| place.pair == from) {
                place.pair = hole;
            }
        }
        self.shrink_if_sparse();
        true
    }

    fn shrink_if_sparse(&mut self) {
        /// Tables up to this capacity are never shrunk: it would save too little.
        const SMALL: usize = 64;
        if self.pairs.capacity() > SMALL && self.pairs.len() < self.pairs.capacity() / 8 {
            let room = self.pairs.len() * 2;
            self.pairs.shrink_to(room);
            self.places.shrink_to(room, |place| whole(place.half_hash));
        }
    }

    /// Approximate heap bytes.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        self.pairs.capacity() * size_of::<Pair>()
            + self.places.capacity() * 8 / 7 * (size_of::<Position>() + 1)
            + self.pairs_len
    }
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
        f.debug_map().entries(self.iter().map(|(field, value)| (text(field), text(value)))).finish()
    }
}

impl Defrag for Pair {
    fn defrag(&mut self, mover: &mut Mover) {
        self.0.defrag(mover);
    }
}

impl Defrag for Table {
    fn defrag(&mut self, mover: &mut Mover) {
        let (address, layout) = self.places.allocation_info();
        mover.block(address.addr().get(), layout.size(), || {
            let copy = self.places.clone();
            self.places = copy;
            self.places.allocation_info().0.addr().get()
        });
        mover.each(&mut self.pairs);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn fields_with_the_same_half_hash_stay_apart() {
        // Among 80,000 fields, two share their 32 bits on average.
        let mut seen = BTreeMap::new();
        let (first, second) = (0u64..)
            .map(u64::to_le_bytes)
            .find_map(|field| Some((seen.insert(half_hash(&field), field)?, field)))
            .unwrap();
        let mut table = Table::default();
        table.insert(&first, b"1");
        assert_eq!(table.get(&second), None);
        table.insert(&second, b"2");
        assert_eq!((table.get(&first), table.get(&second)), (Some(&b"1"[..]), Some(&b"2"[..])));
        assert!(table.remove(&first));
        assert_eq!((table.get(&first), table.get(&second)), (None, Some(&b"2"[..])));
    }

    #[test]
    fn the_remaining_fields_are_found_after_the_table_has_shrunk() {
        let mut table = Table::default();
        let fields: Vec<_> = (0..2000u32).map(u32::to_le_bytes).collect();
        for field in &fields {
            table.insert(field, field);
        }
        let (removed, kept) = fields.split_at(1950);
        assert!(removed.iter().all(|field| table.remove(field)));
        assert!(table.places.capacity() < 1000);
        assert!(kept.iter().all(|field| table.get(field) == Some(field)));
    }
}
