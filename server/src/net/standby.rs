//! Keeps a member's second worker out of the way while the first has time to spare.
//!
//! A lone write passes through about twenty tasks on the leader, one after the other. tokio wakes the
//! other worker whenever two of them are ready at once, which costs more than running both. So a
//! worker that is woken again and again stands by: it sleeps inside a task, where tokio does not wake
//! it. It goes back to work when the other one is busy, as with a long task that would delay
//! heartbeats, and when the other one has nothing to do any more.
//!
//! Invariant: a worker stands by only if the other is awake at that moment. The other then watches
//! the sockets and timers when it sleeps next. One that sleeps already may not be watching them.

use std::cell::Cell;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use holdfast_raft::polling::polled;

/// This works for two workers only. Of more, tokio would wake a third.
pub(super) const WORKERS: usize = 2;
/// How often the worker that stands by looks at the other.
const STEP: Duration = Duration::from_millis(2);
/// It goes back to work if the other was awake for this share of a step.
const BUSY: f64 = 0.85;
/// A worker stands by after as many wake-ups, each within a step after the one before. Large entries
/// interrupt such a series, and both workers pay for them.
const WAKE_UPS_MIN: u32 = 32;

thread_local! {
    /// When this thread woke up last, and how many times in a row that was within a step.
    static WAKE_UPS: Cell<Option<(Instant, u32)>> = const { Cell::new(None) };
}

/// What the two workers of a runtime know about each other.
#[derive(Debug)]
pub(super) struct Standby(Mutex<State>);

#[derive(Debug)]
struct State {
    /// Workers that neither sleep nor stand by.
    awake: usize,
    /// When their number changed last.
    changed: Instant,
    /// For how long none was awake before that, in total.
    asleep: Duration,
    /// Whether a worker stands by, or is about to.
    is_taken: bool,
    /// For how long workers stood by, in total.
    stood_by: Duration,
}

impl State {
    /// For how long no worker was awake, in total.
    fn asleep_until(&self, now: Instant) -> Duration {
        self.asleep + if self.awake == 0 { now - self.changed } else { Duration::ZERO }
    }

    fn set_awake(&mut self, awake: usize, now: Instant) {
        (self.asleep, self.changed, self.awake) = (self.asleep_until(now), now, awake);
    }
}

impl Standby {
    pub(super) fn new() -> Self {
        let (changed, asleep, stood_by) = (Instant::now(), Duration::ZERO, Duration::ZERO);
        Self(Mutex::new(State { awake: WORKERS, changed, asleep, is_taken: false, stood_by }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time that tokio counts as work although a worker stood by.
    pub(super) fn stood_by(&self) -> Duration {
        self.state().stood_by
    }

    /// To be called before a worker sleeps.
    pub(super) fn before_sleep(self: &Arc<Self>) {
        let mut state = self.state();
        let others = state.awake - 1;
        state.set_awake(others, Instant::now());
        let is_woken_often = WAKE_UPS.get().is_some_and(|(_, count)| count >= WAKE_UPS_MIN);
        if is_woken_often && others > 0 && !std::mem::replace(&mut state.is_taken, true) {
            drop(state);
            // Not right here, where tokio may believe that this worker is looking for tasks. It
            // would then not wake the other one either.
            let standby = Arc::clone(self);
            tokio::spawn(async move { standby.stand_by() });
        }
    }

    /// To be called when a worker has woken up.
    pub(super) fn after_sleep(&self) {
        let mut state = self.state();
        let (awake, now) = (state.awake + 1, Instant::now());
        state.set_awake(awake, now);
        let recent = WAKE_UPS.get().filter(|(at, _)| now - *at < STEP);
        WAKE_UPS.set(Some((now, recent.map_or(0, |(_, count)| count.saturating_add(1)))));
    }

    fn stand_by(&self) {
        let mut state = self.state();
        if state.awake == WORKERS {
            let began = Instant::now();
            state.set_awake(WORKERS - 1, began);
            let mut now = began;
            loop {
                let (step_began, asleep_before) = (now, state.asleep_until(now));
                drop(state);
                let polled_before = polled();
                std::thread::sleep(STEP);
                let polled = polled() - polled_before;
                (state, now) = (self.state(), Instant::now());
                let idle = state.asleep_until(now) - asleep_before + polled;
                if !has_time_to_spare(idle, now - step_began) {
                    break;
                }
            }
            let awake = state.awake + 1;
            state.set_awake(awake, now);
            state.stood_by += now - began;
            WAKE_UPS.take();
        }
        state.is_taken = false;
    }
}

/// Whether a worker that has slept or polled for a part of a step has work, but not too much.
fn has_time_to_spare(idle: Duration, step: Duration) -> bool {
    idle < step && idle > step.mul_f64(1.0 - BUSY)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::net::workers::Runtimes;

    const PATIENCE: Duration = Duration::from_secs(60);

    #[test]
    fn it_lasts_while_the_other_worker_has_some_work_but_not_much() {
        let lasts = |asleep_us| has_time_to_spare(Duration::from_micros(asleep_us), STEP);
        assert_eq!([0, 200, 1000, 1999, 2000].map(lasts), [false, false, true, true, false]);
    }

    #[test]
    fn only_wake_ups_in_quick_succession_count() {
        let count_after = |last: Instant| {
            WAKE_UPS.set(Some((last, 5)));
            Standby::new().after_sleep();
            WAKE_UPS.get().map(|(_, count)| count)
        };
        assert_eq!(count_after(Instant::now() + PATIENCE), Some(6));
        assert_eq!(count_after(Instant::now().checked_sub(STEP).expect("a time")), Some(0));
    }

    #[test]
    fn no_worker_stands_by_while_the_other_sleeps() {
        let standby = Arc::new(Standby::new());
        standby.before_sleep();
        standby.stand_by();
        assert_eq!(standby.stood_by(), Duration::ZERO);
        standby.after_sleep();
        standby.stand_by();
        assert!(standby.stood_by() >= STEP);
    }

    #[test]
    fn tasks_behind_a_long_one_run_although_a_worker_stands_by() {
        let runtimes = Runtimes::start(WORKERS, true).expect("threads");
        let workers = runtimes.run(std::future::ready);
        let (standby, runtime) = (workers.standby().expect("a member's"), &workers.handles()[0]);
        let began = Instant::now();
        while standby.stood_by() < STEP * 20 {
            assert!(began.elapsed() < PATIENCE, "no worker stands by");
            let (done, all_done) = mpsc::channel();
            // Several tasks that are ready at once wake both workers.
            runtime.spawn(async move {
                for done in std::iter::repeat_n(done, 3) {
                    tokio::spawn(async move {
                        std::thread::sleep(STEP / 20);
                        // A busy machine would interrupt the series.
                        WAKE_UPS.set(Some((Instant::now(), WAKE_UPS_MIN)));
                        done.send(())
                    });
                }
            });
            (0..3).for_each(|_| all_done.recv_timeout(PATIENCE).expect("a short task"));
            std::thread::sleep(STEP / 8);
            if standby.state().is_taken {
                let ((end, ended), (begin, begun)) = (mpsc::channel(), mpsc::channel());
                let long = runtime.spawn(async move {
                    begin.send(()).expect("the test waits");
                    ended.recv_timeout(PATIENCE)
                });
                begun.recv().expect("the long task");
                runtime.spawn(async move { end.send(()) });
                assert_eq!(runtime.block_on(long).expect("no panic"), Ok(()));
            }
        }
        // The time in which a worker stood by is no work.
        let (busy, metrics) = (Duration::from_micros(workers.busy_us()), runtime.metrics());
        let awake: Duration = (0..WORKERS).map(|at| metrics.worker_total_busy_duration(at)).sum();
        assert!(busy <= awake.saturating_sub(STEP * 20), "{busy:?} of {awake:?}");
    }
}
