//! A hash table whose slots are sorted by hash.
//!
//! Linear probing. The home of a hash is slot `hash × homes ÷ 2³²`, and neighbours are kept sorted
//! by hash. So a search ends at the first larger hash, the table grows by one pass over its slots
//! without hashing or reading any member, and the cursor of a scan is a hash.

use holdfast_alloc::defrag::{Defrag, Mover};

use super::Handle;

/// `hash << 32 | handle`. 0 is a free slot, because no handle is 0.
type Slot = u64;

/// Minimum number of slots of a table that is not empty.
const SLOTS_MIN: usize = 16;

/// Handles by hash.
#[derive(Debug, Clone, Default)]
pub(super) struct HashOrder {
    /// `homes` slots, then the overflow of the last ones. One slot for that is there from the start, and only the
    /// overflow doubles, so that the table's memory hardly depends on the random seed.
    ///
    /// Invariant: the used slots are sorted by hash; none is before its home; and there is no free
    /// slot between a home and the slots that belong to it.
    slots: Vec<Slot>,
    homes: usize,
    len: usize,
}

#[inline]
fn hash(slot: Slot) -> u32 {
    (slot >> 32) as u32
}

#[inline]
fn handle(slot: Slot) -> Handle {
    Handle(slot as u32)
}

impl HashOrder {
    pub(super) fn with_capacity(count: usize) -> Self {
        let mut order = Self::default();
        if count > 0 {
            order.rebuild(count + count / 2);
        }
        order
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The number of slots that the table was built with.
    #[inline]
    fn size(&self) -> usize {
        self.homes + 1
    }

    #[inline]
    fn home(&self, hash: u32) -> usize {
        ((u64::from(hash) * self.homes as u64) >> 32) as usize
    }

    /// The handle with this hash for which `is_it` returns true.
    #[inline]
    pub(super) fn find(
        &self,
        wanted: u32,
        mut is_it: impl FnMut(Handle) -> bool,
    ) -> Option<Handle> {
        for &slot in self.slots.get(self.home(wanted)..)? {
            if slot == 0 || hash(slot) > wanted {
                return None;
            }
            if hash(slot) == wanted && is_it(handle(slot)) {
                return Some(handle(slot));
            }
        }
        None
    }

    /// Gives `add` the addresses at which the search for a hash begins.
    #[inline]
    pub(super) fn prefetch(&self, wanted: u32, mut add: impl FnMut(*const u8)) {
        /// Most searches end within this many slots.
        const REACH: usize = 4;
        let home = self.home(wanted);
        for at in [home, home + REACH] {
            add(self.slots.as_ptr().wrapping_add(at).cast());
        }
    }

    /// Adds a handle that is not in the table.
    pub(super) fn insert(&mut self, wanted: u32, handle: Handle) {
        // Up to a load of 13/16 a search reads about three slots, in one or two cache lines.
        if self.len * 16 >= self.size() * 13 || self.homes == 0 {
            self.rebuild(self.size() + self.size() / 2);
        }
        self.len += 1;
        let slot = u64::from(wanted) << 32 | u64::from(handle.0);
        let mut at = self.home(wanted);
        while self.slots.get(at).is_some_and(|other| *other != 0 && hash(*other) <= wanted) {
            at += 1;
        }
        let taken = self.slots.get(at..).unwrap_or_default();
        match taken.iter().position(|other| *other == 0) {
            Some(run) => {
                self.slots.copy_within(at..at + run, at + 1);
                self.slots[at] = slot;
            }
            None => self.overflow(at, slot),
        }
    }

    /// Removes a handle that is in the table.
    pub(super) fn remove(&mut self, wanted: u32, handle: Handle) {
        let slot = u64::from(wanted) << 32 | u64::from(handle.0);
        let home = self.home(wanted);
        let Some(distance) = self.slots[home..].iter().position(|other| *other == slot) else {
            debug_assert!(false, "Invariant: every member has a slot");
            return;
        };
        let at = home + distance;
        // The following slots that are beyond their home move back by one.
        let mut end = at + 1;
        while self.slots.get(end).is_some_and(|other| *other != 0 && self.home(hash(*other)) < end)
        {
            end += 1;
        }
        self.slots.copy_within(at + 1..end, at);
        self.slots[end - 1] = 0;
        self.len -= 1;
        if self.len * 8 < self.size() && self.size() > SLOTS_MIN {
            self.rebuild(self.len * 2);
        }
    }

    #[cold]
    fn overflow(&mut self, at: usize, slot: Slot) {
        if self.slots.len() == self.slots.capacity() {
            self.slots.reserve_exact((self.slots.len() - self.size()).max(1));
        }
        self.slots.insert(at, slot);
    }

    #[cold]
    fn rebuild(&mut self, size: usize) {
        let old = std::mem::take(&mut self.slots);
        self.homes = size.max(SLOTS_MIN) - 1;
        self.slots = vec![0; self.size()];
        let mut free = 0;
        // A free slot is copied to a free place. That is faster than a branch which cannot be
        // predicted, and all clients of the worker wait for this loop.
        for slot in old {
            let at = free.max(self.home(hash(slot)));
            match self.slots.get_mut(at) {
                Some(place) => *place = slot,
                None if slot != 0 => self.overflow(at, slot),
                None => {}
            }
            free = at + usize::from(slot != 0);
        }
    }

    pub(super) fn scan(&self, cursor: u64, count: usize, mut found: impl FnMut(Handle)) -> u64 {
        let Ok(from) = u32::try_from(cursor) else {
            return 0;
        };
        let mut visited = 0;
        let mut last = from;
        for &slot in self.slots.get(self.home(from)..).unwrap_or_default() {
            if slot == 0 || hash(slot) < from {
                continue;
            }
            // Members with equal hashes are returned together, because the cursor cannot tell them
            // apart.
            if visited >= count && hash(slot) != last {
                return u64::from(hash(slot));
            }
            found(handle(slot));
            visited += 1;
            last = hash(slot);
        }
        0
    }

    pub(super) fn memory_len(&self) -> usize {
        self.slots.capacity() * size_of::<Slot>()
    }
}

impl Defrag for HashOrder {
    fn defrag(&mut self, mover: &mut Mover) {
        self.slots.defrag(mover);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collisions_in_the_last_home_do_not_double_the_table() {
        let mut order = HashOrder::default();
        for (number, slots) in (1..).zip([16, 16, 17, 18]) {
            order.insert(u32::MAX - number, Handle(number));
            assert_eq!(order.memory_len(), slots * size_of::<Slot>());
        }
        order.rebuild(100);
        assert_eq!(order.memory_len(), 102 * size_of::<Slot>());
        assert!(
            (1..=4).all(|number| order.find(u32::MAX - number, |_| true) == Some(Handle(number)))
        );
    }
}
