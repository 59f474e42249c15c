//! Runs admitted batches at the leader, ahead of the log where it can, and waits for their commit.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_blocking::Key;
use holdfast_engine::CommandError;
use holdfast_engine::effects::Wait;
use holdfast_engine::time::UnixMillis;
use holdfast_engine::transaction::Step;
use holdfast_raft::runtime::threads::{park_while, run_copy};
use holdfast_raft::{ENTRY_LEN_MAX, extra_time};
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::brake::Brake;
use crate::entry::action::Action;
use crate::entry::batch::{DecodedBatch, Item, Items, Proposal};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Bounce, NOT_RUN, Outcome, Refusal};
use crate::entry::tickets::Ticket;
use crate::error::OperationError;
use crate::machine::ahead::{Ahead, Ran, Serve};
use crate::replica::Replica;
use crate::replica::proposer::stamp;
use crate::replica::running::Running;
use crate::state::access::WriteBarrier;
use crate::state::operations::Operations;
use crate::state::tenure::{Rest, Tenure};
use crate::sync::locked;

/// Commands wait while more bytes of records than this are not committed.
const WAITING_LEN_MAX: usize = 64 << 20;
/// What needs the data to itself does not queue behind a batch that has run for longer, because all
/// other commands would wait with it.
const LONG_BATCH_MS: i64 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How the proposals of a batch reach the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ExecutionMode {
    /// They change no keys, and every member applies them at their commit.
    Aside,
    /// They run ahead of the log, beside other batches.
    Shared,
    /// They run ahead of the log, alone: phases of transactions across groups.
    Alone,
    /// Every member runs them at their commit, and no other command runs meanwhile.
    AtCommit,
}

impl ExecutionMode {
    pub(crate) fn of(batch: &DecodedBatch<'_>) -> Self {
        let modes = batch.items.iter().map(|item| match item.proposal {
            _ if item.is_of_source => Self::AtCommit,
            Proposal::Command | Proposal::Once(_) | Proposal::Transaction { .. } => Self::Shared,
            Proposal::Across { action, .. } => match Action::decoded(action) {
                Ok(action) if action.waits_for_commit() => Self::AtCommit,
                _ => Self::Alone,
            },
            Proposal::ScriptLoad(_)
            | Proposal::ScriptFlush
            | Proposal::User
            | Proposal::NewMember => Self::Aside,
            _ => Self::AtCommit,
        });
        modes
            .reduce(|all, one| if all == one { all } else { Self::AtCommit })
            .unwrap_or(Self::Aside)
    }
}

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

/// A batch that has run at the leader.
pub(crate) struct Uncommitted {
    ran: Ran,
    /// `None` if its records are committed already.
    tenure: Option<Arc<Tenure>>,
    ticket: Option<Ticket>,
    count: usize,
    is_in_sequence: bool,
}

impl Uncommitted {
    pub(super) fn ran(&self) -> &Ran {
        &self.ran
    }

    /// Takes the keys that it has made ready for waiters.
    pub(crate) fn take_ready_keys(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.ran.ready)
    }

    /// The wait of a lone blocking command that has found nothing. No client learns of that, so it needs
    /// no commit.
    #[must_use]
    pub(crate) fn wait(&self) -> Option<Wait> {
        if let [Outcome::Wait(wait)] = self.ran.outcomes[..] { Some(wait) } else { None }
    }
}

impl From<Vec<Outcome>> for Uncommitted {
    fn from(outcomes: Vec<Outcome>) -> Self {
        Self {
            count: outcomes.len(),
            ran: Ran { outcomes, ..Ran::default() },
            tenure: None,
            ticket: None,
            is_in_sequence: false,
        }
    }
}

/// Runs batches on the data of a replica that leads.
pub(crate) struct Executor {
    replica: Arc<Replica>,
    operations: Arc<Operations>,

    /// Whether commands were proposed for every member to run, since the last tenure began.
    has_proposed: AtomicBool,
    /// The tickets of batches that wait for their shards.
    parked: Mutex<BTreeSet<u64>>,
    brake: Brake,
}

impl Executor {
    pub(crate) fn new(replica: &Arc<Replica>, operations: &Arc<Operations>) -> Self {
        Self {
            replica: Arc::clone(replica),
            operations: Arc::clone(operations),

            has_proposed: AtomicBool::default(),
            parked: Mutex::default(),
            brake: Brake::default(),
        }
    }

    fn batch_lock(&self) -> &Arc<RwLock<()>> {
        &self.replica.applied().access.batch_lock
    }

    pub(crate) fn brake(&self) -> &Brake {
        &self.brake
    }

    /// Returns once a batch has run. Nothing of it may leave this node before [`Self::commit`].
    pub(crate) async fn run(
        &self,
        batch: &DecodedBatch<'_>,
        serve: Serve<'_>,
    ) -> Result<Uncommitted, Refusal> {
        if batch.len_bytes > ENTRY_LEN_MAX - 1024 {
            return Err(Refusal::TooLarge);
        }
        if self.replica.engine().keyspace().stalls().are_many() {
            Box::pin(self.wait_for_shards(batch)).await;
        }
        match self.run_in_turn(batch, serve, Instant::now()).await {
            Ok(batch) => Ok(batch),
            Err(BarrierError::Busy) => {
                Ok(vec![CommandError::BUSY_SCRIPT.into(); batch.items.len()].into())
            }
            Err(BarrierError::Refused(refusal)) => Err(refusal),
        }
    }

    /// Runs the command of a waiter between two commands of a batch that runs ahead.
    pub(super) fn run_waiter(&self, batch: &DecodedBatch<'_>) -> Result<Uncommitted, Refusal> {
        let running = self.may_propose()?;
        let tenure = self.replica.applied().access.tenure().ok_or(Refusal::NotLeader)?;
        let ran =
            self.run_ahead(running, &tenure, batch.ticket, |ahead| ahead.run_waiter(batch))?;
        Ok(Uncommitted { ran, tenure: Some(tenure), ticket: None, count: 1, is_in_sequence: false })
    }

    /// Returns the outcomes of a batch once all that it has changed or seen is committed.
    pub(crate) async fn commit(
        &self,
        Uncommitted { ran, tenure, ticket, count, is_in_sequence }: Uncommitted,
    ) -> Result<Vec<Outcome>, Refusal> {
        assert!(ran.ready.is_empty(), "Invariant: waiters are woken before the commit");
        let Some(tenure) = tenure else { return Ok(ran.outcomes) };
        let since = Instant::now();
        // Without a record, no commit will prove that this node still led when the batch arrived.
        if ran.records.is_empty()
            && ran.fatal.is_none()
            && let Err(refusal) = self.confirm(&tenure, since).await
        {
            // It could not run again once a successor has changed something.
            let may_be_followed = is_in_sequence && refusal == Refusal::NotLeader;
            if !(may_be_followed && Box::pin(self.commits_after(&tenure, ran.seen)).await) {
                return Err(refusal);
            }
        }
        let outcomes = self.wait_for_commit(&tenure, ran, count, since).await;
        if let (Err(Refusal::Unknown), Some(ticket)) = (&outcomes, ticket) {
            // This node never applies its own records, so the log cannot tell it either.
            self.replica.tickets().begin(ticket.number, true);
        }
        outcomes
    }

    /// Makes sure that the tenure has lasted until now.
    async fn confirm(&self, tenure: &Tenure, since: Instant) -> Result<(), Refusal> {
        self.replica.read_barrier_since(since).await?;
        if self.replica.term() == tenure.leader.term { Ok(()) } else { Err(Refusal::NotLeader) }
    }

    /// Whether a tenure that is ending commits a record after the record `seen`. That confirms what has run before it.
    async fn commits_after(&self, tenure: &Tenure, seen: u64) -> bool {
        let commits = async {
            while tenure.appended() == seen && tenure.running_since().is_some() {
                sleep(POLL_INTERVAL).await;
            }
            tenure.appended() > seen && tenure.settled(seen + 1).await.committed > seen
        };
        timeout(self.replica.peers().wait_timeout(), commits).await == Ok(true)
    }

    /// Lets a batch whose shards are busy wait as a task, while many threads are stalled.
    async fn wait_for_shards(&self, batch: &DecodedBatch<'_>) {
        struct Parked<'a>(&'a Executor, u64);
        impl Drop for Parked<'_> {
            fn drop(&mut self) {
                locked(&self.0.parked).remove(&self.1);
            }
        }
        locked(&self.parked).extend(batch.ticket.map(|ticket| ticket.number));
        let _parked = batch.ticket.map(|ticket| Parked(self, ticket.number));
        let engine = self.replica.engine();
        let is_busy = |Step { row, args, db }: Step<'_>| {
            db.0 < engine.keyspace().databases() && engine.would_wait(row, args, db)
        };
        let would_wait = |item: &Item<'_>| match item.proposal {
            Proposal::Across { .. } => false,
            Proposal::Once(_) if self.replica.applied().try_once().is_none() => true,
            _ => item.steps(engine.table()).any(is_busy),
        };
        park_while(|| engine.keyspace().stalls().are_many() && batch.items.iter().any(would_wait))
            .await;
    }

    /// Whether the batch with this ticket runs, or waits for its shards.
    pub(crate) fn is_running(&self, ticket: u64) -> bool {
        let is_parked = locked(&self.parked).contains(&ticket);
        is_parked
            || self.replica.applied().access.tenure().is_some_and(|tenure| tenure.runs(ticket))
    }

    /// Lets the leader's own `work` run on its data, if it has a tenure.
    pub(super) async fn run_own(
        &self,
        work: impl FnOnce(&mut Ahead<'_>),
    ) -> Result<Option<(Ran, Arc<Tenure>)>, Refusal> {
        let _shared = self.batch_lock().read().await;
        let running = self.may_propose()?;
        let Some(tenure) = self.replica.applied().access.tenure() else { return Ok(None) };
        Ok(Some((self.run_ahead(running, &tenure, None, work)?, tenure)))
    }

    async fn run_in_turn(
        &self,
        batch: &DecodedBatch<'_>,
        serve: Serve<'_>,
        since: Instant,
    ) -> Result<Uncommitted, BarrierError> {
        let (access, mode) = (&self.replica.applied().access, ExecutionMode::of(batch));
        let encode = || run_copy(batch.len_bytes, || batch.encode());
        if let Some(wait) = self.brake.wait(|| self.replica.env().monotonic_us()) {
            Box::pin(sleep(wait)).await;
        }
        loop {
            let running = self.may_propose()?;
            if batch.sequence.is_some() && mode != ExecutionMode::Shared {
                return Err(Refusal::MustRunAlone.into());
            }
            if mode == ExecutionMode::Aside {
                return Ok(running.proposals.propose(encode(), None).await?.into());
            }
            if mode != ExecutionMode::AtCommit && self.operations.is_forming.load(Relaxed) {
                return Err(Refusal::NoQuorum.into());
            }
            stamp(self.replica.applied(), self.replica.env(), &running.hold, since).await?;
            if mode == ExecutionMode::AtCommit && access.tenure().is_some() {
                let barrier =
                    Box::pin(self.write_barrier_since(since)).await?.proposing(access.tenure());
                self.has_proposed.store(true, Relaxed);
                return Ok(running.proposals.propose(encode(), Some(barrier)).await?.into());
            }
            let guard = match mode {
                ExecutionMode::Alone => (None, Some(Box::pin(self.alone(since)).await?)),
                _ => (Some(self.batch_lock().read().await), None),
            };
            let Some(tenure) = access.tenure() else {
                if mode != ExecutionMode::AtCommit && self.replica.can_reload(running) {
                    drop(guard);
                    Box::pin(self.open_tenure(running, since)).await?;
                    continue;
                }
                if batch.sequence.is_some() {
                    return Err(Refusal::MustRunAlone.into());
                }
                if batch
                    .items
                    .iter()
                    .any(|item| item.script_hash(self.replica.engine().table()).is_some())
                {
                    // What every member runs must not depend on the scripts that it knows.
                    return Ok(
                        vec![Outcome::Bounced(Bounce::NeedsScript); batch.items.len()].into()
                    );
                }
                self.has_proposed.store(true, Relaxed);
                let answer = running.proposals.propose(encode(), None);
                drop(guard);
                return Ok(answer.await?.into());
            };
            if mode == ExecutionMode::AtCommit {
                continue;
            }
            if batch.sequence.as_ref().is_some_and(|state| state.term != tenure.leader.term) {
                return Err(Refusal::NotLeader.into());
            }
            let Some(claim) = tenure.claim(batch.len_bytes, WAITING_LEN_MAX) else {
                drop(guard);
                if self.replica.wait_left(since + extra_time(tenure.waiting_len())).is_zero() {
                    return Err(Refusal::NoQuorum.into());
                }
                sleep(POLL_INTERVAL).await;
                continue;
            };
            let ran =
                self.run_ahead(running, &tenure, batch.ticket, |ahead| ahead.run(batch, serve))?;
            drop(claim);
            return Ok(Uncommitted {
                ran,
                tenure: Some(tenure),
                ticket: batch.ticket,
                count: batch.items.len(),
                is_in_sequence: batch.sequence.is_some(),
            });
        }
    }

    /// This node's Raft, if it may take proposals.
    fn may_propose(&self) -> Result<&Running, Refusal> {
        let running =
            self.replica.running().filter(|_| self.replica.leads()).ok_or(Refusal::NotLeader)?;
        if let Some(refusal) = self.replica.held().or_else(|| self.replica.disks().refusal()) {
            return Err(refusal);
        }
        if self.replica.has_quorum() && !self.replica.applied().comparisons.differs() {
            Ok(running)
        } else {
            Err(Refusal::NoQuorum)
        }
    }

    /// Whether this node leads, and would refuse every batch for lack of a majority.
    pub(super) fn lacks_quorum(&self) -> bool {
        matches!(self.may_propose(), Err(Refusal::NoQuorum))
    }

    async fn open_tenure(&self, running: &Running, since: Instant) -> Result<(), Refusal> {
        let access = &self.replica.applied().access;
        let _alone = self.batch_lock().write().await;
        if access.tenure().is_some() {
            return Ok(());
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
        let position = self.replica.applied().position();
        let leader = position.last.map(|last| last.leader_id);
        let leader = leader.filter(|of| of.node_id == running.id && self.replica.leads_in(of.term));
        // Raft would refuse its records, and the data would have to be loaded again.
        let leader = leader.filter(|of| self.replica.pulses().handed_over(of.term).is_none());
        let (leader, now) = (leader.ok_or(Refusal::NotLeader)?, UnixMillis(position.now_ms));
        self.replica.engine().keyspace().use_log();
        let tenure = Tenure::new(
            leader,
            Arc::clone(&self.replica.applied().role),
            (position.records, position.sequence),
            now,
        );
        if !access.open(tenure) {
            return Err(Refusal::NotLeader);
        }
        self.has_proposed.store(false, Relaxed);
        Ok(())
    }

    /// Lets `work` run commands. The caller holds `batch_lock`.
    fn run_ahead(
        &self,
        running: &Running,
        tenure: &Tenure,
        ticket: Option<Ticket>,
        work: impl FnOnce(&mut Ahead<'_>),
    ) -> Result<Ran, Refusal> {
        let (applied, node) = (self.replica.applied(), self.replica.env());
        let now = applied.clock.stamp(node.monotonic_us()).ok_or(Refusal::NotLeader)?;
        let batch = tenure.begin(now, ticket.map(|ticket| ticket.number));
        let batch = batch.ok_or(Refusal::NotLeader)?;
        // After the batch has begun, so that a revocation either is seen here or waits for it.
        if ticket.is_some_and(|of| of.term != tenure.leader.term || applied.access.is_revoked(of)) {
            tenure.finish(batch);
            return Err(Refusal::NotLeader);
        }
        let foreign =
            ticket.map(|ticket| ticket.number).filter(|of| !self.replica.tickets().is_open(*of));
        let mut ahead = Ahead::new((node, applied, &running.snapshots), (tenure, batch), foreign);
        work(&mut ahead);
        Ok(ahead.end())
    }

    /// Begins a tenure, unless there is one or there can be none.
    pub(crate) async fn prepare_tenure(&self) {
        if let Ok(running) = self.may_propose()
            && self.replica.applied().access.tenure().is_none()
            && self.replica.applied().clock.stamp(self.replica.env().monotonic_us()).is_some()
            && self.replica.can_reload(running)
        {
            // The next command tries again.
            let _ = self.open_tenure(running, Instant::now()).await;
        }
    }

    /// Waits until the outcomes of a batch of `count` proposals may leave this node.
    async fn wait_for_commit(
        &self,
        tenure: &Tenure,
        ran: Ran,
        count: usize,
        since: Instant,
    ) -> Result<Vec<Outcome>, Refusal> {
        let Ran { mut outcomes, records, seen, fatal, .. } = ran;
        let by = since + self.replica.peers().wait_timeout() + extra_time(tenure.waiting_len());
        let late = if records.is_empty() { Refusal::NoQuorum } else { Refusal::Unknown };
        let progress = timeout_at(by, tenure.settled(seen)).await.map_err(|_| late)?;
        let is_whole = progress.committed >= seen && !tenure.is_spoiled();
        if !is_whole {
            let kept = records.partition_point(|(number, _)| *number <= progress.committed);
            if kept < records.len() && progress.rest == Some(Rest::Unknown) {
                return Err(Refusal::Unknown);
            }
            outcomes.truncate(kept.checked_sub(1).map_or(0, |last| records[last].1));
        }
        if outcomes.is_empty() && fatal.is_none() && !is_whole {
            return Err(Refusal::NotLeader);
        }
        assert!(outcomes.len() <= count, "Invariant: a proposal has one outcome");
        outcomes.resize(count, NOT_RUN);
        if let Some((nth, error)) = fatal {
            // It must not be sent to the next leader.
            outcomes[nth] = error.into();
        }
        Ok(outcomes)
    }

    /// Waits until no command runs.
    async fn alone(&self, since: Instant) -> Result<WriteBarrier, BarrierError> {
        let access = &self.replica.applied().access;
        loop {
            let oldest = access.tenure().and_then(|tenure| tenure.running_since());
            if oldest.is_none_or(|began| self.replica.clock().ms_since(began) < LONG_BATCH_MS) {
                let guard = std::pin::pin!(Arc::clone(self.batch_lock()).write_owned());
                let (mut guard, step) = (guard, Duration::from_millis(LONG_BATCH_MS as u64));
                // Its place in the queue is kept while it waits for others that are alone.
                loop {
                    match timeout(step, &mut guard).await {
                        Ok(guard) => return Ok(WriteBarrier::new(guard)),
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
        if let Some(tenure) = self.replica.applied().access.tenure() {
            let left = self.replica.wait_left(since) + extra_time(tenure.waiting_len());
            let settled = timeout(left, tenure.settled(tenure.appended())).await;
            if settled.is_err() || tenure.is_spoiled() {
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
        let running = self.may_propose()?;
        self.replica.applied().access.revoke(ticket);
        if let Some(tenure) = self.replica.applied().access.tenure() {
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
        running
            .proposals
            .propose(Items::default(), None)
            .await
            .map(|_| self.replica.applied().next_index())
    }
}
