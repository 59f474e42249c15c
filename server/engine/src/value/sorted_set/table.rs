//! The large encoding: members with their scores, found by hash, and their order in a tree.

use holdfast_alloc::defrag::{Defrag, Mover};

use super::super::members::{Handle, Members, MembersImage};
use super::bound::{Bound, SCORE_LEN};
use super::tree::Tree;
use crate::value::search::SearchStep;

/// A large sorted set. The tree contains handles, so the bytes of each member are stored once.
#[derive(Debug, Clone, Default)]
pub struct Table {
    members: Members<SCORE_LEN>,
    tree: Tree,
}

impl Table {
    /// Gives `add` the addresses that a search for `member` will read in this step.
    #[inline]
    pub(crate) fn prefetch(&self, member: &[u8], step: SearchStep, add: impl FnMut(*const u8)) {
        self.members.prefetch(member, step, add);
    }

    pub(super) fn with_capacity(count: usize) -> Self {
        Self { members: Members::with_capacity(count), tree: Tree::default() }
    }

    /// Builds a set from members, and the score and handle of each in any order.
    pub(super) fn from_members(
        members: Members<SCORE_LEN>,
        mut elements: Vec<(f64, Handle)>,
    ) -> Self {
        elements.sort_by(|(one, a), (other, b)| {
            one.partial_cmp(other)
                .unwrap_or(std::cmp::Ordering::Equal)
                .then_with(|| members.member(*a).cmp(members.member(*b)))
        });
        let tree = Tree::from_sorted(&elements);
        Self { members, tree }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.tree.len()
    }

    #[inline]
    fn score_of(&self, handle: Handle) -> f64 {
        f64::from_le_bytes(self.members.owned(handle))
    }

    #[inline]
    pub(super) fn score(&self, member: &[u8]) -> Option<f64> {
        self.members.find(member).map(|handle| self.score_of(handle))
    }

    /// Adds a member. If it exists, `change` gets its score and returns the new one, if any.
    pub(super) fn upsert(
        &mut self,
        member: &[u8],
        score: f64,
        change: impl FnOnce(f64) -> Option<f64>,
    ) {
        let (handle, new) = self.members.insert(member, score.to_le_bytes());
        if new {
            self.tree.insert(score, handle, &self.members);
            return;
        }
        let before = self.score_of(handle);
        if let Some(after) = change(before) {
            self.tree.remove(before, handle, &self.members);
            self.members.set_owned(handle, after.to_le_bytes());
            self.tree.insert(after, handle, &self.members);
        }
    }

    fn remove_handle(&mut self, score: f64, handle: Handle) {
        self.tree.remove(score, handle, &self.members);
        self.members.remove(handle);
    }

    pub(super) fn remove(&mut self, member: &[u8]) -> bool {
        let found = self.members.find(member);
        if let Some(handle) = found {
            self.remove_handle(self.score_of(handle), handle);
        }
        found.is_some()
    }

    pub(super) fn remove_range(&mut self, start: usize, count: usize) {
        for _ in 0..count {
            self.members.remove(self.tree.remove_at(start));
        }
    }

    #[inline]
    pub(super) fn rank(&self, bound: Bound<'_>) -> usize {
        self.tree.rank(bound, &self.members)
    }

    #[inline]
    fn lend(&self, (score, handle): (f64, Handle)) -> (&[u8], f64) {
        (self.members.member(handle), score)
    }

    pub(super) fn ascend(&self, rank: usize) -> impl Iterator<Item = (&[u8], f64)> {
        self.tree.ascend(rank).map(|element| self.lend(element))
    }

    pub(super) fn descend(&self, rank: usize) -> impl Iterator<Item = (&[u8], f64)> {
        self.tree.descend(rank).map(|element| self.lend(element))
    }

    pub(super) fn at(&self, rank: usize) -> (&[u8], f64) {
        self.lend(self.tree.at(rank))
    }

    pub(super) fn scan(&self, cursor: u64, count: usize, mut found: impl FnMut(&[u8], f64)) -> u64 {
        self.members.scan(cursor, count, |handle| {
            found(self.members.member(handle), self.score_of(handle));
        })
    }

    /// The number of a member's handle.
    pub(super) fn number_of(&self, member: &[u8]) -> Option<u32> {
        self.members.find(member).map(Handle::number)
    }

    /// Calls `found` with each member and the number of its handle.
    pub(super) fn each_numbered(&self, mut found: impl FnMut(u32, &[u8])) {
        self.members.scan(0, usize::MAX, |handle| {
            found(handle.number(), self.members.member(handle));
        });
    }

    /// The member with this handle.
    pub(super) fn member_of(&self, number: u32) -> &[u8] {
        self.members.member(Handle::of_number(number))
    }

    /// The rank of the member with this handle.
    pub(super) fn index_of(&self, number: u32) -> usize {
        let handle = Handle::of_number(number);
        self.rank(Bound::Element(self.score_of(handle), self.members.member(handle)))
    }

    /// Removes the members with these handles.
    pub(super) fn remove_numbered(&mut self, numbers: &[u32]) {
        for handle in numbers.iter().map(|number| Handle::of_number(*number)) {
            self.remove_handle(self.score_of(handle), handle);
        }
    }

    pub(super) fn image(&self) -> MembersImage<SCORE_LEN> {
        let mut order = Vec::with_capacity(self.len());
        order.extend(self.tree.ascend(0).map(|(_, handle)| handle));
        self.members.image(order)
    }

    pub(super) fn memory_len(&self) -> usize {
        self.members.memory_len() + self.tree.memory_len()
    }

    #[cfg(test)]
    pub(super) fn check(&self) {
        assert_eq!(self.members.len(), self.tree.len());
        self.tree.check(&self.members);
    }
}

impl Defrag for Table {
    fn defrag(&mut self, mover: &mut Mover) {
        self.members.defrag(mover);
        self.tree.defrag(mover);
    }
}
