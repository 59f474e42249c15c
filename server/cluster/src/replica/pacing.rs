//! When the next entry begins. Each has a fixed cost on every node, so it should have company, but a lone client never waits.

use std::time::Duration;

use tokio::time::Instant;

/// While entries are in flight, a small one begins only so long after the last, and once the log's writer is free.
const ENTRY_SPACING: Duration = Duration::from_millis(1);
/// Clients that a commit has released need about this long to come back, as with a synced journal.
const RETURN: Duration = Duration::from_micros(300);

/// Between members that are nearer than this, a commit takes hardly longer than a sync. So a crowd's next entry waits for it.
const NEAR_MAX: Duration = Duration::from_micros(500);
/// That wait ends after this time, because such a commit is late for another reason.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(10);

/// What the next entry waits for, unless more records come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Due {
    Now,
    At(Instant),
    /// The commit of the entries in flight, or about this time.
    Committed(Instant),
    /// The sync of the frame with this number.
    Synced(u64),
}

/// See the module. It counts records and proposals alike.
pub(super) struct Pacing {
    began_at: Instant,
    /// The first frame that was not on disk then.
    frame: u64,
    committed_at: Instant,
    /// Three quarters of those that were waiting then.
    expected: usize,
    /// How many batches had run by then.
    batches: u64,
    /// Whether only one of them had come since the commit before.
    is_lone: bool,
    /// Whether all members are nearer than [`NEAR_MAX`].
    is_near: bool,
    /// Whether the first record after that commit came right away; `None` until there is one.
    is_prompt: Option<bool>,
}

impl Pacing {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            began_at: now,
            frame: 0,
            committed_at: now,
            expected: 0,
            batches: 0,
            is_lone: false,
            is_near: false,
            is_prompt: Some(false),
        }
    }

    /// Whether it may pay to look for further requests before the next entry begins.
    pub(super) fn expects_company(&self, in_flight: usize) -> bool {
        in_flight > 0 || !self.is_lone
    }

    pub(super) fn due(&self, ready: usize, in_flight: usize, next_frame: u64) -> Due {
        let at = match in_flight {
            0 if self.is_lone || ready >= self.expected => return Due::Now,
            0 => self.committed_at + RETURN,
            2.. if self.is_near && self.began_at.elapsed() < COMMIT_WAIT_MAX => {
                return Due::Committed(self.began_at + COMMIT_WAIT_MAX);
            }
            _ if ready >= in_flight => return Due::Now,
            _ if next_frame == self.frame => return Due::Synced(self.frame),
            _ => self.began_at + ENTRY_SPACING,
        };
        if Instant::now() < at { Due::At(at) } else { Due::Now }
    }

    /// Notes the round trip to the farthest member, if that is known.
    pub(super) fn note_distance(&mut self, distance: Option<Duration>) {
        self.is_near = distance.is_some_and(|distance| distance < NEAR_MAX);
    }

    pub(super) fn note_entry(&mut self, next_frame: u64) {
        self.began_at = Instant::now();
        self.frame = next_frame;
    }

    /// Notes how many batches have run when an entry is committed.
    pub(super) fn note_batches(&mut self, batches: u64) {
        self.is_lone = batches == std::mem::replace(&mut self.batches, batches) + 1;
    }

    pub(super) fn note_commit(&mut self, waiting: usize) {
        self.committed_at = Instant::now();
        self.expected = waiting - waiting / 4;
        self.is_prompt = None;
    }

    /// Whether clients have written right after the last commit, and so will probably do so after the next.
    pub(super) fn note_records(&mut self) -> bool {
        *self.is_prompt.get_or_insert_with(|| self.committed_at.elapsed() < ENTRY_SPACING / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lone_pipeline_does_not_wait_for_the_length_of_the_last() {
        let mut pacing = Pacing::new();
        pacing.note_batches(1);
        pacing.note_commit(64);
        assert_eq!(pacing.due(1, 0, 7), Due::Now);
        assert_eq!([0, 1].map(|in_flight| pacing.expects_company(in_flight)), [false, true]);
        pacing.note_batches(3);
        assert_eq!(pacing.due(1, 0, 7), Due::At(Instant::now() + RETURN));
    }

    #[tokio::test(start_paused = true)]
    async fn a_crowd_waits_for_its_commit_only_between_near_members_and_not_for_ever() {
        let mut pacing = Pacing::new();
        for far in [None, Some(NEAR_MAX)] {
            pacing.note_distance(far);
            assert_eq!(pacing.due(6, 6, 0), Due::Now);
        }
        pacing.note_distance(Some(NEAR_MAX / 2));
        assert_eq!(pacing.due(6, 6, 0), Due::Committed(Instant::now() + COMMIT_WAIT_MAX));
        assert_eq!(pacing.due(1, 1, 0), Due::Now);
        tokio::time::advance(COMMIT_WAIT_MAX).await;
        assert_eq!(pacing.due(6, 6, 0), Due::Now);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_crowd_waits_and_between_zones_never_for_a_commit() {
        let mut pacing = Pacing::new();
        pacing.note_commit(1);
        assert_eq!(pacing.due(1, 0, 7), Due::Now);
        pacing.note_commit(8);
        assert_eq!(
            [5, 6].map(|ready| pacing.due(ready, 0, 7)),
            [Due::At(Instant::now() + RETURN), Due::Now]
        );
        pacing.note_entry(7);
        tokio::time::advance(ENTRY_SPACING).await;
        assert_eq!(
            [7, 8].map(|next_frame| pacing.due(1, 6, next_frame)),
            [Due::Synced(7), Due::Now]
        );
    }
}
