//! The context in which a command runs, and the order of writes.
//!
//! Without a cluster the shard locks order writes, and this module numbers them. In a cluster the
//! Raft log orders and numbers them (`holdfast_raft`).

use std::cell::Cell;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::context::{Context, PROTOCOL, Touch};
use holdfast_engine::time::{ClockMillis, DbIndex};

/// Bits of a thread's own range of sequence numbers. Numbers are unique without a shared counter.
/// Without a cluster they are only compared for equality.
const RANGE_BITS: u32 = 38;

/// Range 0 is reserved for commands that are replayed before the first client connects.
static NEXT_RANGE: AtomicU64 = AtomicU64::new(1);

thread_local! {
    static NEXT: Cell<u64> = const { Cell::new(0) };
}

/// A number that no other command of this process has.
#[inline]
#[must_use]
pub fn next_sequence() -> u64 {
    NEXT.with(|next| {
        let mut number = next.get();
        // At the end of a range, and when the thread starts, take the next free range.
        if number & ((1 << RANGE_BITS) - 1) == 0 {
            number = (NEXT_RANGE.fetch_add(1, Relaxed) << RANGE_BITS) + 1;
        }
        next.set(number + 1);
        number
    })
}

/// The context of a command that runs at `now`.
#[inline]
#[must_use]
pub fn new(db: DbIndex, now: ClockMillis, touch: Touch) -> Context {
    let sequence = next_sequence();
    // The finalizer of splitmix64: adjacent sequence numbers must not yield similar seeds.
    let mut seed = sequence.wrapping_add(now.0 as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    seed ^= seed >> 32;
    Context { db, now, seed, sequence, touch, protocol: PROTOCOL }
}
