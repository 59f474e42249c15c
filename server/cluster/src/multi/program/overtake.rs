//! Runs a job as a transaction while the queue of programs is stalled.
//!
//! Two programs must not run side by side, because each might need a slot that the other has written. A transaction
//! knows its slots and can abort, so it may. A script becomes one by a rehearsal: its calls, with a watch on each key.

use std::sync::Arc;
use std::time::Duration;

use holdfast_blocking::may_block;
use holdfast_engine::Reply;
use holdfast_engine::handler::{Handler, ScriptName};
use holdfast_engine::time::DbIndex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::copies::{Copier, Stop, question};
use super::queue::{IfStalled, ProgramQueue};
use super::rehearse::{Made, Rehearsed};
use super::reserve::Reservation;
use super::shortcut::found_nothing;
use crate::entry::action::{Action, Answer, Attempt};
use crate::entry::codec::Wire;
use crate::entry::multi::program::KEPT_LEN_MAX;
use crate::entry::outage_errors::NO_TURN;
use crate::entry::outcome::{Outcome, Refusal, RetryReason};
use crate::groups::gossip::Gossip;
use crate::groups::map::Map;
use crate::groups::table::Groups;
use crate::multi::dispatch::{Dispatcher, JobResult};
use crate::multi::transactions::Transactions;
use crate::multi::{leases, plan};
use crate::request::job::{Form, Job};
use crate::request::read::index::ReadLocation;
use crate::request::retry::ROUTING_TIMEOUT;

/// A job whose values take more bytes than this is large.
const SMALL_LEN_MAX: usize = 4 << 20;
/// How often a job reserves its keys in one attempt. Each rehearsal may find further ones.
const RESERVATIONS_MAX: usize = 3;

/// Runs a job as a program, or past the queue.
pub(crate) struct Overtaker {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
    dispatcher: Arc<Dispatcher>,
    transactions: Arc<Transactions>,
    programs: Arc<ProgramQueue>,
    /// One permit for each script that is rehearsed, which takes a thread and copies of its keys.
    stages: Semaphore,
    /// The same for jobs with large values.
    large_stage: Semaphore,
}

impl Overtaker {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        gossip: &Arc<Gossip>,
        dispatcher: &Arc<Dispatcher>,
        transactions: &Arc<Transactions>,
        programs: &Arc<ProgramQueue>,
    ) -> Self {
        Self {
            groups: Arc::clone(groups),
            gossip: Arc::clone(gossip),
            dispatcher: Arc::clone(dispatcher),
            transactions: Arc::clone(transactions),
            programs: Arc::clone(programs),
            stages: Semaphore::new(16),
            large_stage: Semaphore::new(1),
        }
    }

    /// Makes one attempt at a job that is best run as a program. A bounce means that nothing was done.
    pub(crate) async fn run_stepwise(&self, job: &Job<'_>, map: &Map) -> JobResult {
        if !self.programs.are_programs_stalled() {
            return self.programs.run_program(job.bytes, IfStalled::Leave).await;
        }
        if !map.is_complete() {
            return Ok(Outcome::NotExecuted(RetryReason::Moved));
        }
        // This node has the functions that its replica of group 0 has applied.
        let names_function = job.calls.iter().any(|call| call.row.script == ScriptName::Function);
        if names_function
            && self.programs.is_home_up()
            && !matches!(self.groups.home().reader.barrier().await, Ok(ReadLocation::Here(_)))
        {
            return Ok(Outcome::NotExecuted(RetryReason::Moved));
        }
        let mut end =
            match job.calls.iter().any(|call| matches!(call.row.handler, Handler::Script(_))) {
                true => Box::pin(self.overtake_on((&self.stages, SMALL_LEN_MAX), job, map)).await,
                false => Box::pin(self.overtake(job, map)).await,
            };
        // While all groups serve, its turn comes, and then it copies nothing.
        if matches!(end, Err(Stop::Large))
            && !map.routes().iter().all(|route| self.gossip.is_up(route))
        {
            end = Box::pin(self.overtake_on((&self.large_stage, KEPT_LEN_MAX), job, map)).await;
        }
        match (end, &job.calls[..]) {
            (Ok(Outcome::Reply { reply: Reply::Nil | Reply::NilArray, .. }), [call])
                if job.form == Form::Command && may_block(call.row, &call.args) =>
            {
                Ok(found_nothing(self.groups.home(), call))
            }
            (Ok(outcome), _) => Ok(outcome),
            (Err(Stop::Ended(end)), _) => end,
            (Err(Stop::Blocked(db, key)), _) => self.wait_for_key(db, &key).await,
            (Err(Stop::Unfit | Stop::Large), _) => {
                self.programs.run_program(job.bytes, IfStalled::Stay).await
            }
        }
    }

    /// Commits a job as it is, if its values are small enough to be borrowed whole.
    async fn overtake(&self, job: &Job<'_>, map: &Map) -> Result<Outcome, Stop> {
        if job.calls.iter().any(leases::changes_lease) {
            return Err(Stop::Unfit);
        }
        let databases = self.groups.home().engine().keyspace().databases();
        let mut copier =
            Copier { gossip: &self.gossip, job, map, reservation: None, room: SMALL_LEN_MAX };
        for call in job.calls.iter().filter(|call| call.row.stepwise.is_some()) {
            for (db, key) in call.keys(databases) {
                copier.copy(db, key).await?;
            }
        }
        self.commit_whole(job, map, None).await
    }

    /// Rehearses a job on one of `stages`, with `room` bytes for its copies, and commits its calls.
    async fn overtake_on(
        &self,
        (stages, room): (&Semaphore, usize),
        job: &Job<'_>,
        map: &Map,
    ) -> Result<Outcome, Stop> {
        let _stage = timeout(ROUTING_TIMEOUT, stages.acquire())
            .await
            .map_err(|_| Stop::Ended(Ok(NO_TURN.into())))?;
        let mut reserved = Reservation::new(&self.gossip, &self.dispatcher, &self.transactions);
        let tries = async {
            for nth in 0.. {
                let (began, reservation) = (Instant::now(), reserved.attempt.map(|of| of.id));
                let rehearsed =
                    Copier { gossip: &self.gossip, job, map, reservation, room }.rehearse().await?;
                if let Some(outcome) =
                    self.commit_rehearsed((job, map), &rehearsed, &reserved).await?
                {
                    return Ok(outcome);
                }
                let keys = rehearsed.watches.into_iter().map(|watch| watch.key).collect();
                if nth == RESERVATIONS_MAX
                    || reserved.reserve((job, map), (keys, began.elapsed())).await.is_none()
                {
                    break;
                }
            }
            Ok(Outcome::NotExecuted(RetryReason::Locked))
        };
        let end = tries.await;
        reserved.release().await;
        end
    }

    /// `None` if nothing was done, and the job must reserve its keys.
    async fn commit_rehearsed(
        &self,
        (job, map): (&Job<'_>, &Map),
        Rehearsed { outcome, calls, watches, unwatchable }: &Rehearsed,
        reserved: &Reservation<'_>,
    ) -> Result<Option<Outcome>, Stop> {
        if !unwatchable.iter().all(|key| reserved.keys.contains_key(&job.slot_of(key))) {
            return Ok(None);
        }
        let args: Vec<Vec<&[u8]>> =
            calls.iter().map(|call| call.args.iter().map(Vec::as_slice).collect()).collect();
        let steps: Vec<_> =
            calls.iter().zip(&args).map(|(call, args)| (call.db, &args[..])).collect();
        let items = job.encode(|items| items.transaction(DbIndex(0), job.touch, &steps, watches));
        let all = Job::all(items.bytes(), self.groups.home().engine());
        let mut transaction = all.ok().and_then(|mut all| all.pop()).ok_or(Stop::Unfit)?;
        if watches.is_empty() {
            // Its messages need some group.
            transaction.needs.slots.push(job.needs.slots.first().copied().unwrap_or(0));
        }
        // So that it has the coordinator of the reservation.
        transaction.needs.slots.extend(reserved.keys.keys().last().copied());
        let differs = |(call, reply): (&Made, &Reply)| {
            call.reply.as_ref().is_some_and(|of| of.encoded() != reply.encoded())
        };
        match self.commit_whole(&transaction, map, reserved.attempt).await? {
            Outcome::Transaction(None) => Ok(None),
            // A date in the arguments of a call has passed since the rehearsal.
            Outcome::Transaction(Some((done, _)))
                if calls.iter().zip(&done.replies).any(differs) =>
            {
                Err(Stop::Ended(Err(Refusal::Unknown)))
            }
            Outcome::Transaction(Some(_)) => Ok(Some(outcome.clone())),
            other => Ok(Some(other)),
        }
    }

    async fn commit_whole(
        &self,
        job: &Job<'_>,
        map: &Map,
        reservation: Option<Attempt>,
    ) -> Result<Outcome, Stop> {
        let databases = self.groups.home().engine().keyspace().databases();
        let mut parts = plan::parts(job, map, databases).map_err(|_| Stop::Unfit)?;
        if reservation
            .zip(parts.last())
            .is_some_and(|(of, last)| of.coordinator != last.route.view.id)
        {
            return Ok(Outcome::Transaction(None));
        }
        parts.iter_mut().for_each(|part| part.reservation = reservation);
        // In the order of the slots, so that of several attempts on the same keys one commits.
        match self.transactions.commit(job, &parts, (Duration::ZERO, u32::MAX)).await {
            Ok(Outcome::NotExecuted(RetryReason::Lacks)) => Err(Stop::Unfit),
            end => end.map_err(|refusal| Stop::Ended(Err(refusal))),
        }
    }

    /// Waits until a key can be read, and bounces its job then. Otherwise it ends as a read of that key does.
    pub(super) async fn wait_for_key(&self, db: DbIndex, key: &[u8]) -> JobResult {
        let look = question(db, key, &Action::Copy { len_max: 0, reservation: None });
        let outcome = self.dispatcher.run_part(look).await?;
        Ok(Answer::of(&outcome).map_or(outcome, |_| Outcome::NotExecuted(RetryReason::Locked)))
    }
}
