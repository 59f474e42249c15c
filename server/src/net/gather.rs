//! A worker with many clients first runs all requests that have arrived, and then sends the replies. The
//! program that reads them is then woken once instead of for each. Nobody waits for further requests.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;

/// Clients are counted over this time.
const WINDOW_US: u64 = 20_000;
/// Replies gather from this number of active clients on.
const CROWD: u32 = 16;

/// The clients that a worker has lately served.
#[derive(Debug, Clone, Copy, Default)]
struct Window {
    number: u32,
    clients: u32,
    follows_crowd: bool,
}

thread_local! {
    static WINDOW: Cell<Window> = Cell::default();
}

/// Notes that this worker serves a client once more. `last_window` belongs to the client.
#[inline]
pub(super) fn served(last_window: &mut u32, now_us: u64) {
    let (number, mut window) = ((now_us / WINDOW_US) as u32, WINDOW.get());
    if number != window.number {
        window = Window { number, clients: 0, follows_crowd: window.clients >= CROWD };
    }
    window.clients += u32::from(std::mem::replace(last_window, number) != number);
    WINDOW.set(window);
}

/// Lets the other clients that are ready run first, if this worker gathers replies. Unlike
/// tokio's `yield_now`, it does not wait until the sockets have been looked at again.
pub(super) async fn let_others_run() {
    let mut yields = WINDOW.get().follows_crowd;
    poll_fn(|context| {
        if !std::mem::take(&mut yields) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_clients_are_a_crowd_and_many_requests_of_one_are_not() {
        let mut one = 0;
        (0..CROWD).for_each(|_| served(&mut 0, WINDOW_US));
        (0..CROWD).for_each(|_| served(&mut one, 2 * WINDOW_US));
        assert!(WINDOW.get().follows_crowd);
        served(&mut one, 3 * WINDOW_US);
        assert!(!WINDOW.get().follows_crowd);
    }
}
