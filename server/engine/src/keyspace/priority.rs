//! The right of one script to wait for further shards while it holds some.
//!
//! Invariant: every other script that lacks some shards can be undone. It starts again instead of waiting, so
//! no two scripts wait for each other.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// Whether a script has the priority. On a cache line of its own, because scripts write to it.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(super) struct PriorityFlag(AtomicBool);

impl PriorityFlag {
    pub(super) fn try_take(&self) -> Option<Priority<'_>> {
        let is_taken = self.0.load(Relaxed) || self.0.swap(true, Relaxed);
        if is_taken { None } else { Some(Priority(&self.0)) }
    }
}

/// The priority of a script, until this is dropped.
#[derive(Debug)]
pub struct Priority<'k>(&'k AtomicBool);

impl Drop for Priority<'_> {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}
