//! What the producers and consumers of one list were told, and the rules that it must satisfy.

use std::collections::BTreeSet;
use std::ops::Range;

/// What the reply to RPUSH says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pushed {
    Done,
    Refused,
    Unknown,
}

/// The history of one list. Each job has a number of its own.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The jobs of each RPUSH.
    pub(super) pushes: Vec<(Range<usize>, Pushed)>,
    /// The jobs that consumers got.
    pub(super) taken: Vec<usize>,
    /// The waits that ended with `-UNKNOWN` or with their connection. Each may have taken one job.
    pub(super) unknown_waits: usize,
}

impl Queue {
    /// Each job is taken once or is `left`. Returns how many were lost to waits with an unknown outcome.
    pub(super) fn check(&self, left: &[usize]) -> Result<usize, String> {
        let mut found = BTreeSet::new();
        if let Some(job) = self.taken.iter().chain(left).find(|job| !found.insert(**job)) {
            return Err(format!("job {job} has doubled"));
        }
        let mut lost = Vec::new();
        for (jobs, pushed) in &self.pushes {
            let missing: Vec<usize> = jobs.clone().filter(|job| !found.remove(job)).collect();
            // One job shows that the whole command has run.
            let has_run = missing.len() < jobs.len();
            if has_run && *pushed == Pushed::Refused {
                return Err(format!("the push of {jobs:?} was refused, and has run"));
            } else if has_run || *pushed == Pushed::Done {
                lost.extend(missing);
            }
        }
        if let Some(job) = found.first() {
            return Err(format!("nobody has pushed job {job}"));
        }
        if lost.len() > self.unknown_waits {
            return Err(format!(
                "jobs {lost:?} are lost, with {} unknown waits",
                self.unknown_waits
            ));
        }
        Ok(lost.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Jobs 0 to 2 are pushed by one command.
    fn verdict(pushed: Pushed, taken: &[usize], left: &[usize], unknown_waits: usize) -> String {
        let queue = Queue { pushes: vec![(0..3, pushed)], taken: taken.to_vec(), unknown_waits };
        queue.check(left).map_or_else(|why| why, |lost| format!("ok, {lost} lost"))
    }

    #[test]
    fn no_job_is_doubled_or_invented() {
        assert_eq!(verdict(Pushed::Done, &[1, 0], &[2], 0), "ok, 0 lost");
        assert_eq!(verdict(Pushed::Done, &[0, 1, 1], &[2], 9), "job 1 has doubled");
        assert_eq!(verdict(Pushed::Unknown, &[0, 1], &[1, 2], 9), "job 1 has doubled");
        assert_eq!(verdict(Pushed::Done, &[0, 1, 2], &[3], 9), "nobody has pushed job 3");
        assert_eq!(verdict(Pushed::Refused, &[], &[], 0), "ok, 0 lost");
        assert_eq!(
            verdict(Pushed::Refused, &[0], &[], 9),
            "the push of 0..3 was refused, and has run"
        );
    }

    #[test]
    fn each_lost_job_needs_a_wait_with_an_unknown_outcome() {
        assert_eq!(verdict(Pushed::Done, &[0], &[2], 0), "jobs [1] are lost, with 0 unknown waits");
        assert_eq!(verdict(Pushed::Done, &[0], &[2], 1), "ok, 1 lost");
        assert_eq!(
            verdict(Pushed::Done, &[], &[2], 1),
            "jobs [0, 1] are lost, with 1 unknown waits"
        );
        assert_eq!(verdict(Pushed::Unknown, &[], &[], 0), "ok, 0 lost");
        assert_eq!(
            verdict(Pushed::Unknown, &[0], &[2], 0),
            "jobs [1] are lost, with 0 unknown waits"
        );
    }
}
