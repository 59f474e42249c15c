//! Lets the clients that wake a worker run in the order in which their commands have arrived.
//!
//! tokio runs the task first that it has woken last, and the others in order. So a PUBLISH would overtake the SUBSCRIBE
//! that its program has sent just before on another connection. The switch for that is not stable.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;

use futures_util::future::BoxFuture;

thread_local! {
    /// Whether no client has run on this thread since it has slept.
    static HAS_WOKEN: Cell<bool> = const { Cell::new(false) };
}

/// To be called by a worker when it stops sleeping.
pub(super) fn note_wakeup() {
    HAS_WOKEN.set(true);
}

/// Lets a client's task go to the end of the worker's queue if it is the first one after a wake-up.
pub(super) fn in_order(mut task: BoxFuture<'static, ()>) -> impl Future<Output = ()> {
    poll_fn(move |context| {
        if HAS_WOKEN.replace(false) {
            // `yield_now` would also cost a system call.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        task.as_mut().poll(context)
    })
}
