//! The timeline of a run, and what went wrong in it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

/// Shared by all threads of a run.
pub(super) struct Timeline {
    began: Instant,
    /// Whether lines also go to standard output.
    tells: bool,
    lines: Mutex<Vec<String>>,
    failures: Mutex<Vec<String>>,
}

/// The machine's wall time since 1970.
pub(super) fn wall_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn time_of_day(wall: Duration) -> String {
    let (s, ms) = (wall.as_secs(), wall.subsec_millis());
    format!("{:02}:{:02}:{:02}.{ms:03}", s / 3_600 % 24, s / 60 % 60, s % 60)
}

impl Timeline {
    pub(super) fn quiet() -> Self {
        let (lines, failures) = Default::default();
        Self { began: Instant::now(), tells: false, lines, failures }
    }

    pub(super) fn printed() -> Self {
        Self { tells: true, ..Self::quiet() }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Adds a line, with the time of day in UTC, as the nodes' logs have it.
    pub(super) fn note(&self, text: &str) {
        let elapsed = self.elapsed().as_secs_f64();
        let line = format!("{} {elapsed:>8.3}  {text}", time_of_day(wall_time()));
        if self.tells {
            println!("{line}");
        }
        self.lines.lock().push(line);
    }

    /// Notes that the cluster has broken a promise.
    pub(super) fn fail(&self, text: &str) {
        self.note(&format!("FAILED: {text}"));
        self.failures.lock().push(format!("{text} (at {:.1?})", self.elapsed()));
    }

    /// Like [`Timeline::fail`], for what has happened earlier in the run.
    pub(super) fn fail_at(&self, at: Duration, text: &str) {
        let day_time = time_of_day(wall_time() + at - self.elapsed());
        let text = format!("at {at:.1?} ({day_time}) {text}");
        self.note(&format!("FAILED {text}"));
        self.failures.lock().push(text);
    }

    /// Runs checks that are assertions. A panic becomes a failure, and returns `None`.
    pub(super) fn catch<T>(&self, checks: impl FnOnce() -> T) -> Option<T> {
        let ended = catch_unwind(AssertUnwindSafe(checks));
        if let Err(panic) = &ended {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            self.fail(text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic"));
        }
        ended.ok()
    }

    pub(super) fn failures(&self) -> Vec<String> {
        self.failures.lock().clone()
    }

    pub(super) fn text(&self) -> String {
        self.lines.lock().iter().flat_map(|line| [line, "\n"]).collect()
    }
}
