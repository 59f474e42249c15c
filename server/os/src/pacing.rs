//! Lets heavy work on the disk yield to the journal or the Raft log, whose syncs wait for whatever the disk is doing.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// An SSD writes this much in about the time of one sync.
const STEP_LEN_MIN: u64 = 256 << 10;
/// Steps of this length follow each other without a pause.
const STEP_LEN_MAX: u64 = 4 << 20;
/// Upkeep stays this many times faster than the log, or else the log and the snapshot's old values would pile up.
const LEAD: u64 = 4;
/// On a disk with slow syncs, steps grow so that upkeep still manages 32 MB/s.
const BYTES_PER_US_MIN: u64 = 32;
/// A log that has written nothing for this long needs no consideration.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// The bytes that this process has written to its log while clients waited.
static LOGGED: AtomicU64 = AtomicU64::new(0);

/// Notes a write to the log whose sync clients wait for.
pub fn note_logged(len: u64) {
    LOGGED.fetch_add(len, Relaxed);
}

/// Divides one job into steps.
#[derive(Debug)]
pub struct Pacer {
    step_len: u64,
    step_began: Instant,
    logged: u64,
    /// When the log was last seen to grow.
    log_grew: Option<Instant>,
}

impl Default for Pacer {
    fn default() -> Self {
        Self {
            step_len: STEP_LEN_MIN,
            step_began: Instant::now(),
            logged: LOGGED.load(Relaxed),
            log_grew: None,
        }
    }
}

impl Pacer {
    /// The bytes of the current step.
    #[must_use]
    pub fn step_len(&self) -> u64 {
        self.step_len
    }

    /// Ends a step, and leaves the disk to the log for as long as the step took.
    pub fn end_step(&mut self) {
        std::thread::sleep(self.plan(LOGGED.load(Relaxed), Instant::now()));
        self.step_began = Instant::now();
    }

    /// Chooses the next step, and returns the pause before it.
    fn plan(&mut self, logged: u64, now: Instant) -> Duration {
        let growth = logged - std::mem::replace(&mut self.logged, logged);
        if growth > 0 {
            self.log_grew = Some(now);
        }
        let doubled = STEP_LEN_MAX.min(2 * self.step_len);
        if self.log_grew.is_none_or(|at| now - at > IDLE_AFTER) {
            self.step_len = doubled;
            return Duration::ZERO;
        }
        let took = now - self.step_began;
        let needed = (LEAD * growth).max(2 * took.as_micros() as u64 * BYTES_PER_US_MIN);
        // One slow sync must not be followed by a large step.
        self.step_len = needed.clamp(STEP_LEN_MIN, doubled).next_power_of_two();
        if needed >= STEP_LEN_MAX { Duration::ZERO } else { took }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The step in KiB and the pause in ms, once the log has grown steadily for a while.
    fn settled(growth: u64, step_ms: u64) -> (u64, u128) {
        let mut pacer = Pacer::default();
        let now = pacer.step_began + Duration::from_millis(step_ms);
        let pauses: Vec<_> = (0..10).map(|_| pacer.plan(pacer.logged + growth, now)).collect();
        (pacer.step_len() >> 10, pauses[9].as_millis())
    }

    #[test]
    fn upkeep_yields_to_a_log_in_use_unless_it_would_fall_behind() {
        assert_eq!(settled(8_000, 1), (256, 1));
        assert_eq!(settled(0, 1), (4096, 0), "an idle log");
        assert_eq!(settled(2 << 20, 10), (4096, 0), "a log at full load");
        assert_eq!(settled(8_000, 200), (4096, 0), "a slow disk");
    }
}
