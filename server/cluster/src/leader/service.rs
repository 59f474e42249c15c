//! Serves the waiters of a leader within the command that makes their key ready, as one server does.
//!
//! Each runs as a batch of its own, so the command of another member's client has its ticket, and its reply is in the
//! log. The reply waits for the commit; the next waiter does not.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_blocking::{
    Attempt, Key, Place, Progress, Queues, SWEEP_INTERVAL, Waiter, WaiterOrigin,
};
use holdfast_engine::Reply;
use holdfast_engine::effects::Wait;
use holdfast_raft::runtime::tasks;
use tokio::time::sleep;

use super::admission::{LogRoom, admit};
use super::executor::{Executor, Uncommitted};
use super::waiter::{closed_until, items_of};
use crate::entry::batch::DecodedBatch;
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::tickets::Ticket;
use crate::machine::readers::serve_readers;
use crate::protocol::requests::Origin;
use crate::replica::Replica;
use crate::sync::locked;

/// Delay before a waiter is tried again that CLIENT PAUSE has held back.
const PAUSED_RETRY_MS: i64 = 20;

/// Delay before keys are served again while a tenure begins or ends.
const RETRY: Duration = Duration::from_millis(10);

/// Ends once the waiters that a batch has woken are served, if its reply must wait for them.
pub(crate) type Woken = Option<BoxFuture<'static, ()>>;

/// How one of several groups serves its waiters: after the command, by turns.
pub(crate) trait TurnService: Send + Sync {
    /// Begins to serve the waiters of these keys.
    fn begin(self: Arc<Self>, ready: Vec<Key>) -> Woken;

    /// Lets the next waiter run, because that of another member has.
    fn note_turn_used(&self);

    /// Waits for all that have begun. For commands that every member runs, which cannot tell whom they have woken.
    fn all_served(&self) -> BoxFuture<'_, ()>;
}

/// Runs the waiters of one replica.
pub(super) struct Service {
    replica: Arc<Replica>,
    executor: Arc<Executor>,
    turns: OnceLock<Arc<dyn TurnService>>,
    /// The keys that will be served again shortly.
    deferred: Mutex<BTreeSet<Key>>,
}

impl Service {
    pub(super) fn new(replica: &Arc<Replica>, executor: &Arc<Executor>) -> Self {
        Self {
            replica: Arc::clone(replica),
            executor: Arc::clone(executor),
            turns: OnceLock::new(),
            deferred: Mutex::default(),
        }
    }

    pub(super) fn set_turns(&self, turns: Arc<dyn TurnService>) {
        assert!(self.turns.set(turns).is_ok(), "Invariant: a replica has one service of turns");
    }

    /// The service of a group that is one of several, or that can have no tenure since its split.
    pub(super) fn turns(&self) -> Option<&Arc<dyn TurnService>> {
        let replica = &self.replica;
        let lacks_tenure = || {
            !replica.runs_ahead()
                && replica.running().is_some_and(|running| !replica.can_reload(running))
        };
        self.turns.get().filter(|_| replica.is_partial() || lacks_tenure())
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

    /// Begins to serve the waiters of keys that no running batch serves.
    pub(super) fn wake(self: &Arc<Self>, ready: Vec<Key>) -> Woken {
        if ready.is_empty() || !self.queues().any() {
            return None;
        }
        if let Some(turns) = self.turns() {
            return Arc::clone(turns).begin(ready);
        }
        if self.replica.leads() || self.replica.runs_ahead() {
            tasks::spawn(Arc::clone(self).serve_in_tenure(ready));
        } else {
            // Some clients may have blocked just after this node stepped down.
            self.queues().dismiss_writes();
            serve_readers(self.replica.env(), self.replica.applied(), ready);
        }
        None
    }

    async fn serve_in_tenure(self: Arc<Self>, mut ready: Vec<Key>) {
        self.executor.prepare_tenure().await;
        let serve = self.executor.run_own(|_| ready = self.serve(std::mem::take(&mut ready)));
        if let Ok(Some(_)) = serve.await {
            // What is left has waiters from before a merge.
            if let Some(turns) = self.turns.get().filter(|_| !ready.is_empty()) {
                Arc::clone(turns).begin(ready);
            }
            return;
        }
        ready.retain(|key| locked(&self.deferred).insert(key.clone()));
        sleep(RETRY).await;
        ready.iter().for_each(|key| _ = locked(&self.deferred).remove(key));
        self.wake(ready);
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
            WaiterOrigin::Parked(_) => return Err(Attempt::NeedsTurn),
            WaiterOrigin::Delegated(delegation) => {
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
