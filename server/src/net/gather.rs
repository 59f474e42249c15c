//! Lets requests gather before a busy worker looks at its sockets again.
//!
//! If many clients send one small request at a time, a worker that is just faster than they are
//! sleeps and wakes up for nearly every request, which costs more than the request. Such a worker
//! sleeps about 50 µs longer each time, while a few more requests arrive, and then serves them
//! together. It does so only while the clients get as much done as before, and never with few
//! clients, because these would wait for one another.
//!
//! Replies gather, too: with many clients a worker first runs all requests that have arrived, and
//! then sends the replies. The program that reads them is then woken once instead of for each.

use std::cell::RefCell;
use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

/// The system adds its timer slack to this, usually 50 µs.
const PAUSE: Duration = Duration::from_micros(1);
/// How long a pause takes with the slack, µs.
const PAUSE_US: f64 = 55.0;
/// How often a worker decides whether to pause.
const WINDOW_US: u64 = 50_000;
/// A worker that sleeps for a greater part of its time is not busy. That part includes falling asleep and
/// waking up, which take half of the time of a worker that does so for each request.
const ASLEEP_MAX: f64 = 0.6;
/// During a pause at most this part of the active clients may send something.
const GATHERED_MAX: f64 = 0.125;
/// If a worker serves more rounds than this each time that it wakes up, enough gathers anyway.
const ROUNDS_PER_SLEEP_MAX: u32 = 16;
/// The clients must get at least this part of what they got done before.
const RATE_MIN: f64 = 0.75;
/// How long a worker does without pauses after they did not pay.
const BACK_OFF_US: u64 = 500_000;
/// Replies gather from this number of active clients on.
const CROWD: u32 = 16;

thread_local! {
    static WORKER: RefCell<Worker> = RefCell::new(Worker::default());
}

/// What a worker has done in the current window.
#[derive(Debug, Default)]
struct Worker {
    /// The number of the window, and when it began.
    window: u32,
    began_us: u64,
    /// Clients that were served.
    clients: u32,
    /// How often a client was served.
    rounds: u32,
    sleeps: u32,
    asleep_us: u64,
    fell_asleep_us: u64,
    /// Rounds per window before pauses began. `None` without pauses.
    before: Option<f64>,
    not_before_us: u64,
}

impl Worker {
    fn served(&mut self, last_window: &mut u32) {
        self.rounds += 1;
        if *last_window != self.window {
            *last_window = self.window;
            self.clients += 1;
        }
    }

    /// Called before the worker sleeps. Returns whether it should pause first.
    fn sleeps(&mut self, now_us: u64) -> bool {
        self.sleeps += 1;
        self.fell_asleep_us = now_us;
        if now_us - self.began_us >= WINDOW_US {
            self.decide(now_us);
        }
        self.before.is_some()
    }

    fn wakes_up(&mut self, now_us: u64) {
        self.asleep_us += now_us - self.fell_asleep_us;
    }

    fn decide(&mut self, now_us: u64) {
        let passed_us = (now_us - self.began_us) as f64;
        let rate = f64::from(self.rounds) / passed_us;
        let may_gather = self.rounds > 0
            && self.rounds <= self.sleeps * ROUNDS_PER_SLEEP_MAX
            && rate * PAUSE_US <= f64::from(self.clients) * GATHERED_MAX;
        self.before = match self.before {
            None => {
                let is_busy = self.asleep_us as f64 <= passed_us * ASLEEP_MAX;
                (is_busy && may_gather && now_us >= self.not_before_us).then_some(rate)
            }
            Some(before) if may_gather && rate >= before * RATE_MIN => Some(before),
            Some(_) => {
                self.not_before_us = now_us + BACK_OFF_US;
                None
            }
        };
        self.window = self.window.wrapping_add(1);
        self.began_us = now_us;
        (self.clients, self.rounds, self.sleeps, self.asleep_us) = (0, 0, 0, 0);
    }
}

fn now_us() -> u64 {
    thread_local! {
        static BEGAN: Instant = Instant::now();
    }
    BEGAN.with(|began| began.elapsed().as_micros() as u64)
}

/// Notes that this worker serves a client once more. `last_window` belongs to the client.
#[inline]
pub(super) fn served(last_window: &mut u32) {
    WORKER.with_borrow_mut(|worker| worker.served(last_window));
}

/// Lets the other clients that are ready run first, if this worker has many. Unlike tokio's
/// `yield_now`, it does not wait until the sockets have been looked at again.
pub(super) async fn let_others_run() {
    let mut yields = WORKER.with_borrow(|worker| worker.clients >= CROWD);
    poll_fn(|context| {
        if !std::mem::take(&mut yields) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// To be called before this worker sleeps.
pub(super) fn before_sleep() {
    if WORKER.with_borrow_mut(|worker| worker.sleeps(now_us())) {
        std::thread::sleep(PAUSE);
    }
}

/// To be called when this worker has woken up.
pub(super) fn after_sleep() {
    WORKER.with_borrow_mut(|worker| worker.wakes_up(now_us()));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays `windows` windows in which each of `clients` is served `rounds` times, and the worker
    /// sleeps after every `together` rounds, for `asleep` of its time. Returns in how many it
    /// pauses.
    fn play(
        worker: &mut Worker,
        windows: u64,
        clients: u32,
        (rounds, together, asleep): (u32, u32, f64),
    ) -> u64 {
        let mut seen = vec![u32::MAX; clients as usize];
        let mut pauses = 0;
        for _ in 0..windows {
            let began_us = worker.began_us;
            let total = rounds * clients;
            for round in 0..total {
                worker.served(&mut seen[(round % clients) as usize]);
                if round % together == 0 {
                    let now_us = began_us + u64::from(round) * (WINDOW_US - 100) / u64::from(total);
                    worker.sleeps(now_us);
                    let step = f64::from(together) * WINDOW_US as f64 / f64::from(total);
                    worker.wakes_up(now_us + (step * asleep) as u64);
                }
            }
            pauses += u64::from(worker.sleeps(began_us + WINDOW_US));
            worker.wakes_up(began_us + WINDOW_US);
        }
        pauses
    }

    #[test]
    fn many_small_requests_gather() {
        let mut worker = Worker::default();
        assert!(play(&mut worker, 100, 50, (60, 2, 0.2)) > 95);
        // As soon as the clients get less done, the worker does without pauses for a while.
        assert!(play(&mut worker, 9, 50, (40, 2, 0.2)) < 2);
        // Then it tries again, also if half of its time goes into waking up.
        assert!(play(&mut worker, 100, 50, (60, 1, 0.5)) > 90);
        // Without clients there is nothing to gather.
        assert_eq!(play(&mut Worker::default(), 9, 0, (0, 1, 1.0)), 0);
    }

    #[test]
    fn nobody_waits_where_nothing_is_gained() {
        // Few clients; a worker at half of its greatest rate; requests that gather anyway.
        assert_eq!(play(&mut Worker::default(), 100, 8, (375, 2, 0.2)), 0);
        assert_eq!(play(&mut Worker::default(), 100, 50, (30, 1, 0.75)), 0);
        assert_eq!(play(&mut Worker::default(), 100, 50, (60, 20, 0.1)), 0);
    }
}
