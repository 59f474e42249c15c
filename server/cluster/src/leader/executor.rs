//! Everything for which a batch may have to wait at a node that leads: its tenure, a barrier, room, or every member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_engine::CommandError;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::extra_time;
use holdfast_raft::runtime::threads::{park_while, run_copy};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::active::{Leader, POLL_INTERVAL, Permit, WouldBlock, must_park};
use super::admission::{LogRoom, admit};
use super::brake::Brake;
use super::execute::{SpeculativeExecution, SpeculativeResult};
use super::log::{Confirmation, Log};
use super::mode::ExecutionMode;
use super::uncommitted::Uncommitted;
use crate::entry::batch::{DecodedBatch, Items};
use crate::entry::outcome::{Outcome, Refusal, RetryReason};
use crate::entry::tickets::Ticket;
use crate::error::OperationError;
use crate::protocol::requests::Origin;
use crate::replica::proposer::stamp;
use crate::replica::running::Running;
use crate::replica::{Replica, receipts};
use crate::state::access::{WriteAccess, WriteBarrier};
use crate::state::applied::Applied;
use crate::state::given_up::GivenUp;
use crate::state::operations::Operations;
use crate::state::tenure::Tenure;

/// What needs the data to itself does not queue behind a batch that has run for longer, because all
/// other commands would wait with it.
const LONG_BATCH_MS: i64 = 100;

/// Why the data could not be had alone.
enum BarrierError {
    /// A script has run for long.
    Busy,
    Refused(Refusal),
}

impl From<Refusal> for BarrierError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// A replica's Raft, if it may take proposals.
pub(super) fn may_propose(replica: &Replica) -> Result<&Running, Refusal> {
    let running = replica.running().filter(|_| replica.leads()).ok_or(Refusal::NotLeader)?;
    if let Some(refusal) = replica.held().or_else(|| replica.disks().refusal()) {
        return Err(refusal);
    }
    let is_sound = replica.has_quorum() && !replica.applied().comparisons.differs();
    if is_sound { Ok(running) } else { Err(Refusal::NoQuorum) }
}

impl Log for Replica {
    fn room(&self) -> Result<LogRoom, Refusal> {
        may_propose(self)?;
        Ok(if self.disks().majority_lacks_room() { LogRoom::Reserve } else { LogRoom::Enough })
    }

    fn confirm(self: Arc<Self>, term: u64) -> Confirmation {
        Box::pin(async move {
            if self.read_by_lease().await.is_none() {
                self.read_barrier().await?;
            }
            if self.term() == term { Ok(()) } else { Err(Refusal::NotLeader) }
        })
    }

    fn has_survived(&self, term: u64, record: u64) -> BoxFuture<'_, bool> {
        Box::pin(receipts::has_survived(self, term, record))
    }
}

/// Makes a [`Leader`] for each tenure of a replica, and takes batches past its obstacles.
pub(crate) struct Executor {
    replica: Arc<Replica>,
    operations: Arc<Operations>,
    given_up: Arc<GivenUp>,
    applied: Arc<Applied>,
    access: Arc<WriteAccess>,
    leader: Arc<Mutex<Option<Arc<Leader>>>>,
    /// Whether commands were proposed for every member to run, since the last tenure began.
    has_proposed: AtomicBool,
    /// The tickets of batches that wait for their shards.
    parked: Mutex<BTreeSet<u64>>,
    brake: Arc<Brake>,
}

impl Executor {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        operations: &Arc<Operations>,
        given_up: &Arc<GivenUp>,
    ) -> Self {
        Self {
            replica: Arc::clone(replica),
            operations: Arc::clone(operations),
            given_up: Arc::clone(given_up),
            applied: Arc::clone(replica.applied()),
            access: Arc::clone(&replica.applied().access),
            leader: Arc::default(),
            has_proposed: AtomicBool::default(),
            parked: Mutex::default(),
            brake: Arc::default(),
        }
    }

    pub(crate) fn brake(&self) -> &Brake {
        &self.brake
    }

    fn leader(&self) -> Option<Arc<Leader>> {
        self.leader.lock().clone().filter(|leader| leader.tenure.is_open())
    }

    /// Runs a batch, unless it would have to wait.
    pub(super) fn try_run(
        &self,
        batch: &mut DecodedBatch<'_>,
        origin: Origin,
        permit: Option<Permit<'_>>,
    ) -> Result<Uncommitted, WouldBlock> {
        let leader = self.leader().filter(|_| !self.operations.is_forming.load(Relaxed));
        leader.ok_or(WouldBlock::NotAhead)?.run(batch, origin, permit)
    }

    /// Returns once a batch has run.
    pub(crate) async fn run(
        &self,
        batch: &mut DecodedBatch<'_>,
        origin: Origin,
    ) -> Result<Uncommitted, Refusal> {
        let would_block = match self.try_run(batch, origin, None) {
            Ok(ran) => return Ok(ran),
            Err(would_block) => would_block,
        };
        match Box::pin(self.run_after(would_block, batch, origin)).await {
            Ok(ran) => Ok(ran),
            Err(BarrierError::Busy) => {
                Ok(vec![CommandError::BUSY_SCRIPT.into(); batch.items.len()].into())
            }
            Err(BarrierError::Refused(refusal)) => Err(refusal),
        }
    }

    async fn run_after(
        &self,
        mut would_block: WouldBlock,
        batch: &mut DecodedBatch<'_>,
        origin: Origin,
    ) -> Result<Uncommitted, BarrierError> {
        let mode = ExecutionMode::of(batch);
        if batch.sequence.is_some() && mode != ExecutionMode::Shared {
            return Err(Refusal::MustRunAlone.into());
        }
        if would_block == WouldBlock::Shards {
            self.wait_for_shards(batch).await;
        }
        let since = Instant::now();
        loop {
            match would_block {
                WouldBlock::Refused(refusal) => return Err(refusal.into()),
                WouldBlock::NotAhead => {
                    if let Some(outcomes) = self.run_at_commit(batch, origin, since).await? {
                        return Ok(outcomes.into());
                    }
                }
                WouldBlock::Brake(wait) => sleep(wait).await,
                WouldBlock::BackPressure(len)
                    if self.replica.wait_left(since + extra_time(len)).is_zero() =>
                {
                    return Err(Refusal::NoQuorum.into());
                }
                WouldBlock::BackPressure(_) => sleep(POLL_INTERVAL).await,
                WouldBlock::Barrier | WouldBlock::Shards => {}
            }
            let permit = self.permit(mode, since).await?;
            would_block = match self.try_run(batch, origin, Some(permit)) {
                Ok(ran) => return Ok(ran),
                Err(would_block) => would_block,
            };
        }
    }

    async fn permit(
        &self,
        mode: ExecutionMode,
        since: Instant,
    ) -> Result<Permit<'_>, BarrierError> {
        Ok(match mode {
            ExecutionMode::Alone => Permit::Alone { _barrier: self.alone(since).await? },
            _ => Permit::Shared { _guard: self.access.share().await },
        })
    }

    /// Has every member run a batch. `None` if a tenure has begun, so that it must be tried again.
    async fn run_at_commit(
        &self,
        batch: &mut DecodedBatch<'_>,
        origin: Origin,
        since: Instant,
    ) -> Result<Option<Vec<Outcome>>, BarrierError> {
        let env = self.replica.env();
        if let Some(wait) = self.brake.wait(|| env.monotonic_us()) {
            sleep(wait).await;
        }
        let running = may_propose(&self.replica)?;
        let mode = ExecutionMode::of(batch);
        let may_run_ahead = matches!(mode, ExecutionMode::Shared | ExecutionMode::Alone);
        if may_run_ahead && self.operations.is_forming.load(Relaxed) {
            return Err(Refusal::NoQuorum.into());
        }
        if mode != ExecutionMode::Aside {
            stamp(&self.applied, env, &running.hold, since).await?;
        }
        let has_tenure = self.access.has_tenure();
        if may_run_ahead && (has_tenure || self.replica.can_reload(running)) {
            self.open_tenure(running, since).await?;
            return Ok(None);
        }
        if batch.sequence.is_some() {
            return Err(Refusal::MustRunAlone.into());
        }
        if batch.items.iter().any(|item| item.script_hash(item.row(env.engine.table())).is_some())
            && !has_tenure
        {
            // What every member runs must not depend on the scripts that it knows.
            return Ok(Some(vec![
                Outcome::NotExecuted(RetryReason::NeedsScript);
                batch.items.len()
            ]));
        }
        let (barrier, permit) = match mode {
            ExecutionMode::Aside => (None, None),
            _ if has_tenure => (Some(self.write_barrier_since(since).await?), None),
            _ => (None, Some(self.permit(mode, since).await?)),
        };
        if permit.is_some() && self.access.has_tenure() {
            return Ok(None);
        }
        let rejections = admit(env, batch, origin, self.replica.room()?)?;
        rejections.remove_from(batch);
        if batch.items.is_empty() && origin != Origin::Leader {
            return Ok(Some(rejections.merge(Vec::new())));
        }
        self.has_proposed.fetch_or(mode != ExecutionMode::Aside, Relaxed);
        let barrier = barrier.map(|barrier| barrier.proposing(self.access.tenure()));
        let outcomes =
            running.proposals.propose(run_copy(batch.len_bytes, || batch.encode()), barrier);
        drop(permit);
        Ok(Some(rejections.merge(outcomes.await?)))
    }

    /// Lets a batch whose shards are busy wait as a task, while many threads are stalled.
    async fn wait_for_shards(&self, batch: &DecodedBatch<'_>) {
        struct Parked<'a>(&'a Executor, u64);
        impl Drop for Parked<'_> {
            fn drop(&mut self) {
                self.0.parked.lock().remove(&self.1);
            }
        }
        self.parked.lock().extend(batch.ticket.map(|ticket| ticket.number));
        let _parked = batch.ticket.map(|ticket| Parked(self, ticket.number));
        park_while(|| must_park(self.replica.env(), &self.applied, batch)).await;
    }

    /// Whether the batch with this ticket runs, or waits for its shards.
    pub(crate) fn is_running(&self, ticket: u64) -> bool {
        let is_parked = self.parked.lock().contains(&ticket);
        is_parked || self.access.tenure().is_some_and(|tenure| tenure.runs(ticket))
    }

    /// Whether the batch with this ticket is a long one that works, and does not wait for another command.
    pub(crate) fn works_long(&self, ticket: u64) -> bool {
        let running = self.access.tenure().and_then(|tenure| tenure.running(ticket));
        running.is_some_and(|(began, thread)| {
            self.replica.clock().ms_since(began) >= LONG_BATCH_MS
                && !self.replica.engine().keyspace().stalls().is_waiting(thread)
        })
    }

    /// Lets the leader's own `work` run on its data, if it has a tenure.
    pub(super) async fn run_own(
        &self,
        work: impl FnOnce(&Leader, &mut SpeculativeExecution<'_>),
    ) -> Result<Option<(SpeculativeResult, Arc<Tenure>)>, Refusal> {
        let _shared = self.access.share().await;
        may_propose(&self.replica)?;
        let Some(leader) = self.leader() else { return Ok(None) };
        let ran = leader.run_ahead(None, |ahead| work(&leader, ahead))?;
        Ok(Some((ran, Arc::clone(&leader.tenure))))
    }

    async fn open_tenure(&self, running: &Running, since: Instant) -> Result<(), Refusal> {
        if self.leader().is_some() {
            return Ok(());
        }
        let _alone = self.access.exclude().await;
        if self.access.has_tenure() {
            return self.leader().map(drop).ok_or(Refusal::NotLeader);
        }
        if self.has_proposed.load(Relaxed) {
            // Once this entry is applied, all earlier ones are.
            let left = self.replica.wait_left(since);
            match timeout(left, running.proposals.propose(Items::default(), None)).await {
                Ok(Err(Refusal::Unknown)) | Err(_) => return Err(Refusal::NoQuorum),
                Ok(applied) => drop(applied?),
            }
        }
        if !self.replica.can_reload(running) {
            return Ok(());
        }
        let position = self.applied.position();
        let leader = position.last.map(|last| last.leader_id);
        let leader = leader.filter(|of| of.node_id == running.id && self.replica.leads_in(of.term));
        // Raft would refuse its records, and the data would have to be loaded again.
        let leader = leader.filter(|of| self.replica.pulses().handed_over(of.term).is_none());
        let (leader, now) = (leader.ok_or(Refusal::NotLeader)?, ClockMillis(position.now_ms));
        self.replica.engine().keyspace().use_log();
        self.replica.engine().keyspace().locks().has_risen.store(false, Relaxed);
        let role = Arc::clone(&self.applied.role);
        let tenure =
            Arc::new(Tenure::new(leader, role, (position.records, position.sequence), now));
        if !self.access.open(&tenure) {
            return Err(Refusal::NotLeader);
        }
        self.has_proposed.store(false, Relaxed);
        *self.leader.lock() = Some(Arc::new(Leader {
            env: Arc::clone(self.replica.env()),
            applied: Arc::clone(&self.applied),
            access: Arc::clone(&self.access),
            snapshots: Arc::clone(&running.snapshots),
            tickets: Arc::clone(self.replica.tickets()),
            given_up: Arc::clone(&self.given_up),
            brake: Arc::clone(&self.brake),
            tenure: Arc::clone(&tenure),
            log: Arc::clone(&self.replica) as _,
        }));
        let current = Arc::clone(&self.leader);
        let role = Arc::clone(&self.applied.role);
        self.replica.spawn(async move {
            role.deposed(leader.term).await;
            current.lock().take_if(|leader| Arc::ptr_eq(&leader.tenure, &tenure));
        });
        Ok(())
    }

    /// Begins a tenure, unless there is one or there can be none.
    pub(crate) async fn prepare_tenure(&self) {
        if let Ok(running) = may_propose(&self.replica)
            && !self.access.has_tenure()
            && !self.operations.is_forming.load(Relaxed)
            && self.applied.clock.stamp(self.replica.env().monotonic_us()).is_some()
            && self.replica.can_reload(running)
        {
            // The next command tries again.
            let _ = self.open_tenure(running, Instant::now()).await;
        }
    }

    /// Waits until no command runs.
    async fn alone(&self, since: Instant) -> Result<WriteBarrier, BarrierError> {
        let access = &self.access;
        loop {
            let oldest = access.tenure().and_then(|tenure| tenure.running_since());
            if oldest.is_none_or(|began| self.replica.clock().ms_since(began) < LONG_BATCH_MS) {
                let guard = std::pin::pin!(access.exclude());
                let (mut guard, step) = (guard, Duration::from_millis(LONG_BATCH_MS as u64));
                // Its place in the queue is kept while it waits for others that are alone.
                loop {
                    match timeout(step, &mut guard).await {
                        Ok(barrier) => return Ok(barrier),
                        Err(_) if access.tenure().and_then(|of| of.running_since()).is_some() => {
                            break;
                        }
                        Err(_) if self.replica.wait_left(since).is_zero() => {
                            return Err(Refusal::NoQuorum.into());
                        }
                        Err(_) => {}
                    }
                }
            }
            if self.replica.wait_left(since).is_zero() {
                return Err(BarrierError::Busy);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn write_barrier_since(&self, since: Instant) -> Result<WriteBarrier, BarrierError> {
        let barrier = self.alone(since).await?;
        if let Some(tenure) = self.access.tenure() {
            let settled = tenure.settled_within(tenure.appended(), self.replica.wait_left(since));
            if settled.await.is_none() || tenure.has_diverged() {
                return Err(Refusal::NoQuorum.into());
            }
        }
        Ok(barrier)
    }

    /// Waits until no command runs and all records are committed, for work on the state machine.
    pub(crate) async fn write_barrier(&self) -> Result<WriteBarrier, OperationError> {
        self.write_barrier_since(Instant::now()).await.map_err(|why| match why {
            BarrierError::Busy => CommandError::BUSY_SCRIPT.into(),
            BarrierError::Refused(refusal) => refusal.into(),
        })
    }

    /// As the leader, makes sure that the proposals with this ticket are in no later entry. Returns the
    /// index after one that was committed since.
    pub(crate) async fn revoke(&self, ticket: Ticket) -> Result<u64, Refusal> {
        let running = may_propose(&self.replica)?;
        self.access.revoke(ticket);
        if let Some(tenure) = self.access.tenure() {
            let ended = async {
                while tenure.runs(ticket.number) {
                    sleep(POLL_INTERVAL).await;
                }
                tenure.settled(tenure.appended()).await
            };
            timeout(self.replica.peers().wait_timeout(), ended)
                .await
                .map_err(|_| Refusal::Unknown)?;
        }
        running.proposals.propose(Items::default(), None).await.map(|_| self.applied.next_index())
    }
}
