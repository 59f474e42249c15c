//! Tells the parts of a value that a snapshot clones or drops them, so that the types around them need not know.

use std::cell::Cell;
use std::ops::Deref;

thread_local! {
    static IS_FOR_SNAPSHOT: Cell<bool> = const { Cell::new(false) };
}

/// A snapshot's read-only clone of a value. It shares its copy-on-write parts with the original.
pub struct Frozen<T>(Option<T>);

impl<T> Frozen<T> {
    /// Keeps what `clone` returns.
    pub fn new(clone: impl FnOnce() -> T) -> Self {
        Self(Some(for_snapshot(clone)))
    }

    /// Hands the clone to `work`, which may drop it part by part, but must drop no part of a live value.
    pub fn consume(mut self, work: impl FnOnce(T)) {
        if let Some(clone) = self.0.take() {
            for_snapshot(|| work(clone));
        }
    }
}

impl<T> Deref for Frozen<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("Invariant: only dropping takes the value")
    }
}

impl<T> Drop for Frozen<T> {
    fn drop(&mut self) {
        for_snapshot(|| self.0 = None);
    }
}

fn for_snapshot<T>(work: impl FnOnce() -> T) -> T {
    struct Reset(bool);
    impl Drop for Reset {
        fn drop(&mut self) {
            IS_FOR_SNAPSHOT.set(self.0);
        }
    }
    let _reset = Reset(IS_FOR_SNAPSHOT.replace(true));
    work()
}

#[inline]
pub(super) fn is_for_snapshot() -> bool {
    IS_FOR_SNAPSHOT.get()
}
