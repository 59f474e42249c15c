//! The queue of programs in group 0: how one gets its turn, and who takes it over from a lost driver.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{HOME_GROUP, NodeId};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::drive::{Driver, Drivers, IsDriving};
use crate::entry::action::{Action, Answer};
use crate::entry::batch::Items;
use crate::entry::multi::program::{Move, Program};
use crate::entry::outage_errors::{NO_TURN, STAYS_LOCKED};
use crate::entry::outcome::{Outcome, Refusal, RetryReason};
use crate::groups::gossip::Gossip;
use crate::groups::local::LocalGroup;
use crate::groups::table::Groups;
use crate::multi::dispatch::{Dispatcher, JobResult};
use crate::multi::transactions::has_programs;
use crate::protocol::requests::Executed;
use crate::request::job::Job;
use crate::request::retry::ROUTING_TIMEOUT;
use crate::state::multi::programs::Programs;

/// How often the leader of group 0 looks whether the first program is still the same.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A program that has lost this many drivers may be what crashes them.
const LOSSES_MAX: u8 = 4;
/// The queue is stalled once a program has been the first for this long.
const STALLED_AFTER_MS: i64 = 1000;

/// What a job does if the queue stalls before its turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfStalled {
    Stay,
    /// It is bounced.
    Leave,
}

/// This node's side of the queue.
pub(crate) struct ProgramQueue {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
    dispatcher: Arc<Dispatcher>,
    drivers: Drivers,
    /// Limits how many programs of this node wait in the queue. Each runs even if the node is lost.
    queue_places: Semaphore,
}

impl ProgramQueue {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        gossip: &Arc<Gossip>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Self {
        Self {
            groups: Arc::clone(groups),
            gossip: Arc::clone(gossip),
            dispatcher: Arc::clone(dispatcher),
            drivers: Drivers::new(groups, gossip, dispatcher),
            queue_places: Semaphore::new(2),
        }
    }

    /// Whether group 0 is down, or the running program takes long.
    pub(crate) fn are_programs_stalled(&self) -> bool {
        self.has_long_program() || !self.is_home_up()
    }

    fn has_long_program(&self) -> bool {
        let since =
            self.groups.home().applied().ledger().programs.queue.values().next().map(|of| of.since);
        since.is_some_and(|since| self.groups.home().clock().ms_since(since) > STALLED_AFTER_MS)
    }

    pub(super) fn is_home_up(&self) -> bool {
        self.groups.map().group(HOME_GROUP).is_none_or(|home| self.gossip.is_up(home))
    }

    /// Waits until a job that came at `began` gives up its place. Returns its outcome.
    async fn wait_for_timeout(&self, (began, if_stalled): (Instant, IfStalled)) -> Outcome {
        while began.elapsed() < ROUTING_TIMEOUT {
            sleep(LOOK_EVERY).await;
            // Without group 0 it could not be cancelled, and its outcome would be unknown.
            if if_stalled == IfStalled::Leave && self.has_long_program() && self.is_home_up() {
                return Outcome::NotExecuted(RetryReason::Locked);
            }
        }
        NO_TURN.into()
    }

    /// Runs a client's job as a program.
    pub(crate) async fn run_program(
        self: &Arc<Self>,
        job: &[u8],
        if_stalled: IfStalled,
    ) -> JobResult {
        let (queue, job, wait) =
            (Arc::clone(self), Bytes::copy_from_slice(job), (Instant::now(), if_stalled));
        let (client, answer) = oneshot::channel();
        // In a task, because it goes on after the client has learned that its outcome is unknown.
        tasks::spawn(async move {
            let turn = tokio::select! {
                biased;
                _place = queue.queue_places.acquire() => queue.wait_for_turn(job, wait).await,
                outcome = queue.wait_for_timeout(wait) => Err(Ok(outcome)),
            };
            match turn {
                Ok((number, program)) => {
                    Driver::new(&queue.drivers, number, Some(client)).run(program).await
                }
                Err(end) => drop(client.send(end)),
            }
        });
        answer.await.unwrap_or(Err(Refusal::Unknown))
    }

    /// As the leader of group 0, applies a batch of the server that the cluster replicates, with the settings in
    /// it, after all earlier ones. Returns the outcomes of at least those proposals that have failed first.
    ///
    /// # Errors
    /// The settings tell whether it was applied.
    pub(crate) fn replicate(
        self: Arc<Self>,
        items: Items,
    ) -> BoxFuture<'static, Result<Vec<Outcome>, Refusal>> {
        Box::pin(async move {
            // Not forwarded, because the next leader may have read the position already.
            let begun = self
                .groups
                .home()
                .leader
                .submit(&self.beginning(items.into_bytes().into()))
                .await?;
            let turn = self
                .wait_in_queue(
                    Executed { next: self.groups.home().applied().next_index(), outcomes: begun },
                    (Instant::now(), IfStalled::Stay),
                )
                .await;
            let (number, program) = turn.map_err(|end| end.err().unwrap_or(Refusal::NoQuorum))?;
            let ((client, answer), queue) = (oneshot::channel(), Arc::clone(&self));
            tasks::spawn(async move {
                Driver::new(&queue.drivers, number, Some(client)).run(program).await
            });
            let outcome = answer.await.unwrap_or(Err(Refusal::Unknown))?;
            let is_over = self.committed(|of| of.is_over(number).then_some(())).await.is_some();
            if is_over && outcome != STAYS_LOCKED.into() {
                Ok(vec![outcome])
            } else {
                Err(Refusal::Unknown)
            }
        })
    }

    fn beginning(&self, job: Bytes) -> Items {
        Action::from(Move::Begin { job, driver: self.groups.id() }).items()
    }

    /// Keeps all programs waiting until [`Driver::end`], if it can.
    pub(crate) async fn hold_programs(&self) -> Option<Driver<'_>> {
        let (number, _) =
            self.wait_for_turn(Bytes::new(), (Instant::now(), IfStalled::Stay)).await.ok()?;
        Some(Driver::new(&self.drivers, number, None))
    }

    /// Queues a job, and waits until it is the first. Fails with the answer for its client.
    async fn wait_for_turn(
        &self,
        job: Bytes,
        wait: (Instant, IfStalled),
    ) -> Result<(u64, Program), JobResult> {
        self.wait_in_queue(
            self.groups.home().client.write(&self.beginning(job)).await.map_err(Err)?,
            wait,
        )
        .await
    }

    async fn wait_in_queue(
        &self,
        Executed { next, mut outcomes }: Executed,
        wait: (Instant, IfStalled),
    ) -> Result<(u64, Program), JobResult> {
        let outcome: Outcome = outcomes.pop().ok_or(Err(Refusal::Unknown))?;
        let Some(Answer::Numbers { numbers }) = Answer::of(&outcome) else {
            return Err(Ok(outcome));
        };
        let (number, applied) =
            (*numbers.first().ok_or(Err(Refusal::Unknown))?, self.groups.home().applied());
        let turn = async {
            applied.reaches(next).await;
            loop {
                let next = applied.next_index();
                let look = |of: &Programs| {
                    let is_due = of.queue.keys().next().is_none_or(|first| *first >= number);
                    is_due.then(|| of.queue.get(&number).cloned())
                };
                if let Some(program) = self.committed(look).await {
                    return program;
                }
                // A reload of the data moves no index.
                let _ = timeout_at(Instant::now() + LOOK_EVERY, applied.reaches(next + 1)).await;
            }
        };
        let program = tokio::select! {
            biased;
            program = turn => program,
            outcome = self.wait_for_timeout(wait) => match self.drivers.cancel(number).await {
                true => return Err(Ok(outcome)),
                false => None,
            },
        };
        program.map(|program| (number, program)).ok_or(Err(Refusal::Unknown))
    }

    /// What `look` finds in this node's copy of the queue, once that is committed.
    async fn committed<T>(&self, look: impl FnOnce(&Programs) -> Option<T>) -> Option<T> {
        let applied = self.groups.home().applied();
        let mark = applied.disturbances.mark();
        let found = look(&applied.ledger().programs)?;
        self.groups.home().settle_reads(mark, 0).await.ok().map(|()| found)
    }

    /// As the leader of a group: releases a program that is over, in case its driver is gone.
    pub(crate) async fn release_ended(&self, raft: &LocalGroup) {
        let held = raft.applied().ledger().programs.hold.as_ref().map(|hold| hold.number);
        if let Some(number) = self.committed(|of| held.filter(|number| of.is_over(*number))).await {
            self.dispatcher.act(raft.group(), &Move::Release { number }.into()).await;
        }
    }

    /// Runs until the process ends. While this node leads group 0, it runs the programs of lost drivers.
    pub(crate) async fn adopt_programs(self: Arc<Self>) {
        let first =
            |of: &Programs| of.queue.first_key_value().map(|(number, one)| (*number, one.clone()));
        let mut seen = (0, Instant::now());
        loop {
            let next = self.groups.home().applied().next_index();
            if !has_programs(&self.groups) {
                self.groups.home().applied().reaches(next + 1).await;
            }
            sleep(LOOK_EVERY).await;
            while self.groups.home().leads()
                && let Some((number, program)) = self.committed(first).await
            {
                if seen.0 != number {
                    seen = (number, Instant::now());
                }
                if self.may_drive(program.driver, seen).await || !self.adopt(number, program).await
                {
                    break;
                }
            }
        }
    }

    /// Whether a node may be running the program that has been the first since then.
    async fn may_drive(&self, node: NodeId, (number, since): (u64, Instant)) -> bool {
        if node != self.groups.id() && !self.groups.peers().answers_probes(node) {
            return false;
        }
        // It may not have learned of its turn yet.
        since.elapsed() < self.groups.peers().lost_after()
            || match node == self.groups.id() {
                true => self.drivers.drives(number),
                false => self.groups.peers().call(node, &IsDriving { number }).await == Ok(true),
            }
    }

    /// Runs a program in the place of its driver. Returns whether it could take it over.
    async fn adopt(&self, number: u64, program: Program) -> bool {
        // A program that waits for a group may outlast any number of drivers.
        let is_loss = self.groups.map().routes().iter().all(|route| self.gossip.is_up(route));
        let adopt = Action::from(Move::Adopt { number, driver: self.groups.id(), is_loss });
        // Once, because each try would count as a loss.
        let adopted = self.groups.home().client.write(&adopt.items()).await;
        let answer =
            adopted.ok().and_then(|Executed { outcomes, .. }| Answer::of(outcomes.first()?));
        if !matches!(answer, Some(Answer::Numbers { .. })) {
            return false;
        }
        let (driver, lost) = (Driver::new(&self.drivers, number, None), program.driver);
        let jobs = Job::all(&program.job, self.groups.home().engine()).unwrap_or_default();
        // Keys that have moved only half the way would have two owners, and half a batch of a source would run twice.
        let losses_max = if jobs.iter().any(|job| job.goal().is_some() || job.source.is_some()) {
            u8::MAX
        } else {
            LOSSES_MAX
        };
        if program.losses.saturating_add(1) < losses_max {
            tracing::info!("this node finishes a script across groups that node {lost} has begun");
            driver.run(program).await;
        } else {
            tracing::error!(
                "{losses_max} nodes were lost while they ran one script across groups, which may be its \
                 fault: it ends here, and its calls so far stay in effect. Please report this"
            );
            driver.end().await;
        }
        true
    }

    pub(crate) fn drivers(&self) -> &Drivers {
        &self.drivers
    }
}
