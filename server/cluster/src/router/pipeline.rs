//! Sends the commands of a pipeline to the groups that own their keys.
//!
//! Consecutive commands of one group go together. By default the next group gets its commands only
//! once those have run, so that a pipeline takes effect in its order; see [`PipelineOrder`]. A command on
//! several groups runs alone, after all before it. What a group bounces has not run, and is routed
//! again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use holdfast_engine::CommandError;
use holdfast_engine::handler::{LeaseUse, Spread};
use holdfast_engine::slots::SlotRange;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::GroupId;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::job::{Form, Job};
use super::leases;
use super::plan::{self, ONE_GROUP_ONLY};
use super::program::NO_TURN;
use super::retry::{End, PATIENCE, STAYS_LOCKED, pause};
use super::session::{Access, Demand, Position};
use crate::entry::batch::Items;
use crate::entry::outcome::{Bounce, Outcome, Refusal};
use crate::forward::ask::Origin;
use crate::groups::map::{Map, Route};
use crate::groups::table::Cluster;
use crate::groups::table::PipelineOrder;
use crate::remote::read_point::ReadPoint;
use crate::replica::node::RaftNode;
use crate::state::ledger::Needs;

/// Reads are answered in parts of about this many bytes, so that the limits on output hold.
const REPLIES_LEN_AIM: usize = 1 << 20;

/// A read across groups takes locks after its keys have changed under it this often.
const UNLOCKED_READS_MAX: u32 = 2;

const OTHER_SLOT: CommandError = CommandError::known(
    "CROSSSLOT With 'cross-slot no' a script can access only the slots of its declared keys; nothing was done",
);

const FOLLOWS_UNKNOWN: CommandError = CommandError::known(
    "TRYAGAIN An earlier command of the pipeline may still be executed; nothing was done",
);

/// How the commands of one batch run.
pub(super) struct Pipeline<'a> {
    pub(super) order: PipelineOrder,
    pub(super) access: Access,
    pub(super) position: &'a mut Position,
}

impl Pipeline<'_> {
    fn demand(&self, group: GroupId) -> Demand {
        let replies_len_max =
            if self.access == Access::Write { usize::MAX } else { REPLIES_LEN_AIM };
        Demand { access: self.access, written: self.position.of(group), replies_len_max }
    }
}

fn is_bounced(end: &End) -> bool {
    matches!(end, Ok(Outcome::Bounced(_)))
}

fn is_unknown(end: &End) -> bool {
    matches!(end, Err(Refusal::Unknown))
}

/// Where a job runs.
enum Target {
    /// In the group at this place of the map.
    One(usize),
    Several,
    /// A slot's owner is not known yet, or has not had its first election.
    Unknown,
}

fn target(needs: &Needs, map: &Map) -> Target {
    let is_ready = |route: &Route| route.view.leader != 0;
    if needs.all && map.routes().iter().all(|route| route.view.slots != SlotRange::ALL) {
        let are_ready = map.is_complete() && map.routes().iter().all(is_ready);
        return if are_ready { Target::Several } else { Target::Unknown };
    }
    let place_of = |slot: u16| map.place_of(slot).filter(|place| is_ready(&map.routes()[*place]));
    // Group 0 owns slot 0 for good, and runs what has no key.
    let Some(first) = place_of(needs.slots.first().copied().unwrap_or(0)) else {
        return Target::Unknown;
    };
    if needs.are_within(map.routes()[first].view.slots) {
        return Target::One(first);
    }
    if needs.slots.iter().all(|slot| place_of(*slot).is_some()) {
        Target::Several
    } else {
        Target::Unknown
    }
}

impl Cluster {
    /// Runs a batch of a session at `position`. Returns one result for each command; none is a bounce.
    /// Of reads with long replies only the first ones are answered, and the others must be sent again.
    pub fn run<'a>(
        self: &'a Arc<Self>,
        position: &'a mut Position,
        access: Access,
        items: &'a Items,
    ) -> BoxFuture<'a, Vec<Result<Outcome, Refusal>>> {
        Box::pin(self.run_in(Pipeline { order: self.machine.order(), access, position }, items))
    }

    /// Runs one command that belongs to no session.
    ///
    /// # Errors
    /// After [`Refusal::Unknown`] it may have run; after the others it has not.
    pub async fn run_one(
        self: &Arc<Self>,
        access: Access,
        item: Items,
    ) -> Result<Outcome, Refusal> {
        self.run(&mut Position::default(), access, &item).await.pop().ok_or(Refusal::Unknown)?
    }

    pub(super) async fn run_in(
        self: &Arc<Self>,
        mut pipeline: Pipeline<'_>,
        items: &Items,
    ) -> Vec<End> {
        let mut ends = Vec::with_capacity(items.count());
        // A batch for a group that owns all slots need not be decoded.
        if !self.home.is_partial() && items.count() > 0 {
            match self
                .send((&self.home, SlotRange::ALL), pipeline.demand(0), (items, Origin::Admitted))
                .await
            {
                Ok((next, outcomes)) => {
                    pipeline.position.raise(0, next);
                    ends.extend(outcomes.into_iter().map(Ok));
                }
                Err(Refusal::NotLeader) => {}
                Err(refusal) => ends.resize(items.count(), Err(refusal)),
            }
        }
        if ends.is_empty() {
            ends.resize(items.count(), Ok(Outcome::Bounced(Bounce::Moved)));
        }
        if ends.iter().any(is_bounced) {
            Box::pin(self.route_all(&mut pipeline, items.bytes(), &mut ends)).await;
        }
        ends
    }

    /// Runs the jobs in `bytes` whose end is a bounce so far.
    async fn route_all(
        self: &Arc<Self>,
        pipeline: &mut Pipeline<'_>,
        bytes: &[u8],
        ends: &mut Vec<End>,
    ) {
        let mut left: VecDeque<usize> =
            (0..ends.len()).filter(|nth| is_bounced(&ends[*nth])).collect();
        left.iter().for_each(|nth| ends[*nth] = Err(Refusal::NoQuorum));
        let Ok(jobs) = Job::all(bytes, self.home.surroundings.engine()) else { return };
        // Without this, each of their batches would wait for a leader again.
        let mut down = BTreeSet::new();
        // The renewals before this job have been tried together.
        let mut tried = 0;
        while let Some(&first) = left.front() {
            let is_held_up = self.run_batches(pipeline, &jobs, &mut left, ends, &mut down).await;
            let after = left.front().copied().unwrap_or(ends.len());
            let mut is_known = !ends[first..after].iter().any(is_unknown);
            if is_held_up && after >= tried && self.home.logs_records() {
                let is_renewal = |nth: &usize| {
                    jobs[*nth].form == Form::Command
                        && jobs[*nth].calls[0].row.lease == Some(LeaseUse::Renews)
                };
                let run: Vec<usize> = left.iter().copied().take_while(is_renewal).collect();
                if let Some(last) = run.last().filter(|_| is_known) {
                    tried = last + 1;
                    let replies = self
                        .renew_together(&run.iter().map(|nth| &jobs[*nth]).collect::<Vec<_>>())
                        .await;
                    left.drain(..run.len());
                    for (nth, reply) in run.into_iter().zip(replies).rev() {
                        reply.map_or_else(
                            || left.push_front(nth),
                            |reply| ends[nth] = Ok(reply.into()),
                        );
                    }
                    self.note_writes(pipeline.position);
                    continue;
                }
            }
            if is_held_up && let Some(nth) = left.pop_front() {
                if pipeline.access == Access::StaleRead
                    && let Some(outcome) = self.read_stale(&jobs[nth], pipeline.position).await
                {
                    ends[nth] = Ok(outcome);
                    continue;
                }
                ends[nth] = match jobs[nth].with_script_text(self.home.surroundings.engine()) {
                    // In a task, so that a transaction ends although its client disconnects.
                    Ok(item) => tasks::detach(Arc::clone(self).run_alone(item))
                        .await
                        .unwrap_or(Err(Refusal::Unknown)),
                    Err(error) => Ok(error.into()),
                };
                is_known &= !is_unknown(&ends[nth]);
                if !jobs[nth].is_read() {
                    self.note_writes(pipeline.position);
                }
            }
            if pipeline.order == PipelineOrder::Total && !is_known {
                left.drain(..).for_each(|nth| ends[nth] = Ok(FOLLOWS_UNKNOWN.into()));
            }
        }
    }

    /// Notes that a session may have written in any group.
    fn note_writes(&self, position: &mut Position) {
        self.map()
            .routes()
            .iter()
            .for_each(|route| position.raise(route.view.id, route.raft.applied().answered()));
    }

    /// Runs the first jobs of `left` that have one group each and may run side by side. Bounced ones
    /// stay in `left`. Returns whether its first job must now run alone.
    async fn run_batches(
        &self,
        pipeline: &mut Pipeline<'_>,
        jobs: &[Job<'_>],
        left: &mut VecDeque<usize>,
        ends: &mut Vec<End>,
        down: &mut BTreeSet<GroupId>,
    ) -> bool {
        // One map for all, so that two jobs on one key cannot take different ways.
        let map = self.map();
        let mut batches: BTreeMap<usize, SmallVec<[usize; 4]>> = BTreeMap::new();
        let mut changes_group = false;
        while let Some(nth) = left.front()
            && let Target::One(place) = target(&jobs[*nth].needs, &map)
        {
            if down.contains(&map.routes()[place].view.id) {
                ends[*nth] = Err(Refusal::NoQuorum);
                left.pop_front();
            } else if pipeline.order == PipelineOrder::PerGroup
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
            let access = match pipeline.access {
                Access::Write if jobs.clone().all(Job::is_read) => Access::Read,
                access => access,
            };
            let bytes = jobs.map(|job| job.bytes).collect::<Vec<_>>().concat();
            let (items, demand) =
                (Items::from_parts(bytes, batch.len()), pipeline.demand(route.view.id));
            async move { self.send_by(route, Demand { access, ..demand }, &items).await }
        });
        let sent = join_all(sent).await;
        let (mut bounced, mut answered) = (Vec::new(), ends.len());
        for ((place, batch), outcomes) in batches.iter().zip(sent) {
            match outcomes {
                Ok((next, outcomes)) => {
                    pipeline.position.raise(map.routes()[*place].view.id, next);
                    answered = batch.get(outcomes.len()).map_or(answered, |nth| answered.min(*nth));
                    for (nth, outcome) in batch.iter().zip(outcomes) {
                        match outcome {
                            Outcome::Bounced(_) => bounced.push(*nth),
                            outcome => ends[*nth] = Ok(outcome),
                        }
                    }
                }
                Err(refusal) => {
                    down.extend(
                        (refusal == Refusal::NoQuorum).then(|| map.routes()[*place].view.id),
                    );
                    batch.iter().for_each(|nth| ends[*nth] = Err(refusal.clone()));
                }
            }
        }
        bounced.sort_unstable();
        bounced.iter().rev().for_each(|nth| left.push_front(*nth));
        if answered < ends.len() {
            ends.truncate(answered);
            left.retain(|nth| *nth < answered);
        }
        !bounced.is_empty() || !changes_group
    }

    /// Sends a batch to the group that is believed to own `slots`. Returns an index above its writes,
    /// and the outcomes.
    async fn send(
        &self,
        (raft, slots): (&RaftNode, SlotRange),
        demand: Demand,
        (items, origin): (&Items, Origin),
    ) -> Result<(u64, Vec<Outcome>), Refusal> {
        if demand.access != Access::Write {
            return Ok((0, self.query((raft, slots), demand, items).await?));
        }
        let (next, outcomes) = Box::pin(raft.propose_as(items, origin)).await?;
        raft.applied().note_answered(next);
        Ok((next, outcomes))
    }

    /// As [`Self::send`]. A refusal becomes bounces if nothing was done, and there is a new way to the group.
    async fn send_by(
        &self,
        route: &Route,
        demand: Demand,
        items: &Items,
    ) -> Result<(u64, Vec<Outcome>), Refusal> {
        let bounced = || Ok((0, vec![Outcome::Bounced(Bounce::Moved); items.count()]));
        match self.send((&route.raft, route.view.slots), demand, (items, Origin::Routed)).await {
            Err(Refusal::NotLeader) => bounced(),
            Err(Refusal::NoQuorum) if self.map().group(route.view.id) != Some(route) => bounced(),
            end => end,
        }
    }

    /// Proposes in one group. Invariant: a proposal runs at most once.
    pub(crate) async fn propose(
        &self,
        route: &Route,
        items: &Items,
    ) -> Result<Vec<Outcome>, Refusal> {
        Ok(self.send_by(route, Access::Write.into(), items).await?.1)
    }

    /// Runs one job, again and again until it is not bounced.
    async fn run_alone(self: Arc<Self>, item: Items) -> End {
        let (began, mut tries, mut has_strayed) = (Instant::now(), 0, false);
        loop {
            // Each time, because a prefix may have been colocated.
            let jobs = Job::all(item.bytes(), self.home.surroundings.engine());
            let Ok([job]) = jobs.as_deref() else { return Err(Refusal::NoQuorum) };
            let map = self.map();
            let outcome = match target(&job.needs, &map) {
                Target::One(place) => {
                    let route = &map.routes()[place];
                    self.wait_for_slots(route, &job.needs).await;
                    // Transactions could disturb a slow read for ever, but not one that runs as a write.
                    let is_disturbed =
                        job.is_script() && tries >= UNLOCKED_READS_MAX && self.home.logs_records();
                    let access = if job.is_read() && !is_disturbed {
                        Access::LeaderRead
                    } else {
                        Access::Write
                    };
                    self.send_by(route, access.into(), &item)
                        .await?
                        .1
                        .pop()
                        .ok_or(Refusal::Unknown)?
                }
                Target::Several => self.run_across(job, &map, (began, tries)).await?,
                Target::Unknown => Outcome::Bounced(Bounce::Moved),
            };
            let outcome = match outcome {
                Outcome::Bounced(Bounce::Strayed) if !self.machine.crosses_slots() => {
                    OTHER_SLOT.into()
                }
                Outcome::Bounced(Bounce::Strayed | Bounce::Lacks) => {
                    let is_first = !std::mem::replace(&mut has_strayed, true);
                    match if is_first { self.copy_leases(job, &map).await } else { None } {
                        Some(end) => end?,

                        None => {
                            self.note_crossing(job);
                            self.run_stepwise(job, &map).await?
                        }
                    }
                }
                outcome => outcome,
            };
            match outcome {
                Outcome::Bounced(_) if began.elapsed() < PATIENCE => tries += 1,
                Outcome::Bounced(Bounce::Locked) => return Ok(STAYS_LOCKED.into()),
                Outcome::Bounced(_) => return Err(Refusal::NoQuorum),
                outcome => return Ok(outcome),
            }
            let mut maps = self.map.subscribe();
            tokio::select! {
                biased;
                _ = maps.wait_for(|now| !Arc::ptr_eq(now, &map)) => {}
                () = pause(tries) => {}
            }
        }
    }

    /// Waits briefly while this node's replica shows the slots as locked. That saves log entries
    /// which would only be bounced.
    pub(crate) async fn wait_for_slots(&self, route: &Route, needs: &Needs) {
        const WAIT_MAX: Duration = Duration::from_millis(20);
        let applied = route.raft.applied();
        let unlocked = async {
            loop {
                let next = applied.next_index();
                if !applied.ledger().holds_up(needs) {
                    return;
                }
                applied.reaches(next + 1).await;
            }
        };
        let _ = tokio::time::timeout(WAIT_MAX, unlocked).await;
    }

    fn note_crossing(&self, job: &Job<'_>) {
        let mut first = None;
        for call in &job.calls {
            call.row.each_named_key(&call.args, |key| _ = first.get_or_insert(key));
        }
        first.inspect(|key| self.crossings.note(key));
    }

    async fn run_across(
        self: &Arc<Self>,
        job: &Job<'_>,
        map: &Map,
        (began, tries): (Instant, u32),
    ) -> End {
        if matches!(job.form, Form::Question(_)) {
            // A split has just divided its keys.
            return Err(Refusal::NoQuorum);
        }
        // A node that has only just started or joined may not know the cluster's protocol yet.
        if !self.home.logs_records() && matches!(self.home.read().await?, ReadPoint::AtLeader) {
            return Ok(Outcome::Bounced(Bounce::Moved));
        }
        if job.form == Form::Command
            && leases::changes_lease(&job.calls[0])
            && self.home.logs_records()
        {
            return self.change_lease(job, map).await;
        }
        if tries == 0 {
            self.note_crossing(job);
        }
        let only = job.calls.first().filter(|_| job.form != Form::Transaction);
        let blocking = only.filter(|call| self.machine.blocks(call.row, &call.args));
        let parts = match blocking.is_some() {
            true => Err(ONE_GROUP_ONLY),
            false => plan::parts(job, map, self.home.surroundings.engine().keyspace().databases()),
        };
        // A transaction yields to programs, so it could starve while one follows the other.
        let starves =
            tries > UNLOCKED_READS_MAX && self.has_programs() && !self.are_programs_stalled();
        let may_step = self.home.logs_records() && !plan::wants_refusal(job);
        if may_step && (parts.is_err() || starves || plan::needs_program(job, map)) {
            if let Some(outcome) = self.shortcut(job, map).await? {
                return Ok(outcome);
            }
            let needs_all = job
                .calls
                .iter()
                .any(|call| call.row.needs_all_slots(&call.args) && !leases::changes_lease(call));
            let is_needed = |route: &&Route| {
                needs_all || job.needs.slots.iter().any(|slot| route.view.slots.contains(*slot))
            };
            self.check_up(map.routes().iter().filter(is_needed).collect()).await?;
            let outcome = self.run_stepwise(job, map).await?;
            let is_held_up = [NO_TURN.into(), STAYS_LOCKED.into()].contains(&outcome)
                || outcome == Outcome::Bounced(Bounce::Locked) && began.elapsed() >= PATIENCE;
            // Workers exit on an error, and this one has asked to wait.
            return Ok(blocking
                .filter(|_| is_held_up)
                .map_or(outcome, |call| self.found_nothing(call)));
        }
        let mut parts = match parts {
            Ok(parts) => parts,
            Err(error) => return Ok(error.into()),
        };
        let needs_no_locks = only.is_some_and(|call| match call.row.spread {
            Spread::Everywhere(_) => !call.row.is_write(),
            Spread::EachKey(_) => job.is_read() && tries < UNLOCKED_READS_MAX,
            Spread::Together | Spread::AnyKey => false,
        });
        if !needs_no_locks {
            return self.commit(job, &parts, (began.elapsed(), tries)).await;
        }
        parts.retain(|part| !self.spares(&job.calls[0], part.route));
        match self.read_across(job, &parts).await {
            Ok(outcome) => Ok(outcome.unwrap_or(Outcome::Bounced(Bounce::Locked))),
            Err(refusal) if refusal == Refusal::NotLeader || *self.map() != *map => {
                Ok(Outcome::Bounced(Bounce::Moved))
            }
            Err(refusal) => Err(refusal),
        }
    }
}
