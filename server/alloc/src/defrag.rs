//! Moves blocks out of the allocator's pages that are mostly empty, so that these can be returned.
//!
//! mimalloc tells how full a page is only to the thread that owns it. So the data is walked twice: the first
//! walk adds up the blocks of each page, and the second moves those of the emptiest pages. A wrong count
//! costs a needless copy, and nothing else.

use std::collections::HashMap;
use std::ops::Range;

use crate::sizes::{SHARED_LEN_MAX, block_len};

/// mimalloc's kinds of pages: the largest block, and the size of the page. A larger block has its own.
const PAGE_KINDS: [(usize, usize); 2] = [(10 << 10, 64 << 10), (SHARED_LEN_MAX, 512 << 10)];
/// A page is left alone from this percentage on. A full page of the largest blocks has 84.
const DENSE_PERCENT: usize = 80;
/// A step ends once it has copied this many bytes.
const STEP_BYTES: usize = 256 << 10;

/// A value whose blocks can move.
pub trait Defrag {
    /// Shows `mover` its blocks, always in the same order. Nothing but their addresses may change.
    fn defrag(&mut self, mover: &mut Mover);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Page {
    number: usize,
    len: usize,
}

impl Page {
    /// The page of a block, and the bytes that the block takes there.
    fn of(address: usize, len: usize) -> Option<(Self, usize)> {
        let (_, page_len) = PAGE_KINDS.into_iter().find(|(most, _)| (1..=*most).contains(&len))?;
        Some((Self { number: address / page_len, len: page_len }, block_len(len)))
    }

    fn percent(self, bytes: usize) -> usize {
        bytes * 100 / self.len
    }
}

/// The state of both walks. It begins with the first.
#[derive(Debug, Default)]
pub struct Mover {
    /// The bytes in use of each page. In the second walk, only of those that are to be emptied.
    pages: HashMap<Page, usize>,
    is_moving: bool,
    /// The parts of the current value that earlier steps have seen, and how many of them are yet to be passed.
    done: usize,
    skip: usize,
    /// What the current step may still look at, and what it has copied.
    parts_left: usize,
    copied_bytes: usize,
    is_cut_short: bool,
    /// Blocks that the second walk has moved.
    pub hits: u64,
    /// Blocks that it has left in place.
    pub misses: u64,
    /// Values of which it has moved a block.
    pub value_hits: u64,
    /// Other values.
    pub value_misses: u64,
}

impl Mover {
    /// Ends the first walk, and chooses the emptiest pages with up to `bytes_max` in use: these bytes exist
    /// twice until the second walk has ended. Returns the memory that moving them gains.
    pub fn choose(&mut self, bytes_max: usize) -> usize {
        let is_sparse = |(page, bytes): &(Page, usize)| page.percent(*bytes) < DENSE_PERCENT;
        let mut sparse: Vec<_> = self.pages.drain().filter(is_sparse).collect();
        sparse.sort_unstable_by_key(|(page, bytes)| page.percent(*bytes));
        let mut sum = 0;
        self.pages.extend(sparse.into_iter().take_while(|(_, bytes)| {
            sum += bytes;
            sum <= bytes_max
        }));
        self.is_moving = true;
        self.pages.iter().map(|(page, bytes)| page.len - bytes).sum()
    }

    /// Begins a step that looks at up to this many values, or parts of a large one.
    pub fn begin_step(&mut self, parts: usize) {
        (self.parts_left, self.copied_bytes) = (parts.max(1), 0);
    }

    /// Whether the step has done its share.
    #[must_use]
    pub fn is_step_over(&self) -> bool {
        self.parts_left == 0 || self.copied_bytes >= STEP_BYTES
    }

    /// Walks a value. Returns `false` if the next step must go on with it.
    pub fn visit(&mut self, value: &mut impl Defrag) -> bool {
        let hits = self.hits;
        (self.skip, self.is_cut_short) = (self.done, false);
        value.defrag(self);
        if !self.is_cut_short {
            self.done = 0;
            self.value_hits += u64::from(self.hits > hits);
            self.value_misses += u64::from(self.is_moving && self.hits == hits);
        }
        !self.is_cut_short
    }

    /// Walks `count` parts of one block each. `from` gives those that earlier steps have not seen.
    pub fn parts<'a, T: Defrag + 'a, I: Iterator<Item = &'a mut T>>(
        &mut self,
        count: usize,
        from: impl FnOnce(Range<usize>) -> I,
    ) {
        let skipped = self.skip.min(count);
        self.skip -= skipped;
        for part in from(skipped..count) {
            if self.is_cut_short {
                return;
            }
            part.defrag(self);
        }
    }

    /// [`Mover::parts`] of a vector, after its own block.
    pub fn each<T: Defrag>(&mut self, parts: &mut Vec<T>) {
        parts.defrag(self);
        self.parts(parts.len(), |range| parts[range].iter_mut());
    }

    /// Looks at one block. If it is to move, `relocate` must copy it, free it, and return the new address.
    pub fn block(&mut self, address: usize, len: usize, relocate: impl FnOnce() -> usize) {
        if self.skip > 0 {
            self.skip -= 1;
            return;
        }
        if self.is_step_over() {
            self.is_cut_short = true;
            return;
        }
        self.done += 1;
        self.parts_left -= 1;
        let Some((page, taken)) = Page::of(address, len) else { return };
        if !self.is_moving {
            *self.pages.entry(page).or_default() += taken;
        } else if self.pages.contains_key(&page) {
            self.hits += 1;
            self.copied_bytes += len;
            // The allocator may choose one of the sparse pages. It then fills that, which is as good.
            if let Some((target, _)) = Page::of(relocate(), len) {
                self.pages.remove(&target);
            }
        } else {
            self.misses += 1;
        }
    }

    /// Looks at the block of a box, and not at those that its content owns.
    pub fn boxed<T>(&mut self, boxed: &mut Box<T>) {
        self.block((&raw const **boxed).addr(), size_of::<T>(), || {
            let mut new = Box::<T>::new_uninit();
            // SAFETY: the content is moved by its bytes, which initialises `new`. The old box is then freed
            // as uninitialised memory, so the content has one owner. Nothing in between can panic.
            unsafe {
                new.as_mut_ptr().copy_from_nonoverlapping(&raw const **boxed, 1);
                let old = Box::into_raw(std::mem::replace(boxed, new.assume_init()));
                drop(Box::from_raw(old.cast::<std::mem::MaybeUninit<T>>()));
            }
            (&raw const **boxed).addr()
        });
    }
}

/// Only its own block, see [`Mover::each`].
impl<T> Defrag for Vec<T> {
    fn defrag(&mut self, mover: &mut Mover) {
        mover.block(self.as_ptr().addr(), self.capacity() * size_of::<T>(), || {
            let mut new = Self::with_capacity(self.capacity());
            new.append(self);
            *self = new;
            self.as_ptr().addr()
        });
    }
}

impl Defrag for Box<[u8]> {
    fn defrag(&mut self, mover: &mut Mover) {
        mover.block(self.as_ptr().addr(), self.len(), || {
            *self = Self::from(&self[..]);
            self.as_ptr().addr()
        });
    }
}

impl<T: Defrag> Defrag for Box<T> {
    fn defrag(&mut self, mover: &mut Mover) {
        mover.boxed(self);
        T::defrag(self, mover);
    }
}

/// A slot of an arena, which is one part even if it is free.
impl<T> Defrag for Option<Box<T>> {
    fn defrag(&mut self, mover: &mut Mover) {
        match self {
            Some(boxed) => mover.boxed(boxed),
            None => mover.block(0, 0, || 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Large(Vec<Box<[u8]>>);

    impl Defrag for Large {
        fn defrag(&mut self, mover: &mut Mover) {
            mover.each(&mut self.0);
        }
    }

    fn steps(mover: &mut Mover, value: &mut Large) -> usize {
        let ends = |_: &usize| {
            mover.begin_step(100);
            mover.visit(value)
        };
        (1..1000).find(ends).expect("the walk ends")
    }

    #[test]
    fn a_large_value_leaves_its_sparse_pages_in_steps() {
        let all: Vec<Box<[u8]>> = (0..20_000).map(|nth| vec![nth as u8; 500].into()).collect();
        let (mut value, mut mover) =
            (Large(all.into_iter().step_by(10).collect()), Mover::default());
        assert_eq!(steps(&mut mover, &mut value), 21);
        assert!(mover.choose(usize::MAX) > 8 << 20);
        steps(&mut mover, &mut value);
        assert_eq!(mover.hits + mover.misses, 2001);
        let pages: std::collections::HashSet<_> =
            value.0.iter().map(|block| block.as_ptr().addr() >> 16).collect();
        assert!(pages.len() < 40, "{} pages", pages.len());
        assert!(value.0.iter().enumerate().all(|(nth, block)| **block == [(nth * 10) as u8; 500]));
    }
}
