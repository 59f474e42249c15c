//! Searches for entries, without decoding them.

use super::entry::{len_at, len_before};
use super::{Listpack, Packed};

/// An entry to search for.
///
/// Many entries have its head, and most that do differ in their last bytes, as `user:1` and `user:2` do.
/// One word tells those apart, so few are compared in full.
#[derive(Clone, Copy)]
struct Needle<'a> {
    entry: &'a Packed<'a>,
    ending: u64,
    mask: u64,
}

impl<'a> Needle<'a> {
    #[inline(always)]
    fn new(entry: &'a Packed<'a>) -> Self {
        let (ending, mask) = entry.ending();
        Self { entry, ending, mask }
    }

    /// Whether it is the entry with this head, whose body is the end of `bodies` from `at` on.
    #[inline(always)]
    fn is(self, head: u8, bodies: &[u8], at: usize) -> bool {
        let difference = |last: &[u8; 8]| (u64::from_le_bytes(*last) ^ self.ending) & self.mask;
        // One branch for both, because equal heads cannot be predicted.
        u64::from(head ^ self.entry.head) | bodies.last_chunk().map_or(0, difference) == 0
            && self.entry.is_body(&bodies[at..])
    }
}

impl Listpack {
    /// The index of the first entry equal to `needle` among `first`, `first + step`, …
    #[inline]
    #[must_use]
    pub fn find(&self, needle: &Packed<'_>, first: usize, step: usize) -> Option<usize> {
        self.find_with_end(needle, first, step).map(|(index, _)| index)
    }

    /// As [`Listpack::find`], and where the body of that entry ends.
    #[inline(always)]
    pub(super) fn find_with_end(
        &self,
        needle: &Packed<'_>,
        first: usize,
        step: usize,
    ) -> Option<(usize, usize)> {
        let (needle, bodies) = (Needle::new(needle), self.bodies());
        let (mut at, mut next) = (0, first);
        for (index, &head) in self.heads().iter().rev().enumerate() {
            let end = at + len_at(bodies, head, at);
            if index == next {
                if needle.is(head, &bodies[..end], at) {
                    return Some((index, end));
                }
                next += step;
            }
            at = end;
        }
        None
    }

    /// Calls `found` with the index of each entry equal to `needle` among the first `count`, until
    /// it returns false. Returns whether it never did.
    pub fn each_equal(
        &self,
        needle: &Packed<'_>,
        count: usize,
        mut found: impl FnMut(usize) -> bool,
    ) -> bool {
        let (needle, bodies, heads) = (Needle::new(needle), self.bodies(), self.heads());
        let mut at = 0;
        for (index, &head) in heads[heads.len().saturating_sub(count)..].iter().rev().enumerate() {
            let end = at + len_at(bodies, head, at);
            if needle.is(head, &bodies[..end], at) && !found(index) {
                return false;
            }
            at = end;
        }
        true
    }

    /// [`Listpack::each_equal`] from the last entry on, whose index is 0 here.
    pub fn each_equal_back(
        &self,
        needle: &Packed<'_>,
        count: usize,
        mut found: impl FnMut(usize) -> bool,
    ) -> bool {
        let (needle, mut bodies) = (Needle::new(needle), self.bodies());
        for (index, &head) in self.heads()[..count.min(self.len())].iter().enumerate() {
            let at = bodies.len() - len_before(bodies, head, bodies.len());
            if needle.is(head, bodies, at) && !found(index) {
                return false;
            }
            bodies = &bodies[..at];
        }
        true
    }
}
