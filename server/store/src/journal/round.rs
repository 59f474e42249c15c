//! Lets the records of a pipeline share a sync. If the first of them woke the writer, that would sync a few, and the
//! others would need a second sync.

use std::cell::Cell;
use std::marker::PhantomData;

/// With this many queued bytes the writer begins anyway, so that a long round does not fill the queue.
const HELD_LEN_MAX: usize = 1 << 20;

thread_local! {
    /// Whether the open round of this thread has records; `None` outside a round.
    static HAS_RECORDS: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Notes that this thread has queued a record, and returns whether the writer may sleep on.
#[inline]
pub(super) fn holds_back(queued_len: usize) -> bool {
    let is_open = HAS_RECORDS.get().is_some();
    HAS_RECORDS.set(is_open.then_some(true));
    is_open && queued_len < HELD_LEN_MAX
}

/// While it is open, the records of this thread wake the writer only if somebody waits for them. Whoever polls
/// `Journal::written` must therefore call `Journal::release` first.
#[derive(Debug)]
#[must_use]
pub struct Round {
    _this_thread: PhantomData<*const ()>,
}

impl Round {
    /// Begins to hold back the records that this thread queues.
    #[inline]
    pub fn open() -> Self {
        HAS_RECORDS.set(Some(false));
        Self { _this_thread: PhantomData }
    }

    /// Ends it, and returns whether it has queued any.
    #[inline]
    pub(super) fn end(self) -> bool {
        HAS_RECORDS.get() == Some(true)
    }
}

impl Drop for Round {
    #[inline]
    fn drop(&mut self) {
        HAS_RECORDS.set(None);
    }
}
