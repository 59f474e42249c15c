//! What every way of waiting needs: the wanted lock, the time limits, and attempts.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use crate::base::{Error, Event, Guarantee, Owner};
use crate::net::protocol::{Attempts, Cause, Claim, Dialect, Mode};
use crate::redlock::{Grant, Held, NoSlot, Nodes, Slot, Tally, Terms, redlock};
use crate::waiting::local_queue::LocalQueue;
use crate::waiting::outage::Warn;
use crate::waiting::ticket::Ticket;
use crate::waiting::waiters::Waiters;

/// What to lock.
#[derive(Clone, Default)]
pub(crate) struct Wanted {
    pub(crate) keys: Vec<Bytes>,
    pub(crate) mode: Mode,
    pub(crate) data: Option<Bytes>,
    pub(crate) delay: Option<Duration>,
    /// The shortest hold.
    pub(crate) at_least: Duration,
    pub(crate) warn: Option<Warn>,
    pub(crate) attempts: Option<Attempts>,
}

impl Wanted {
    pub(crate) fn is_exclusive(&self) -> bool {
        self.mode == Mode::Exclusive
    }
}

/// One call of `acquire` or one of its variants.
pub(crate) struct Call<'a> {
    pub(crate) nodes: &'a Arc<Nodes>,
    pub(crate) waiters: &'a Waiters,
    pub(crate) wanted: &'a Wanted,
    pub(crate) terms: Terms,
    pub(crate) began: Instant,
    /// Set by the caller. Without it, the retry policy is the limit.
    pub(crate) deadline: Option<Instant>,
}

impl Call<'_> {
    pub(crate) fn quorum(&self) -> usize {
        self.wanted.mode.quorum(self.nodes.count())
    }

    /// How many nodes an attempt must wait for.
    pub(crate) fn needed(&self) -> usize {
        match self.terms.require {
            Guarantee::BestEffort => self.quorum(),
            _ => self.nodes.needed(self.quorum(), self.span()),
        }
    }

    /// See [`Claim::span`].
    fn span(&self) -> Duration {
        let hold = self.terms.ttl.as_duration().max(self.wanted.at_least);
        hold.saturating_add(self.wanted.delay.unwrap_or_default())
    }

    /// Creates a claim with a new owner token.
    pub(crate) fn claim(&self, queue: Option<&LocalQueue>) -> Result<Claim, Error> {
        let mut claim = Claim::new(self.wanted.keys.clone(), Owner::random()?, self.nodes.count());
        claim.mode = self.wanted.mode;
        // The only server of a cluster may be a Redis.
        claim.by_key = self.nodes.is_cluster()
            && self.wanted.keys.len() > 1
            && !self.nodes.is_classic()
            && self.nodes.dialects() != [Some(Dialect::Plain)];
        claim.set_data(self.wanted.data.clone());
        claim.delay = self.wanted.delay;
        claim.span = self.span();
        claim.refused = queue.map(LocalQueue::refused);
        let attempts = self.wanted.attempts.as_ref();
        claim.votes = attempts.map(|attempts| attempts.begin(self.nodes.count(), self.quorum()));
        Ok(claim)
    }

    /// Dropping the result releases whatever nodes grant to `claim`.
    pub(crate) fn held(&self, claim: Claim) -> Held {
        Held::new(Arc::clone(self.nodes), Arc::new(claim), self.terms.ttl)
    }

    /// The error if no node has answered.
    pub(crate) fn unanswered(&self, cause: &Cause) -> Error {
        let mut tally = Tally::new(self.nodes.count(), self.quorum());
        tally.give_up_on_open(cause);
        tally.unreachable(&self.nodes.labels())
    }

    pub(crate) fn counted(&self, error: Error) -> Error {
        self.nodes.counters.count(match error {
            Error::Contended { .. } => Event::contended,
            Error::TooSlow { .. } => Event::too_slow,
            Error::Quarantined { .. } => Event::quarantined,
            Error::Unreachable { .. } => Event::unreachable,
            // The caller is at fault, not the nodes.
            _ => return error,
        });
        error
    }
}

/// Makes the attempts of one call, and remembers what they have shown.
pub(crate) struct Contender<'a> {
    pub(crate) call: &'a Call<'a>,
    until: Option<Instant>,
    /// When the nodes were last asked for the lock.
    asked_at: Instant,
    heard: bool,
    /// Whether this call is counted as one that waited in a queue.
    queued: bool,
}

impl<'a> Contender<'a> {
    /// `patience` is that of the retry policy. One that the clock cannot express is unlimited.
    pub(crate) fn new(call: &'a Call<'a>, patience: Option<Duration>) -> Self {
        let until = call.deadline.or_else(|| call.began.checked_add(patience?));
        Self { call, until, asked_at: call.began, heard: false, queued: false }
    }

    /// When waiting in queues ends; `None` if never.
    pub(crate) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Whether a majority has answered an attempt that the lock is held.
    pub(crate) fn has_heard(&self) -> bool {
        self.heard
    }

    /// The result of `work`; `None` if the time to wait ends first.
    pub(crate) async fn in_time<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        match self.until {
            Some(until) => timeout_at(until, work).await.ok(),
            None => Some(work.await),
        }
    }

    /// Makes one attempt on all nodes, with its own owner token.
    pub(crate) async fn ask(
        &mut self,
        queue: Option<&LocalQueue>,
        ticket: Option<&mut Ticket>,
    ) -> Result<Grant, Error> {
        let call = self.call;
        call.nodes.counters.count(Event::attempts);
        let slot = self.wait_for_slot().await.map_err(|error| call.counted(error))?;
        let held = call.held(call.claim(queue)?);
        if let Some(ticket) = ticket {
            ticket.note_attempt();
        }
        let attempted = self.attempt(held, Some(slot)).await;
        if let Err(error @ (Error::Unreachable { .. } | Error::Quarantined { .. })) = &attempted {
            call.nodes.window(call.needed()).explain(error.clone());
        }
        attempted.map_err(|error| call.counted(error))
    }

    pub(crate) async fn attempt(&mut self, held: Held, slot: Option<Slot>) -> Result<Grant, Error> {
        self.asked_at = Instant::now();
        let attempted = redlock(held, self.call.terms, self.call.deadline, slot).await;
        self.heard |= matches!(attempted, Err(Error::Contended { .. }));
        attempted
    }

    /// Waits until the nodes have room for another attempt of this client.
    async fn wait_for_slot(&mut self) -> Result<Slot, Error> {
        let call = self.call;
        let (needed, timeout) = (call.needed(), call.nodes.timeout_for(call.terms.ttl));
        self.asked_at = Instant::now();
        let slot = match call.nodes.window(needed).enter(needed, timeout, call.deadline).await {
            Ok(slot) => Ok(slot),
            Err(NoSlot::Deadline) => Err(call.unanswered(&Cause::Overloaded)),
            Err(NoSlot::Stalled(why)) => {
                return Err(why.unwrap_or_else(|| call.unanswered(&Cause::Timeout)));
            }
        };
        let waited = self.asked_at.elapsed();
        self.asked_at += waited;
        if call.deadline.is_none() {
            // The retry policy limits the wait for other owners, which this was not.
            self.until = self.until.and_then(|until| until.checked_add(waited));
        }
        slot
    }

    /// Whether the deadline came so soon after the question that silence says nothing about the
    /// nodes.
    pub(crate) fn is_cut_short(&self, error: &Error) -> bool {
        self.call.deadline.is_some_and(|deadline| Instant::now() >= deadline)
            && self.asked_at.elapsed() < self.call.nodes.timeout()
            && matches!(error, Error::Unreachable { .. } | Error::Quarantined { .. })
    }

    pub(crate) fn count_queued(&mut self) {
        if !std::mem::replace(&mut self.queued, true) {
            self.call.nodes.counters.count(Event::queued);
        }
    }
}
