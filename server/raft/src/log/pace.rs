//! Notices that the disk of the log has become slow, so that a member with a faster one can lead.

use std::time::Duration;

use holdfast_os::durations::Counts;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The average is that of the syncs within this time.
const WINDOW: Duration = Duration::from_secs(5);
/// Fewer syncs than this say nothing about the disk.
const SYNCS_MIN: u64 = 5;
/// A leader whose syncs take longer than this on average looks for a member with a faster disk.
pub const SLOW: Duration = Duration::from_millis(50);
/// The syncs of that member must be faster by this factor.
const FASTER_BY: u32 = 4;

/// How long the syncs of the log take at present.
#[derive(Debug, Default)]
pub struct Pace(Mutex<Option<Window>>);

#[derive(Debug)]
struct Window {
    began: Instant,
    /// The syncs before it, and their sum in seconds.
    count: u64,
    sum_s: f64,
    /// The average of the window before it.
    average: Option<Duration>,
}

impl Pace {
    /// Takes note of all syncs so far. To be called every second.
    pub fn note(&self, syncs: &Counts, now: Instant) {
        let mut window = self.0.lock();
        let (count, sum_s) = (syncs.count(), syncs.sum_s);
        let average = match &*window {
            Some(last) if now.duration_since(last.began) < WINDOW => return,
            Some(last) if count - last.count >= SYNCS_MIN => {
                let average_s = (sum_s - last.sum_s) / (count - last.count) as f64;
                Some(Duration::from_secs_f64(average_s.max(0.0)))
            }
            _ => None,
        };
        *window = Some(Window { began: now, count, sum_s, average });
    }

    /// The average duration of a sync; `None` if there were too few of late.
    pub fn average(&self) -> Option<Duration> {
        let window = self.0.lock();
        window.as_ref().and_then(|window| window.average)
    }

    /// The average if it is too long for a leader.
    pub fn slow(&self) -> Option<Duration> {
        self.average().filter(|average| *average > SLOW)
    }
}

/// Whether a member with this average, in µs, should lead instead of one with the average `slow`. An
/// average of 0 is unknown.
pub fn is_much_faster(average_us: u64, slow: Duration) -> bool {
    average_us > 0 && Duration::from_micros(average_us) * FASTER_BY < slow
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_average_is_that_of_the_last_seconds() {
        let (pace, began) = (Pace::default(), Instant::now());
        let counts = |count, sum_s| Counts { buckets: vec![(1.0, count)], sum_s };
        let at = |seconds| began + Duration::from_secs(seconds);
        pace.note(&counts(1000, 1.0), at(0));
        assert_eq!(pace.average(), None);
        pace.note(&counts(1010, 2.0), at(4));
        assert_eq!(pace.average(), None);
        pace.note(&counts(1010, 2.0), at(5));
        assert_eq!(pace.slow(), Some(Duration::from_millis(100)));
        pace.note(&counts(1110, 2.1), at(10));
        assert_eq!((pace.average(), pace.slow()), (Some(Duration::from_millis(1)), None));
        pace.note(&counts(1112, 9.0), at(15));
        assert_eq!(pace.average(), None);
    }

    #[test]
    fn only_a_much_faster_disk_takes_over() {
        let slow = Duration::from_millis(100);
        let fit = [0, 1, 24_000, 26_000, 200_000].map(|us| is_much_faster(us, slow));
        assert_eq!(fit, [false, true, true, false, false]);
    }
}
