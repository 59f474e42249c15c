//! The leader runs commands at once, and the log keeps what they changed.
//!
//! A command runs on the worker that has received it, as on one server (`active`). Its change is queued
//! as a record (`entry::record`) while its shards are locked. So the leader's data is ahead of its log for the
//! time of a commit, and nothing leaves the leader until all that it may have seen is committed
//! (`state::tenure`). The other members apply the records. A leader that is deposed with records that the log
//! lacks loads its data again (`machine::reload`).
//!
//! Entries of commands, which every member runs, are
//! for what changes more than data: settings, users, scripts and splits. No command runs ahead while
//! such an entry could change data (`state::access`).

pub(crate) mod active;
pub(crate) mod admission;
pub(crate) mod brake;
mod braking;
pub(crate) mod delegated;
pub(crate) mod digests;
pub(crate) mod execute;
pub(crate) mod executor;
pub(crate) mod expiry;
pub(crate) mod forwarded;
pub(crate) mod liveness;
mod log;
pub(crate) mod mode;
pub(crate) mod multi;
pub(crate) mod queued;
pub(crate) mod redelivery;
pub(crate) mod sequence;
pub(crate) mod service;
pub(crate) mod slow;
mod taken;
#[cfg(test)]
mod tests;
pub(crate) mod uncommitted;
pub(crate) mod waiter;

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use holdfast_blocking::{Key, Place, Waiter};
use holdfast_engine::command::Group;
use holdfast_raft::ENTRY_LEN_MAX;

use self::active::WouldBlock;
use self::delegated::Delegations;
use self::execute::SpeculativeExecution;
use self::executor::{Executor, may_propose};
use self::mode::ExecutionMode;
use self::queued::QueuedBatch;
use self::redelivery::Redelivery;
use self::service::{Service, TurnService};
use self::uncommitted::Uncommitted;
use crate::entry::batch::{DecodedBatch, Item, Items};
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::tickets::{SequenceState, Ticket};
use crate::host::EvictionGoal;
use crate::protocol::requests::{Evicted, Executed, Origin};
use crate::replica::Replica;
use crate::state::given_up::GivenUp;
use crate::state::operations::Operations;

/// What a replica does for clients while it leads. At any other time it refuses.
pub struct LeaderHandle {
    replica: Arc<Replica>,
    executor: Arc<Executor>,
    service: Arc<Service>,
    delegations: Arc<Delegations>,
    redelivery: Arc<Redelivery>,
}

impl LeaderHandle {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        operations: &Arc<Operations>,
        given_up: &Arc<GivenUp>,
    ) -> Self {
        let executor = Arc::new(Executor::new(replica, operations, given_up));
        let service = Arc::new(Service::new(replica, &executor));
        let delegations = Arc::new(Delegations::new(replica, &service));
        let redelivery = Arc::new(Redelivery::new(replica, &executor, &service));
        Self { replica: Arc::clone(replica), executor, service, delegations, redelivery }
    }

    pub(crate) fn set_turns(&self, turns: Arc<dyn TurnService>) {
        self.service.set_turns(turns);
    }

    pub(crate) fn start(&self) {
        self.replica.spawn(Arc::clone(&self.service).run_timer());
        self.replica.spawn(braking::run(Arc::clone(&self.replica), Arc::clone(&self.executor)));
        if self.replica.is_home() {
            self.replica.spawn(Arc::clone(&self.redelivery).run());
        }
    }

    pub(crate) fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    pub(crate) fn executor(&self) -> &Arc<Executor> {
        &self.executor
    }

    pub(crate) fn delegations(&self) -> &Arc<Delegations> {
        &self.delegations
    }

    /// What keeps popped jobs until their delivery is confirmed.
    #[must_use]
    pub fn redelivery(&self) -> &Redelivery {
        &self.redelivery
    }

    fn decode<'a>(
        &self,
        items: &'a [u8],
        ticket: Option<Ticket>,
        batch: &mut DecodedBatch<'a>,
    ) -> Result<(), Refusal> {
        batch.ticket = ticket;
        if ticket.is_some_and(|ticket| !self.replica.leads_in(ticket.term)) {
            return Err(Refusal::NotLeader);
        }
        // Before the batch is decoded, because all waiting clients try again and again.
        if !self.replica.has_quorum() {
            may_propose(&self.replica)?;
        }
        if items.len() > ENTRY_LEN_MAX - 1024 {
            return Err(Refusal::TooLarge);
        }
        batch.decode(items).map_err(admission::malformed)
    }

    /// Runs the next batch of a client of this node. One that would have to wait breaks its sequence.
    pub(crate) fn run_next(
        &self,
        items: &[u8],
        sequence: &mut Option<SequenceState>,
    ) -> Result<Uncommitted, Refusal> {
        let state = sequence.take().ok_or(Refusal::SequenceBroken)?;
        let mut batch = DecodedBatch::default();
        self.decode(items, None, &mut batch)?;
        batch.sequence = Some(state);
        let mut ran =
            self.executor.try_run(&mut batch, Origin::Client, None).map_err(|would_block| {
                match would_block {
                    WouldBlock::Refused(refusal) => refusal,
                    _ => Refusal::MustRunAlone,
                }
            })?;
        *sequence = self.give_turns(&mut ran, &mut batch);
        Ok(ran)
    }

    /// Runs the next batch of another member's client. It waits if it must, because it would travel twice otherwise.
    pub(crate) async fn run_forwarded(
        &self,
        items: &[u8],
        ticket: Ticket,
        sequence: &mut Option<SequenceState>,
    ) -> Result<Uncommitted, Refusal> {
        let state = sequence.take().ok_or(Refusal::SequenceBroken)?;
        let mut batch = DecodedBatch::default();
        self.decode(items, Some(ticket), &mut batch)?;
        batch.sequence = Some(state);
        let mut ran = self.executor.run(&mut batch, Origin::Client).await?;
        *sequence = self.give_turns(&mut ran, &mut batch);
        Ok(ran)
    }

    /// Wakes the waiters that a batch has not served itself. Returns the state in which its sequence may go on.
    ///
    /// As in Redis, the client's next command finds that waiters have taken what it pushed.
    fn give_turns(
        &self,
        ran: &mut Uncommitted,
        batch: &mut DecodedBatch<'_>,
    ) -> Option<SequenceState> {
        let woken = self.service.wake(ran.take_ready_keys());
        let state = batch.sequence.take().filter(|_| woken.is_none());
        ran.follow(woken);
        state
    }

    /// Runs a lone batch of any kind, and waits for its commit. If this node is deposed meanwhile, or lacks a script,
    /// the last commands may not be executed.
    ///
    /// # Errors
    /// After [`Refusal::Unknown`] any of them may have run; after the others none has.
    pub(crate) async fn execute(
        &self,
        items: &[u8],
        ticket: Option<Ticket>,
        origin: Origin,
        mut queued: Option<QueuedBatch>,
    ) -> Result<Executed, Refusal> {
        let env = self.replica.env();
        let mut batch = DecodedBatch::default();
        self.decode(items, ticket, &mut batch)?;
        // What runs only at its commit waits for the cluster from here on, and its member must limit that time.
        if matches!(ExecutionMode::of(&batch), ExecutionMode::Aside | ExecutionMode::AtCommit) {
            queued = None;
        }
        let mut ran = self.executor.run(&mut batch, origin).await?;
        drop(queued);
        let woken = self.service.wake(ran.take_ready_keys());
        let is_lock = |item: &Item<'_>| {
            item.steps(env.engine.table()).any(|step| step.row.group == Group::Lock)
        };
        let waits_on = origin == Origin::Turn && ran.wait().is_some();
        if origin == Origin::Turn && !waits_on && !batch.items.iter().any(is_lock) {
            self.service.turns().inspect(|turns| turns.note_turn_used());
        }
        // The waiters that a program has woken may need the next program.
        let awaits_waiters =
            !waits_on && !batch.items.iter().any(|item| item.proposal.is_of_program());
        drop(batch);

        ran.follow(woken.filter(|_| awaits_waiters));
        let outcomes = ran.await?;
        if awaits_waiters
            && origin == Origin::Client
            && env.waiters.any()
            && !self.replica.runs_ahead()
        {
            OptionFuture::from(self.service.turns().map(|turns| turns.all_served())).await;
        }
        Ok(self.executed(outcomes))
    }

    /// Outcomes that were just released, with the index that shows them.
    pub(crate) fn executed(&self, outcomes: Vec<Outcome>) -> Executed {
        Executed { next: self.replica.applied().next_index(), outcomes }
    }

    /// Runs proposals of the leader itself. They are never forwarded.
    ///
    /// # Errors
    /// After [`Refusal::Unknown`] any of them may have run; after the others none has.
    pub fn submit<'a>(&'a self, items: &'a Items) -> BoxFuture<'a, Result<Vec<Outcome>, Refusal>> {
        Box::pin(async {
            Ok(self.execute(items.bytes(), None, Origin::Leader, None).await?.outcomes)
        })
    }

    /// Queues a command until its keys are ready. A read may wait at a follower, too.
    pub(crate) fn enqueue(&self, waiter: Waiter) -> Place<'_> {
        self.service.enqueue(waiter)
    }

    /// Serves the waiters of keys that an applied entry has made ready.
    pub fn wake(&self, ready: Vec<Key>) {
        self.service.wake(ready);
    }

    /// Lets `work` run on the data of a leader that has a tenure.
    pub(crate) async fn run_own<T>(
        &self,
        work: impl FnOnce(&mut SpeculativeExecution<'_>) -> T,
    ) -> Option<T> {
        let mut result = None;
        let (ran, _) =
            self.executor.run_own(|_, ahead| result = Some(work(ahead))).await.ok()??;
        self.wake(ran.ready);
        result
    }

    /// As [`Self::run_own`], unless it would have to wait.
    pub(crate) fn try_run_ahead(&self, work: impl FnOnce(&mut SpeculativeExecution<'_>)) {
        tokio::task::unconstrained(self.run_own(work)).now_or_never();
    }

    /// Evicts up to `keys` keys. Returns once that is committed.
    pub(crate) async fn evict(&self, keys: u32) -> Result<Evicted, Refusal> {
        let (env, mut count) = (self.replica.env(), 0);
        self.executor.prepare_tenure().await;
        let mut evict = |ahead: &mut SpeculativeExecution<'_>| {
            count = ahead.expire(keys as usize) as u64;
            if count == 0 {
                env.evict(EvictionGoal::Keys(keys), &mut |candidate| {
                    ahead.evict(candidate).then(|| count += 1).is_some()
                });
            }
        };
        if let Some((ran, tenure)) = self.executor.run_own(|_, ahead| evict(ahead)).await? {
            self.wake(ran.ready);
            tenure
                .settled_within(ran.last, env.settings.wait_timeout())
                .await
                .ok_or(Refusal::NoQuorum)?;
        }
        Ok(Evicted { next: self.replica.applied().next_index(), keys: count })
    }
}
