//! When the members of a set expire: 10 bytes for each, found by number and by time.
//!
//! The entries are in blocks, sorted by number. Each block has a time before which none of its
//! entries is due, so that a search for what is due skips most blocks. A change can leave that time
//! too early; the next search corrects it.

use crate::time::ClockMillis;

/// Most entries of a block.
const BLOCK_LEN_MAX: usize = 128;
/// Number of entries by which a block grows, so that little of its memory is unused.
const GROWTH: usize = 4;
/// The latest possible time. Later ones are stored as this one.
const LATEST_MS: u64 = (1 << 48) - 1;

/// A number with its time, both without padding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Entry {
    number: [u8; 4],
    at_ms: [u8; 6],
}

impl Entry {
    fn new(number: u32, at_ms: u64) -> Self {
        let [a, b, c, d, e, f, ..] = at_ms.to_le_bytes();
        Self { number: number.to_le_bytes(), at_ms: [a, b, c, d, e, f] }
    }

    fn number(self) -> u32 {
        u32::from_le_bytes(self.number)
    }

    fn at_ms(self) -> u64 {
        let [a, b, c, d, e, f] = self.at_ms;
        u64::from_le_bytes([a, b, c, d, e, f, 0, 0])
    }
}

#[derive(Debug, Clone)]
struct Block {
    /// No entry of a later block has a lower number.
    first: u32,
    /// No entry is due earlier.
    earliest_ms: u64,
    entries: Vec<Entry>,
}

impl Block {
    fn find(&self, number: u32) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&number, |entry| entry.number())
    }

    /// Sets `earliest_ms` to the time of the first entry that is due.
    fn correct(&mut self) {
        self.earliest_ms = self.entries.iter().map(|entry| entry.at_ms()).min().unwrap_or(u64::MAX);
    }

    /// Adds the entries of the next block.
    fn absorb(&mut self, next: Self) {
        self.entries.reserve_exact(next.entries.len());
        self.entries.extend(next.entries);
        self.earliest_ms = self.earliest_ms.min(next.earliest_ms);
    }
}

/// Times by number.
#[derive(Debug, Clone)]
pub(super) struct Deadlines {
    blocks: Vec<Block>,
    len: usize,
    /// No entry is due earlier.
    earliest_ms: u64,
}

impl Default for Deadlines {
    fn default() -> Self {
        Self { blocks: Vec::new(), len: 0, earliest_ms: u64::MAX }
    }
}

fn ms(at: ClockMillis) -> u64 {
    u64::try_from(at.0).unwrap_or(0).min(LATEST_MS)
}

impl Deadlines {
    /// Number of entries.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The block that has the number, or would have it.
    fn block_of(&self, number: u32) -> usize {
        self.blocks.partition_point(|block| block.first <= number).saturating_sub(1)
    }

    /// The time of a number.
    pub(super) fn get(&self, number: u32) -> Option<ClockMillis> {
        let block = self.blocks.get(self.block_of(number))?;
        let at = block.find(number).ok()?;
        Some(ClockMillis(block.entries[at].at_ms() as i64))
    }

    /// Sets the time of a number.
    pub(super) fn set(&mut self, number: u32, at: ClockMillis) {
        let at_ms = ms(at);
        if self.blocks.is_empty() {
            // Not `push`, which reserves room for four blocks. Most sets need one.
            self.blocks = vec![Block { first: 0, earliest_ms: at_ms, entries: Vec::new() }];
        }
        let index = self.block_of(number);
        let block = &mut self.blocks[index];
        match block.find(number) {
            Ok(found) => block.entries[found] = Entry::new(number, at_ms),
            Err(place) => {
                if block.entries.len() == BLOCK_LEN_MAX {
                    self.split(index);
                    return self.set(number, at);
                }
                if block.entries.len() == block.entries.capacity() {
                    block.entries.reserve_exact(GROWTH);
                }
                block.entries.insert(place, Entry::new(number, at_ms));
                self.len += 1;
            }
        }
        block.earliest_ms = block.earliest_ms.min(at_ms);
        self.earliest_ms = self.earliest_ms.min(at_ms);
    }

    /// Moves the upper half of a full block to a new one.
    fn split(&mut self, index: usize) {
        let block = &mut self.blocks[index];
        let entries = block.entries.split_off(BLOCK_LEN_MAX / 2);
        block.entries.shrink_to_fit();
        let (first, earliest_ms) = (entries[0].number(), block.earliest_ms);
        self.blocks.insert(index + 1, Block { first, earliest_ms, entries });
    }

    /// Removes a number. Returns whether it had a time.
    pub(super) fn remove(&mut self, number: u32) -> bool {
        let index = self.block_of(number);
        let Some(block) = self.blocks.get_mut(index) else { return false };
        let Ok(at) = block.find(number) else { return false };
        block.entries.remove(at);
        self.len -= 1;
        self.tidy(index);
        true
    }

    /// Frees the memory that a block does not need after entries were removed.
    fn tidy(&mut self, index: usize) {
        let next_len = self.blocks.get(index + 1).map(|next| next.entries.len());
        let block = &mut self.blocks[index];
        let len = block.entries.len();
        if len == 0 {
            self.blocks.remove(index);
            if self.blocks.is_empty() {
                *self = Self::default();
            }
        } else if next_len.is_some_and(|next| len + next <= BLOCK_LEN_MAX / 2) {
            let next = self.blocks.remove(index + 1);
            self.blocks[index].absorb(next);
        } else if block.entries.capacity() > len + 2 * GROWTH {
            block.entries.shrink_to(len + GROWTH);
        }
    }

    /// A time before which nothing is due; `None` if there are no entries.
    #[inline]
    pub(super) fn first(&self) -> Option<ClockMillis> {
        (self.len > 0).then_some(ClockMillis(self.earliest_ms as i64))
    }

    /// The entries whose times have passed at `now`.
    fn due(&self, now: ClockMillis) -> impl Iterator<Item = &Entry> {
        let now_ms = ms(now);
        let blocks = self.blocks.iter().filter(move |block| block.earliest_ms <= now_ms);
        blocks.flat_map(|block| &block.entries).filter(move |entry| entry.at_ms() <= now_ms)
    }

    /// The numbers that are due at `now`.
    pub(super) fn due_numbers(&self, now: ClockMillis) -> impl Iterator<Item = u32> {
        self.due(now).map(|entry| entry.number())
    }

    /// Number of entries that are due at `now`.
    #[inline]
    pub(super) fn due_len(&self, now: ClockMillis) -> usize {
        if self.earliest_ms > ms(now) { 0 } else { self.due(now).count() }
    }

    /// Removes the entries that are due at `now` and returns their numbers. If there are more than
    /// `most`, only the earliest: at least `most`, and all with the same time as the last of them,
    /// so that the choice depends on the times alone.
    pub(super) fn take_due(&mut self, now: ClockMillis, most: usize) -> Vec<u32> {
        let mut times: Vec<u64> = self.due(now).map(|entry| entry.at_ms()).collect();
        let until_ms = match most.checked_sub(1) {
            Some(last) if times.len() > most => *times.select_nth_unstable(last).1,
            _ => ms(now),
        };
        let mut taken = Vec::with_capacity(times.len().min(most));
        for block in self.blocks.iter_mut().filter(|block| block.earliest_ms <= until_ms) {
            block.entries.retain(|entry| {
                let stays = entry.at_ms() > until_ms;
                if !stays {
                    taken.push(entry.number());
                }
                stays
            });
            block.entries.shrink_to_fit();
            block.correct();
        }
        self.len -= taken.len();
        if !taken.is_empty() {
            self.join_small();
        }
        self.earliest_ms =
            self.blocks.iter().map(|block| block.earliest_ms).min().unwrap_or(u64::MAX);
        taken
    }

    /// Removes empty blocks and joins small neighbours.
    fn join_small(&mut self) {
        let mut joined: Vec<Block> = Vec::new();
        for block in std::mem::take(&mut self.blocks) {
            match joined.last_mut() {
                _ if block.entries.is_empty() => {}
                Some(last) if last.entries.len() + block.entries.len() <= BLOCK_LEN_MAX / 2 => {
                    last.absorb(block);
                }
                _ => joined.push(block),
            }
        }
        self.blocks = joined;
    }

    /// Approximate heap bytes.
    pub(super) fn memory_len(&self) -> usize {
        let entries: usize = self.blocks.iter().map(|block| block.entries.capacity()).sum();
        self.blocks.capacity() * size_of::<Block>() + entries * size_of::<Entry>()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Op {
        Set(u32, i64),
        Remove(u32),
        TakeDue(i64, usize),
    }

    fn op() -> impl Strategy<Value = Op> {
        prop_oneof![
            8 => (0u32..600, 1i64..1000).prop_map(|(number, at)| Op::Set(number, at)),
            3 => (0u32..600).prop_map(Op::Remove),
            1 => (0i64..300, 1usize..50).prop_map(|(now, most)| Op::TakeDue(now, most)),
        ]
    }

    proptest! {
        #[test]
        fn they_are_as_a_map_says(ops in prop::collection::vec(op(), 1..900)) {
            let (mut deadlines, mut model) = (Deadlines::default(), BTreeMap::new());
            for op in ops {
                match op {
                    Op::Set(number, at) => {
                        deadlines.set(number, ClockMillis(at));
                        model.insert(number, at);
                    }
                    Op::Remove(number) => {
                        prop_assert_eq!(deadlines.remove(number), model.remove(&number).is_some());
                    }
                    Op::TakeDue(now, most) => {
                        let due = model.values().filter(|at| **at <= now).count();
                        prop_assert_eq!(deadlines.due_len(ClockMillis(now)), due);
                        let taken = deadlines.take_due(ClockMillis(now), most);
                        prop_assert!(taken.len() >= due.min(most));
                        let times = taken.iter().map(|number| model.remove(number).unwrap());
                        let last = times.max().unwrap_or(0);
                        prop_assert!(last <= now);
                        prop_assert!(model.values().all(|at| *at > last));
                    }
                }
                prop_assert_eq!(deadlines.len(), model.len());
                let first = model.values().min().copied();
                prop_assert!(deadlines.first().map(|at| at.0) <= first);
                prop_assert_eq!(deadlines.first().is_some(), first.is_some());
            }
            for number in 0..600 {
                let at = model.get(&number).copied();
                prop_assert_eq!(deadlines.get(number).map(|at| at.0), at);
            }
        }
    }

    #[test]
    fn an_entry_costs_little_in_any_order() {
        const COUNT: u32 = 100_000;
        for step in [1u32, 0x9e37_79b1] {
            let mut deadlines = Deadlines::default();
            for nth in 0..COUNT {
                deadlines.set(nth.wrapping_mul(step), ClockMillis(i64::from(nth)));
            }
            assert!(deadlines.memory_len() < 14 * COUNT as usize, "{}", deadlines.memory_len());
        }
    }

    #[test]
    fn times_out_of_range_are_moved_into_it() {
        let mut deadlines = Deadlines::default();
        deadlines.set(1, ClockMillis(i64::MAX));
        deadlines.set(2, ClockMillis(-5));
        assert_eq!(deadlines.get(1), Some(ClockMillis(LATEST_MS as i64)));
        assert_eq!(deadlines.get(2), Some(ClockMillis(0)));
        assert_eq!(deadlines.take_due(ClockMillis(i64::MAX), 10).len(), 2);
        assert_eq!(deadlines.first(), None);
    }
}
