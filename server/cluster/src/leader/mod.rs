//! The leader runs commands at once, and the log keeps what they changed.
//!
//! A command runs on the worker that has received it, as on one server (`executor`). Its change is queued
//! as a record (`entry::record`) while its shards are locked. So the leader's data is ahead of its log for the
//! time of a commit, and nothing leaves the leader until all that it may have seen is committed
//! (`state::tenure`). The other members apply the records. A leader that is deposed with records that the log
//! lacks loads its data again (`machine::reload`).
//!
//! Entries of commands, which every member runs, are
//! for what changes more than data: settings, users, scripts and splits. No command runs ahead while
//! such an entry could change data (`state::access`).

pub mod admission;
pub(crate) mod attendance;
pub(crate) mod brake;
mod braking;
pub(crate) mod delegated;
pub(crate) mod digests;
pub(crate) mod executor;
pub(crate) mod expiry;
pub(crate) mod sequence;
pub(crate) mod service;
pub(crate) mod waiter;
pub(crate) mod write_outcome;

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use holdfast_blocking::{Key, Place, Waiter};
use holdfast_engine::command::Group;
use tokio::time::timeout;

use self::admission::{LogRoom, Rejections};
use self::delegated::Delegations;
use self::executor::{Executor, Uncommitted};
use self::sequence::SequencePlace;
use self::service::{Service, TurnService};
use crate::REQUEST_TARGET;
use crate::entry::batch::{DecodedBatch, Items};
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::tickets::Ticket;
use crate::host::EvictionGoal;
use crate::machine::ahead::Ahead;
use crate::protocol::requests::{Evicted, Executed, Origin};
use crate::replica::Replica;
use crate::state::operations::Operations;

/// What a replica does for clients while it leads. At any other time it refuses.
pub struct Leader {
    replica: Arc<Replica>,
    executor: Arc<Executor>,
    service: Arc<Service>,
    delegations: Arc<Delegations>,
}

impl Leader {
    pub(crate) fn new(replica: &Arc<Replica>, operations: &Arc<Operations>) -> Self {
        let executor = Arc::new(Executor::new(replica, operations));
        let service = Arc::new(Service::new(replica, &executor));
        let delegations = Arc::new(Delegations::new(replica, &service));
        Self { replica: Arc::clone(replica), executor, service, delegations }
    }

    pub(crate) fn set_turns(&self, turns: Arc<dyn TurnService>) {
        self.service.set_turns(turns);
    }

    pub(crate) fn start(&self) {
        self.replica.spawn(Arc::clone(&self.service).run_timer());
        self.replica.spawn(braking::run(Arc::clone(&self.replica), Arc::clone(&self.executor)));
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

    /// The life of a write at the leader, whichever node its client is on. If this node is deposed meanwhile, or
    /// lacks a script, the last commands may be bounced. With a `place` it first waits until its predecessor has run.
    ///
    /// # Errors
    /// After [`Refusal::Unknown`] any of them may have run; after the others none has.
    #[tracing::instrument(target = REQUEST_TARGET, level = "debug", skip_all, fields(group = self.replica.group(), ticket = ticket.map(|ticket| ticket.number)))]
    pub(crate) async fn execute(
        &self,
        items: &[u8],
        ticket: Option<Ticket>,
        origin: Origin,
        place: Option<SequencePlace>,
    ) -> Result<Executed, Refusal> {
        let (replica, env) = (&self.replica, self.replica.env());
        let (sequence, mut successor) = match place {
            Some(place) => Some(place.reached().await.ok_or(Refusal::SequenceBroken)?).unzip(),
            None => (None, None),
        };
        if ticket.is_some_and(|ticket| !replica.leads_in(ticket.term)) {
            return Err(Refusal::NotLeader);
        }
        // Before the batch is decoded, because all waiting clients try again and again.
        if origin == Origin::Client && !replica.has_quorum() && self.executor.lacks_quorum() {
            return Err(Refusal::NoQuorum);
        }
        let mut batch = DecodedBatch::new(items, ticket).map_err(admission::malformed)?;
        let count = batch.items.len();
        batch.sequence = sequence;

        let room =
            if replica.disks().majority_lacks_room() { LogRoom::Reserve } else { LogRoom::Enough };
        let rejections = match origin {
            Origin::Client | Origin::Turn => admission::admit(env, &mut batch, origin, room)?,
            Origin::Leader => Rejections::default(),
        };
        tracing::debug!(target: REQUEST_TARGET, commands = count, rejected = count - batch.items.len(), "admitted");
        if batch.sequence.is_some() && batch.items.len() < count {
            // The outcomes in the log would have wrong positions. Its node sends it again, alone.
            return Err(Refusal::RejectedInPart);
        }

        let mut ran = match batch.items.is_empty() && origin != Origin::Leader {
            true => Uncommitted::from(Vec::new()),
            false => self.executor.run(&batch, &|ready| self.service.serve(ready)).await?,
        };
        tracing::debug!(target: REQUEST_TARGET, "has run");

        // The waiters that are left need turns. These need not wait for the commit, because their own replies do.
        let woken = self.service.wake(ran.take_ready_keys());
        let state = batch.sequence.take();
        let mut state = state.and_then(|state| sequence::advance(state, ticket, ran.ran(), count));
        if woken.is_none()
            && let Some((successor, state)) = successor.take().zip(state.take())
        {
            successor.release(state);
        }
        if origin == Origin::Turn {
            if let Some(wait) = ran.wait() {
                return Ok(Executed {
                    next: replica.applied().next_index(),
                    outcomes: vec![Outcome::Wait(wait)],
                });
            }
            if batch
                .items
                .iter()
                .flat_map(|item| item.steps(env.engine.table()))
                .all(|step| step.row.group != Group::Lock)
            {
                self.service.turns().inspect(|turns| turns.note_turn_used());
            }
        }
        // The waiters that a program has woken may need the next program.
        let awaits_waiters = !batch.items.iter().any(|item| item.proposal.is_of_program());
        drop(batch);

        let outcomes = rejections.merge(self.executor.commit(ran).await?);
        assert_eq!(outcomes.len(), count, "Invariant: each proposal has one outcome");
        tracing::debug!(target: REQUEST_TARGET, "committed");

        // As in Redis, the client's next command finds that waiters have taken what it pushed.
        if awaits_waiters {
            OptionFuture::from(woken).await;
            if origin == Origin::Client && env.waiters.any() && !replica.runs_ahead() {
                OptionFuture::from(self.service.turns().map(|turns| turns.all_served())).await;
            }
        }
        if let Some((successor, state)) = successor.zip(state) {
            successor.release(state);
        }
        Ok(Executed { next: replica.applied().next_index(), outcomes })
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
    pub(crate) async fn run_own<T>(&self, work: impl FnOnce(&mut Ahead<'_>) -> T) -> Option<T> {
        let mut result = None;
        let (ran, _) = self.executor.run_own(|ahead| result = Some(work(ahead))).await.ok()??;
        self.wake(ran.ready);
        result
    }

    /// As [`Self::run_own`], unless it would have to wait.
    pub(crate) fn try_run_ahead(&self, work: impl FnOnce(&mut Ahead<'_>)) {
        tokio::task::unconstrained(self.run_own(work)).now_or_never();
    }

    /// Evicts up to `keys` keys. Returns once that is committed.
    pub(crate) async fn evict(&self, keys: u32) -> Result<Evicted, Refusal> {
        let (env, mut count) = (self.replica.env(), 0);
        self.executor.prepare_tenure().await;
        let evict = |ahead: &mut Ahead<'_>| {
            count = ahead.expire(keys as usize) as u64;
            if count == 0 {
                env.evict(EvictionGoal::Keys(keys), &mut |candidate| {
                    ahead.evict(candidate).then(|| count += 1).is_some()
                });
            }
        };
        if let Some((ran, tenure)) = self.executor.run_own(evict).await? {
            self.wake(ran.ready);
            timeout(env.settings.wait_timeout(), tenure.settled(ran.seen))
                .await
                .map_err(|_| Refusal::NoQuorum)?;
        }
        Ok(Evicted { next: self.replica.applied().next_index(), keys: count })
    }
}
