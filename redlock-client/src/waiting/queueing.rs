//! Waits for one resource in queues: first in the client's own, and then in those of the nodes.

use tokio::time::Instant;

use crate::base::{Error, Event, Occupant};
use crate::net::protocol::Cause;
use crate::redlock::Grant;
use crate::waiting::contender::{Call, Contender};
use crate::waiting::local_queue::{First, Holding, LocalQueue};
use crate::waiting::presence::SILENCE_MAX;
use crate::waiting::retry::Retry;
use crate::waiting::turn::{NoTurn, Waiter, wait_for_turn};

/// One task's place in the queues.
pub(crate) struct Queueing {
    first: Option<First>,
    /// When this task became the first of its client. The nodes serve clients in this order, so
    /// clients take turns, however many tasks they have.
    first_since: Instant,
    /// `None` for several resources, and if there is no time to wait.
    queue: Option<LocalQueue>,
}

impl Queueing {
    /// Waits behind the client's earlier tasks. A reader first asks, unless tasks wait already.
    pub(crate) async fn enter(contender: &mut Contender<'_>, retry: Retry) -> Result<Self, Error> {
        let Call { waiters, wanted, deadline, began, .. } = *contender.call;
        let may_wait = waiters.queueing && (deadline.is_some() || retry.allows(0));
        let queue = (may_wait && wanted.keys.len() == 1)
            .then(|| waiters.queues.of(&wanted.keys[0], wanted.mode));
        let mut queueing = Self { first: None, first_since: began, queue };
        if let Some(queue) = queueing.queue.clone()
            && (wanted.is_exclusive() || queue.is_busy())
        {
            queueing.line_up(contender, &queue).await?;
        }
        Ok(queueing)
    }

    pub(crate) fn queue(&self) -> Option<&LocalQueue> {
        self.queue.as_ref()
    }

    pub(crate) fn first(&self) -> Option<&First> {
        self.first.as_ref()
    }

    /// Why the lock is not to be had, if a task of this client has found out.
    pub(crate) fn why(&self) -> Option<Error> {
        self.queue.as_ref()?.why()
    }

    pub(crate) fn why_or_silence(&self, call: &Call<'_>) -> Error {
        self.why().unwrap_or_else(|| call.unanswered(&Cause::Timeout))
    }

    pub(crate) fn explain(&self, why: &Error) {
        if let Some(queue) = &self.queue {
            queue.explain(why.clone());
        }
    }

    /// Waits until this task is the first of the client.
    async fn line_up(
        &mut self,
        contender: &mut Contender<'_>,
        queue: &LocalQueue,
    ) -> Result<(), Error> {
        if queue.is_busy() {
            contender.count_queued();
        }
        let first = contender.in_time(queue.first()).await;
        let call = contender.call;
        self.first = Some(first.ok_or_else(|| call.counted(self.why_or_silence(call)))?);
        self.first_since = Instant::now();
        Ok(())
    }

    /// Waits for the lock. Returns `None` if the task should ask again now.
    pub(crate) async fn wait(
        &mut self,
        contender: &mut Contender<'_>,
    ) -> Result<Option<Grant>, NoTurn> {
        let queue = self.queue.clone().expect("Invariant: a task with time to wait has a queue");
        if self.first.is_none() {
            let has_others = queue.is_busy();
            self.line_up(contender, &queue).await.map_err(NoTurn::TimeIsUp)?;
            if has_others {
                // They may have got the lock meanwhile, and readers can join them.
                return Ok(None);
            }
        }
        match self.wait_on_nodes(contender, &queue).await {
            Err(NoTurn::TimeIsUp(why)) => Err(NoTurn::TimeIsUp(contender.call.counted(why))),
            waited => waited.map(Some),
        }
    }

    /// Waits in the nodes' queues. After a split vote it releases and queues again.
    async fn wait_on_nodes(
        &self,
        contender: &mut Contender<'_>,
        queue: &LocalQueue,
    ) -> Result<Grant, NoTurn> {
        let call = contender.call;
        contender.count_queued();
        let mut waiter = Waiter::new(call.terms.ttl, self.first_since, call.nodes.spread());
        loop {
            let patience = waiter.patience(0, contender.until());
            let held = call.held(call.claim(Some(queue)).map_err(NoTurn::Deaf)?);
            // It takes a while to find out which nodes are silent. Until then, earlier tasks know
            // more.
            let known = queue.why();
            let knows_more = || patience.since.elapsed() < SILENCE_MAX && known.is_some();
            let explain = |why| {
                if !knows_more() {
                    queue.explain(why);
                }
            };
            let is_behind_own_task = queue.is_held_here();
            let turn = match wait_for_turn(&held, patience, waiter.spread, explain).await {
                // Silence that this task has noticed itself is newer.
                Err(NoTurn::TimeIsUp(why @ Error::Contended { .. })) if knows_more() => {
                    return Err(NoTurn::TimeIsUp(known.unwrap_or(why)));
                }
                turn => turn?,
            };
            // A free lock is granted within a round trip, which is a quarter of the allowance.
            let has_waited =
                contender.has_heard() || patience.since.elapsed() > call.nodes.allowance() / 4;
            if has_waited && !is_behind_own_task {
                call.waiters.rivals.note(&call.wanted.keys[0]);
            }
            let taken = match turn.into_grant(held) {
                Ok(grant) => Ok(grant),
                Err(unconfirmed) => contender.attempt(unconfirmed, None).await,
            };
            if let Err(why @ Error::Contended { failures, .. }) = &taken
                && !failures.is_empty()
            {
                // Only an attempt finds out which nodes do not count.
                queue.explain(why.clone());
            }
            match taken {
                Ok(grant) => return Ok(grant),
                Err(Error::Contended { .. }) => call.nodes.counters.count(Event::split),
                Err(error) if contender.is_cut_short(&error) => {
                    return Err(NoTurn::TimeIsUp(queue.why().unwrap_or(error)));
                }
                Err(error) => return Err(NoTurn::Deaf(error)),
            }
            waiter.give_way().await;
        }
    }

    /// Passes the first place on to the next task of this client, now that this one has the lock.
    pub(crate) fn hand_over(self, call: &Call<'_>) -> Option<Holding> {
        let first = self.first.filter(|_| call.wanted.is_exclusive())?;
        let quorum = call.quorum();
        Some(first.holds(Error::Contended {
            occupant: Occupant::default(),
            granted: 0,
            held: quorum,
            quorum,
            failures: Vec::new(),
        }))
    }
}
