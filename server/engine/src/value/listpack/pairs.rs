//! Entries in pairs, such as the fields and values of a small hash.

use super::entry::{decode, len_at};
use super::{Entry, Listpack, Packed, gap_of};

impl Listpack {
    /// A sequence of two entries, which must fit the limits of the format.
    #[inline]
    #[must_use]
    pub fn pair(first: &Packed<'_>, second: &Packed<'_>) -> Self {
        let len = first.packed_len() + second.packed_len();
        let mut pack = Self::with_capacity(len);
        let (bodies, heads) = pack.buf.split_last_chunk_mut().expect("Invariant: room for heads");
        *heads = [second.head, first.head];
        let (body, rest) = bodies.split_at_mut(first.body_len());
        first.write(body);
        second.write(&mut rest[..second.body_len()]);
        (pack.count, pack.gap) = (2, gap_of(pack.buf.len() - len));
        pack
    }

    /// Takes the entries as pairs. Returns the index of the one that is `first`, and its second.
    #[inline]
    #[must_use]
    pub fn find_pair(&self, first: &Packed<'_>) -> Option<(usize, Entry<'_>)> {
        let (index, at) = self.find_with_end(first, 0, 2)?;
        let (bodies, head) = (self.bodies(), self.buf[self.head_place(index + 1)]);
        Some((index, decode(head, &bodies[at..][..len_at(bodies, head, at)])))
    }

    /// Takes the entries as pairs, and replaces the second of the pair that begins with `first`.
    /// Returns whether there is one.
    #[inline]
    pub fn replace_second(&mut self, first: &Packed<'_>, second: &Packed<'_>) -> bool {
        let Some((index, end)) = self.find_with_end(first, 0, 2) else { return false };
        self.replace_at(index + 1, end, second);
        true
    }
}
