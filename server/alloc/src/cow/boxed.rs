//! A copy-on-write part that holds many elements, such as a node of a list.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use super::scope::is_for_snapshot;
use crate::block_len;
use crate::buffers::{Buffer, Charge};
use crate::defrag::{Defrag, Mover};

/// A value with one allocation.
pub trait HeapLen {
    /// The size of that allocation in bytes.
    fn heap_len(&self) -> usize;
}

impl HeapLen for Vec<u8> {
    fn heap_len(&self) -> usize {
        self.capacity()
    }
}

/// A box that a snapshot can share. Mutable access copies the content if it is shared.
#[derive(Debug, Default)]
pub struct CowBox<T: HeapLen> {
    inner: Arc<Inner<T>>,
    is_snapshots: bool,
}

#[derive(Debug, Default)]
struct Inner<T> {
    value: T,
    /// Set once only the snapshot has the value.
    charge: OnceLock<Charge>,
}

impl<T: HeapLen> CowBox<T> {
    /// Boxes a value.
    pub fn new(value: T) -> Self {
        Self { inner: Arc::new(Inner { value, charge: OnceLock::new() }), is_snapshots: false }
    }

    #[inline]
    fn is_shared(&self) -> bool {
        Arc::strong_count(&self.inner) > 1
    }
}

impl<T: HeapLen + Clone> Clone for CowBox<T> {
    fn clone(&self) -> Self {
        if is_for_snapshot() {
            return Self { inner: Arc::clone(&self.inner), is_snapshots: true };
        }
        Self::new(T::clone(self))
    }
}

impl<T: HeapLen> Deref for CowBox<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.inner.value
    }
}

impl<T: HeapLen + Clone> DerefMut for CowBox<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        if self.is_shared() {
            *self = Self::new(T::clone(self));
        }
        &mut Arc::get_mut(&mut self.inner).expect("Invariant: a shared part was just copied").value
    }
}

impl<T: HeapLen> Drop for CowBox<T> {
    fn drop(&mut self) {
        if !self.is_snapshots && self.is_shared() {
            self.inner.charge.get_or_init(|| Buffer::Snapshot.charge(block_len(self.heap_len())));
        }
    }
}

impl<T: HeapLen + PartialEq> PartialEq for CowBox<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<T: HeapLen + Defrag> Defrag for CowBox<T> {
    fn defrag(&mut self, mover: &mut Mover) {
        match Arc::get_mut(&mut self.inner) {
            Some(inner) => inner.value.defrag(mover),
            // Moving a shared part would double it.
            None => mover.block(0, 0, || 0),
        }
    }
}
