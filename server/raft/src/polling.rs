//! Keeps a worker awake between small entries that follow one another closely.
//!
//! A client that waits for each of its writes, or a lock that passes from one waiter to the next,
//! leaves the processors idle several times per write. Waking them takes a quarter of the write's
//! time. So during such a series of entries one task polls: whenever its worker has nothing else to
//! do, it offers the processor to other threads and looks at the sockets again.
//!
//! Polling costs at most one processor. Large entries and pauses end it. So does a busy machine,
//! where a thread that has given its processor away gets it back later than one that wakes up.

use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::tasks;

/// Maximum number of proposals in a small entry. A lock's turn has three: a release, a grant and a
/// new request. With more clients the processors are busy anyway.
const PROPOSALS_MAX: u64 = 3;
/// Polling begins after this many entries of a series.
const SERIES_MIN: u32 = 16;
/// No more entries are counted. One that breaks a series halves the count, so two end the polling.
const SERIES_MAX: u32 = SERIES_MIN * 3;
/// If the processor comes back later than this, another thread has used up a time slice on it.
const STALL: Duration = Duration::from_millis(1);
/// After a stall, polling pauses for the stall's length times this factor, so stalls stay rare.
const REST_PER_STALL: u32 = 32;
const REST_MAX: Duration = Duration::from_secs(1);
/// If the task runs again within this time, its worker had nothing else to do.
const IDLE_TURN_MAX: Duration = Duration::from_micros(10);

/// One for all groups, because they share the workers.
static SERIES: Mutex<Series> = Mutex::new(Series::NEW);
/// With a single processor, or the time of less than two, polling would only take it from others.
static HAS_PROCESSORS: LazyLock<bool> =
    LazyLock::new(|| std::thread::available_parallelism().is_ok_and(|count| count.get() > 1));

/// The entries that were applied lately.
#[derive(Debug)]
struct Series {
    len: u32,
    /// Until when the next entry continues the series.
    due: Option<Instant>,
    rests_until: Option<Instant>,
    /// Whether the task that polls exists.
    is_polling: bool,
    /// The time spent on polling, in total.
    polled: Duration,
}

impl Series {
    const NEW: Self =
        Self { len: 0, due: None, rests_until: None, is_polling: false, polled: Duration::ZERO };

    /// Counts an entry. Returns whether the task must be started.
    fn add(&mut self, is_small: bool, patience: Duration, now: Instant) -> bool {
        let continues = is_small && self.due.is_some_and(|due| now < due);
        self.len = if continues { SERIES_MAX.min(self.len + 1) } else { self.len / 2 };
        self.due = Some(now + patience);
        self.pays(now) && !std::mem::replace(&mut self.is_polling, true)
    }

    fn pays(&self, now: Instant) -> bool {
        self.len >= SERIES_MIN
            && self.due.is_some_and(|due| now < due)
            && self.rests_until.is_none_or(|until| until <= now)
    }

    /// Notes that the processor was offered to other threads for `away`. Returns whether the task
    /// goes on.
    fn goes_on(&mut self, away: Duration, now: Instant) -> bool {
        if away > STALL {
            self.rests_until = Some(now + REST_MAX.min(away * REST_PER_STALL));
        }
        self.is_polling = self.pays(now);
        self.is_polling
    }
}

fn series() -> MutexGuard<'static, Series> {
    SERIES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// For how long the workers of this process have polled instead of sleeping, in total.
#[must_use]
pub fn polled() -> Duration {
    series().polled
}

/// Records one call of `apply`: the number of its entries, and of the proposals in them. The next
/// entry continues the series if it comes within `patience`; zero switches polling off.
pub(crate) fn note_applied(entries: u64, proposals: u64, patience: Duration) {
    if patience.is_zero() || !*HAS_PROCESSORS {
        return;
    }
    let is_small = entries == 1 && proposals <= PROPOSALS_MAX;
    if series().add(is_small, patience, Instant::now()) {
        tasks::spawn(poll());
    }
}

async fn poll() {
    loop {
        let began = Instant::now();
        // tokio runs all other tasks, and looks at sockets and timers without waiting.
        tokio::task::yield_now().await;
        let turned = Instant::now();
        let is_idle = turned - began <= IDLE_TURN_MAX;
        if is_idle {
            std::thread::yield_now();
        }
        let (now, mut series) = (Instant::now(), series());
        if is_idle {
            series.polled += now - began;
        }
        if !series.goes_on(now - turned, now) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_millis(1);
    const GAP: Duration = Duration::from_micros(400);

    /// Adds small entries, one every `gap`. Returns the numbers of those that start the task.
    fn add(series: &mut Series, now: &mut Instant, count: u32, gap: Duration) -> Vec<u32> {
        let starts = |_: &u32| {
            *now += gap;
            series.add(true, PATIENCE, *now)
        };
        (0..count).filter(starts).collect()
    }

    fn polling() -> (Series, Instant) {
        let (mut series, mut now) = (Series::NEW, Instant::now());
        assert_eq!(add(&mut series, &mut now, 1000, GAP), [SERIES_MIN]);
        (series, now)
    }

    #[test]
    fn entries_that_are_far_apart_start_nothing() {
        let (mut series, mut now) = (Series::NEW, Instant::now());
        assert_eq!(add(&mut series, &mut now, 1000, PATIENCE), []);
    }

    #[test]
    fn it_ends_when_the_next_entry_is_late() {
        let (mut series, mut now) = polling();
        assert!(series.goes_on(Duration::ZERO, now + GAP));
        assert!(!series.goes_on(Duration::ZERO, now + PATIENCE));
        // One slow write does not end the series.
        assert_eq!(add(&mut series, &mut now, 1, PATIENCE * 5), [0]);
    }

    #[test]
    fn two_large_entries_end_it() {
        let (mut series, now) = polling();
        let goes_on = [(); 2].map(|()| {
            series.add(false, PATIENCE, now);
            series.goes_on(Duration::ZERO, now)
        });
        assert_eq!(goes_on, [true, false]);
    }

    #[test]
    fn it_rests_after_a_stall() {
        let rest_after = |away| {
            let (mut series, mut now) = polling();
            assert!(!series.goes_on(away, now));
            GAP * (add(&mut series, &mut now, 10_000, GAP)[0] + 1)
        };
        assert_eq!(rest_after(STALL * 3), STALL * 3 * REST_PER_STALL);
        assert_eq!(rest_after(Duration::from_secs(600)), REST_MAX);
        let (mut series, now) = polling();
        assert!(series.goes_on(STALL, now));
    }
}
