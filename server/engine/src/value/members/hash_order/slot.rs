//! A member's hash and handle in one word.

use super::super::Handle;

/// `hash << 32 | handle`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Slot(u64);

impl Slot {
    /// No handle is 0, so no member has this slot.
    pub(super) const FREE: Self = Self(0);

    /// That many free slots. Only a vector of plain numbers asks the allocator for zeroed memory,
    /// which saves a pass over it.
    pub(super) fn all_free(count: usize) -> Vec<Self> {
        vec![0; count].into_iter().map(Self).collect()
    }

    #[inline]
    pub(super) fn new(hash: u32, handle: Handle) -> Self {
        Self(u64::from(hash) << 32 | u64::from(handle.0))
    }

    #[inline]
    pub(super) fn is_free(self) -> bool {
        self.0 == 0
    }

    #[inline]
    pub(super) fn hash(self) -> u32 {
        (self.0 >> 32) as u32
    }

    #[inline]
    pub(super) fn handle(self) -> Handle {
        Handle(self.0 as u32)
    }
}
