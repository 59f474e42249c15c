//! The compact encoding of small collections: a sequence of byte strings in one allocation.
//!
//! `[gap | bodies → | gap | ← heads | gap]`: each entry has a body and a one-byte head, which gives
//! the type and length of the body. The heads are apart from the bodies and grow toward them. So an
//! entry costs one byte beside its content, both ends can be walked, and a search compares heads
//! and skips bodies that cannot match. Canonical decimal integers are stored in binary. Every
//! string has exactly one encoding, so equal entries have equal bytes. Thanks to the gaps, a push
//! or pop at either end does not move the other entries.
//!
//! The layout is never stored, so all code trusts the heads.

mod entry;
mod iter;
mod pairs;
pub(crate) mod room;
mod search;

use holdfast_alloc::cow::CowBlock;
use holdfast_alloc::defrag::{Defrag, Mover};

use super::size_class::size_class;
pub(crate) use entry::signed;
pub use entry::{Entry, Packed};
use entry::{decode, len_at, len_before};
pub use iter::Iter;

/// Maximum size of the compact encoding in bytes, whatever the thresholds are set to: the lengths
/// inside are 32 bits wide. Collections change their encoding before they exceed it.
pub const LISTPACK_LEN_MAX: usize = 1 << 30;

/// Maximum number of entries of the compact encoding, whatever the thresholds are set to: the count
/// is 16 bits wide. Collections change their encoding before they exceed it. Useful thresholds are
/// far lower, because each access walks the entries.
pub const LISTPACK_ENTRIES_MAX: usize = 32_000;

/// Longest gap. A removal that would leave a longer one moves the rest to a smaller allocation.
const GAP_MAX: usize = u16::MAX as usize;

/// A sequence of byte strings in one allocation.
///
/// The struct has 24 bytes, because every small collection pays for them. The length of the bodies
/// is not stored: it is the allocation minus the gaps and heads, whose lengths have 16 bits.
#[derive(Clone, Default)]
pub struct Listpack {
    buf: CowBlock<Box<[u8]>>,
    /// Free bytes before the first body.
    front: u16,
    /// Free bytes between bodies and heads.
    gap: u16,
    /// Number of entries, and of heads.
    count: u16,
    /// Free bytes after the heads.
    tail: u16,
}

/// Which gap an insertion fills.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    /// The gaps before the first body and after the first head.
    Front,
    /// The gap between bodies and heads.
    Back,
}

/// Capacity for `used` bytes: rounded up to 16 for small ones, which are many. A large one fills the
/// allocator's block that has room for `spare` bytes more.
fn capacity_for(used: usize, spare: usize) -> usize {
    const EXACT_MAX: usize = 512;
    const STEP: usize = 16;
    const SPARE_MAX: usize = GAP_MAX / 4;
    if used <= EXACT_MAX {
        used.next_multiple_of(STEP)
    } else {
        size_class(used + spare).min(used + SPARE_MAX)
    }
}

/// Sets a gap to a length of at most [`GAP_MAX`].
#[inline]
fn gap_of(len: usize) -> u16 {
    debug_assert!(len <= GAP_MAX);
    len as u16
}

impl Listpack {
    /// Where its content is in memory, for prefetching.
    #[inline]
    pub(crate) fn address(&self) -> *const u8 {
        self.buf.as_ptr()
    }

    /// An empty sequence without an allocation.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty sequence with room for about `len` bytes of entries ([`Packed::packed_len`] each).
    #[must_use]
    pub fn with_capacity(len: usize) -> Self {
        const STEP: usize = 8;
        let len = len.next_multiple_of(STEP).min(GAP_MAX);
        Self { buf: CowBlock::new(vec![0; len].into()), gap: gap_of(len), ..Self::default() }
    }

    /// A sequence of these entries without spare room; `None` if they might not fit the format.
    pub(crate) fn of<'a>(
        entries: impl ExactSizeIterator<Item = Packed<'a>> + Clone,
    ) -> Option<Self> {
        /// Leaves room for what callers of [`Listpack::has_room_for`] add to the length of an entry.
        const LEN_MAX: usize = LISTPACK_LEN_MAX / 2;
        let len: usize = entries.clone().map(|entry| entry.packed_len()).sum();
        (entries.len() <= LISTPACK_ENTRIES_MAX && len <= LEN_MAX).then(|| {
            let mut pack = Self::new();
            pack.extend(entries);
            pack
        })
    }

    /// Number of entries.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        usize::from(self.count)
    }

    /// Whether there are no entries.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Bytes of the entries, heads included.
    #[inline]
    #[must_use]
    pub fn packed_len(&self) -> usize {
        self.buf.len() - usize::from(self.front) - usize::from(self.gap) - usize::from(self.tail)
    }

    #[inline]
    fn bodies_len(&self) -> usize {
        self.packed_len() - self.len()
    }

    /// Bytes of the allocation.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        self.buf.len()
    }

    /// Whether another entry of `more` bytes fits the limits of the format.
    #[must_use]
    pub fn has_room_for(&self, more: usize) -> bool {
        self.packed_len().saturating_add(more) <= LISTPACK_LEN_MAX
            && self.len() < LISTPACK_ENTRIES_MAX
    }

    /// Heads in reverse order of the entries.
    #[inline]
    fn heads(&self) -> &[u8] {
        let end = self.buf.len() - usize::from(self.tail);
        &self.buf[end - self.len()..end]
    }

    #[inline]
    fn bodies(&self) -> &[u8] {
        &self.buf[usize::from(self.front)..][..self.bodies_len()]
    }

    #[inline]
    fn head_place(&self, index: usize) -> usize {
        self.buf.len() - usize::from(self.tail) - 1 - index
    }

    /// Where the body of entry `index` begins; `index` may be the length. Walks from the nearer
    /// end.
    fn offset(&self, index: usize) -> usize {
        let (bodies, heads, count) = (self.bodies(), self.heads(), self.len());
        debug_assert!(index <= count);
        if index <= count / 2 {
            let walked = heads[count - index..].iter().rev();
            walked.fold(0, |at, head| at + len_at(bodies, *head, at))
        } else {
            let walked = heads[..count - index].iter();
            walked.fold(bodies.len(), |end, head| end - len_before(bodies, *head, end))
        }
    }

    /// The entry at `index`.
    #[must_use]
    pub fn get(&self, index: usize) -> Option<Entry<'_>> {
        if index >= self.len() {
            return None;
        }
        let at = self.offset(index);
        let (bodies, head) = (self.bodies(), self.buf[self.head_place(index)]);
        Some(decode(head, &bodies[at..][..len_at(bodies, head, at)]))
    }

    /// The first entry.
    #[inline]
    #[must_use]
    pub fn first(&self) -> Option<Entry<'_>> {
        self.iter().next()
    }

    /// The last entry.
    #[inline]
    #[must_use]
    pub fn last(&self) -> Option<Entry<'_>> {
        self.iter().next_back()
    }

    /// The entries in order, from either end.
    #[inline]
    #[must_use]
    pub fn iter(&self) -> Iter<'_> {
        Iter { bodies: self.bodies(), heads: self.heads() }
    }

    /// The entries from `index` on. Walks to the first of them from the nearer end.
    #[must_use]
    pub fn iter_from(&self, index: usize) -> Iter<'_> {
        let index = index.min(self.len());
        let at = self.offset(index);
        Iter { bodies: &self.bodies()[at..], heads: &self.heads()[..self.len() - index] }
    }

    /// Rebuilds the allocation with `entry`, if any, in place of `count` entries from `index` on,
    /// and with new gaps on `side`. This is the slow path of every change.
    #[cold]
    fn splice(&mut self, index: usize, count: usize, entry: Option<&Packed<'_>>, side: Side) {
        let at = self.offset(index);
        let end = at + self.bodies_between(index, count, at);
        let body = entry.map_or(0, Packed::body_len);
        let heads = self.len() - count + usize::from(entry.is_some());
        assert!(
            u16::try_from(heads).is_ok(),
            "Invariant: callers keep listpacks within LISTPACK_ENTRIES_MAX"
        );
        let used = self.bodies_len() - (end - at) + body + heads;
        let capacity = capacity_for(used, self.spare_for(used));
        // A quarter of the spare room is for heads: bodies seldom have fewer than three bytes, and
        // each has a head of one.
        let (front, tail) = match side {
            Side::Front => (capacity - used - (capacity - used) / 4, (capacity - used) / 4),
            Side::Back => (0, 0),
        };
        let mut buf = vec![0; capacity].into_boxed_slice();
        let (before, after) = (&self.bodies()[..at], &self.bodies()[end..]);
        let place = front + at;
        buf[front..place].copy_from_slice(before);
        if let Some(entry) = entry {
            entry.write(&mut buf[place..place + body]);
        }
        buf[place + body..][..after.len()].copy_from_slice(after);
        let old = self.heads();
        let heads_end = capacity - tail;
        buf[heads_end - index..heads_end].copy_from_slice(&old[old.len() - index..]);
        let mut place = heads_end - index;
        if let Some(entry) = entry {
            place -= 1;
            buf[place] = entry.head;
        }
        let later = &old[..old.len() - index - count];
        buf[place - later.len()..place].copy_from_slice(later);
        *self = Self {
            buf: CowBlock::new(buf),
            front: gap_of(front),
            gap: gap_of(capacity - used - front - tail),
            count: heads as u16,
            tail: gap_of(tail),
        };
    }

    /// The least room to spare in a new allocation for `used` bytes. If they fit the present one, its gaps are on the
    /// wrong side, as in a queue, which would otherwise move again at once.
    fn spare_for(&self, used: usize) -> usize {
        if used <= self.buf.len() { used / 16 } else { 0 }
    }

    /// Bytes of the bodies of `count` entries from `index` on, the first of which is at `at`.
    fn bodies_between(&self, index: usize, count: usize, at: usize) -> usize {
        let bodies = self.bodies();
        let heads = &self.heads()[self.len() - index - count..self.len() - index];
        let end = heads.iter().rev().fold(at, |end, head| end + len_at(bodies, *head, end));
        end - at
    }

    /// Moves everything to an allocation of `capacity` bytes, which must be large enough.
    fn relocate(&mut self, capacity: usize) {
        let used = self.packed_len();
        let mut buf = vec![0; capacity].into_boxed_slice();
        buf[..self.bodies_len()].copy_from_slice(self.bodies());
        buf[capacity - self.len()..].copy_from_slice(self.heads());
        let gap = gap_of(capacity - used);
        *self = Self { buf: CowBlock::new(buf), front: 0, gap, count: self.count, tail: 0 };
    }

    /// Frees the room that no entry uses.
    pub fn shrink_to_fit(&mut self) {
        if self.buf.len() > self.packed_len() {
            self.relocate(self.packed_len());
        }
    }

    #[inline]
    fn shrink_if_sparse(&mut self) {
        /// Allocations up to this size are never shrunk: it would save too little.
        const SMALL: usize = 64;
        if self.buf.len() > SMALL && self.packed_len() < self.buf.len() / 4 {
            self.relocate(capacity_for(self.packed_len(), 0));
        }
    }

    /// Reserves room to push `more` bytes of entries at the back. Does nothing if `more` is greater
    /// than 32,767.
    pub fn reserve(&mut self, more: usize) {
        const MUCH: usize = GAP_MAX / 2;
        if usize::from(self.gap) < more && more <= MUCH {
            let used = self.packed_len() + more;
            self.relocate(capacity_for(used, self.spare_for(used)));
        }
    }

    /// Appends an entry.
    #[inline]
    pub fn push_back(&mut self, bytes: &[u8]) {
        self.push_back_packed(&Packed::new(bytes));
    }

    /// Appends an entry that is already encoded.
    #[inline]
    pub fn push_back_packed(&mut self, entry: &Packed<'_>) {
        let body = entry.body_len();
        if usize::from(self.gap) <= body || self.count == u16::MAX {
            return self.splice(self.len(), 0, Some(entry), Side::Back);
        }
        let at = usize::from(self.front) + self.bodies_len();
        entry.write(&mut self.buf[at..at + body]);
        let place = self.head_place(self.len());
        self.buf[place] = entry.head;
        self.gap -= body as u16 + 1;
        self.count += 1;
    }

    /// Appends entries, which must fit the limits of the format, and leaves no spare room.
    pub(crate) fn extend<'a>(
        &mut self,
        entries: impl ExactSizeIterator<Item = Packed<'a>> + Clone,
    ) {
        let count = self.len() + entries.len();
        let more: usize = entries.clone().map(|entry| entry.packed_len()).sum();
        let mut buf = vec![0; self.packed_len() + more].into_boxed_slice();
        let (bodies, heads) = buf.split_at_mut(self.packed_len() + more - count);
        let (old_bodies, mut bodies) = bodies.split_at_mut(self.bodies_len());
        let (heads, old_heads) = heads.split_at_mut(entries.len());
        old_bodies.copy_from_slice(self.bodies());
        old_heads.copy_from_slice(self.heads());
        for (entry, head) in entries.zip(heads.iter_mut().rev()) {
            let body;
            (body, bodies) = bodies.split_at_mut(entry.body_len());
            entry.write(body);
            *head = entry.head;
        }
        let count =
            u16::try_from(count).expect("Invariant: callers keep within LISTPACK_ENTRIES_MAX");
        *self = Self { buf: CowBlock::new(buf), count, ..Self::default() };
    }

    /// Prepends an entry.
    #[inline]
    pub fn push_front(&mut self, bytes: &[u8]) {
        self.push_front_packed(&Packed::new(bytes));
    }

    /// Prepends an entry that is already encoded.
    #[inline]
    pub fn push_front_packed(&mut self, entry: &Packed<'_>) {
        let body = entry.body_len();
        if usize::from(self.front) < body || self.tail == 0 || self.count == u16::MAX {
            return self.splice(0, 0, Some(entry), Side::Front);
        }
        self.front -= body as u16;
        self.tail -= 1;
        self.count += 1;
        let at = usize::from(self.front);
        entry.write(&mut self.buf[at..at + body]);
        let place = self.head_place(0);
        self.buf[place] = entry.head;
    }

    /// Inserts an entry before the one at `index`, which may be the length.
    pub fn insert(&mut self, index: usize, bytes: &[u8]) {
        self.insert_packed(index, &Packed::new(bytes));
    }

    /// Inserts an entry that is already encoded.
    pub fn insert_packed(&mut self, index: usize, entry: &Packed<'_>) {
        if index == 0 && self.front > 0 {
            return self.push_front_packed(entry);
        }
        let body = entry.body_len();
        if usize::from(self.gap) <= body || self.count == u16::MAX {
            return self.splice(index, 0, Some(entry), Side::Back);
        }
        let front = usize::from(self.front);
        let at = front + self.offset(index);
        let end = front + self.bodies_len();
        self.buf.copy_within(at..end, at + body);
        entry.write(&mut self.buf[at..at + body]);
        let heads_end = self.buf.len() - usize::from(self.tail);
        let heads_start = heads_end - self.len();
        self.buf.copy_within(heads_start..heads_end - index, heads_start - 1);
        let place = self.head_place(index);
        self.buf[place] = entry.head;
        self.gap -= body as u16 + 1;
        self.count += 1;
    }

    /// Replaces the entry at `index`, which must exist.
    pub fn replace(&mut self, index: usize, bytes: &[u8]) {
        self.replace_packed(index, &Packed::new(bytes));
    }

    /// Replaces the entry at `index`, which must exist, by one that is already encoded.
    pub fn replace_packed(&mut self, index: usize, entry: &Packed<'_>) {
        self.replace_at(index, self.offset(index), entry);
    }

    /// Replaces entry `index`, whose body begins at `at`.
    #[inline(always)]
    fn replace_at(&mut self, index: usize, at: usize, entry: &Packed<'_>) {
        debug_assert!(index < self.len());
        let place = self.head_place(index);
        let old = len_at(self.bodies(), self.buf[place], at);
        let new = entry.body_len();
        if new == old {
            entry.write(&mut self.buf[usize::from(self.front) + at..][..new]);
            self.buf[place] = entry.head;
            return;
        }
        let room = usize::from(self.gap) + old;
        if room < new || room - new > GAP_MAX {
            return self.splice(index, 1, Some(entry), Side::Back);
        }
        let front = usize::from(self.front);
        let (at, end) = (front + at, front + self.bodies_len());
        self.buf.copy_within(at + old..end, at + new);
        entry.write(&mut self.buf[at..at + new]);
        self.buf[place] = entry.head;
        self.gap = gap_of(room - new);
        self.shrink_if_sparse();
    }

    /// Removes the entry at `index`, which must exist.
    pub fn remove(&mut self, index: usize) {
        self.remove_range(index, 1);
    }

    /// Removes `count` entries from `index` on. All of them must exist.
    pub fn remove_range(&mut self, index: usize, count: usize) {
        debug_assert!(index + count <= self.len());
        if count == 0 {
            return;
        }
        let at = self.offset(index);
        let gone = self.bodies_between(index, count, at);
        let (front, bodies) = (usize::from(self.front), self.bodies_len());
        let heads_end = self.buf.len() - usize::from(self.tail);
        if index * 2 < self.len() - count {
            let tail = usize::from(self.tail) + count;
            if front + gone > GAP_MAX || tail > GAP_MAX {
                return self.splice(index, count, None, Side::Back);
            }
            self.buf.copy_within(front..front + at, front + gone);
            self.buf.copy_within(heads_end - index..heads_end, heads_end - index - count);
            self.front = gap_of(front + gone);
            self.tail = gap_of(tail);
        } else {
            let gap = usize::from(self.gap) + gone + count;
            if gap > GAP_MAX {
                return self.splice(index, count, None, Side::Back);
            }
            self.buf.copy_within(front + at + gone..front + bodies, front + at);
            let (start, behind) = (heads_end - self.len(), heads_end - index - count);
            self.buf.copy_within(start..behind, start + count);
            self.gap = gap_of(gap);
        }
        self.count -= count as u16;
        self.shrink_if_sparse();
    }

    /// Removes the first entry, if there is one.
    #[inline]
    pub fn drop_front(&mut self) {
        if self.count == 0 {
            return;
        }
        let len = len_at(self.bodies(), self.buf[self.head_place(0)], 0);
        let front = usize::from(self.front) + len;
        if front > GAP_MAX || self.tail == u16::MAX {
            return self.splice(0, 1, None, Side::Back);
        }
        self.front = gap_of(front);
        self.count -= 1;
        self.tail += 1;
        self.shrink_if_sparse();
    }

    /// Removes the last entry, if there is one.
    #[inline]
    pub fn drop_back(&mut self) {
        let Some(last) = self.len().checked_sub(1) else {
            return;
        };
        let head = self.buf[self.head_place(last)];
        let gap = usize::from(self.gap) + 1 + len_before(self.bodies(), head, self.bodies_len());
        if gap > GAP_MAX {
            return self.splice(last, 1, None, Side::Back);
        }
        self.gap = gap_of(gap);
        self.count -= 1;
        self.shrink_if_sparse();
    }

    /// Splits off the entries from `index` on.
    #[must_use]
    pub fn split_off(&mut self, index: usize) -> Self {
        let rest = self.iter_from(index);
        let buf: Box<[u8]> = [rest.bodies, rest.heads].concat().into();
        let count = rest.heads.len();
        self.remove_range(index, count);
        Self { buf: CowBlock::new(buf), count: count as u16, ..Self::default() }
    }
}

impl<'a> IntoIterator for &'a Listpack {
    type Item = Entry<'a>;
    type IntoIter = Iter<'a>;
    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

impl<'a> FromIterator<&'a [u8]> for Listpack {
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(items: I) -> Self {
        let mut pack = Self::new();
        for item in items {
            pack.push_back(item);
        }
        pack
    }
}

impl PartialEq for Listpack {
    fn eq(&self, other: &Self) -> bool {
        self.heads() == other.heads() && self.bodies() == other.bodies()
    }
}

impl Eq for Listpack {}

impl std::fmt::Debug for Listpack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl Defrag for Listpack {
    fn defrag(&mut self, mover: &mut Mover) {
        self.buf.defrag(mover);
    }
}

#[cfg(test)]
mod tests;
