//! The requests and answers of one attempt, for the steps of the [`algorithm`](super::algorithm).

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::base::{BootInstant, Error, Guarantee, Ttl};
use crate::net::protocol::{Answer, Outcome, Outcomes, Verb};
use crate::redlock::across;
use crate::redlock::ballot::{Ballot, Step};
use crate::redlock::held::{Grant, Held};
use crate::redlock::window::{Answers, Slot};

/// Minimum time that nodes have to fence before a greater token is tried.
const HEDGE_MIN: Duration = Duration::from_millis(1);

/// The conditions of a lock.
#[derive(Clone, Copy)]
pub(crate) struct Terms {
    pub(crate) ttl: Ttl,
    /// The TTL as the caller wrote it, for errors.
    pub(crate) ttl_asked: Duration,
    /// The weakest guarantee that will do.
    pub(crate) require: Guarantee,
}

/// One attempt in progress.
pub(crate) struct Attempt {
    held: Held,
    ballot: Ballot,
    answers: Answers,
    outcomes: Outcomes,
    /// False if the claim has waited in queues, where it may still be granted.
    is_first_request: bool,
    asked_at: Instant,
    /// The time limit of each phase.
    timeout: Duration,
    deadline: Instant,
    /// When to stop waiting for a slow node and fence a greater token, if another node could then
    /// take its place.
    hedge_at: Option<Instant>,
}

impl Attempt {
    /// Sends nothing yet. Fails if what is known about the nodes rules success out.
    pub(crate) fn new(
        held: Held,
        terms: Terms,
        deadline: Option<Instant>,
        slot: Option<Slot>,
    ) -> Result<Self, Error> {
        let nodes = held.nodes();
        let mut ballot = Ballot::new(&nodes.dialects(), held.claim().quorum(), terms.require)
            .with_standings(nodes.standings(held.claim().span));
        if ballot.step() == Step::Failed {
            nodes.recheck_forgetful();
            return Err(ballot.error(&nodes.labels()));
        }
        let (outcomes, answers) = mpsc::unbounded_channel();
        let timeout = nodes.round_timeout(terms.ttl);
        let asked_at = Instant::now();
        Ok(Self {
            held,
            ballot,
            is_first_request: slot.is_some(),
            answers: Answers::new(answers, slot),
            outcomes,
            asked_at,
            timeout,
            deadline: deadline.map_or(asked_at + timeout, |at| at.min(asked_at + timeout)),
            hedge_at: None,
        })
    }

    pub(crate) fn ask_all_nodes(&self) {
        for node in 0..self.held.nodes().count() {
            self.tell(node, Verb::Acquire(self.held.ttl()));
        }
    }

    /// Asks `nodes` to fence `token`. They get twice the time that has `elapsed` so far.
    pub(crate) fn fence(&mut self, token: u64, nodes: &[usize], elapsed: Duration) {
        self.hedge_at = Some(Instant::now() + elapsed * 2 + HEDGE_MIN);
        self.deadline = Instant::now() + self.timeout;
        for &node in nodes {
            self.tell(node, Verb::Fence { ttl: self.held.ttl(), token });
        }
    }

    fn tell(&self, node: usize, verb: Verb) {
        let outcomes = Some(self.outcomes.clone());
        self.held.nodes().tell(node, verb, self.held.claim(), self.deadline, outcomes);
    }

    /// Waits until the answers call for a fence, or decide the attempt.
    pub(crate) async fn count_answers(&mut self) -> Step {
        loop {
            match self.ballot.step() {
                Step::Wait => {}
                Step::Repeat(nodes) => {
                    for node in nodes {
                        self.tell(node, Verb::Acquire(self.held.ttl()));
                    }
                }
                step => return step,
            }
            let mut by = self.deadline;
            if self.hedge_at.is_none() && self.ballot.is_split() {
                // A quorum has answered, but not alike. The others may be dead, and must not cost
                // all the time that the TTL allows.
                by = by.min(self.asked_at + self.held.nodes().timeout());
            }
            let hedge_at = self.hedge_at.filter(|at| self.ballot.could_raise() && *at < by);
            match self.answers.next(hedge_at.unwrap_or(by)).await {
                Some((node, outcome)) if across::is_needed(&self.held, &outcome) => {
                    // Boxed, so that the futures of all other attempts stay small.
                    let outcome = Box::pin(across::take(&self.held, self.held.ttl(), by)).await;
                    self.answers.count(&outcome);
                    self.record(node, outcome);
                }
                Some((node, outcome)) => self.record(node, outcome),
                None if hedge_at.is_some() => self.ballot.raise(),
                None => self.ballot.time_is_up(),
            }
        }
    }

    fn record(&mut self, node: usize, outcome: Outcome) {
        // The answer may come from a server that has restarted since the attempt began.
        self.ballot.set_standing(node, self.held.nodes().standing(node, self.held.claim().span));
        self.ballot.record(node, outcome);
    }

    pub(crate) fn note_round_trip(&self, elapsed: Duration) {
        self.held.nodes().round_trip.note(elapsed);
    }

    pub(crate) fn grant(self, token: Option<u64>, ends_at: BootInstant) -> Grant {
        let guarantee = match token {
            _ if !self.ballot.is_exclusive() => Guarantee::BestEffort,
            None => Guarantee::Lease,
            Some(_) if self.held.nodes().is_cluster() => Guarantee::Linearizable,
            Some(_) => Guarantee::FencedQuorum,
        };
        Grant { held: self.held, ends_at, token, guarantee }
    }

    /// Waits until the answers show why the attempt has failed. Nodes that have granted nothing are
    /// then spared the release, but one that has refused several keys may hold some.
    pub(crate) async fn explain_failure(&mut self) -> Error {
        while !self.ballot.tally.is_explained() {
            match self.answers.next(self.deadline).await {
                Some((node, outcome)) => self.record(node, outcome),
                None => self.ballot.time_is_up(),
            }
        }
        let claim = self.held.claim();
        let may_spare = self.is_first_request && claim.keys.len() == 1;
        for (node, outcome) in self.ballot.tally.outcomes().iter().enumerate() {
            if may_spare && *outcome == Some(Ok(Answer::Foreign)) {
                claim.tracker[node].unmark_sent();
            }
        }
        let error = self.ballot.error(&self.held.nodes().labels());
        if self.ballot.has_doubtful_quorum() {
            self.held.nodes().recheck_forgetful();
        }
        error
    }

    /// Queues the releases, and waits for no answer.
    pub(crate) fn release_everywhere(mut self) {
        drop(self.held.release());
    }
}
