//! Sets of integers: sorted and packed, all as wide as the widest needs.
//!
//! The integers are little-endian and 2, 4 or 8 bytes wide. A search is a bisection. An insertion
//! moves all greater integers; `set-max-intset-entries` keeps that short. The width grows when an
//! integer does not fit and, as in Redis, never shrinks. Count and width are stored outside the
//! allocation so that its size can be a multiple of 8.

use holdfast_alloc::defrag::{Defrag, Mover};

use super::size_class::size_class;

/// A sorted set of integers in one allocation.
#[derive(Clone, Default)]
pub struct IntSet {
    /// The integers, then free space.
    buf: Box<[u8]>,
    len: u32,
    /// 0 before the first integer.
    width: u8,
}

/// Bytes an integer needs: 2, 4 or 8.
#[inline]
fn width_of(number: i64) -> usize {
    if i16::try_from(number).is_ok() {
        2
    } else if i32::try_from(number).is_ok() {
        4
    } else {
        8
    }
}

#[inline]
fn read(bytes: &[u8]) -> i64 {
    match *bytes {
        [a, b] => i64::from(i16::from_le_bytes([a, b])),
        [a, b, c, d] => i64::from(i32::from_le_bytes([a, b, c, d])),
        [a, b, c, d, e, f, g, h] => i64::from_le_bytes([a, b, c, d, e, f, g, h]),
        _ => unreachable!("Invariant: integers of an intset are 2, 4 or 8 bytes wide"),
    }
}

/// Which numbers [`IntSet::sift`] keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kept {
    /// Those in the set.
    Members,
    /// Those that the set lacks.
    Others,
}

impl IntSet {
    /// An empty set without an allocation.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty set with room for `count` integers as wide as `like`.
    #[must_use]
    pub fn with_capacity(count: usize, like: i64) -> Self {
        let width = width_of(like);
        Self { buf: vec![0; count * width].into(), len: 0, width: width as u8 }
    }

    /// The set of these ascending, distinct integers, without spare room.
    pub(crate) fn of_ascending(numbers: &[i64]) -> Self {
        fn packed<const WIDTH: usize>(numbers: &[i64]) -> Box<[u8]> {
            let mut buf = vec![0; numbers.len() * WIDTH];
            for (bytes, number) in buf.as_chunks_mut::<WIDTH>().0.iter_mut().zip(numbers) {
                bytes.copy_from_slice(&number.to_le_bytes()[..WIDTH]);
            }
            buf.into()
        }
        let ends = [numbers.first(), numbers.last()].into_iter().flatten();
        let (buf, width) = match ends.copied().map(width_of).max() {
            Some(8) => (packed::<8>(numbers), 8),
            Some(4) => (packed::<4>(numbers), 4),
            _ => (packed::<2>(numbers), 2),
        };
        Self { buf, len: numbers.len() as u32, width }
    }

    /// The integers in their little-endian form, if each has this many bytes.
    pub(crate) fn packed_as(&self, width: usize) -> Option<&[u8]> {
        (width == self.width()).then(|| self.packed())
    }

    #[inline]
    fn width(&self) -> usize {
        usize::from(self.width.max(2))
    }

    #[inline]
    fn packed(&self) -> &[u8] {
        &self.buf[..self.len() * self.width()]
    }

    /// Number of members.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.len as usize
    }

    /// Whether the set has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The member at `index` in ascending order.
    #[inline]
    #[must_use]
    pub fn get(&self, index: usize) -> Option<i64> {
        let width = self.width();
        self.packed().get(index * width..(index + 1) * width).map(read)
    }

    /// The members in ascending order.
    #[inline]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = i64> + DoubleEndedIterator {
        self.packed().chunks_exact(self.width()).map(read)
    }

    /// Keeps some of these ascending numbers, in one pass over both.
    pub fn sift(&self, numbers: &mut Vec<i64>, kept: Kept) {
        fn among<const WIDTH: usize>(packed: &[u8], numbers: &mut Vec<i64>, kept: Kept) {
            let members = packed.as_chunks::<WIDTH>().0;
            let (mut member_at, mut number_at, mut len) = (0, 0, 0);
            // Which side advances cannot be predicted, so the loop has no branch on it.
            while let (Some(member), Some(&number)) =
                (members.get(member_at), numbers.get(number_at))
            {
                let member = read(member);
                numbers[len] = number;
                len += usize::from(match kept {
                    Kept::Members => number == member,
                    Kept::Others => number < member,
                });
                member_at += usize::from(member <= number);
                number_at += usize::from(number <= member);
            }
            match kept {
                Kept::Members => numbers.truncate(len),
                Kept::Others => drop(numbers.drain(len..number_at)),
            }
        }
        /// A bisection takes about as long as so many steps of the pass.
        const SEARCH_STEPS: usize = 4;
        if self.len() > SEARCH_STEPS * numbers.len() {
            return numbers.retain(|number| self.contains(*number) == (kept == Kept::Members));
        }
        match self.width() {
            2 => among::<2>(self.packed(), numbers, kept),
            4 => among::<4>(self.packed(), numbers, kept),
            _ => among::<8>(self.packed(), numbers, kept),
        }
    }

    /// The index of `number`, or the index at which to insert it.
    fn search(&self, number: i64) -> Result<usize, usize> {
        fn among<const WIDTH: usize>(packed: &[u8], number: i64) -> Result<usize, usize> {
            packed.as_chunks::<WIDTH>().0.binary_search_by_key(&number, |bytes| read(bytes))
        }
        match self.width() {
            2 => among::<2>(self.packed(), number),
            4 => among::<4>(self.packed(), number),
            _ => among::<8>(self.packed(), number),
        }
    }

    /// Whether `number` is a member.
    #[inline]
    #[must_use]
    pub fn contains(&self, number: i64) -> bool {
        width_of(number) <= self.width() && self.search(number).is_ok()
    }

    /// Adds `number`. Returns whether it is new.
    pub fn insert(&mut self, number: i64) -> bool {
        let needed = width_of(number);
        if needed > self.width() {
            self.resize(self.len() + 1, needed);
        }
        let Err(index) = self.search(number) else {
            return false;
        };
        let width = self.width();
        let (at, end) = (index * width, self.len() * width);
        if end + width > self.buf.len() {
            self.resize(self.len() + 1, width);
        }
        self.buf.copy_within(at..end, at + width);
        super::copy(&mut self.buf[at..at + width], &number.to_le_bytes()[..width]);
        self.len += 1;
        true
    }

    /// Moves the integers to an allocation for `count` integers of `width` bytes.
    fn resize(&mut self, count: usize, width: usize) {
        let mut buf = Vec::with_capacity(size_class(count * width));
        if width == self.width() {
            buf.extend_from_slice(self.packed());
        } else {
            self.iter().for_each(|number| buf.extend_from_slice(&number.to_le_bytes()[..width]));
        }
        buf.resize(buf.capacity(), 0);
        self.buf = buf.into();
        self.width = width as u8;
    }

    /// Removes `number`. Returns whether it was a member.
    pub fn remove(&mut self, number: i64) -> bool {
        if width_of(number) > self.width() {
            return false;
        }
        let found = self.search(number);
        if let Ok(index) = found {
            self.remove_at(index);
        }
        found.is_ok()
    }

    /// Removes the member at `index`, which must exist.
    pub fn remove_at(&mut self, index: usize) {
        /// Allocations up to this size are never shrunk: it would save too little.
        const SMALL: usize = 64;
        let width = self.width();
        let (at, end) = (index * width, self.len() * width);
        self.buf.copy_within(at + width..end, at);
        self.len -= 1;
        if self.buf.len() > SMALL && end < self.buf.len() / 2 {
            self.resize(self.len(), width);
        }
    }

    /// Bytes of the allocation.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        self.buf.len()
    }
}

impl FromIterator<i64> for IntSet {
    fn from_iter<I: IntoIterator<Item = i64>>(numbers: I) -> Self {
        let mut set = Self::new();
        for number in numbers {
            set.insert(number);
        }
        set
    }
}

impl PartialEq for IntSet {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for IntSet {}

impl std::fmt::Debug for IntSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl Defrag for IntSet {
    fn defrag(&mut self, mover: &mut Mover) {
        self.buf.defrag(mover);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn wider_integers_widen_all() {
        let mut set = IntSet::new();
        for number in [5, -7, 40_000, 3, i64::MIN, 40_000, i64::MAX] {
            set.insert(number);
        }
        let members: Vec<i64> = set.iter().collect();
        assert_eq!(members, [i64::MIN, -7, 3, 5, 40_000, i64::MAX]);
        assert!(set.remove(i64::MIN) && !set.remove(i64::MIN));
        assert!(set.contains(-7) && !set.contains(-8));
        assert_eq!((set.len(), set.get(0), set.get(5)), (5, Some(-7), None));
    }

    proptest! {
        #[test]
        fn sifting_keeps_what_single_searches_would(
            members in prop::collection::btree_set(-60i64..60, 0..80),
            numbers in prop::collection::btree_set(-60i64..60, 0..80),
            wide in prop::sample::select(vec![None, Some(-70_000), Some(i64::MAX)]),
        ) {
            let set: IntSet = members.into_iter().chain(wide).collect();
            let (inside, outside): (Vec<i64>, Vec<i64>) =
                numbers.iter().copied().partition(|number| set.contains(*number));
            for (kept, expected) in [(Kept::Members, inside), (Kept::Others, outside)] {
                let mut sifted = Vec::from_iter(numbers.iter().copied());
                set.sift(&mut sifted, kept);
                prop_assert_eq!(sifted, expected);
            }
        }

        #[test]
        fn is_a_sorted_set(steps in prop::collection::vec(
            (any::<bool>(), prop_oneof![-5i64..5, -70_000i64..70_000, any::<i64>()]), 0..200))
        {
            let mut model = BTreeSet::new();
            let mut set = IntSet::new();
            for (insert, number) in steps {
                if insert {
                    prop_assert_eq!(set.insert(number), model.insert(number));
                } else {
                    prop_assert_eq!(set.remove(number), model.remove(&number));
                }
                prop_assert_eq!(set.len(), model.len());
                prop_assert_eq!(set.contains(number), model.contains(&number));
            }
            prop_assert!(set.iter().eq(model.iter().copied()));
        }
    }
}
