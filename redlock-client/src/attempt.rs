//! Asks all nodes at once for a lock, and fences its token.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::across;
use crate::ballot::{Ballot, Step};
use crate::claim::Held;
use crate::clock::BootInstant;
use crate::error::Error;
use crate::guarantee::Guarantee;
use crate::guard::Guard;
use crate::lease::Ttl;
use crate::net::command::{Answer, Outcomes};
use crate::net::verb::Verb;
use crate::stats::Event;
use crate::turn::Turn;
use crate::window::{Answers, Slot};

/// Minimum time that nodes have to fence before a greater token is tried.
const HEDGE_MIN: Duration = Duration::from_millis(1);

/// The conditions of a lock.
#[derive(Clone, Copy)]
pub(crate) struct Terms {
    pub(crate) ttl: Ttl,
    /// The TTL as the caller wrote it, for errors.
    pub(crate) ttl_asked: Duration,
    pub(crate) require: Option<Guarantee>,
}

/// One attempt in progress.
struct Attempt {
    held: Held,
    ttl: Ttl,
    ballot: Ballot,
    /// The start of the lease.
    start: BootInstant,
    answers: Answers,
    outcomes: Outcomes,
    deadline: Instant,
    /// When to stop waiting for a slow node and fence a greater token, if another node could then
    /// take its place.
    hedge_at: Option<Instant>,
}

/// Makes a lock of a turn in the queues.
///
/// Equal tokens from a quorum need no fence. Asking again would then only restart the TTL, which is
/// not worth a round trip if the wait was no longer than the allowance for drift.
pub(crate) async fn take_turn(
    held: Held,
    turn: Turn,
    terms: Terms,
    deadline: Option<Instant>,
) -> Result<Guard, Error> {
    let is_fresh = BootInstant::now().since(turn.asked_at) <= terms.ttl.drift();
    let Some(token) = turn.token.filter(|_| is_fresh && !held.nodes().is_cluster()) else {
        return attempt(held, terms, deadline, None).await;
    };
    held.nodes().counters.count(Event::acquired);
    tracing::debug!(token, "acquired");
    let ends_at = turn.asked_at.after(terms.ttl.usable());
    Ok(Guard::new(held, ends_at, Some(token), Guarantee::FencedQuorum))
}

/// Makes one attempt on all nodes at once. It ends at `deadline`, if there is one.
///
/// Nodes that have granted `held` already, in their queues, renew its lease and confirm its token.
/// Such an attempt needs no `slot`: others wait for that lock, and there are few of them.
///
/// # Cancel safety
/// Dropping the future releases the claim on every node.
pub(crate) async fn attempt(
    held: Held,
    terms: Terms,
    deadline: Option<Instant>,
    slot: Option<Slot>,
) -> Result<Guard, Error> {
    let (nodes, ttl) = (Arc::clone(held.nodes()), terms.ttl);
    let ballot = Ballot::new(&nodes.dialects(), held.claim().quorum(), terms.require)
        .with_forgetful(nodes.forgetful());
    let (outcomes, answers) = mpsc::unbounded_channel();
    // Without a slot the claim has waited in queues, where it may still be granted.
    let is_first_request = slot.is_some();
    let timeout = nodes.round_timeout(ttl);
    let asked_at = Instant::now();
    let answer_by = asked_at + timeout;
    let answer_by = deadline.map_or(answer_by, |deadline| deadline.min(answer_by));
    let mut this = Attempt {
        held,
        ttl,
        ballot,
        start: BootInstant::now(),
        answers: Answers::new(answers, slot),
        outcomes,
        deadline: answer_by,
        hedge_at: None,
    };
    if this.ballot.step() == Step::Failed {
        // What is known about the nodes rules success out.
        return Err(this.ballot.error(&nodes.labels()));
    }
    for node in 0..nodes.count() {
        this.tell(node, Verb::Acquire(ttl));
    }
    loop {
        let step = this.ballot.step();
        if matches!(step, Step::Won(_) | Step::Failed) {
            nodes.round_trip.note(BootInstant::now().since(this.start));
        }
        match step {
            Step::Won(token) => return this.finish(token, terms.ttl_asked),
            Step::Failed => {
                this.hear_reason().await;
                if is_first_request {
                    this.spare_releases();
                }
                return Err(this.ballot.error(&nodes.labels()));
            }
            Step::Fence(token, fencing) => {
                // Fencing gets twice the time that the grants of a majority took.
                let patience = BootInstant::now().since(this.start) * 2 + HEDGE_MIN;
                this.hedge_at = Some(Instant::now() + patience);
                this.deadline = Instant::now() + timeout;
                for node in fencing {
                    this.tell(node, Verb::Fence { ttl, token });
                }
            }
            Step::Wait => {
                let mut by = this.deadline;
                if this.hedge_at.is_none() && this.ballot.tally.is_explained() {
                    // A quorum has answered, but not alike. The others may be dead, and must not
                    // cost all the time that the TTL allows.
                    by = by.min(asked_at + nodes.timeout());
                }
                let hedge_at = this.hedge_at.filter(|at| this.ballot.could_raise() && *at < by);
                let wait_until = hedge_at.unwrap_or(by);
                match this.answers.next(wait_until).await {
                    Some((node, outcome)) if across::is_needed(&this.held, &outcome) => {
                        // Boxed, so that the futures of all other attempts stay small.
                        let outcome = Box::pin(across::take(&this.held, ttl, by)).await;
                        this.answers.count(&outcome);
                        this.ballot.record(node, outcome);
                    }
                    Some((node, outcome)) => this.ballot.record(node, outcome),
                    None if hedge_at.is_some() => this.ballot.raise(),
                    None => this.ballot.time_is_up(),
                }
            }
        }
    }
}

impl Attempt {
    fn tell(&self, node: usize, verb: Verb) {
        let outcomes = Some(self.outcomes.clone());
        self.held.nodes().tell(node, verb, self.held.claim(), self.deadline, outcomes);
    }

    /// Waits until the answers show why the attempt has failed.
    async fn hear_reason(&mut self) {
        while !self.ballot.tally.is_explained() {
            match self.answers.next(self.deadline).await {
                Some((node, outcome)) => self.ballot.record(node, outcome),
                None => self.ballot.time_is_up(),
            }
        }
    }

    /// Exempts the nodes that have granted nothing from the release. One that has refused several
    /// keys may hold some.
    fn spare_releases(&self) {
        let claim = self.held.claim();
        for (node, outcome) in self.ballot.tally.outcomes().iter().enumerate() {
            if claim.keys.len() == 1 && *outcome == Some(Ok(Answer::Foreign)) {
                claim.unmark_sent(node);
            }
        }
    }

    /// Returns the guard, or [`Error::TooSlow`] if nothing is left of the lease.
    fn finish(self, token: Option<u64>, ttl_asked: Duration) -> Result<Guard, Error> {
        let elapsed = BootInstant::now().since(self.start);
        let Some(validity) = self.ttl.validity(elapsed) else {
            return Err(Error::TooSlow { elapsed, ttl: ttl_asked });
        };
        let nodes = self.held.nodes();
        nodes.counters.count(Event::acquired);
        tracing::debug!(?elapsed, ?validity, token, "acquired");
        let guarantee = match token {
            None => self.ballot.lease_guarantee(),
            Some(_) if nodes.is_cluster() => Guarantee::Linearizable,
            Some(_) => Guarantee::FencedQuorum,
        };
        let deadline = self.start.after(self.ttl.usable());
        Ok(Guard::new(self.held, deadline, token, guarantee))
    }
}
