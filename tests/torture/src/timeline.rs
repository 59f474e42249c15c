//! The timeline of a run, and what went wrong in it.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::Plan;

/// Shared by all threads of a run.
pub(super) struct Timeline {
    began: Instant,
    /// Whether lines also go to standard error.
    tells: bool,
    lines: Mutex<Vec<String>>,
    failures: Mutex<Vec<String>>,
}

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The machine's wall time since 1970.
pub(super) fn wall_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl Timeline {
    pub(super) fn new(plan: &Plan) -> Self {
        let (lines, failures) = Default::default();
        Self { began: Instant::now(), tells: plan.tells, lines, failures }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Adds a line, with the time of day in UTC, as the nodes' logs have it.
    pub(super) fn note(&self, text: &str) {
        let (wall, elapsed) = (wall_time(), self.elapsed().as_secs_f64());
        let (s, ms) = (wall.as_secs(), wall.subsec_millis());
        let (hour, minute, second) = (s / 3_600 % 24, s / 60 % 60, s % 60);
        let line = format!("{hour:02}:{minute:02}:{second:02}.{ms:03} {elapsed:>8.3}  {text}");
        if self.tells {
            eprintln!("{line}");
        }
        locked(&self.lines).push(line);
    }

    /// Notes that the cluster has broken a promise.
    pub(super) fn fail(&self, text: &str) {
        self.note(&format!("FAILED: {text}"));
        locked(&self.failures).push(format!("at {:.1?}: {text}", self.elapsed()));
    }

    pub(super) fn failures(&self) -> Vec<String> {
        locked(&self.failures).clone()
    }

    pub(super) fn text(&self) -> String {
        locked(&self.lines).iter().flat_map(|line| [line, "\n"]).collect()
    }
}
