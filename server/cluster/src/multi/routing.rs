//! Sends the commands of a pipeline to the groups that own their keys.
//!
//! Consecutive commands of one group go together. By default the next group gets its commands only
//! once those have run, so that a pipeline takes effect in its order; see [`PipelineOrder`]. A command on
//! several groups runs alone, after all before it. What a group bounces has not run, and is routed
//! again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use holdfast_blocking::{BlockingCommand, Served};
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::GroupId;
use smallvec::SmallVec;

use super::waiters::take_turns;
use crate::entry::batch::Items;
use crate::entry::outcome::{Outcome, Refusal, RetryReason};
use crate::groups::table::Groups;
use crate::leader::LeaderHandle;
use crate::multi::coordinator::Coordinator;
use crate::multi::dispatch::{Dispatcher, JobResult, Target, target};
use crate::multi::retry::pause_for_map;
use crate::protocol::requests::Executed;
use crate::request::job::Job;
use crate::request::result::CommandResult;
use crate::request::retry::{self, Attempts, Retries};
use crate::request::router::{Routing, SeveralGroups, WaitingClient};
use crate::request::session::{Access, Demand, Position};
use crate::settings::PipelineOrder;

/// Routes commands by the map of the groups.
pub(crate) struct GroupRouter {
    pub(super) groups: Arc<Groups>,
    pub(super) dispatcher: Arc<Dispatcher>,
    pub(super) coordinator: Arc<Coordinator>,
}

impl SeveralGroups for GroupRouter {
    fn route<'a>(
        self: Arc<Self>,
        mut routing: Routing<'a>,
        bytes: &'a [u8],
        results: &'a mut Vec<CommandResult>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move { self.route_all(&mut routing, bytes, results).await })
    }

    fn wait<'a>(
        &'a self,
        wait: &'a mut dyn WaitingClient,
        command: &'a BlockingCommand,
    ) -> BoxFuture<'a, Option<Served>> {
        Box::pin(take_turns(&self.groups, wait, command))
    }

    fn local_owner(&self, command: &BlockingCommand) -> Option<Arc<LeaderHandle>> {
        let owner = self.groups.owner_of_keys(command.row, &command.arg_slices())?;
        Some(Arc::clone(&owner.local()?.leader))
    }

    fn have_one_owner(&self, keys: &[&[u8]]) -> bool {
        let slots: Vec<u16> = keys.iter().map(|key| self.groups.slot_of(key)).collect();
        self.groups.owner_of(&slots).is_some()
    }

    fn pause(&self, tries: u32) -> BoxFuture<'_, ()> {
        Box::pin(async move { pause_for_map(&self.groups, &self.groups.map(), tries).await })
    }
}

impl GroupRouter {
    /// Runs the jobs in `bytes` that still need to be sent.
    async fn route_all(
        self: &Arc<Self>,
        routing: &mut Routing<'_>,
        bytes: &[u8],
        results: &mut Vec<CommandResult>,
    ) {
        let mut left: VecDeque<usize> =
            (0..results.len()).filter(|nth| results[*nth].needs_retry()).collect();
        left.iter().for_each(|nth| results[*nth] = Refusal::NoQuorum.into());
        let Ok(jobs) = Job::all(bytes, self.groups.home().engine()) else { return };
        // Without this, each of their batches would wait for a leader again.
        let mut down = BTreeSet::new();
        // The jobs before this one have been tried at less cost.
        let mut tried = 0;
        while let Some(&first) = left.front() {
            let is_held_up = self.run_batches(routing, &jobs, &mut left, results, &mut down).await;
            let after = left.front().copied().unwrap_or(results.len());
            let mut is_known = !results[first..after].iter().any(CommandResult::is_unknown);
            if is_held_up && is_known && after >= tried {
                let outcomes = self
                    .coordinator
                    .run_cheaply(&jobs, &left, routing.access, routing.position)
                    .await;
                let run: Vec<usize> = left.drain(..outcomes.len()).collect();
                if let Some(last) = run.last() {
                    tried = last + 1;
                    for (nth, outcome) in run.into_iter().zip(outcomes).rev() {
                        outcome.map_or_else(
                            || left.push_front(nth),
                            |outcome| results[nth] = outcome.into(),
                        );
                    }
                    if routing.access == Access::Write {
                        self.note_writes(routing.position);
                    }
                    continue;
                }
            }
            if is_held_up && let Some(nth) = left.pop_front() {
                results[nth] = match jobs[nth].with_script_text(self.groups.home().engine()) {
                    // In a task, so that a transaction ends although its client disconnects.
                    Ok(item) => tasks::detach(Arc::clone(self).run_alone(item))
                        .await
                        .unwrap_or(Err(Refusal::Unknown))
                        .map_or_else(CommandResult::from, CommandResult::from),
                    Err(error) => error.into(),
                };
                is_known &= !results[nth].is_unknown();
                if !jobs[nth].is_read() {
                    self.note_writes(routing.position);
                }
            }
            if routing.order == PipelineOrder::Total && !is_known {
                left.drain(..).for_each(|nth| results[nth] = retry::behind_unknown());
            }
        }
    }

    /// Notes that a session may have written in any group.
    fn note_writes(&self, position: &mut Position) {
        self.groups.map().routes().iter().for_each(|route| {
            position.raise(route.view.id, route.group.client().known().answered())
        });
    }

    /// Runs the first jobs of `left` that have one group each and may run side by side. NotExecuted ones
    /// stay in `left`. Returns whether its first job must now run alone.
    async fn run_batches(
        &self,
        routing: &mut Routing<'_>,
        jobs: &[Job<'_>],
        left: &mut VecDeque<usize>,
        results: &mut Vec<CommandResult>,
        down: &mut BTreeSet<GroupId>,
    ) -> bool {
        // One map for all, so that two jobs on one key cannot take different ways.
        let map = self.groups.map();
        let mut batches: BTreeMap<usize, SmallVec<usize, 4>> = BTreeMap::new();
        let mut changes_group = false;
        while let Some(nth) = left.front()
            && let Target::One(place) = target(&jobs[*nth].needs, &map)
        {
            if down.contains(&map.routes()[place].view.id) {
                results[*nth] = Refusal::NoQuorum.into();
                left.pop_front();
            } else if routing.order == PipelineOrder::PerGroup
                || batches.keys().all(|other| *other == place)
            {
                batches.entry(place).or_default().extend(left.pop_front());
            } else {
                changes_group = true;
                break;
            }
        }
        let sent = batches.iter().map(|(place, batch)| {
            let (route, jobs) = (&map.routes()[*place], batch.iter().map(|nth| &jobs[*nth]));
            let access = match routing.access {
                Access::Write if jobs.clone().all(Job::is_read) => Access::Read,
                access => access,
            };
            let bytes = jobs.map(|job| job.bytes).collect::<Vec<_>>().concat();
            let (items, demand) =
                (Items::from_parts(bytes, batch.len()), routing.demand(route.view.id));
            let attempts = Attempts { since: None, ..routing.attempts.clone() };
            async move {
                self.dispatcher.send_by(route, Demand { access, ..demand }, &items, attempts).await
            }
        });
        let sent = join_all(sent).await;
        let (mut bounced, mut answered) = (Vec::new(), results.len());
        for ((place, batch), outcomes) in batches.iter().zip(sent) {
            match outcomes {
                Ok(Executed { next, outcomes }) => {
                    routing.position.raise(map.routes()[*place].view.id, next);
                    answered = batch.get(outcomes.len()).map_or(answered, |nth| answered.min(*nth));
                    for (nth, outcome) in batch.iter().zip(outcomes) {
                        match outcome {
                            Outcome::NotExecuted(_) => bounced.push(*nth),
                            outcome => results[*nth] = outcome.into(),
                        }
                    }
                }
                Err(refusal) => {
                    down.extend(
                        (refusal == Refusal::NoQuorum).then(|| map.routes()[*place].view.id),
                    );
                    batch.iter().for_each(|nth| results[*nth] = refusal.clone().into());
                }
            }
        }
        bounced.sort_unstable();
        bounced.iter().rev().for_each(|nth| left.push_front(*nth));
        if answered < results.len() {
            results.truncate(answered);
            left.retain(|nth| *nth < answered);
        }
        !bounced.is_empty() || !changes_group
    }

    /// Runs one job, again and again until it is not bounced.
    async fn run_alone(self: Arc<Self>, item: Items) -> JobResult {
        let (mut retries, mut has_strayed) = (Retries::new(), false);
        loop {
            // Each time, because a prefix may have been colocated.
            let (jobs, map) =
                (Job::all(item.bytes(), self.groups.home().engine()), self.groups.map());
            let Ok([job]) = jobs.as_deref() else { return Err(Refusal::NoQuorum) };
            let mut outcome = match target(&job.needs, &map) {
                Target::One(place) => {
                    self.dispatcher.try_alone(&map.routes()[place], job, &retries).await?
                }
                Target::Several => self.coordinator.run_across(job, &map, &retries).await?,
                Target::Unknown => Outcome::NotExecuted(RetryReason::Moved),
            };
            if let Outcome::NotExecuted(why @ (RetryReason::Strayed | RetryReason::Lacks)) = outcome
            {
                outcome = self.coordinator.run_strayed(job, &map, why, &mut has_strayed).await?;
            }
            if let Some(end) = self.dispatcher.judge(&mut retries, outcome, &map).await {
                return end;
            }
        }
    }
}
