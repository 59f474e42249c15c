//! Serves the waiters of a leader within the command that makes their key ready, as one server does.
//!
//! Each runs as a batch of its own, so the command of another member's client has its ticket, and its reply is in the
//! log. The reply waits for the commit; the next waiter does not. What cannot be served this way is left to `turns`.

use std::collections::VecDeque;
use std::sync::Arc;

use holdfast_blocking::{
    Attempt, Key, Place, Progress, Queues, SWEEP_INTERVAL, Waiter, WaiterOrigin,
};
use holdfast_engine::Reply;
use holdfast_engine::effects::Wait;
use holdfast_raft::runtime::tasks;

use super::admission::{LogRoom, admit};
use super::executor::{Executor, Uncommitted};
use super::turns::{Turns, closed_until, items_of};
use crate::entry::batch::DecodedBatch;
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::tickets::Ticket;
use crate::protocol::requests::Origin;
use crate::replica::Replica;

/// Delay before a waiter is tried again that CLIENT PAUSE has held back.
const PAUSED_RETRY_MS: i64 = 20;

/// Runs the waiters of one replica.
pub(super) struct Service {
    replica: Arc<Replica>,
    executor: Arc<Executor>,
    turns: Arc<Turns>,
}

impl Service {
    pub(super) fn new(
        replica: &Arc<Replica>,
        executor: &Arc<Executor>,
        turns: &Arc<Turns>,
    ) -> Self {
        Self {
            replica: Arc::clone(replica),
            executor: Arc::clone(executor),
            turns: Arc::clone(turns),
        }
    }

    fn queues(&self) -> &Queues {
        &self.replica.env().waiters
    }

    /// Queues a command until its keys are ready.
    pub(super) fn enqueue(self: &Arc<Self>, waiter: Waiter) -> Place<'_> {
        let needs_leader = !waiter.command.is_read();
        let (place, ready) =
            self.queues().park(waiter, self.replica.engine(), self.replica.applied().now());
        if needs_leader && !self.replica.leads() {
            // It was deposed just before, and no later event would tell this waiter.
            self.queues().dismiss_writes();
        }
        self.wake(ready);
        place
    }

    /// Begins to serve the waiters of keys that no running batch has made ready.
    pub(super) fn wake(self: &Arc<Self>, mut ready: Vec<Key>) {
        if ready.is_empty() || !self.queues().any() {
            return;
        }
        if !self.replica.leads() || !self.replica.runs_ahead() || self.replica.is_partial() {
            return drop(self.turns.wake(ready));
        }
        let service = Arc::clone(self);
        tasks::spawn(async move {
            // Without a tenure all are left.
            let _ = service
                .executor
                .run_own(|_| ready = service.serve(std::mem::take(&mut ready)))
                .await;
            service.turns.wake(ready);
        });
    }

    /// Wakes the waiters for which time alone has made a key ready, until the replica ends.
    pub(super) async fn run_timer(self: Arc<Self>) {
        let (replica, mut sweeps) = (&self.replica, self.replica.peers().ticks(SWEEP_INTERVAL));
        let now = || if replica.leads() { replica.clock() } else { replica.applied().now() };
        loop {
            self.wake(self.queues().next_due(&mut sweeps, now).await);
        }
    }

    /// Runs the waiters of these keys, within a batch that runs ahead. Returns the keys that need turns.
    pub(super) fn serve(&self, ready: Vec<Key>) -> Vec<Key> {
        if self.replica.is_partial() {
            return ready;
        }
        let (mut served, now) = (Vec::new(), || self.replica.clock());
        let left = self.queues().serve(
            ready,
            (self.replica.engine(), &now),
            &mut |arrival, waiter, ready| {
                self.run(waiter, ready).map_or_else(
                    |attempt| attempt,
                    |ran| {
                        served.push((arrival, ran));
                        Attempt::Commits
                    },
                )
            },
        );
        for (arrival, ran) in served {
            let (replica, executor) = (Arc::clone(&self.replica), Arc::clone(&self.executor));
            tasks::spawn(async move {
                answer(&replica.env().waiters, arrival, executor.commit(ran).await)
            });
        }
        if !self.replica.leads() {
            // Stepping down has left the waiters that were running.
            self.queues().dismiss_writes();
        }
        left
    }

    /// Runs the command of a waiter, and appends the keys that it makes ready. The error tells why it has no reply.
    fn run(&self, waiter: &Waiter, ready: &mut VecDeque<Key>) -> Result<Uncommitted, Attempt> {
        let (env, command) = (self.replica.env(), &waiter.command);
        let waits = |retry_at| Attempt::Waits(Wait { timeout_ms: None, retry_at });
        if command.is_lock()
            && let Some(until) = closed_until(&self.replica, command.db, &command.args[1])
        {
            return Err(waits(until));
        }
        let ticket = match &waiter.origin {
            WaiterOrigin::Local { .. } => None,
            WaiterOrigin::Remote { delegation: None, .. } => return Err(Attempt::NeedsTurn),
            WaiterOrigin::Remote { delegation: Some(delegation), .. } => {
                // Its own node tells the error, and logs it.
                if !env.may_run(&delegation.user, &command.arg_slices()) {
                    return Err(Attempt::Dismissed);
                }
                Some(Ticket { number: delegation.ticket, term: delegation.term })
            }
        };
        let items = items_of(waiter, self.replica.peers().id());
        let mut batch = DecodedBatch::new(items.bytes(), ticket)
            .expect("Invariant: what is encoded here can be decoded");
        let rejections = admit(env, &mut batch, Origin::Turn, LogRoom::Enough)
            .map_err(|_| waits(self.replica.clock().checked_add_ms(PAUSED_RETRY_MS)))?;
        if batch.items.is_empty() {
            return Ok(rejections.merge(Vec::new()).into());
        }
        waiter.notify(Progress::Running);
        let mut ran = self.executor.run_waiter(&batch).map_err(|_| Attempt::Dismissed)?;
        ready.extend(ran.take_ready_keys());
        let Some(wait) = ran.wait() else { return Ok(ran) };
        waiter.notify(Progress::StillWaiting);
        Err(Attempt::Waits(wait))
    }
}

/// Ends a waiter that has run with the result of its commit. If its record is lost, it queues at the next leader.
fn answer(queues: &Queues, arrival: u64, committed: Result<Vec<Outcome>, Refusal>) {
    match committed.map(|mut outcomes| outcomes.pop()) {
        Ok(Some(Outcome::Reply { reply, took_us, .. })) => queues.complete(arrival, reply, took_us),
        Ok(_) | Err(Refusal::NotLeader | Refusal::NoQuorum) => queues.dismiss(arrival),
        Err(refusal) => queues.complete(arrival, Reply::error(refusal.into()), 0),
    }
}
