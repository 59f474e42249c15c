//! Waits for several resources in the nodes' queues, which are for one key each.
//!
//! A resource with a queue is never free, so asking for all at once would starve. Instead, a *pass*
//! waits for the contended keys one after the other, and keeps each as a reservation. Then it
//! reserves the rest without waiting. The usual attempt with the same owner makes a lock of that,
//! so safety does not depend on this module. A pass that fails releases everything.
//!
//! Invariant: a pass waits for keys in ascending order, so passes never wait for one another in a
//! circle. A program that nests locks can close a circle, so reservations have a time limit. That
//! doubles until it covers the turns of the present holders, and the waiter's age puts it first in
//! each queue. So it does not starve.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

use crate::base::{Error, Event, RENEW_DIVISOR};
use crate::net::protocol::Verb;
use crate::redlock::{Grant, Held, Verdict};
use crate::waiting::contender::{Call, Contender};
use crate::waiting::retry::Retry;
use crate::waiting::turn::{NoTurn, Waiter, wait_for_turn};
use crate::waiting::wait::SLICE;

/// First limit on keeping reservations. A holder that needs one of them outlasts this with the
/// default retry policy.
const LIMIT_INITIAL: Duration = Duration::from_millis(200);
/// Most keys to reserve at once, so that renewals of other locks can come in between.
const BATCH_MAX: usize = 32;

/// What the passes of one acquisition have found out. Keys are named by their index.
pub(crate) struct Gathering {
    waiter: Waiter,
    contended: BTreeSet<usize>,
    /// The key that was not had within the limit. The next pass waits only for this one, so that a
    /// long hold of it does not block the other resources.
    blocker: Option<usize>,
    limit: Duration,
}

impl Gathering {
    pub(crate) fn new(call: &Call<'_>) -> Self {
        let waiter = Waiter::new(call.terms.ttl, call.began, call.nodes.spread());
        let limit = LIMIT_INITIAL + waiter.spread;
        Self { waiter, contended: BTreeSet::new(), blocker: None, limit }
    }

    /// Waits for the resources, after an attempt found them `contended`. While other tasks of this
    /// client have all the places for that, asks again and again.
    pub(crate) async fn wait(
        &mut self,
        contender: &mut Contender<'_>,
        retry: Retry,
        contended: Error,
    ) -> Result<Grant, NoTurn> {
        contender.count_queued();
        let call = contender.call;
        let mut next_place = pin!(call.waiters.gathering.acquire());
        loop {
            let attempted =
                match contender.in_time(timeout(retry.next_delay(), &mut next_place)).await {
                    None => break,
                    Some(Err(_)) => contender.ask(None, None).await,
                    Some(Ok(_place)) => {
                        next_place.set(call.waiters.gathering.acquire());
                        let Some(reserved) = contender.in_time(self.reserve_all(call)).await else {
                            break;
                        };
                        let Some(held) = reserved.map_err(NoTurn::Deaf)? else { continue };
                        let attempted = contender.attempt(held, None).await;
                        if matches!(attempted, Err(Error::Contended { .. })) {
                            // Each key had a quorum, but not of the same nodes.
                            contender.in_time(self.waiter.give_way()).await;
                        }
                        attempted
                    }
                };
            match attempted {
                Ok(grant) => return Ok(grant),
                Err(Error::Contended { .. }) => {}
                Err(error) if contender.is_cut_short(&error) => {}
                Err(error) => return Err(NoTurn::Deaf(error)),
            }
        }
        if call.deadline.is_some() {
            return Err(NoTurn::TimeIsUp(contended));
        }
        // This leaves the line for a place.
        next_place.set(call.waiters.gathering.acquire());
        // Passes take several round trips, for which a short policy has no time.
        contender.ask(None, None).await.map_err(NoTurn::TimeIsUp)
    }

    /// Makes passes until all resources are reserved, or it is the turn of the client's next task.
    async fn reserve_all(&mut self, call: &Call<'_>) -> Result<Option<Held>, Error> {
        let began = Instant::now();
        while began.elapsed() < SLICE {
            let mut claim = call.claim(None)?;
            claim.is_gathered = true;
            if let Some(held) = self.pass(call.held(claim)).await? {
                return Ok(Some(held));
            }
        }
        Ok(None)
    }

    /// Makes one pass. Returns `held` if a quorum has reserved every key for it, and `None` if the
    /// next pass should follow.
    ///
    /// # Errors
    /// Why the nodes or their queues are of no use now.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the queues and releases the reservations.
    async fn pass(&mut self, held: Held) -> Result<Option<Held>, Error> {
        let awaited: Vec<usize> = match self.blocker {
            Some(key) => vec![key],
            None => self.contended.iter().copied().collect(),
        };
        if let Some(&first) = awaited.first() {
            // Not longer, because other tasks of this client may be waiting to gather.
            let patience = self.waiter.patience(first, Some(Instant::now() + SLICE));
            match wait_for_turn(&held, patience, self.waiter.spread, drop).await {
                Ok(_) => {}
                Err(NoTurn::TimeIsUp(Error::Contended { .. })) => return Ok(None),
                Err(NoTurn::TimeIsUp(error) | NoTurn::Deaf(error)) => return Err(error),
            }
            if !reserve(&held, &[first]).await?.is_empty() {
                held.nodes().counters.count(Event::split);
                drop(held);
                self.waiter.give_way().await;
                return Ok(None);
            }
            self.blocker = self.wait_for_others(&held, &awaited).await?;
            if self.blocker.is_some() {
                return Ok(None);
            }
        }
        let all = 0..held.claim().keys.len();
        let rest: Vec<usize> = all.filter(|key| awaited.binary_search(key).is_err()).collect();
        for batch in rest.chunks(BATCH_MAX) {
            let refused = reserve(&held, batch).await?;
            if !refused.is_empty() {
                self.contended.extend(refused);
                return Ok(None);
            }
        }
        Ok(Some(held))
    }

    /// Waits for the keys after the first. Returns the one that was not had, if any.
    async fn wait_for_others(
        &mut self,
        held: &Held,
        keys: &[usize],
    ) -> Result<Option<usize>, Error> {
        let until = Instant::now() + self.limit;
        let mut renew_at = Instant::now() + held.ttl().as_duration() / RENEW_DIVISOR;
        for (count, &key) in keys.iter().enumerate().skip(1) {
            let patience = self.waiter.patience(key, Some(until));
            // In a split vote those give way who have no reservation to lose. However the wait
            // ends, the request after it decides.
            tokio::select! {
                _ = wait_for_turn(held, patience, self.limit, drop) => {}
                never = renew(held, &keys[..count], &mut renew_at) => match never {},
            }
            if !reserve(held, &[key]).await?.is_empty() {
                if Instant::now() >= until {
                    self.limit *= 2;
                }
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}

/// Asks all nodes for these keys, without waiting in queues. Returns those that others hold.
async fn reserve(held: &Held, keys: &[usize]) -> Result<Vec<usize>, Error> {
    let (nodes, ttl, asked_at) = (held.nodes(), held.ttl(), Instant::now());
    let ask = |&key| nodes.ask(Verb::Reserve { ttl, key }, held.claim(), nodes.round_timeout(ttl));
    let rounds: Vec<_> = keys.iter().map(ask).collect();
    let mut refused = Vec::new();
    for (&key, mut round) in keys.iter().zip(rounds) {
        while !round.tally.is_explained() {
            round.next().await;
        }
        // As in an attempt, the nodes beyond a quorum may be dead.
        round.deadline = round.deadline.min(asked_at + nodes.timeout());
        if round.decide().await != Verdict::Reached {
            match round.tally.acquire_error(&nodes.labels()) {
                Error::Contended { .. } => refused.push(key),
                error => return Err(error),
            }
        }
    }
    Ok(refused)
}

/// Keeps reservations from expiring. If that fails, the attempt finds out.
async fn renew(held: &Held, keys: &[usize], due: &mut Instant) -> Infallible {
    let (nodes, ttl) = (held.nodes(), held.ttl());
    loop {
        sleep_until(*due).await;
        *due = Instant::now() + ttl.as_duration() / RENEW_DIVISOR;
        for &key in keys {
            nodes.ask(Verb::Reserve { ttl, key }, held.claim(), nodes.round_timeout(ttl));
        }
    }
}
