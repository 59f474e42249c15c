//! The layout for evenly spread hashes: a table with linear probing whose slots are sorted by hash.
//!
//! The home of a hash is slot `hash × homes ÷ 2³²`, and neighbours are kept sorted. So a search ends
//! at the first larger hash, and the table grows by one pass over its slots, without hashing or
//! reading any member.

use holdfast_alloc::defrag::{Defrag, Mover};

use super::slot::Slot;

/// A table is crowded if a slot is further than this from its home, or if an insertion passes more
/// than [`RUN_MAX`] slots. With random hashes at the highest load, either happens in fewer than one
/// of 10⁹ insertions.
const DISTANCE_MAX: usize = 64;
const RUN_MAX: usize = 1024;

/// Whether a table's hashes suit this layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Spread {
    Even,
    /// The table is correct, but slow.
    Crowded,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Probed {
    /// `homes` slots, then the overflow of the last ones. One slot for that is there from the start, and only the
    /// overflow doubles, so that the table's memory hardly depends on the random seed.
    ///
    /// Invariant: the used slots are sorted by hash; none is before its home; and there is no free
    /// slot between a home and the slots that belong to it.
    slots: Vec<Slot>,
    homes: u32,
    /// At least this many slots at the start are free. A client that removes what it has scanned,
    /// and then begins another scan, would otherwise pass them again each time.
    free_prefix: u32,
}

#[inline]
fn home_among(homes: usize, hash: u32) -> usize {
    ((u64::from(hash) * homes as u64) >> 32) as usize
}

impl Probed {
    /// A table of `size` slots that holds these sorted ones. Free ones among them are ignored.
    pub(super) fn new(sorted: impl Iterator<Item = Slot>, size: usize) -> Self {
        let mut table =
            Self { slots: Slot::all_free(size), homes: (size - 1) as u32, free_prefix: 0 };
        let mut free = 0;
        // A free slot is copied to a free place. That is faster than a branch which cannot be
        // predicted, and all clients of the worker wait for this loop.
        for slot in sorted {
            let at = free.max(table.home(slot.hash()));
            match table.slots.get_mut(at) {
                Some(place) => *place = slot,
                None if slot.is_free() => {}
                None => table.overflow(slot),
            }
            free = at + usize::from(!slot.is_free());
        }
        table
    }

    /// A copy with more slots, which is less crowded than this table.
    pub(super) fn grown(&self, size: usize) -> Self {
        Self::new(self.slots.iter().copied(), size)
    }

    /// How these sorted, used slots would lie in a table of `size` slots.
    pub(super) fn spread_of(sorted: impl Iterator<Item = Slot>, size: usize) -> Spread {
        let mut free = 0;
        for slot in sorted {
            let home = home_among(size - 1, slot.hash());
            if free > home + DISTANCE_MAX {
                return Spread::Crowded;
            }
            free = free.max(home) + 1;
        }
        Spread::Even
    }

    #[inline]
    fn home(&self, hash: u32) -> usize {
        home_among(self.homes as usize, hash)
    }

    /// The slots from the home of `hash` on.
    #[inline]
    pub(super) fn candidates(&self, hash: u32) -> &[Slot] {
        self.slots.get(self.home(hash)..).unwrap_or_default()
    }

    /// The used slots with this hash or a greater one.
    pub(super) fn iter_from(&self, hash: u32) -> impl Iterator<Item = Slot> + Clone {
        let slots = &self.slots[self.home(hash).max(self.free_prefix as usize)..];
        slots.iter().copied().filter(move |slot| !slot.is_free() && slot.hash() >= hash)
    }

    #[inline]
    pub(super) fn prefetch(&self, hash: u32, mut add: impl FnMut(*const u8)) {
        /// Most searches end within this many slots.
        const REACH: usize = 4;
        let home = self.home(hash);
        for at in [home, home + REACH] {
            add(self.slots.as_ptr().wrapping_add(at).cast());
        }
    }

    /// Adds a slot, and reports whether its surroundings are crowded now.
    #[inline]
    pub(super) fn insert(&mut self, slot: Slot) -> Spread {
        let home = self.home(slot.hash());
        self.free_prefix = self.free_prefix.min(home as u32);
        let mut at = home;
        while self
            .slots
            .get(at)
            .is_some_and(|other| !other.is_free() && other.hash() <= slot.hash())
        {
            at += 1;
        }
        // The rest of the run moves up by one.
        let mut carried = slot;
        let mut end = at;
        loop {
            let Some(place) = self.slots.get_mut(end) else {
                self.overflow(carried);
                break;
            };
            carried = std::mem::replace(place, carried);
            if carried.is_free() {
                break;
            }
            end += 1;
        }
        let run = end - home;
        let is_far = |at: usize| at - self.home(self.slots[at].hash()) > DISTANCE_MAX;
        if run > DISTANCE_MAX && (run > RUN_MAX || is_far(at) || is_far(end)) {
            return Spread::Crowded;
        }
        Spread::Even
    }

    /// Removes a slot. Returns whether it was there.
    #[inline]
    pub(super) fn remove(&mut self, slot: Slot) -> bool {
        /// Twice the slots per member of the emptiest table, so that the prefix keeps up with a scan.
        const PREFIX_STEP: usize = 16;
        let home = self.home(slot.hash());
        let Some(distance) = self.slots[home..].iter().position(|other| *other == slot) else {
            return false;
        };
        // The following slots that are beyond their home move back by one.
        let mut at = home + distance;
        while let Some(&next) = self.slots.get(at + 1)
            && !next.is_free()
            && self.home(next.hash()) <= at
        {
            self.slots[at] = next;
            at += 1;
        }
        self.slots[at] = Slot::FREE;
        let after_prefix = self.slots[self.free_prefix as usize..].iter().take(PREFIX_STEP);
        self.free_prefix += after_prefix.take_while(|slot| slot.is_free()).count() as u32;
        true
    }

    /// Adds a slot behind the last one.
    #[cold]
    fn overflow(&mut self, slot: Slot) {
        if self.slots.len() == self.slots.capacity() {
            self.slots.reserve_exact((self.slots.len() - self.homes as usize - 1).max(1));
        }
        self.slots.push(slot);
    }

    pub(super) fn memory_len(&self) -> usize {
        self.slots.capacity() * size_of::<Slot>()
    }
}

impl Defrag for Probed {
    fn defrag(&mut self, mover: &mut Mover) {
        self.slots.defrag(mover);
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::Handle;
    use super::*;

    #[test]
    fn a_new_scan_does_not_pass_the_slots_that_were_emptied() {
        let slots = (1..1024).map(|number| Slot::new(number << 22, Handle(number)));
        let mut table = Probed::new(slots.clone(), 4097);
        assert!(slots.take(499).all(|slot| table.remove(slot)));
        assert_eq!(table.free_prefix, 2000);
        let early = Slot::new(7, Handle(7));
        table.insert(early);
        assert_eq!(table.iter_from(0).next(), Some(early));
    }
}
