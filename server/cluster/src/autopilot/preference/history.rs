//! Remembers how the voters of the preferred zone have fared.
//!
//! Every node keeps its own history, because any of them may lead after the zone has failed.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_raft::types::NodeId;
use tokio::time::Instant;

use super::decision::{Candidate, Decision, Unfit};

/// A voter takes over once it has been fit for this long. Each failure of its zone doubles that.
const FIT_MIN: Duration = Duration::from_secs(30);
/// The longest wait is 32 minutes.
const DOUBLINGS_MAX: u32 = 6;
/// A zone that loses the leadership sooner has failed. One that keeps it for this long has its failures forgiven.
const PROVEN_AFTER: Duration = Duration::from_secs(600);

/// Any disk has a slow sync now and then, which probes show for 2 s. That delays a hand-over, but keeps the voter's time.
const HICCUP_MAX: Duration = Duration::from_secs(5);

/// The first and the last look at which a voter was fit.
#[derive(Debug, Clone, Copy)]
struct Streak {
    first: Instant,
    last: Instant,
}

#[derive(Debug, Default)]
pub(super) struct History {
    term: u64,
    streaks: BTreeMap<NodeId, Streak>,
    /// Since when the zone has led, or has been asked to.
    tried_since: Option<Instant>,
    failures: u32,
}

impl History {
    /// The time counts anew in each term, so that a hand-over never follows closely on another change of leader.
    pub(super) fn note_fitness(
        &mut self,
        term: u64,
        voters: impl Iterator<Item = (NodeId, Result<(), Unfit>)>,
    ) -> Vec<Candidate> {
        let mut before = std::mem::take(&mut self.streaks);
        if std::mem::replace(&mut self.term, term) != term {
            before.clear();
        }
        let mut candidates = Vec::new();
        for (id, fitness) in voters {
            let now = Instant::now();
            let earlier = before.remove(&id);
            let first = earlier.map_or(now, |streak| streak.first);
            let streak = match fitness {
                Ok(()) => Some(Streak { first, last: now }),
                Err(Unfit::SlowDisk) => earlier.filter(|streak| now - streak.last < HICCUP_MAX),
                Err(_) => None,
            };
            self.streaks.extend(streak.map(|streak| (id, streak)));
            candidates.push(Candidate { id, fit_for: fitness.map(|()| now - first) });
        }
        candidates
    }

    pub(super) fn note_decision(&mut self, decision: Decision) {
        match decision {
            Decision::Met => {
                if self.tried_since.get_or_insert_with(Instant::now).elapsed() >= PROVEN_AFTER {
                    self.failures = 0;
                }
            }
            // The zone may still win the election.
            Decision::NoLeader => {}
            // An operator's transfer is no failure.
            Decision::Paused(_) => *self = Self::default(),
            Decision::Upgrading | Decision::ChangingMembers => self.streaks.clear(),
            _ => {
                if self.tried_since.take().is_some_and(|since| since.elapsed() < PROVEN_AFTER) {
                    self.failures += 1;
                }
            }
        }
    }

    /// Notes a hand-over, which has failed unless the zone leads at the next look.
    pub(super) fn note_attempt(&mut self) {
        self.tried_since = Some(Instant::now());
        self.streaks.clear();
    }

    /// For how long a candidate must have been fit.
    pub(super) fn required(&self) -> Duration {
        FIT_MIN * (1 << self.failures.min(DOUBLINGS_MAX))
    }
}
