//! The rule of `maxmemory`: it bounds the memory in use, less the server's own buffers.
//!
//! Evicting keys makes no such buffer smaller, and most of them larger. So each has a bound of its own, and
//! its owner keeps a [`Charge`] of its size.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::sizes::block_len;

/// What the server keeps in memory for its own work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Buffer {
    /// The index of the Raft log, and its latest entries.
    RaftLog,
    /// Changes on their way into the Raft log, to its disk, and to other members.
    RaftInFlight,
    /// Changes that wait to be written to the journal.
    Journal,
    /// Changes that are kept for replicas that speak Redis's protocol.
    Replicas,
    /// Changes that wait for the backup, what it is uploading, and its lists of objects.
    Backup,
    /// Old values that a running snapshot needs, and the bytes of a snapshot on their way to or from its file.
    Snapshot,
    /// Large values that were removed, until they are freed.
    Garbage,
    /// The tables of fixed size in which each database marks its latest changes and deletions.
    Marks,
    /// The Lua interpreters between scripts, with compiled code and garbage.
    Lua,
    /// Messages and invalidations that wait for the disk, or for clients to read them.
    Messages,
    /// What running scripts have allocated so far.
    RunningScripts,
}

/// What [`Buffer::Messages`] takes beyond this counts toward `maxmemory`, because the number of clients has no such bound.
pub const MESSAGES_BYTES_MAX: u64 = 64 << 20;

const KINDS: usize = Buffer::RunningScripts as usize + 1;

static BYTES: [AtomicUsize; KINDS] = [const { AtomicUsize::new(0) }; KINDS];

thread_local! {
    /// The buffer of [`Buffer::growing`], and the balance of this thread since it began.
    static GROWING: Cell<Option<(Buffer, i64)>> = const { Cell::new(None) };
}

impl Buffer {
    /// Its size in the whole process.
    #[must_use]
    pub fn bytes(self) -> u64 {
        BYTES[self as usize].load(Relaxed) as u64
    }

    /// Counts `bytes` as a part of it until the result is dropped.
    #[must_use]
    pub fn charge(self, bytes: usize) -> Charge {
        let mut charge = Charge::default();
        charge.set(self, bytes);
        charge
    }

    /// Counts the vector that `make` allocates as a part of it.
    #[must_use]
    pub fn vec<T>(self, make: impl FnOnce() -> Vec<T>) -> ChargedVec<T> {
        let mut vec = ChargedVec { items: Vec::new(), buffer: self, charge: Charge::default() };
        vec.edit(|items| *items = make());
        vec
    }

    /// Counts all that this thread allocates as a part of it, until the result is dropped. Otherwise other
    /// threads would evict keys between an allocation and the update of its [`Charge`].
    #[inline]
    #[must_use]
    pub fn growing(self) -> Growing {
        Growing { outer: GROWING.replace(Some((self, 0))), _this_thread: std::marker::PhantomData }
    }

    #[inline]
    pub(crate) fn resize(self, from: usize, to: usize) {
        if from != to {
            // The difference may be negative. The counter wraps, so the sum is still correct.
            BYTES[self as usize].fetch_add(to.wrapping_sub(from), Relaxed);
        }
    }
}

/// The size of all buffers together.
#[must_use]
pub fn total() -> u64 {
    let sizes = BYTES.each_ref().map(|bytes| bytes.load(Relaxed) as u64);
    sizes.iter().sum::<u64>() - sizes[Buffer::Messages as usize].saturating_sub(MESSAGES_BYTES_MAX)
}

/// One owner's part of a buffer. It ends when this is dropped.
#[derive(Debug, Default)]
pub struct Charge(Option<(Buffer, usize)>);

impl Charge {
    /// Changes its size. An owner always names the same buffer.
    #[inline]
    pub fn set(&mut self, buffer: Buffer, bytes: usize) {
        let (before, from) = self.0.replace((buffer, bytes)).unwrap_or((buffer, 0));
        debug_assert_eq!(before, buffer, "Invariant: a charge belongs to one buffer");
        buffer.resize(from, bytes);
    }

    /// [`Charge::set`] in steps, for a size that every command changes: all threads share the counter.
    #[inline]
    pub fn set_roughly(&mut self, buffer: Buffer, bytes: usize) {
        const STEP: usize = 16 << 10;
        self.set(buffer, bytes / STEP * STEP);
    }

    /// Sets it to the size of a queue, which first gives back most of its room if it has shrunk.
    #[inline]
    pub fn fit<T>(&mut self, buffer: Buffer, queue: &mut VecDeque<T>) {
        /// A queue that is often empty must not allocate each time.
        const CAPACITY_MIN: usize = 64;
        let needed = queue.len().max(CAPACITY_MIN);
        if queue.capacity() > 4 * needed {
            queue.shrink_to(2 * needed);
        }
        self.set(buffer, heap_len::<T>(queue.capacity()));
    }
}

#[inline]
fn heap_len<T>(capacity: usize) -> usize {
    if capacity == 0 { 0 } else { block_len(capacity * size_of::<T>()) }
}

/// A clone of the owner takes as much memory again.
impl Clone for Charge {
    fn clone(&self) -> Self {
        self.0.map_or_else(Self::default, |(buffer, bytes)| buffer.charge(bytes))
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        if let Some((buffer, bytes)) = self.0 {
            buffer.resize(bytes, 0);
        }
    }
}

/// A vector that is a part of a buffer, wherever it moves and whichever thread drops it.
#[derive(Debug)]
pub struct ChargedVec<T> {
    items: Vec<T>,
    buffer: Buffer,
    charge: Charge,
}

impl<T> ChargedVec<T> {
    /// Changes the vector, and its charge with it.
    pub fn edit<R>(&mut self, change: impl FnOnce(&mut Vec<T>) -> R) -> R {
        let _growing = self.buffer.growing();
        let result = change(&mut self.items);
        self.charge.set(self.buffer, heap_len::<T>(self.items.capacity()));
        result
    }
}

impl<T> Deref for ChargedVec<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.items
    }
}

impl<T> DerefMut for ChargedVec<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.items
    }
}

impl<T> AsRef<[T]> for ChargedVec<T> {
    fn as_ref(&self) -> &[T] {
        &self.items
    }
}

/// See [`Buffer::growing`].
#[derive(Debug)]
pub struct Growing {
    outer: Option<(Buffer, i64)>,
    _this_thread: std::marker::PhantomData<*const ()>,
}

impl Growing {
    /// What this thread has allocated so far, give or take [`FLUSH_BYTES`](crate::FLUSH_BYTES).
    #[must_use]
    pub fn bytes(&self) -> usize {
        GROWING.get().map_or(0, |(_, balance)| growth(balance))
    }
}

impl Drop for Growing {
    #[inline]
    fn drop(&mut self) {
        if let Some((buffer, balance)) = GROWING.replace(self.outer) {
            buffer.resize(growth(balance), 0);
        }
    }
}

fn growth(balance: i64) -> usize {
    usize::try_from(balance).unwrap_or(0)
}

/// Called by the allocator before it adds this thread's balance to the memory in use.
pub(crate) fn note_flush(bytes: i64) {
    if let Some((buffer, balance)) = GROWING.get() {
        GROWING.set(Some((buffer, balance + bytes)));
        buffer.resize(growth(balance), growth(balance + bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_counts_from_its_allocation_until_its_charge_is_dropped() {
        let growing = Buffer::Backup.growing();
        let bytes = std::hint::black_box(vec![0u8; 4 << 20]);
        assert!(Buffer::Backup.bytes().abs_diff(4 << 20) < 1 << 17);
        let charge = Buffer::Backup.charge(bytes.capacity());
        drop(growing);
        assert_eq!(Buffer::Backup.bytes(), 4 << 20);
        drop(charge);
        assert_eq!(Buffer::Backup.bytes(), 0);
    }
}
