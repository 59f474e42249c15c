//! The members of a large set or sorted set, each stored once and found by hash.
//!
//! [`Members`] couples two parts. [`Cells`] stores the bytes of each member with a few bytes of the
//! collection's (a score, an index) and names it by a 32-bit [`Handle`]. [`HashOrder`] finds
//! handles by hash and keeps them sorted by hash, so that a cursor of SSCAN or ZSCAN stays valid
//! when the table grows or shrinks. Clients see this order only in SSCAN and ZSCAN.

mod cells;
mod hash_order;
mod image;

use std::hash::{BuildHasher, Hasher};
use std::sync::OnceLock;

use holdfast_alloc::defrag::{Defrag, Mover};

use super::equal;
use super::search::SearchStep;
pub(crate) use cells::{Cells, Handle};
use foldhash::SharedSeed;
use foldhash::quality::{FixedState, FoldHasher};
use hash_order::HashOrder;
pub(crate) use image::MembersImage;

/// Distinct members, each with `H` bytes that the collection stores beside it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Members<const H: usize> {
    cells: Cells<H>,
    order: HashOrder,
}

/// The hasher's constants, shared by the whole process.
static SHARED: OnceLock<SharedSeed> = OnceLock::new();

/// Sets the seed of the members' hashes, which decide the order of SSCAN and ZSCAN.
///
/// The seed must be secret, because clients that know it can choose members that collide. It must
/// be the same on all nodes of a cluster: a script may write what it scanned, and a client may
/// continue a scan on another node.
///
/// Must be called before the first value is created; later calls have no effect.
pub fn seed_members(seed: u64) {
    let _ = SHARED.set(SharedSeed::from_u64(seed));
}

/// The hash that decides the position of a member.
#[inline]
pub(crate) fn hash_of(member: &[u8]) -> u32 {
    static UNSEEDED: SharedSeed = SharedSeed::from_u64(0);
    let mut hasher = FoldHasher::with_seed(0, SHARED.get().unwrap_or(&UNSEEDED));
    hasher.write(member);
    (hasher.finish() >> 32) as u32
}

/// Digest of one element of an unordered collection. The collection's digest is their sum.
pub(crate) fn content_digest(member: &[u8], with: u64) -> u64 {
    let mut hasher = FixedState::with_seed(1).build_hasher();
    hasher.write_u64(with);
    hasher.write(member);
    hasher.finish()
}

impl<const H: usize> Members<H> {
    /// An empty table with room for `count` members.
    pub(crate) fn with_capacity(count: usize) -> Self {
        Self { cells: Cells::default(), order: HashOrder::with_capacity(count) }
    }

    /// Number of members.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// The handle of `member`.
    #[inline]
    pub(crate) fn find(&self, member: &[u8]) -> Option<Handle> {
        self.order.find(hash_of(member), |handle| equal(self.cells.member(handle), member))
    }

    /// Gives `add` the addresses that a search for `member` will read in this step.
    #[inline]
    pub(crate) fn prefetch(&self, member: &[u8], step: SearchStep, add: impl FnMut(*const u8)) {
        if step == SearchStep::Slots {
            self.order.prefetch(hash_of(member), add);
        } else if let Some(likeliest) = self.order.find(hash_of(member), |_| true) {
            self.cells.prefetch(likeliest, add);
        }
    }

    /// Adds `member` if it is new. Returns its handle and whether it is new.
    #[inline]
    pub(crate) fn insert(&mut self, member: &[u8], owned: [u8; H]) -> (Handle, bool) {
        let hash = hash_of(member);
        let found = self.order.find(hash, |handle| equal(self.cells.member(handle), member));
        if let Some(handle) = found {
            return (handle, false);
        }
        let handle = self.cells.insert(member, owned);
        self.order.insert(hash, handle);
        (handle, true)
    }

    /// Removes a member.
    pub(crate) fn remove(&mut self, handle: Handle) {
        let hash = hash_of(self.cells.member(handle));
        self.order.remove(hash, handle);
        self.cells.remove(handle);
    }

    /// The member's bytes.
    #[inline]
    pub(crate) fn member(&self, handle: Handle) -> &[u8] {
        self.cells.member(handle)
    }

    /// The `H` bytes stored beside the member.
    #[inline]
    pub(crate) fn owned(&self, handle: Handle) -> [u8; H] {
        self.cells.owned(handle)
    }

    /// Replaces the `H` bytes stored beside the member.
    #[inline]
    pub(crate) fn set_owned(&mut self, handle: Handle, owned: [u8; H]) {
        self.cells.set_owned(handle, owned);
    }

    /// Visits at least `count` members from `cursor` on, or all that are left. Returns the next
    /// cursor; 0 at the end.
    ///
    /// The cursor is a hash, and the hash of a member never changes. So a scan visits every member
    /// that is present from its first call to its last, whatever is added or removed meanwhile.
    pub(crate) fn scan(&self, cursor: u64, count: usize, found: impl FnMut(Handle)) -> u64 {
        self.order.scan(cursor, count, found)
    }

    /// Keeps these members for a snapshot.
    pub(crate) fn image(&self, order: Vec<Handle>) -> MembersImage<H> {
        MembersImage::new(&self.cells, order)
    }

    /// Approximate heap bytes.
    pub(crate) fn memory_len(&self) -> usize {
        self.cells.memory_len() + self.order.memory_len()
    }
}

impl<const H: usize> Defrag for Members<H> {
    fn defrag(&mut self, mover: &mut Mover) {
        self.cells.defrag(mover);
        self.order.defrag(mover);
    }
}

#[cfg(test)]
mod tests;
