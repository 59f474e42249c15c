//! Tells the parts of a value that they are cloned for a snapshot, so that the types around them can derive `Clone`.

use std::cell::Cell;

thread_local! {
    static IS_FOR_SNAPSHOT: Cell<bool> = const { Cell::new(false) };
}

/// Runs `clone`, whose result shares its copy-on-write parts with the original.
pub fn for_snapshot<T>(clone: impl FnOnce() -> T) -> T {
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            IS_FOR_SNAPSHOT.set(false);
        }
    }
    IS_FOR_SNAPSHOT.set(true);
    let _reset = Reset;
    clone()
}

#[inline]
pub(super) fn is_for_snapshot() -> bool {
    IS_FOR_SNAPSHOT.get()
}
