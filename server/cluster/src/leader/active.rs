//! The leader of one tenure. It runs a batch at once, on the task that has it, and never waits.
//!
//! The command that makes a key ready also serves the key's waiters, as on one server. Each runs as a batch of its own,
//! so the command of another member's client has its ticket, and its reply is in the log.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use holdfast_blocking::{Attempt, Key, Progress, Queues, Waiter, WaiterOrigin};
use holdfast_engine::Reply;
use holdfast_engine::effects::Wait;
use holdfast_raft::runtime::tasks;
use tokio::sync::RwLockReadGuard;
use tokio::time::{sleep, timeout};

use super::admission::{LogRoom, admit};
use super::brake::Brake;
use super::execute::{SpeculativeExecution, SpeculativeResult};
use super::log::{Confirmation, Log};
use super::mode::ExecutionMode;
use super::sequence;
use super::taken::Taken;
use super::uncommitted::{CommitGate, Uncommitted};
use super::waiter::{closed_until, items_of};
use crate::REQUEST_TARGET;
use crate::entry::batch::{DecodedBatch, Item, Proposal};
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::tickets::{Ticket, Tickets};
use crate::host::Environment;
use crate::protocol::requests::Origin;
use crate::state::access::{WriteAccess, WriteBarrier};
use crate::state::applied::Applied;
use crate::state::given_up::GivenUp;
use crate::state::role::Role;
use crate::state::snapshot::Store;
use crate::state::tenure::Tenure;

/// Commands wait while more bytes of records than this are not committed.
pub const WAITING_LEN_MAX: usize = 64 << 20;
/// Delay before a waiter is tried again that CLIENT PAUSE has held back.
const PAUSED_RETRY_MS: i64 = 20;
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why a batch has not run. Except after a refusal, its caller waits for that and tries again.
#[derive(Debug, PartialEq)]
pub(super) enum WouldBlock {
    Refused(Refusal),
    /// There is no tenure, or every member must run it.
    NotAhead,
    /// It needs the data to itself, or somebody else does.
    Barrier,
    Brake(Duration),
    /// So many bytes of records are not committed.
    BackPressure(usize),
    /// Its shards are busy, and enough threads wait already.
    Shards,
}

impl From<Refusal> for WouldBlock {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// The access to the data that a batch has waited for.
pub(super) enum Permit<'a> {
    Shared { _guard: RwLockReadGuard<'a, ()> },
    Alone { _barrier: WriteBarrier },
}

/// Runs batches during one tenure.
pub(super) struct Leader {
    pub(super) env: Arc<Environment>,
    pub(super) applied: Arc<Applied>,
    pub(super) access: Arc<WriteAccess>,
    pub(super) snapshots: Arc<Store>,
    /// Those of this node, whose outcomes need not be logged.
    pub(super) tickets: Arc<Tickets>,
    pub(super) given_up: Arc<GivenUp>,
    pub(super) brake: Arc<Brake>,
    pub(super) tenure: Arc<Tenure>,
    pub(super) log: Arc<dyn Log>,
}

impl Leader {
    /// The life of a write at the leader, whichever node its client is on. Afterwards the batch has the state of its
    /// sequence, unless it has broken that.
    pub(super) fn run(
        &self,
        batch: &mut DecodedBatch<'_>,
        origin: Origin,
        permit: Option<Permit<'_>>,
    ) -> Result<Uncommitted, WouldBlock> {
        let tenure = &self.tenure;
        let room = self.log.room()?;
        if batch.sequence.as_ref().is_some_and(|state| state.term != tenure.leader.term) {
            return Err(Refusal::NotLeader.into());
        }
        let _permit = match (ExecutionMode::of(batch), permit) {
            (ExecutionMode::Aside | ExecutionMode::AtCommit, _) => {
                return Err(WouldBlock::NotAhead);
            }
            (_, Some(permit)) => permit,
            (mode, None) => self.permit(batch, mode)?,
        };
        let claim = tenure.claim(batch.len_bytes, WAITING_LEN_MAX);
        let _claim = claim.ok_or_else(|| WouldBlock::BackPressure(tenure.waiting_len()))?;

        let rejections = admit(&self.env, batch, origin, room)?;
        if batch.items.is_empty() {
            return Ok(Vec::new().into());
        }
        let mut ran = self.run_ahead(batch.ticket, |ahead| {
            ahead.run(batch, rejections.as_slice(), &|ready| self.serve(ready))
        })?;
        if ran.fatal.is_some() {
            // The record of the command that was given up never commits. If its error waited for the
            // end of the term, the client's node would first send the command to the next leader.
            ran.seen = ran.records.last().map_or(0, |(number, _)| *number);
        }
        if !ran.records.is_empty() {
            self.applied.replay_us.fetch_add(ran.replay_ns / 1000, Relaxed);
        }
        let gate = self.gate(&ran, batch, origin);

        let count = batch.items.len();
        batch.sequence = batch
            .sequence
            .take()
            .and_then(|state| sequence::advance(state, batch.ticket, &ran, count));
        Ok(Uncommitted::new(ran, count, gate))
    }

    fn permit(
        &self,
        batch: &DecodedBatch<'_>,
        mode: ExecutionMode,
    ) -> Result<Permit<'_>, WouldBlock> {
        if must_park(&self.env, &self.applied, batch) {
            return Err(WouldBlock::Shards);
        }
        if let Some(wait) = self.brake.wait(|| self.env.monotonic_us()) {
            return Err(WouldBlock::Brake(wait));
        }
        let shared = self.access.try_share().filter(|_| mode == ExecutionMode::Shared);
        Ok(Permit::Shared { _guard: shared.ok_or(WouldBlock::Barrier)? })
    }

    /// Lets `work` run commands. The caller has a [`Permit`].
    pub(super) fn run_ahead(
        &self,
        ticket: Option<Ticket>,
        work: impl FnOnce(&mut SpeculativeExecution<'_>),
    ) -> Result<SpeculativeResult, Refusal> {
        let Self { env, applied, tenure, .. } = self;
        let now = applied.clock.stamp(env.monotonic_us()).ok_or(Refusal::NotLeader)?;
        let number = ticket.map(|ticket| ticket.number);
        let batch = tenure.begin(now, applied.protocol(), number).ok_or(Refusal::NotLeader)?;
        // After the batch has begun, so that a revocation either is seen here or waits for it.
        if ticket.is_some_and(|ticket| {
            ticket.term != tenure.leader.term || self.access.is_revoked(ticket)
        }) {
            tenure.finish(batch);
            return Err(Refusal::NotLeader);
        }
        let foreign = number.filter(|number| !self.tickets.is_open(*number));
        let mut ahead =
            SpeculativeExecution::new((env, applied, &self.snapshots), (tenure, batch), foreign);
        work(&mut ahead);
        Ok(ahead.end())
    }

    /// What a batch that has just run must wait for.
    fn gate(
        &self,
        ran: &SpeculativeResult,
        batch: &DecodedBatch<'_>,
        origin: Origin,
    ) -> Option<CommitGate> {
        if origin != Origin::Client && matches!(ran.outcomes[..], [Outcome::Wait(_)]) {
            // A waiter goes on waiting, and no client learns of that.
            return None;
        }
        let ticket = batch.ticket.map(|ticket| ticket.number);
        tracing::debug!(target: REQUEST_TARGET, ticket, "has run");
        let limit = self.env.settings.wait_timeout();
        let confirmation =
            (ran.records.is_empty() && ran.fatal.is_none()).then(|| self.confirm(ran.last, batch));
        if confirmation.is_some() && self.tenure.progress().committed < ran.seen {
            let replies = ran.outcomes.iter().filter(|outcome| outcome.is_over());
            self.applied.count_unchanged_waits(replies.count());
        }
        let commit = self.tenure.settled_within(ran.seen, limit);
        // Another node gives back what was taken for its clients.
        let taken = Taken::of(ran, batch, &self.log, &self.given_up)
            .filter(|_| ticket.is_none_or(|number| self.tickets.is_open(number)));
        Some(CommitGate {
            taken,
            tenure: Arc::clone(&self.tenure),
            commit,
            confirmation: confirmation.flatten(),
            ticket,
        })
    }

    /// Begins to confirm a batch that has run before the records after `last`. `None` if a lease has done so at once.
    fn confirm(&self, last: u64, batch: &DecodedBatch<'_>) -> Option<Confirmation> {
        let tenure = Arc::clone(&self.tenure);
        let mut asked = Arc::clone(&self.log).confirm(tenure.leader.term);
        let at_once = (&mut asked).now_or_never();
        let is_in_sequence = batch.sequence.is_some();
        let limit = self.env.settings.wait_timeout();
        (at_once != Some(Ok(()))).then(|| {
            async move {
                let confirmed = match at_once {
                    Some(refused) => refused,
                    None => asked.await,
                };
                // It could not run again once a later batch of its sequence has changed something.
                let is_followed = is_in_sequence
                    && confirmed == Err(Refusal::NotLeader)
                    && Box::pin(timeout(limit, commits_after(&tenure, last))).await == Ok(true);
                if is_followed { Ok(()) } else { confirmed }
            }
            .boxed()
        })
    }

    /// Runs the waiters of these keys, within a batch that runs ahead. Returns the keys that need turns.
    pub(super) fn serve(&self, ready: Vec<Key>) -> Vec<Key> {
        let Environment { engine, waiters, .. } = &*self.env;
        if engine.keyspace().group_rules().waiters_take_turns {
            return ready;
        }
        let mut served = Vec::new();
        let now = || self.applied.time(&self.env);
        let left = waiters.serve(ready, (engine, &now), &mut |arrival, waiter, ready| match self
            .run_waiter(waiter, ready)
        {
            Ok(ran) => {
                served.push((arrival, ran));
                Attempt::Commits
            }
            Err(attempt) => attempt,
        });
        for (arrival, ran) in served {
            let waiters = Arc::clone(waiters);
            tasks::spawn(async move { answer(&waiters, arrival, ran.await) });
        }
        if self.applied.role.get() == Role::Follower {
            // Stepping down has left the waiters that were running.
            waiters.dismiss_writes();
        }
        left
    }

    /// Runs the command of a waiter, and appends the keys that it makes ready. The error tells why it has no reply.
    fn run_waiter(
        &self,
        waiter: &Waiter,
        ready: &mut VecDeque<Key>,
    ) -> Result<Uncommitted, Attempt> {
        let (env, command) = (&self.env, &waiter.command);
        let waits = |retry_at| Attempt::Waits(Wait { timeout_ms: None, retry_at });
        if command.is_lock()
            && let Some(until) =
                closed_until(&env.engine, command.db, &command.args[1], self.applied.time(env))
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
        let items = items_of(waiter, self.tenure.leader.node_id);
        let mut batch = DecodedBatch::new(items.bytes(), ticket)
            .expect("Invariant: what is encoded here can be decoded");
        let rejections = admit(env, &mut batch, Origin::Turn, LogRoom::Enough)
            .map_err(|_| waits(self.applied.time(env).checked_add_ms(PAUSED_RETRY_MS)))?;
        if !rejections.as_slice().is_empty() {
            return Ok(rejections.merge(Vec::new()).into());
        }
        waiter.notify(Progress::Running);
        let ran =
            self.log.room().and_then(|_| self.run_ahead(ticket, |ahead| ahead.run_waiter(&batch)));
        let ran = ran.map_err(|_| Attempt::Dismissed)?;
        let gate = self.gate(&ran, &batch, Origin::Turn);
        let mut ran = Uncommitted::new(ran, 1, gate);
        ready.extend(ran.take_ready_keys());
        let Some(wait) = ran.wait() else { return Ok(ran) };
        waiter.notify(Progress::StillWaiting);
        Err(Attempt::Waits(wait))
    }
}

/// Whether a batch must wait for its shards as a task, because many threads are stalled.
pub(super) fn must_park(env: &Environment, applied: &Applied, batch: &DecodedBatch<'_>) -> bool {
    let would_wait = |item: &Item<'_>| match item.proposal {
        Proposal::Across { .. } => false,
        Proposal::Once(_) if applied.try_once().is_none() => true,
        _ => item.would_wait(&env.engine),
    };
    env.engine.keyspace().stalls().are_many() && batch.items.iter().any(would_wait)
}

/// Whether a tenure that is ending commits a record after the record `last`. That confirms what has run before it.
async fn commits_after(tenure: &Tenure, last: u64) -> bool {
    while tenure.appended() == last && tenure.running_since().is_some() {
        sleep(POLL_INTERVAL).await;
    }
    tenure.appended() > last && tenure.settled(last + 1).await.committed > last
}

/// Ends a waiter that has run with the result of its commit. If its record is lost, it queues at the next leader.
fn answer(queues: &Queues, arrival: u64, committed: Result<Vec<Outcome>, Refusal>) {
    match committed.map(|mut outcomes| outcomes.pop()) {
        Ok(Some(Outcome::Reply { reply, took_us, .. })) => queues.complete(arrival, reply, took_us),
        Ok(_) | Err(Refusal::NotLeader | Refusal::NoQuorum) => queues.dismiss(arrival),
        Err(refusal) => queues.complete(arrival, Reply::error(refusal.into()), 0),
    }
}
