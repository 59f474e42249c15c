//! The large encoding of sets: members are found by hash and drawn at random by index.

use holdfast_alloc::defrag::{Defrag, Mover};

use super::super::members::{Handle, Members, MembersImage};
use crate::value::search::SearchStep;

/// The members of a set in order of insertion; a removal moves the last one to the free place.
#[derive(Debug, Clone, Default)]
pub struct Table {
    /// Each member stores its index in `order`.
    members: Members<4>,
    order: Vec<Handle>,
}

impl Table {
    /// Gives `add` the addresses that a search for `member` will read in this step.
    #[inline]
    pub(crate) fn prefetch(&self, member: &[u8], step: SearchStep, add: impl FnMut(*const u8)) {
        self.members.prefetch(member, step, add);
    }

    pub(super) fn with_capacity(count: usize) -> Self {
        Self { members: Members::with_capacity(count), order: Vec::with_capacity(count) }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    #[inline]
    pub(super) fn contains(&self, member: &[u8]) -> bool {
        self.members.find(member).is_some()
    }

    #[inline]
    pub(super) fn insert(&mut self, member: &[u8]) -> bool {
        let index = (self.order.len() as u32).to_le_bytes();
        let (handle, new) = self.members.insert(member, index);
        if new {
            self.order.push(handle);
        }
        new
    }

    #[inline]
    pub(super) fn remove(&mut self, member: &[u8]) -> bool {
        match self.members.find(member) {
            Some(handle) => {
                let index = u32::from_le_bytes(self.members.owned(handle));
                self.remove_at(index as usize);
                true
            }
            None => false,
        }
    }

    pub(super) fn remove_at(&mut self, index: usize) {
        let handle = self.order.swap_remove(index);
        if let Some(moved) = self.order.get(index) {
            self.members.set_owned(*moved, (index as u32).to_le_bytes());
        }
        self.members.remove(handle);
        if self.order.capacity() > 64 && self.order.len() < self.order.capacity() / 8 {
            self.order.shrink_to(self.order.len() * 2);
        }
    }

    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<&[u8]> {
        self.order.get(index).map(|handle| self.members.member(*handle))
    }

    pub(super) fn scan(&self, cursor: u64, count: usize, mut found: impl FnMut(&[u8])) -> u64 {
        self.members.scan(cursor, count, |handle| found(self.members.member(handle)))
    }

    /// The number of a member's handle.
    pub(super) fn number_of(&self, member: &[u8]) -> Option<u32> {
        self.members.find(member).map(Handle::number)
    }

    /// Calls `found` with each member and the number of its handle.
    pub(super) fn each_numbered(&self, mut found: impl FnMut(u32, &[u8])) {
        self.order.iter().for_each(|handle| found(handle.number(), self.members.member(*handle)));
    }

    /// The member with this handle.
    pub(super) fn member_of(&self, number: u32) -> &[u8] {
        self.members.member(Handle::of_number(number))
    }

    /// The index of the member with this handle.
    pub(super) fn index_of(&self, number: u32) -> usize {
        u32::from_le_bytes(self.members.owned(Handle::of_number(number))) as usize
    }

    /// Removes the members with these handles. The order of the others depends only on which are
    /// removed.
    pub(super) fn remove_numbered(&mut self, numbers: &[u32]) {
        let mut indices: Vec<usize> = numbers.iter().map(|number| self.index_of(*number)).collect();
        // From the last one on, because a removal moves the last member to the free place.
        indices.sort_unstable_by(|one, other| other.cmp(one));
        indices.into_iter().for_each(|index| self.remove_at(index));
    }

    pub(super) fn image(&self) -> MembersImage<4> {
        self.members.image(self.order.clone())
    }

    pub(super) fn memory_len(&self) -> usize {
        self.members.memory_len() + self.order.capacity() * size_of::<Handle>()
    }
}

impl Defrag for Table {
    fn defrag(&mut self, mover: &mut Mover) {
        self.members.defrag(mover);
        self.order.defrag(mover);
    }
}
