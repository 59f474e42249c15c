//! Carries the steps of a program to their groups, until the program is over.

use std::collections::BTreeSet;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, HOME_GROUP};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::calls::{Halt, Owners, Round};
use super::interpret::{self, Finished};
use crate::entry::action::{Action, Answer};
use crate::entry::batch::Items;
use crate::entry::multi::program::{Kept, Move, Program};
use crate::entry::outage_errors::STAYS_LOCKED;
use crate::entry::outcome::{Outcome, Refusal, RetryReason};
use crate::groups::gossip::Gossip;
use crate::groups::table::Groups;
use crate::multi::dispatch::{Dispatcher, JobResult};
use crate::multi::retry::pause;
use crate::protocol::rpc::numbered_requests;
use crate::request::retry::ROUTING_TIMEOUT;

/// Delay before a step is sent again to a group that does not serve.
const RETRY: Duration = Duration::from_millis(50);

/// What the thread of a program tells its driver.
enum Told {
    Round(Round, mpsc::SyncSender<Result<Vec<Kept>, Halt>>),
    Finished(Finished),
}

numbered_requests! {
    /// For any node: whether it is running this program.
    14 => IsDriving { number: u64 } -> bool;
}

/// The programs that this node drives.
pub(crate) struct Drivers {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
    dispatcher: Arc<Dispatcher>,
    driven: Mutex<BTreeSet<u64>>,
}

impl Drivers {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        gossip: &Arc<Gossip>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Self {
        Self {
            groups: Arc::clone(groups),
            gossip: Arc::clone(gossip),
            dispatcher: Arc::clone(dispatcher),
            driven: Mutex::default(),
        }
    }

    pub(crate) fn drives(&self, number: u64) -> bool {
        self.driven.lock().contains(&number)
    }

    /// Returns whether a program that has written nothing is known to be dropped.
    pub(super) async fn cancel(&self, number: u64) -> bool {
        matches!(
            self.dispatcher.act(HOME_GROUP, &Move::Cancel { number }.into()).await,
            Some(Answer::Numbers { .. })
        )
    }
}

/// A node's run of a program. While this exists, no other node takes the program over.
pub(crate) struct Driver<'a> {
    drivers: &'a Drivers,
    number: u64,
    /// The client, until it is answered.
    client: Option<oneshot::Sender<JobResult>>,
    /// The groups that were sent a step.
    groups: BTreeSet<GroupId>,
    may_have_written: bool,
}

impl Drop for Driver<'_> {
    fn drop(&mut self) {
        self.drivers.driven.lock().remove(&self.number);
    }
}

impl<'a> Driver<'a> {
    /// Begins to drive the first program of the queue.
    pub(super) fn new(
        drivers: &'a Drivers,
        number: u64,
        client: Option<oneshot::Sender<JobResult>>,
    ) -> Self {
        drivers.driven.lock().insert(number);
        Self {
            drivers,
            number,
            may_have_written: client.is_none(),
            client,
            groups: BTreeSet::new(),
        }
    }

    fn answer(&mut self, end: JobResult) {
        if let Some(client) = self.client.take() {
            let _ = client.send(end);
        }
    }

    pub(super) async fn run(mut self, program: Program) {
        let (drivers, number) = (self.drivers, self.number);
        let (node, owners) = (Arc::clone(drivers.groups.home().env()), self.owners().await);
        let colocation = drivers.groups.home().applied().ledger().layout.colocation();
        let protocol = drivers.groups.home().applied().protocol();
        let mut thread = tasks::converse(move |tell| {
            let send = |round| {
                let (answer, answered) = mpsc::sync_channel(1);
                tell(Told::Round(round, answer));
                answered.recv().unwrap_or(Err(Halt::Over))
            };
            if let Some(finished) =
                interpret::run(&node, (number, &program), protocol, (owners, colocation), &send)
            {
                tell(Told::Finished(finished));
            }
        });
        while let Some(told) = thread.next().await {
            match told {
                Told::Round(round, answer) => drop(answer.send(self.round(round).await)),
                Told::Finished(Finished { outcome, end }) => {
                    // Without this, the leader of group 0 ends it. Its outcome is settled either way.
                    if drivers.dispatcher.act_with(HOME_GROUP, &end).await.is_some() {
                        self.groups.remove(&0);
                        self.release().await;
                    }
                    return self.answer(Ok(outcome));
                }
            }
        }
    }

    /// Ends a program that has no steps, or whose remaining steps must not run.
    pub(crate) async fn end(self) {
        self.drivers.dispatcher.act(HOME_GROUP, &Move::End { number: self.number }.into()).await;
    }

    /// Invariant: only after the program has left the queue. Another driver would repeat its steps otherwise.
    async fn release(&self) {
        let release = &Action::from(Move::Release { number: self.number });
        let map = self.drivers.groups.map();
        let is_up = |group: &&GroupId| {
            map.group(**group).is_some_and(|route| self.drivers.gossip.is_up(route))
        };
        join_all(
            self.groups
                .iter()
                .filter(is_up)
                .map(|group| self.drivers.dispatcher.act(*group, release)),
        )
        .await;
    }

    async fn owners(&self) -> Owners {
        let mut maps = self.drivers.groups.maps();
        let map = maps.wait_for(|map| map.is_complete()).await;
        map.expect("Invariant: the cluster outlives its drivers").owners()
    }

    /// Sends the steps of a round until all have a result.
    async fn round(&mut self, Round { steps, may_write }: Round) -> Result<Vec<Kept>, Halt> {
        let (drivers, began) = (self.drivers, Instant::now());
        self.groups.extend(steps.iter().map(|(group, _)| *group));
        let (mut results, mut tries) = (vec![None; steps.len()], 0);
        loop {
            if steps.iter().any(|(group, _)| drivers.groups.is_retired(*group)) {
                drivers.groups.look();
                return Err(Halt::Retired(self.owners().await));
            }
            let open: Vec<usize> = (0..steps.len()).filter(|nth| results[*nth].is_none()).collect();
            let ends = join_all(open.iter().map(|nth| send(drivers, &steps[*nth]))).await;
            let has_not_run = |end: &JobResult| {
                matches!(end, Ok(Outcome::NotExecuted(_)) | Err(Refusal::NoQuorum))
            };
            self.may_have_written |= may_write && !ends.iter().all(has_not_run);
            let mut obstacle = None;
            for (nth, end) in open.into_iter().zip(ends) {
                match (end.as_ref().ok().and_then(Answer::of), end) {
                    (Some(Answer::Stepped { kept }), _) => results[nth] = Some(kept),
                    (Some(_), _) => return Err(Halt::Over),
                    (_, Err(Refusal::TooLarge)) => {
                        return Err(Halt::Failed(Refusal::TooLarge.into()));
                    }
                    (_, Ok(Outcome::NotExecuted(RetryReason::Moved | RetryReason::NotRun))) => {
                        pause(2).await;
                        return Err(Halt::Moved(self.owners().await));
                    }
                    (_, Ok(Outcome::NotExecuted(_))) => {
                        obstacle = obstacle.or(Some(Ok(STAYS_LOCKED.into())))
                    }
                    (_, Err(Refusal::Unknown)) => obstacle = Some(Err(Refusal::NoQuorum)),
                    (_, end) => obstacle = Some(end),
                }
            }
            let Some(obstacle) = obstacle else {
                return Ok(results.into_iter().flatten().collect());
            };
            tries += 1;
            let limit = if obstacle.is_ok() {
                ROUTING_TIMEOUT
            } else {
                drivers.groups.peers().wait_timeout()
            };
            if obstacle.is_ok() {
                pause(tries).await
            } else {
                sleep(RETRY).await
            }
            if began.elapsed() > limit {
                self.give_up(obstacle).await?;
            }
        }
    }

    /// Answers a client whose program cannot go on at present. Fails if the program is over then.
    async fn give_up(&mut self, error: JobResult) -> Result<(), Halt> {
        if !self.may_have_written && self.drivers.cancel(self.number).await {
            self.answer(error);
            self.release().await;
            return Err(Halt::Over);
        }
        self.answer(Err(Refusal::Unknown));
        // The cancellation may have been committed. Then no write may follow, and only the log can tell.
        let is_over = self.drivers.groups.home().applied().ledger().programs.is_over(self.number);
        if is_over || !self.may_have_written { Err(Halt::Over) } else { Ok(()) }
    }
}

async fn send(drivers: &Drivers, (group, items): &(GroupId, Items)) -> JobResult {
    let map = drivers.groups.map();
    let route = map.group(*group).ok_or(Refusal::NoQuorum)?;
    drivers.dispatcher.propose(route, items).await?.pop().ok_or(Refusal::Unknown)
}
