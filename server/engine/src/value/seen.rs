//! Tells most new entries without a search, so that filling a listpack with distinct ones takes linear time.

use super::listpack::Entry;
use super::members::hash_of;

/// With the 512 fields of a small hash, one new entry in 30 finds its bit set.
const BITS: usize = 8192;

/// A bit for the hash of each entry so far.
pub(super) struct Seen([u64; BITS / 64]);

impl Seen {
    #[inline]
    pub(super) fn new() -> Self {
        Self([0; BITS / 64])
    }

    /// Notes an entry in its canonical form. Returns `true` only if it is new, but not always then.
    #[inline]
    pub(super) fn is_surely_new(&mut self, entry: Entry<'_>) -> bool {
        let hash = match entry {
            Entry::Bytes(bytes) => hash_of(bytes),
            Entry::Integer(number) => hash_of(&number.to_le_bytes()),
        };
        let (word, bit) = (&mut self.0[hash as usize % BITS / 64], 1 << (hash % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}
