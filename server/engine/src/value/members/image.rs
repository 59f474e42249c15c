//! What a snapshot keeps of a large set or sorted set. It needs neither the hash table nor the tree.

use super::cells::{Cells, CellsImage, Handle};
use crate::time::ClockMillis;
use crate::value::deadlines::Deadlines;

/// The members as they were at one moment, in the order of their collection.
pub(crate) struct MembersImage<const H: usize> {
    cells: CellsImage<H>,
    order: Vec<Handle>,
    deadlines: Deadlines,
}

impl<const H: usize> MembersImage<H> {
    pub(super) fn new(cells: &Cells<H>, order: Vec<Handle>) -> Self {
        Self { cells: CellsImage::of(cells), order, deadlines: Deadlines::default() }
    }

    pub(in crate::value) fn expiring(self, deadlines: &Deadlines) -> Self {
        Self { deadlines: deadlines.clone(), ..self }
    }

    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    pub(crate) fn expiring_len(&self) -> usize {
        self.deadlines.len()
    }

    /// Calls `found` with each member and the `H` bytes beside it.
    pub(crate) fn each(&self, mut found: impl FnMut(&[u8], &[u8])) {
        self.order.iter().for_each(|handle| self.cells.read(*handle, &mut found));
    }

    /// Calls `found` with each member that expires.
    pub(crate) fn each_expiry(&self, mut found: impl FnMut(&[u8], ClockMillis)) {
        for handle in &self.order {
            if let Some(at) = self.deadlines.get(handle.number()) {
                self.cells.read(*handle, |member, _| found(member, at));
            }
        }
    }
}
