//! Lets requests gather before a busy worker looks at its sockets again.
//!
//! If many clients send one small request at a time, a worker that is just faster than they are
//! sleeps and wakes up for nearly every request, which costs more than the request. Such a worker
//! pauses before it sleeps, while more requests arrive, and then serves them together. A pause is a
//! small part of the time between two requests of a client. A worker does not pause if it has few
//! clients, if they send again at once or wait for the disk, if it has little to do or little time
//! to spare, or if every processor has a worker: the end of a pause would then interrupt a client.
//!
//! A worker with many clients that does not pause first runs all requests that have arrived, and
//! then sends the replies. The program that reads them is then woken once instead of for each.
//! If the worker has time to pause, that program is awake anyway and should get each reply at once.

use std::cell::RefCell;
use std::future::poll_fn;
use std::ops::{Range, RangeInclusive};
use std::task::Poll;
use std::time::{Duration, Instant};

/// The system usually adds this to a sleep.
const TIMER_SLACK_US: u64 = 50;
/// The shortest and the longest pause.
const PAUSE_US: RangeInclusive<u64> = TIMER_SLACK_US + 1..=150;
/// A client's cycle, the time between two of its requests, lasts this many pauses on average.
const PAUSES_PER_CYCLE: u64 = 6;
/// A shorter cycle would suffer from any pause. At most one in `HURRIED_ONE_IN` may be that short.
const HURRIED_US: u64 = 250;
const HURRIED_ONE_IN: u64 = 8;
/// How often a worker decides whether to pause.
const WINDOW_US: u64 = 20_000;
/// Pauses pay if the worker is awake for this percentage of its time without them. Below that they only
/// delay replies. Above it the clients wait for the worker already.
const AWAKE_PERCENT: Range<u64> = 40..96;
/// A worker that is awake for this percentage although it pauses has no time to spare for them.
const AWAKE_PERCENT_WITH_PAUSES_MAX: u64 = 77;
/// If already the first window with pauses shows that, as many windows without them follow.
const WINDOWS_AFTER_FAILURE: u32 = 4;
/// After this many windows with pauses comes one without, which shows whether they still pay.
const WINDOWS_IN_A_ROW: u32 = 16;
/// Requests and replies gather from this number of active clients on.
const CROWD: u32 = 16;

thread_local! {
    static WORKER: RefCell<Worker> = RefCell::new(Worker::default());
}

/// What a worker has done since its last decision.
#[derive(Debug, Default)]
struct Window {
    number: u32,
    began_us: u64,
    /// Clients that were served.
    clients: u32,
    /// How often a client was served, and how often one that a pause would harm.
    rounds: u64,
    hurried: u64,
    /// The sum of the clients' cycles, without what would not lengthen a pause.
    cycles_us: u64,
    asleep_us: u64,
}

#[derive(Debug, Default)]
struct Worker {
    window: Window,
    fell_asleep_us: u64,
    gathers_replies: bool,
    pause_us: Option<u64>,
    /// Windows in a row with pauses.
    paused_windows: u32,
    /// Windows until pauses may be tried again.
    barred_windows: u32,
}

impl Worker {
    fn served(&mut self, last_window: &mut u32, cycle_us: u64) {
        let window = &mut self.window;
        window.rounds += 1;
        window.hurried += u64::from(cycle_us < HURRIED_US);
        window.cycles_us += cycle_us.min(PAUSE_US.end() * PAUSES_PER_CYCLE);
        window.clients += u32::from(*last_window != window.number);
        *last_window = window.number;
    }

    /// Called before the worker sleeps. Returns for how long it should pause first.
    fn sleeps(&mut self, now_us: u64, may_pause: bool) -> Option<u64> {
        self.fell_asleep_us = now_us;
        if now_us - self.window.began_us >= WINDOW_US {
            self.decide(now_us, may_pause);
        }
        self.pause_us.filter(|_| may_pause)
    }

    fn wakes_up(&mut self, now_us: u64) {
        self.window.asleep_us += now_us - self.fell_asleep_us;
    }

    fn decide(&mut self, now_us: u64, may_pause: bool) {
        let number = self.window.number.wrapping_add(1);
        let next = Window { number, began_us: now_us, ..Window::default() };
        let Window { began_us, clients, rounds, hurried, cycles_us, asleep_us, .. } =
            std::mem::replace(&mut self.window, next);
        let awake_percent = 100u64.saturating_sub(asleep_us * 100 / (now_us - began_us));
        let has_crowd = clients >= CROWD;
        let pays = match self.paused_windows {
            0 => self.barred_windows == 0 && AWAKE_PERCENT.contains(&awake_percent),
            windows => windows < WINDOWS_IN_A_ROW && awake_percent < AWAKE_PERCENT_WITH_PAUSES_MAX,
        };
        self.barred_windows = match self.paused_windows {
            1 if !pays => WINDOWS_AFTER_FAILURE - 1,
            _ => self.barred_windows.saturating_sub(1),
        };
        let pauses = may_pause && pays && has_crowd && hurried * HURRIED_ONE_IN <= rounds;
        self.gathers_replies = has_crowd && !pauses;
        self.paused_windows = if pauses { self.paused_windows + 1 } else { 0 };
        self.pause_us =
            pauses.then(|| (cycles_us / rounds / PAUSES_PER_CYCLE).max(*PAUSE_US.start()));
    }
}

fn now_us() -> u64 {
    thread_local! {
        static BEGAN: Instant = Instant::now();
    }
    BEGAN.with(|began| began.elapsed().as_micros() as u64)
}

/// Notes that this worker serves a client once more. `last_window` belongs to the client, and
/// `cycle_us` is the time since it was last served.
#[inline]
pub(super) fn served(last_window: &mut u32, cycle_us: u64) {
    WORKER.with_borrow_mut(|worker| worker.served(last_window, cycle_us));
}

/// Notes that the replies of a client wait for the disk. Its requests gather during syncs anyway,
/// and a pause would delay the replies that a sync has released.
pub(super) fn waits_for_disk() {
    WORKER.with_borrow_mut(|worker| worker.window.hurried += 1);
}

/// Lets the other clients that are ready run first, if this worker gathers replies. Unlike
/// tokio's `yield_now`, it does not wait until the sockets have been looked at again.
pub(super) async fn let_others_run() {
    let mut yields = WORKER.with_borrow(|worker| worker.gathers_replies);
    poll_fn(|context| {
        if !std::mem::take(&mut yields) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// To be called before this worker sleeps. It pauses only if there is a processor without a worker.
pub(super) fn before_sleep(has_free_processor: bool) {
    let pause_us = WORKER.with_borrow_mut(|worker| worker.sleeps(now_us(), has_free_processor));
    if let Some(pause_us) = pause_us {
        std::thread::sleep(Duration::from_micros(pause_us - TIMER_SLACK_US));
    }
}

/// To be called when this worker has woken up.
pub(super) fn after_sleep() {
    WORKER.with_borrow_mut(|worker| worker.wakes_up(now_us()));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients that are served in turn, each once in `cycle_us`, by a worker that is awake for these
    /// percentages of its time: without pauses, and with them.
    struct Load {
        clients: usize,
        cycle_us: u64,
        awake_percent: (u64, u64),
        has_free_processor: bool,
    }

    const BUSY: Load =
        Load { clients: 50, cycle_us: 600, awake_percent: (70, 35), has_free_processor: true };

    /// Plays 100 windows. Returns the pause after each that has one.
    fn play(worker: &mut Worker, load: &Load) -> Vec<u64> {
        let mut seen = vec![u32::MAX; load.clients];
        let window = |_| {
            for _ in 0..WINDOW_US / load.cycle_us {
                seen.iter_mut().for_each(|seen| worker.served(seen, load.cycle_us));
            }
            let (without, with) = load.awake_percent;
            let awake = if worker.pause_us.is_some() { with } else { without };
            let began_us = worker.window.began_us;
            worker.wakes_up(began_us + WINDOW_US * (100 - awake) / 100);
            worker.sleeps(began_us + WINDOW_US, load.has_free_processor)
        };
        (0..100).filter_map(window).collect()
    }

    #[test]
    fn many_small_requests_gather_for_a_part_of_their_cycle() {
        let mut worker = Worker::default();
        assert_eq!(play(&mut worker, &BUSY), [100; 95]);
        assert_eq!(play(&mut worker, &Load { cycle_us: 5000, ..BUSY }).last(), Some(&150));
        assert_eq!(play(&mut worker, &Load { cycle_us: 300, ..BUSY }).last(), Some(&51));
    }

    #[test]
    fn clients_that_wait_for_the_disk_end_the_pauses() {
        let pauses_after = |waits: u64| {
            (0..waits).for_each(|_| waits_for_disk());
            WORKER.with_borrow_mut(|worker| play(worker, &BUSY).len())
        };
        let undisturbed = pauses_after(0);
        WORKER.take();
        assert!(pauses_after(WINDOW_US) < undisturbed);
    }

    #[test]
    fn a_worker_with_little_time_to_spare_seldom_tries_pauses() {
        let mut worker = Worker::default();
        assert_eq!(play(&mut worker, &Load { awake_percent: (88, 82), ..BUSY }).len(), 20);
        assert!(play(&mut worker, &Load { awake_percent: (88, 70), ..BUSY }).len() > 90);
    }

    #[test]
    fn pauses_end_at_once_when_the_last_processor_gets_a_worker() {
        let mut worker = Worker::default();
        play(&mut worker, &BUSY);
        let now_us = worker.window.began_us;
        assert_eq!((worker.sleeps(now_us, true), worker.sleeps(now_us, false)), (Some(100), None));
    }

    #[test]
    fn replies_gather_for_many_clients_unless_the_worker_pauses() {
        for (load, gathers) in [
            (BUSY, false),
            (Load { clients: 8, ..BUSY }, false),
            (Load { awake_percent: (99, 99), ..BUSY }, true),
            (Load { has_free_processor: false, ..BUSY }, true),
        ] {
            let mut worker = Worker::default();
            play(&mut worker, &load);
            assert_eq!(worker.gathers_replies, gathers);
        }
    }

    #[test]
    fn pauses_end_when_nothing_is_gained() {
        for (load, windows_max) in [
            (Load { clients: 0, ..BUSY }, 0),
            (Load { clients: 8, ..BUSY }, 0),
            (Load { cycle_us: 200, ..BUSY }, 0),
            (Load { awake_percent: (99, 88), ..BUSY }, 0),
            (Load { has_free_processor: false, ..BUSY }, 0),
            (Load { awake_percent: (30, 20), ..BUSY }, WINDOWS_IN_A_ROW as usize),
        ] {
            assert!(play(&mut Worker::default(), &load).is_empty());
            let mut worker = Worker::default();
            play(&mut worker, &BUSY);
            assert!(play(&mut worker, &load).len() <= windows_max);
        }
    }
}
