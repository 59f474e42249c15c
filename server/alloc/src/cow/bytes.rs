//! A copy-on-write part that holds one element, such as a field of a hash.
//!
//! An `Arc<[u8]>` would cost each element 16 bytes more than a `Box<[u8]>`. This type costs the same as the box:
//! the handle is one pointer, and the allocation begins with one word that has the length and the flag `SHARED`.
//!
//! Invariant: an allocation has one handle, or two while `SHARED` is set: the value's and the snapshot's. The first
//! of the two to be dropped clears the flag, and the other frees the allocation. Shared bytes are never written.

use std::alloc::{self, Layout};
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};

use super::scope::is_for_snapshot;
use crate::block_len;
use crate::buffers::Buffer;
use crate::defrag::{Defrag, Mover};

const HEADER_LEN: usize = size_of::<AtomicUsize>();
/// The lowest bit of the header. The others hold the length.
const SHARED: usize = 1;
/// Set in the address of the snapshot's handle. The header's alignment leaves this bit free.
const SNAPSHOT_TAG: usize = 1;

/// Bytes of a fixed length that a snapshot can share. Mutable access copies them if they are shared.
pub struct CowBytes(NonNull<u8>);

// SAFETY: two handles share only the atomic header, and bytes that neither writes.
unsafe impl Send for CowBytes {}
// SAFETY: as above.
unsafe impl Sync for CowBytes {}

#[inline]
fn layout(len: usize) -> Layout {
    Layout::from_size_align(len.saturating_add(HEADER_LEN), align_of::<AtomicUsize>())
        .expect("Invariant: an element fits into memory")
}

impl CowBytes {
    /// Copies `parts`, one after the other.
    #[inline]
    #[must_use]
    pub fn concat(parts: &[&[u8]]) -> Self {
        let len = parts.iter().fold(0usize, |len, part| len.saturating_add(part.len()));
        let layout = layout(len);
        // SAFETY: the layout is not empty, is aligned for the header, and has room for it and for all parts. A
        // layout's size leaves the highest bit free, so the shift loses nothing.
        unsafe {
            let Some(start) = NonNull::new(alloc::alloc(layout)) else {
                alloc::handle_alloc_error(layout)
            };
            start.cast().write(AtomicUsize::new(len << 1));
            let mut end = start.as_ptr().add(HEADER_LEN);
            for part in parts {
                end.copy_from_nonoverlapping(part.as_ptr(), part.len());
                end = end.add(part.len());
            }
            Self(start)
        }
    }

    /// The start of the allocation. Unlike `as_ptr` it reads nothing there, so it serves for prefetching.
    #[inline]
    #[must_use]
    pub fn address(&self) -> *const u8 {
        self.0.as_ptr().map_addr(|address| address & !SNAPSHOT_TAG)
    }

    /// The size of the allocation in bytes.
    #[inline]
    #[must_use]
    pub fn heap_len(&self) -> usize {
        HEADER_LEN + self.len()
    }

    #[inline]
    fn header(&self) -> &AtomicUsize {
        // SAFETY: `concat` has written the header, and the allocation outlives its handles.
        unsafe { &*self.address().cast() }
    }

    #[inline]
    fn is_shared(&self) -> bool {
        self.header().load(Acquire) & SHARED != 0
    }

    #[inline]
    fn is_snapshots(&self) -> bool {
        self.0.addr().get() & SNAPSHOT_TAG != 0
    }

    /// Gives up one of two handles, and returns whether the other is gone too. The snapshot pays for the
    /// allocation from the end of the value's handle until it is freed.
    #[cold]
    fn leave(&mut self) -> bool {
        let len = block_len(self.heap_len());
        if !self.is_snapshots() {
            Buffer::Snapshot.resize(0, len);
        }
        let is_last = self.header().fetch_and(!SHARED, AcqRel) & SHARED == 0;
        if is_last {
            Buffer::Snapshot.resize(len, 0);
        }
        is_last
    }
}

impl Clone for CowBytes {
    fn clone(&self) -> Self {
        let shares = is_for_snapshot()
            && !self.is_snapshots()
            && self.header().fetch_or(SHARED, AcqRel) & SHARED == 0;
        if shares {
            Self(self.0.map_addr(|address| address | SNAPSHOT_TAG))
        } else {
            Self::concat(&[self])
        }
    }
}

impl Deref for CowBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        let len = self.header().load(Relaxed) >> 1;
        // SAFETY: `concat` has written this many bytes behind the header, and only `deref_mut` changes them.
        unsafe { std::slice::from_raw_parts(self.address().add(HEADER_LEN), len) }
    }
}

impl DerefMut for CowBytes {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        if self.is_shared() {
            *self = Self::concat(&[self]);
        }
        // SAFETY: this is the only handle, and it cannot be cloned while it is borrowed.
        unsafe {
            std::slice::from_raw_parts_mut(self.address().add(HEADER_LEN).cast_mut(), self.len())
        }
    }
}

impl Drop for CowBytes {
    #[inline]
    fn drop(&mut self) {
        if (self.is_snapshots() || self.is_shared()) && !self.leave() {
            return;
        }
        // SAFETY: this is the last handle, and `concat` has used the same layout.
        unsafe { alloc::dealloc(self.address().cast_mut(), layout(self.len())) };
    }
}

impl PartialEq for CowBytes {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for CowBytes {}

impl std::fmt::Debug for CowBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        (**self).fmt(f)
    }
}

impl Defrag for CowBytes {
    fn defrag(&mut self, mover: &mut Mover) {
        // Moving a shared part would double it, and a block without a length stays.
        let len = if self.is_shared() { 0 } else { self.heap_len() };
        mover.block(self.address().addr(), len, || {
            *self = Self::concat(&[self]);
            self.address().addr()
        });
    }
}

/// A slot of a table, which is one part even if it is free.
impl Defrag for Option<CowBytes> {
    fn defrag(&mut self, mover: &mut Mover) {
        match self {
            Some(bytes) => bytes.defrag(mover),
            None => mover.block(0, 0, || 0),
        }
    }
}
