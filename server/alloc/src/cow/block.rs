//! A copy-on-write part that holds many elements, such as a node of a list.
//!
//! It has the size of the vector or box inside, and reads cost the same. A snapshot's clone is a second handle on
//! the same allocation, which only `registry` knows about.
//!
//! Invariant: an allocation with several handles is registered. It is never written, and its last handle frees it.

use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};

use super::registry;
use super::scope::is_for_snapshot;
use crate::defrag::{Defrag, Mover};

/// A shorter block is copied, which costs little more than registering it.
const SHARED_LEN_MIN: usize = 256;

/// The owner of one allocation of bytes. Other crates cannot name this trait, so they cannot implement it.
pub trait Storage: Deref<Target = [u8]> + Clone + Defrag {
    /// The size of the allocation in bytes.
    fn heap_len(&self) -> usize;
    /// Copies the bytes into an allocation of the same size.
    fn duplicate(&self) -> Self;
}

impl Storage for Vec<u8> {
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

    fn address(&self) -> usize {
        self.as_ptr().addr()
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

impl<T: Storage> Clone for CowBlock<T> {
    fn clone(&self) -> Self {
        if self.heap_len() < SHARED_LEN_MIN || !is_for_snapshot() {
            return Self::new(T::clone(self));
        }
        registry::add_handle(self.address());
        // SAFETY: the allocation is now registered, so neither handle writes to it, and only the last frees it.
        Self(unsafe { std::ptr::read(&self.0) })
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
