//! Each thread's balance of the bytes that it has allocated and freed.
//!
//! Invariant: a thread's balance reaches the shared count when the thread ends, whoever has started it. Otherwise
//! every snapshot, and every thread of a pool, would move the count for good.

use std::cell::Cell;
use std::ffi::c_void;
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use crate::buffers;

/// A thread adds its balance to the shared count once it is further from 0 than this.
pub const FLUSH_BYTES: i64 = 64 << 10;

#[repr(align(128))]
pub(crate) struct Shared {
    pub(crate) used: AtomicI64,
    pub(crate) peak: AtomicI64,
}

pub(crate) static SHARED: Shared = Shared { used: AtomicI64::new(0), peak: AtomicI64::new(0) };

/// Stands for a balance of 0 before a thread's first allocation and after its end. It is so large that the next
/// change takes the slow path, so the fast one needs no further test.
const UNWATCHED: i64 = 1 << 62;

thread_local! {
    // These are `const` and have no destructor. So they can be used at any time in a thread's life, and
    // using them never allocates.
    pub(crate) static BALANCE: Cell<i64> = const { Cell::new(UNWATCHED) };
    static HAS_ENDED: Cell<bool> = const { Cell::new(false) };
}

#[inline]
pub(crate) fn count(bytes: i64) {
    let sum = BALANCE.get() + bytes;
    BALANCE.set(sum);
    if sum.unsigned_abs() > FLUSH_BYTES.unsigned_abs() {
        settle();
    }
}

/// Adds this thread's balance to the shared count.
#[cold]
pub fn settle() {
    let mut balance = BALANCE.replace(0);
    if balance > UNWATCHED / 2 {
        balance -= UNWATCHED;
        if HAS_ENDED.get() {
            BALANCE.set(UNWATCHED);
        } else {
            watch_thread();
        }
    }
    flush(balance);
}

fn flush(bytes: i64) {
    buffers::note_flush(bytes);
    let used = SHARED.used.fetch_add(bytes, Relaxed) + bytes;
    // Most flushes reach no new peak, and a needless write would slow down readers of the line.
    if used > SHARED.peak.load(Relaxed) {
        SHARED.peak.fetch_max(used, Relaxed);
    }
}

/// Has [`end_thread`] called when this thread ends. Rust's own destructors of thread-local values may allocate.
fn watch_thread() {
    static KEY: OnceLock<Option<libc::pthread_key_t>> = OnceLock::new();
    let key = KEY.get_or_init(|| {
        let mut key = 0;
        // SAFETY: `key` is valid for a write, and the destructor ignores its argument.
        (unsafe { libc::pthread_key_create(&raw mut key, Some(end_thread)) } == 0).then_some(key)
    });
    if let Some(key) = *key {
        // SAFETY: the key exists. The value is never read, and only must not be null.
        unsafe { libc::pthread_setspecific(key, ptr::dangling()) };
    }
}

extern "C" fn end_thread(_: *mut c_void) {
    settle();
    HAS_ENDED.set(true);
    BALANCE.set(UNWATCHED);
}
