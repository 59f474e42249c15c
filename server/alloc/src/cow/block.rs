//! A copy-on-write part that holds many elements, such as a node of a list.
//!
//! It has the size of the vector or box inside, and reads cost the same. A snapshot's clone is a second handle on
//! the same allocation, which only `registry` knows about.
//!
//! Invariant: an allocation with two handles is registered, and its last handle frees it. It is written only if the
//! other handle is a [`BlockImage`], and only under the registry's lock, which the image takes for each read.

use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut, Range};

use super::registry;
use super::scope::{Frozen, is_for_snapshot};
use super::undo::Undo;
use crate::defrag::{Defrag, Mover};

/// A shorter block is copied, which costs little more than registering it.
const SHARED_LEN_MIN: usize = 256;

/// The owner of one allocation of bytes. Other crates cannot name this trait, so they cannot implement it.
pub trait Storage: Deref<Target = [u8]> + Clone + Defrag {
    /// The address of the allocation.
    fn address(&self) -> usize;
    /// The size of the allocation in bytes.
    fn heap_len(&self) -> usize;
    /// Copies the bytes into an allocation of the same size.
    fn duplicate(&self) -> Self;
}

impl Storage for Vec<u8> {
    fn address(&self) -> usize {
        self.as_ptr().addr()
    }

    #[inline]
    fn heap_len(&self) -> usize {
        self.capacity()
    }

    fn duplicate(&self) -> Self {
        let mut copy = Self::with_capacity(self.capacity());
        copy.extend_from_slice(self);
        copy
    }
}

impl Storage for Box<[u8]> {
    fn address(&self) -> usize {
        self.as_ptr().addr()
    }

    #[inline]
    fn heap_len(&self) -> usize {
        self.len()
    }

    fn duplicate(&self) -> Self {
        self.clone()
    }
}

/// A `Vec<u8>` or `Box<[u8]>` that a snapshot can share. Mutable access copies it if it is shared.
#[derive(Debug, Default, PartialEq)]
pub struct CowBlock<T: Storage>(ManuallyDrop<T>);

impl<T: Storage> CowBlock<T> {
    /// Takes over an allocation.
    #[inline]
    pub fn new(bytes: T) -> Self {
        Self(ManuallyDrop::new(bytes))
    }

    /// A second handle, or a copy if the block is short or shared already.
    fn share(&self, undo: Option<Box<Undo>>) -> Self {
        if self.heap_len() < SHARED_LEN_MIN || !registry::add_handle(self.address(), undo) {
            return Self::new(T::clone(self));
        }
        // SAFETY: the allocation is now registered, so both handles keep the module's invariant.
        Self(unsafe { std::ptr::read(&self.0) })
    }

    #[inline]
    fn may_be_shared(&self) -> bool {
        self.heap_len() >= SHARED_LEN_MIN && !registry::is_empty()
    }

    #[cold]
    fn copy_if_shared(&mut self) {
        if registry::contains(self.address()) {
            *self = Self::new(self.duplicate());
        }
    }
}

impl CowBlock<Vec<u8>> {
    /// Keeps the present bytes for a snapshot.
    #[must_use]
    pub fn image(&self) -> BlockImage {
        BlockImage(Frozen::new(|| self.share(Some(Box::default()))))
    }

    /// Lets `write` change a range. If the block has an image, only that range is copied.
    #[inline]
    pub fn overwrite(&mut self, range: Range<usize>, write: impl Fn(&mut [u8])) {
        if self.may_be_shared() {
            return self.overwrite_shared(range, write);
        }
        write(&mut self.0[range]);
    }

    #[cold]
    #[inline(never)]
    fn overwrite_shared(&mut self, range: Range<usize>, write: impl Fn(&mut [u8])) {
        let in_place = registry::with_undo(self.address(), |undo| {
            undo?.save(&self.0, &range);
            write(&mut self.0[range.clone()]);
            Some(())
        });
        if in_place.is_none() {
            write(&mut self[range]);
        }
    }

    /// Appends zeros up to the length `len`. An image ends before them, so it needs no copy if they fit.
    #[inline]
    pub fn extend_zeroed(&mut self, len: usize) {
        if self.may_be_shared() {
            return self.extend_shared(len);
        }
        self.0.resize(len, 0);
    }

    #[cold]
    fn extend_shared(&mut self, len: usize) {
        let is_in_place = registry::with_undo(self.address(), |undo| {
            let fits = undo.is_some() && (self.len()..=self.capacity()).contains(&len);
            if fits {
                self.0.resize(len, 0);
            }
            fits
        });
        if !is_in_place {
            self.resize(len, 0);
        }
    }
}

/// The bytes that a block had at one moment. It lends none, because the block may be overwritten at any time.
pub struct BlockImage(Frozen<CowBlock<Vec<u8>>>);

impl BlockImage {
    /// Fills `copy` with the bytes from the offset `start` on.
    pub fn read(&self, start: usize, copy: &mut [u8]) {
        registry::with_undo(self.0.address(), |undo| {
            copy.copy_from_slice(&self.0[start..start + copy.len()]);
            if let Some(undo) = undo {
                undo.restore(start, copy);
            }
        });
    }

    /// Copies all bytes.
    #[must_use]
    pub fn to_vec(&self) -> Vec<u8> {
        /// Writers wait for the lock while this much is copied.
        const STEP: usize = 16 << 10;
        let mut copy = vec![0; self.0.len()];
        for (nth, part) in copy.chunks_mut(STEP).enumerate() {
            self.read(nth * STEP, part);
        }
        copy
    }
}

impl<T: Storage> Clone for CowBlock<T> {
    fn clone(&self) -> Self {
        if is_for_snapshot() { self.share(None) } else { Self::new(T::clone(self)) }
    }
}

impl<T: Storage> Deref for CowBlock<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Storage> DerefMut for CowBlock<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        if self.may_be_shared() {
            self.copy_if_shared();
        }
        &mut self.0
    }
}

impl<T: Storage> Drop for CowBlock<T> {
    #[inline]
    fn drop(&mut self) {
        if !self.may_be_shared() || registry::remove_handle(self.address(), self.heap_len()) == 0 {
            // SAFETY: this is the last handle, and it is not used again.
            unsafe { ManuallyDrop::drop(&mut self.0) };
        }
    }
}

impl<T: Storage> Defrag for CowBlock<T> {
    fn defrag(&mut self, mover: &mut Mover) {
        if self.may_be_shared() && registry::contains(self.address()) {
            // Moving a shared part would double it.
            mover.block(0, 0, || 0);
        } else {
            self.0.defrag(mover);
        }
    }
}
