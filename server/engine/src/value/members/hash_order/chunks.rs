//! The layout for unevenly spread hashes: short sorted arrays in a tree.
//!
//! Each operation takes logarithmic time, wherever the hashes lie. Chunks are never merged, because
//! the owner rebuilds them when most slots have been removed or replaced.

use std::collections::BTreeMap;

use holdfast_alloc::defrag::{Defrag, Mover};

use super::slot::Slot;

/// The slots of a new chunk. It is split at twice as many, so a change moves at most 2 KiB.
const CHUNK_LEN: usize = 128;
/// A full chunk grows by this many slots. Doubling would need more memory than a probed table.
const GROWTH: usize = 32;
const COVERED: &str = "Invariant: the last chunk takes all hashes up to the greatest";

#[derive(Debug, Clone)]
pub(super) struct Chunks {
    /// Each chunk under the greatest hash that belongs in it, so equal hashes share a chunk.
    ///
    /// Invariant: there is a chunk under `u32::MAX`, and no other is empty.
    by_bound: BTreeMap<u32, Vec<Slot>>,
    insertions: usize,
}

/// The index of the first slot with this hash or a greater one.
fn start_of(chunk: &[Slot], hash: u32) -> usize {
    chunk.partition_point(|slot| slot.hash() < hash)
}

/// The index of the first slot with a greater hash.
fn end_of(chunk: &[Slot], hash: u32) -> usize {
    chunk.partition_point(|slot| slot.hash() <= hash)
}

impl Chunks {
    /// Chunks that hold these sorted, used slots.
    #[cold]
    pub(super) fn new(sorted: impl Iterator<Item = Slot>) -> Self {
        let mut by_bound = BTreeMap::new();
        let mut chunk = Vec::new();
        let mut last = 0;
        for slot in sorted {
            if chunk.len() >= CHUNK_LEN && slot.hash() != last {
                by_bound.insert(last, std::mem::replace(&mut chunk, Vec::with_capacity(CHUNK_LEN)));
            }
            chunk.push(slot);
            last = slot.hash();
        }
        chunk.shrink_to_fit();
        by_bound.insert(u32::MAX, chunk);
        Self { by_bound, insertions: 0 }
    }

    /// The number of insertions since the chunks were built.
    pub(super) fn insertions(&self) -> usize {
        self.insertions
    }

    /// The slots with this hash, and the rest of their chunk.
    #[cold]
    pub(super) fn candidates(&self, hash: u32) -> &[Slot] {
        let (_, chunk) = self.by_bound.range(hash..).next().expect(COVERED);
        &chunk[start_of(chunk, hash)..]
    }

    /// The slots with this hash or a greater one.
    pub(super) fn iter_from(&self, hash: u32) -> impl Iterator<Item = Slot> + Clone {
        let chunks = self.by_bound.range(hash..);
        chunks.flat_map(move |(_, chunk)| &chunk[start_of(chunk, hash)..]).copied()
    }

    #[cold]
    pub(super) fn insert(&mut self, slot: Slot) {
        self.insertions += 1;
        let (_, chunk) = self.by_bound.range_mut(slot.hash()..).next().expect(COVERED);
        if chunk.len() == chunk.capacity() {
            chunk.reserve_exact(GROWTH);
        }
        chunk.insert(end_of(chunk, slot.hash()), slot);
        if chunk.len() < 2 * CHUNK_LEN {
            return;
        }
        let bound = chunk[chunk.len() / 2 - 1].hash();
        let (lower, upper) = chunk.split_at(end_of(chunk, bound));
        if !upper.is_empty() {
            let lower = lower.to_vec();
            *chunk = upper.to_vec();
            self.by_bound.insert(bound, lower);
        }
    }

    /// Removes a slot. Returns whether it was there.
    #[cold]
    pub(super) fn remove(&mut self, slot: Slot) -> bool {
        let (&bound, chunk) = self.by_bound.range_mut(slot.hash()..).next().expect(COVERED);
        let start = start_of(chunk, slot.hash());
        let Some(distance) = chunk[start..].iter().position(|other| *other == slot) else {
            return false;
        };
        chunk.remove(start + distance);
        if chunk.is_empty() && bound != u32::MAX {
            self.by_bound.remove(&bound);
        }
        true
    }

    pub(super) fn memory_len(&self) -> usize {
        /// A chunk's entry in a tree whose nodes are half full.
        const ENTRY_LEN: usize = 2 * size_of::<(u32, Vec<Slot>)>();
        self.by_bound.values().map(|chunk| ENTRY_LEN + chunk.capacity() * size_of::<Slot>()).sum()
    }
}

impl Defrag for Chunks {
    fn defrag(&mut self, mover: &mut Mover) {
        mover.parts(self.by_bound.len(), |range| self.by_bound.values_mut().skip(range.start));
    }
}
