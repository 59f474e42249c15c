//! A Bloom filter of the tokens and leases in a node of holds.
//!
//! An index of them would make each hold much larger. This adds about 3 bytes, and a search reads one word for
//! each leaf.

const WORDS: usize = 8;

/// The bits of one token or lease, all of which are in one word. Both come from the same counter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Probe {
    word: usize,
    bits: u64,
}

impl Probe {
    pub(super) fn of(mut number: u64) -> Self {
        let hash = crate::random::next(&mut number);
        let bits = (0..4).fold(0, |bits, nth| bits | 1 << (hash >> (6 * nth) & 63));
        Self { word: (hash >> 32) as usize % WORDS, bits }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Filter([u64; WORDS]);

impl Filter {
    /// The filter of a node with so many holds that it would rule out nothing.
    pub(super) const FULL: Self = Self([u64::MAX; WORDS]);

    pub(super) fn add(&mut self, probe: Probe) {
        self.0[probe.word] |= probe.bits;
    }

    #[inline]
    pub(super) fn may_have(&self, probe: Probe) -> bool {
        self.0[probe.word] & probe.bits == probe.bits
    }
}
