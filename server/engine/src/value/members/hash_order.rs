//! Handles, found by hash and sorted by it, so that the cursor of a scan is a hash.
//!
//! Hashes are normally spread evenly, and a [`Probed`] table finds them in constant time. But the
//! members that a scan has returned, or has yet to return, all lie in one range of hashes. A
//! collection of those would pile up in one part of that table, so it uses [`Chunks`] instead,
//! until its hashes are even again.
//!
//! Invariant: a scan's results and cursors do not depend on the layout. A client may continue a scan
//! at another node or release, and a script may write what it has scanned.

mod chunks;
mod probed;
mod slot;

use holdfast_alloc::defrag::{Defrag, Mover};

use super::Handle;
use chunks::Chunks;
use probed::{Probed, Spread};
use slot::Slot;

/// Minimum number of slots of a table that is not empty.
const SLOTS_MIN: usize = 16;

/// Handles by hash. Those with equal hashes are in order of insertion.
#[derive(Debug, Clone, Default)]
pub(super) struct HashOrder {
    layout: Layout,
    len: u32,
    /// The number of slots of a probed table. It follows `len` in both layouts, so that a complete
    /// copy of a collection ends in the same table, whatever the order of its members was.
    size: u32,
}

// Each large set has one, and released data must need no more memory than it did.
const _: () = assert!(size_of::<HashOrder>() <= 40);

#[derive(Debug, Clone)]
enum Layout {
    Probed(Probed),
    Chunks(Box<Chunks>),
}

impl Default for Layout {
    fn default() -> Self {
        Self::Probed(Probed::default())
    }
}

impl Layout {
    /// The best layout for these sorted slots.
    fn choose(slots: impl Iterator<Item = Slot> + Clone, size: usize) -> Self {
        match Probed::spread_of(slots.clone(), size) {
            Spread::Even => Self::Probed(Probed::new(slots, size)),
            Spread::Crowded => Self::Chunks(Box::new(Chunks::new(slots))),
        }
    }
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
        self.len as usize
    }

    #[inline]
    fn size(&self) -> usize {
        self.size as usize
    }

    /// The handle with this hash for which `is_it` returns true.
    #[inline]
    pub(super) fn find(&self, hash: u32, mut is_it: impl FnMut(Handle) -> bool) -> Option<Handle> {
        for slot in self.candidates(hash) {
            if slot.is_free() || slot.hash() > hash {
                return None;
            }
            if slot.hash() == hash && is_it(slot.handle()) {
                return Some(slot.handle());
            }
        }
        None
    }

    /// The slots from which a search for `hash` reads the first few.
    #[inline]
    fn candidates(&self, hash: u32) -> &[Slot] {
        match &self.layout {
            Layout::Probed(table) => table.candidates(hash),
            Layout::Chunks(chunks) => chunks.candidates(hash),
        }
    }

    /// Gives `add` the addresses at which the search for a hash begins.
    #[inline]
    pub(super) fn prefetch(&self, hash: u32, add: impl FnMut(*const u8)) {
        if let Layout::Probed(table) = &self.layout {
            table.prefetch(hash, add);
        }
    }

    /// Adds a handle that is not in the table.
    #[inline]
    pub(super) fn insert(&mut self, hash: u32, handle: Handle) {
        // Up to a load of 13/16 a search reads about three slots, in one or two cache lines.
        if self.len() * 16 >= self.size() * 13 {
            self.rebuild(self.size() + self.size() / 2);
        }
        self.len += 1;
        let slot = Slot::new(hash, handle);
        match &mut self.layout {
            Layout::Probed(table) => {
                if table.insert(slot) == Spread::Crowded {
                    self.layout = Layout::Chunks(Box::new(Chunks::new(table.iter_from(0))));
                }
            }
            Layout::Chunks(chunks) => {
                chunks.insert(slot);
                // The hashes can become even while their number stays. So many insertions pay for
                // another attempt.
                if chunks.insertions() > self.size as usize {
                    self.rebuild(self.size());
                }
            }
        }
    }

    /// Removes a handle that is in the table.
    pub(super) fn remove(&mut self, hash: u32, handle: Handle) {
        let slot = Slot::new(hash, handle);
        let was_there = match &mut self.layout {
            Layout::Probed(table) => table.remove(slot),
            Layout::Chunks(chunks) => chunks.remove(slot),
        };
        debug_assert!(was_there, "Invariant: every member has a slot");
        self.len -= u32::from(was_there);
        if self.len() * 8 < self.size() && self.size() > SLOTS_MIN {
            self.rebuild(self.len() * 2);
        }
    }

    #[cold]
    fn rebuild(&mut self, size: usize) {
        let size = size.clamp(SLOTS_MIN, u32::MAX as usize);
        self.layout = match &self.layout {
            Layout::Probed(table) if size > self.size() => Layout::Probed(table.grown(size)),
            Layout::Probed(table) => Layout::choose(table.iter_from(0), size),
            Layout::Chunks(chunks) => Layout::choose(chunks.iter_from(0), size),
        };
        self.size = size as u32;
    }

    pub(super) fn scan(&self, cursor: u64, count: usize, found: impl FnMut(Handle)) -> u64 {
        let Ok(from) = u32::try_from(cursor) else {
            return 0;
        };
        match &self.layout {
            Layout::Probed(table) => visit_page(table.iter_from(from), from, count, found),
            Layout::Chunks(chunks) => visit_page(chunks.iter_from(from), from, count, found),
        }
    }

    pub(super) fn memory_len(&self) -> usize {
        match &self.layout {
            Layout::Probed(table) => table.memory_len(),
            Layout::Chunks(chunks) => chunks.memory_len(),
        }
    }
}

/// Visits at least `count` of the slots, whose hashes begin at `from`. Returns the next cursor.
fn visit_page(
    slots: impl Iterator<Item = Slot>,
    from: u32,
    count: usize,
    mut found: impl FnMut(Handle),
) -> u64 {
    let mut last = from;
    for (visited, slot) in slots.enumerate() {
        // Members with equal hashes are returned together, because the cursor cannot tell them
        // apart.
        if visited >= count && slot.hash() != last {
            return u64::from(slot.hash());
        }
        found(slot.handle());
        last = slot.hash();
    }
    0
}

impl Defrag for HashOrder {
    fn defrag(&mut self, mover: &mut Mover) {
        match &mut self.layout {
            Layout::Probed(table) => table.defrag(mover),
            Layout::Chunks(chunks) => chunks.defrag(mover),
        }
    }
}

#[cfg(test)]
mod tests;
