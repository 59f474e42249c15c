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
use holdfast_engine::handler::Spread;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::tasks::{self, random};
use holdfast_raft::types::GroupId;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::job::{Form, Job};
use super::plan::{self, ONE_GROUP_ONLY};
use crate::entry::batch::Items;
use crate::entry::outcome::{Bounce, Outcome, Refusal};
use crate::groups::map::{Map, Route};
use crate::groups::table::Groups;
use crate::groups::table::PipelineOrder;
use crate::state::ledger::Needs;

/// Maximum time for which a command is routed again.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// A read across groups takes locks after its keys have changed under it this often.
const UNLOCKED_READS_MAX: u32 = 2;

pub(crate) const STAYS_LOCKED: CommandError = CommandError::known(
    "TRYAGAIN A transaction across Raft groups keeps a slot locked; nothing was done",
);

const FOLLOWS_UNKNOWN: CommandError = CommandError::known(
    "TRYAGAIN An earlier command of the pipeline may still be executed; nothing was done",
);

/// How a job has ended.
pub(crate) type End = Result<Outcome, Refusal>;

fn is_unknown(end: &End) -> bool {
    matches!(end, Err(Refusal::Unknown))
}

/// Whether a script was stopped at the limit on instructions, which is lower in the log.
fn exceeds_instructions(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Reply { reply: Reply::Error(error), .. }
        if error.text().contains("exceeded lua-instruction-limit"))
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
    if needs.all {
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

/// Waits before the next try. The time is random, so that those who wait for one slot do not all
/// come at once, and it hardly grows, so that none of them starves.
pub(crate) async fn pause(tries: u32) {
    const DELAY_MS_MAX: u32 = 16;
    let delay_ms = u64::from(tries > 1) + random() % u64::from(tries.clamp(1, DELAY_MS_MAX));
    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
}

impl Groups {
    /// Runs a client's proposals and reads. Returns one result for each; none is a bounce.
    pub fn run(self: &Arc<Self>, items: Items) -> BoxFuture<'_, Vec<Result<Outcome, Refusal>>> {
        self.run_in(self.machine.order(), items)
    }

    /// As [`Groups::run`], in a given order.
    pub(crate) fn run_in(
        self: &Arc<Self>,
        order: PipelineOrder,
        items: Items,
    ) -> BoxFuture<'_, Vec<End>> {
        Box::pin(async move {
            let mut ends = vec![Err(Refusal::NoQuorum); items.count()];
            let bytes = items.into_bytes();
            let Ok(jobs) = Job::all(&bytes, self.home.surroundings.engine().table()) else {
                return ends;
            };
            let mut left: VecDeque<usize> = (0..jobs.len()).collect();
            // Without this, each of their batches would wait for a leader again.
            let mut down = BTreeSet::new();
            while let Some(&first) = left.front() {
                let is_held_up =
                    self.run_batches(order, &jobs, &mut left, &mut ends, &mut down).await;
                let after = left.front().copied().unwrap_or(jobs.len());
                let mut is_known = !ends[first..after].iter().any(is_unknown);
                if is_held_up && let Some(nth) = left.pop_front() {
                    // In a task, so that a transaction ends although its client disconnects.
                    let alone = tasks::detach(Arc::clone(self).run_alone(jobs[nth].bytes.to_vec()));
                    ends[nth] = alone.await.unwrap_or(Err(Refusal::Unknown));
                    is_known &= !is_unknown(&ends[nth]);
                }
                if order == PipelineOrder::Total && !is_known {
                    left.drain(..).for_each(|nth| ends[nth] = Ok(FOLLOWS_UNKNOWN.into()));
                }
            }
            ends
        })
    }

    /// Runs the first jobs of `left` that have one group each and may run side by side. Bounced ones
    /// stay in `left`. Returns whether its first job must now run alone.
    async fn run_batches(
        &self,
        order: PipelineOrder,
        jobs: &[Job<'_>],
        left: &mut VecDeque<usize>,
        ends: &mut [End],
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
            } else if order == PipelineOrder::PerGroup
                || batches.keys().all(|other| *other == place)
            {
                batches.entry(place).or_default().extend(left.pop_front());
            } else {
                changes_group = true;
                break;
            }
        }
        let sent =
            batches.iter().map(|(place, batch)| self.send(&map.routes()[*place], jobs, batch));
        let mut bounced = Vec::new();
        for ((place, batch), outcomes) in batches.iter().zip(join_all(sent).await) {
            match outcomes {
                Ok(outcomes) => {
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
        !bounced.is_empty() || !changes_group
    }

    /// Sends some jobs to one group.
    async fn send(
        &self,
        route: &Route,
        jobs: &[Job<'_>],
        batch: &[usize],
    ) -> Result<Vec<Outcome>, Refusal> {
        let mut bytes = Vec::with_capacity(batch.iter().map(|nth| jobs[*nth].bytes.len()).sum());
        batch.iter().for_each(|nth| bytes.extend_from_slice(jobs[*nth].bytes));
        let items = Items::from_parts(bytes, batch.len());
        if !batch.iter().all(|nth| jobs[*nth].is_read()) {
            return self.propose(route, items).await;
        }
        let read = Box::pin(self.query(route, items, &jobs[batch[0]].calls)).await;
        read.or_else(|refusal| self.bounce_if_outdated(route, refusal, batch.len()))
    }

    /// Proposes in one group. Invariant: a proposal runs at most once.
    pub(crate) async fn propose(
        &self,
        route: &Route,
        items: Items,
    ) -> Result<Vec<Outcome>, Refusal> {
        let count = items.count();
        match route.raft.propose(items).await {
            Ok((next, outcomes)) => {
                route.raft.applied().note_answered(next);
                Ok(outcomes)
            }
            Err(refusal) => self.bounce_if_outdated(route, refusal, count),
        }
    }

    /// Turns a refusal into bounces if nothing was done, and there is a new way to the group.
    fn bounce_if_outdated(
        &self,
        route: &Route,
        refusal: Refusal,
        count: usize,
    ) -> Result<Vec<Outcome>, Refusal> {
        let has_changed = self.map().group(route.view.id) != Some(route);
        if refusal == Refusal::NotLeader || refusal == Refusal::NoQuorum && has_changed {
            return Ok(vec![Outcome::Bounced(Bounce::Moved); count]);
        }
        Err(refusal)
    }

    /// Runs one job, again and again until it is not bounced.
    async fn run_alone(self: Arc<Self>, bytes: Vec<u8>) -> End {
        let jobs = Job::all(&bytes, self.home.surroundings.engine().table());
        let Ok(jobs @ [job]) = jobs.as_deref() else { return Err(Refusal::NoQuorum) };
        let (began, mut tries) = (Instant::now(), 0);
        let mut fits_log = job.is_read() && job.is_script();
        loop {
            let map = self.map();
            let outcome = match target(&job.needs, &map) {
                Target::One(place) => {
                    let route = &map.routes()[place];
                    self.wait_for_slots(route, &job.needs).await;
                    // Transactions could disturb a slow read for ever, but not one in the log.
                    let by_log = fits_log && tries >= UNLOCKED_READS_MAX;
                    let sent = match by_log {
                        true => self.propose(route, Items::from_parts(bytes.clone(), 1)).await,
                        false => self.send(route, jobs, &[0]).await,
                    };
                    let outcome = sent?.pop().ok_or(Refusal::Unknown)?;
                    if by_log && exceeds_instructions(&outcome) {
                        fits_log = false;
                        continue;
                    }
                    outcome
                }
                Target::Several => self.run_across(job, &map, (began, tries)).await?,
                Target::Unknown => Outcome::Bounced(Bounce::Moved),
            };
            match outcome {
                Outcome::Bounced(_) if began.elapsed() < PATIENCE => tries += 1,
                Outcome::Bounced(Bounce::Locked) => return Ok(STAYS_LOCKED.into()),
                Outcome::Bounced(Bounce::Moved) => return Err(Refusal::NoQuorum),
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

    async fn run_across(&self, job: &Job<'_>, map: &Map, (began, tries): (Instant, u32)) -> End {
        let only = job.calls.first().filter(|_| job.form != Form::Transaction);
        if only.is_some_and(|call| self.machine.blocks(call.row, &call.args)) {
            return Ok(ONE_GROUP_ONLY.into());
        }
        let parts =
            match plan::parts(job, map, self.home.surroundings.engine().keyspace().databases()) {
                Ok(parts) => parts,
                Err(error) => return Ok(error.into()),
            };
        let needs_no_locks = only.is_some_and(|call| match call.row.spread {
            Spread::Everywhere(_) => !call.row.is_write(),
            Spread::EachKey(_) => job.is_read() && tries < UNLOCKED_READS_MAX,
            Spread::Together => false,
        });
        if !needs_no_locks {
            return self.commit(job, &parts, began.elapsed()).await;
        }
        match self.read_across(job, &parts).await {
            Ok(outcome) => Ok(outcome.unwrap_or(Outcome::Bounced(Bounce::Locked))),
            Err(refusal) if refusal == Refusal::NotLeader || *self.map() != *map => {
                Ok(Outcome::Bounced(Bounce::Moved))
            }
            Err(refusal) => Err(refusal),
        }
    }
}
