//! What the waiters of one key have seen, and the rules that it must satisfy.

use std::collections::BTreeSet;
use std::ops::Range;

use holdfast_models::serializable::Failure;
use holdfast_raft::types::NodeId;
use tokio::time::Instant;

/// How the wait of a client has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum End {
    #[default]
    Waits,
    /// It has got this job, or a lock with this token.
    Served(usize),
    /// It has timed out or been refused, and its command has not run.
    Nothing,
    /// It has hung up.
    Left,
    /// Its command may have run.
    Unknown,
}

/// One blocking command.
#[derive(Debug, Clone, Default)]
pub(super) struct Visit {
    pub(super) node: NodeId,
    /// When the process of that node was started.
    pub(super) process: Option<Instant>,
    pub(super) is_queued: bool,
    pub(super) is_running: bool,
    /// Whether its node has got a reply for it, even after it has left.
    pub(super) has_reply: bool,
    /// When its command was last sent.
    pub(super) sent: Option<Instant>,
    pub(super) end: End,
    /// For a lock: from its grant until its release was sent, or its TTL may have ended.
    pub(super) held: Option<Range<Instant>>,
}

/// The history of one key. Jobs are numbered in the order in which they were sent.
#[derive(Debug, Default)]
pub(super) struct History {
    /// In the order of their arrival.
    pub(super) visits: Vec<Visit>,
    pub(super) pushes: Vec<Result<(), Failure>>,
}

impl History {
    pub(super) fn count(&self, end: End) -> usize {
        self.visits.iter().filter(|visit| visit.end == end).count()
    }

    pub(super) fn served(&self) -> impl Iterator<Item = usize> {
        self.visits.iter().filter_map(|visit| {
            if let End::Served(number) = visit.end { Some(number) } else { None }
        })
    }

    /// Each job is taken once, is `pending` for a consumer that got no reply, or is `left` while nobody waits. Each visit
    /// that `may_lose` one excuses one.
    pub(super) fn check_jobs(
        &self,
        left: &[usize],
        pending: &[usize],
        may_lose: impl Fn(&Visit) -> bool,
    ) {
        assert!(
            left.is_empty() || self.count(End::Waits) == 0,
            "a lost wake-up: {left:?} are left in {self:?}"
        );
        let mut seen = BTreeSet::new();
        for job in self.served().chain(left.iter().chain(pending).copied()) {
            assert!(seen.insert(job), "job {job} has doubled: {self:?}");
            assert_ne!(self.pushes[job], Err(Failure::Refused), "job {job} was refused: {self:?}");
        }
        let lost =
            (0..self.pushes.len()).filter(|job| self.pushes[*job].is_ok() && !seen.contains(job));
        assert!(
            lost.count() <= self.visits.iter().filter(|visit| may_lose(visit)).count(),
            "a job is lost: {left:?} are left in {self:?}"
        );
    }

    /// Everybody has had the lock, one at a time and with growing tokens.
    pub(super) fn check_lock(&self) {
        assert_eq!(self.count(End::Waits), 0, "a lost wake-up: {self:?}");
        let grant = |visit: &Visit| match (visit.end, &visit.held) {
            (End::Served(token), Some(held)) if !held.is_empty() => Some((token, held.clone())),
            _ => None,
        };
        let mut grants: Vec<_> = self.visits.iter().filter_map(grant).collect();
        grants.sort_by_key(|(token, _)| *token);
        assert!(
            grants.is_sorted_by(|one, next| one.0 < next.0 && one.1.end <= next.1.start),
            "two holders: {self:?}"
        );
    }

    /// For waiters that have all queued before the first was served, and have kept their leader.
    pub(super) fn check_order(&self) {
        let ranks = self.visits.iter().filter_map(|visit| match visit.end {
            End::Served(number) => Some(number),
            End::Waits => Some(usize::MAX),
            End::Nothing | End::Left | End::Unknown => None,
        });
        // A job that was given back comes late. No other may, and no waiter may be passed.
        let has_given_back = |visit: &&Visit| visit.end == End::Left && visit.has_reply;
        let (mut late, mut last) = (self.visits.iter().filter(has_given_back).count(), 0);
        for rank in ranks {
            if rank < last {
                assert!(late > 0 && last < usize::MAX, "a later waiter is served first: {self:?}");
                late -= 1;
            }
            last = last.max(rank);
        }
    }
}
