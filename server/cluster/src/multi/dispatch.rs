//! Sends a batch to one group, by a map that may be outdated.

use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::slots::SlotRange;
use holdfast_raft::runtime::threads::run_copy;
use holdfast_raft::types::GroupId;

use crate::entry::action::{Action, Answer};
use crate::entry::batch::Items;
use crate::entry::outcome::{NOT_RUN, Outcome, Refusal, RetryReason};
use crate::groups::gossip::Gossip;
use crate::groups::map::{Map, Route};
use crate::groups::table::Groups;
use crate::multi::retry::pause_for_map;
use crate::protocol::requests::Executed;
use crate::request::job::Job;
use crate::request::retry::{Attempts, Retries};
use crate::request::session::{Access, Demand};
use crate::state::multi::ledger::Needs;

/// How often an action that can be repeated is proposed, if its outcome stays unknown.
const TRIES_MAX: u32 = 3;

/// What one group has answered to a job.
pub(crate) type JobResult = Result<Outcome, Refusal>;

/// Where a job runs.
pub(crate) enum Target {
    /// In the group at this place of the map.
    One(usize),
    Several,
    /// A slot's owner is not known yet, or has not had its first election.
    Unknown,
}

pub(crate) fn target(needs: &Needs, map: &Map) -> Target {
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

/// Sends batches and actions to their groups.
pub(crate) struct Dispatcher {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
}

impl Dispatcher {
    pub(crate) fn new(groups: &Arc<Groups>, gossip: &Arc<Gossip>) -> Self {
        Self { groups: Arc::clone(groups), gossip: Arc::clone(gossip) }
    }

    /// Runs a batch in a group. A refusal becomes bounces if nothing was done, and there is a new way to the group.
    pub(crate) async fn send_by(
        &self,
        route: &Route,
        demand: Demand,
        items: &Items,
        attempts: Attempts,
    ) -> Result<Executed, Refusal> {
        let bounced = || Ok(Executed { next: 0, outcomes: vec![NOT_RUN; items.count()] });
        match route.group.run(route.view.slots, demand, items, attempts).await {
            Err(Refusal::NotLeader) => bounced(),
            Err(Refusal::NoQuorum) if self.groups.map().group(route.view.id) != Some(route) => {
                bounced()
            }
            end => end,
        }
    }

    /// Proposes in one group. Invariant: a proposal runs at most once.
    pub(crate) async fn propose(
        &self,
        route: &Route,
        items: &Items,
    ) -> Result<Vec<Outcome>, Refusal> {
        Ok(self.send_by(route, Access::Write.into(), items, Attempts::default()).await?.outcomes)
    }

    /// Waits briefly while this node's replica shows the slots as locked. That saves log entries
    /// which would only be bounced.
    pub(crate) async fn wait_for_slots(&self, route: &Route, needs: &Needs) {
        const WAIT_MAX: Duration = Duration::from_millis(20);
        let Some(applied) = route.group.local().map(|local| local.applied()) else { return };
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

    /// Proposes an action that does no harm if it runs twice. `None` if there is no answer.
    pub(crate) async fn act(&self, group: GroupId, action: &Action) -> Option<Answer> {
        self.act_with(group, &action.items()).await
    }

    /// As [`Self::act`], for the proposal of an action.
    pub(crate) async fn act_with(&self, group: GroupId, items: &Items) -> Option<Answer> {
        for _ in 0..TRIES_MAX {
            match self.propose(self.groups.map().group(group)?, items).await.as_deref() {
                Ok([Outcome::NotExecuted(_), ..]) | Err(Refusal::Unknown) => {}
                Ok([outcome, ..]) => return Answer::of(outcome),
                _ => return None,
            }
        }
        None
    }

    /// Fails if one of these groups is down. Slots of healthy ones must not be locked while a job waits for it.
    pub(crate) async fn check_up(&self, routes: Vec<&Route>) -> Result<(), Refusal> {
        for route in routes {
            if !self.gossip.is_up(route) {
                self.act(route.view.id, &Action::List).await.ok_or(Refusal::NoQuorum)?;
            }
        }
        Ok(())
    }

    /// One try of a job that was bounced before, in the group that has all its keys.
    pub(crate) async fn try_alone(
        &self,
        route: &Route,
        job: &Job<'_>,
        retries: &Retries,
    ) -> JobResult {
        self.wait_for_slots(route, &job.needs).await;
        let access = retries.access_for(job);
        let item = run_copy(job.bytes.len(), || Items::from_parts(job.bytes.to_vec(), 1));
        self.send_by(route, access.into(), &item, Attempts::default())
            .await?
            .outcomes
            .pop()
            .ok_or(Refusal::Unknown)
    }

    /// The result of a job after a try by `map`. Returns `None`, after a pause, if there is another try.
    pub(crate) async fn judge(
        &self,
        retries: &mut Retries,
        outcome: Outcome,
        map: &Arc<Map>,
    ) -> Option<JobResult> {
        let Outcome::NotExecuted(reason) = outcome else { return Some(Ok(outcome)) };
        if let Some(given_up) = retries.count_failure(reason) {
            return Some(given_up.into_outcome());
        }
        pause_for_map(&self.groups, map, retries.count).await;
        None
    }

    /// Runs a part of a command across groups at the leader that has its keys. Bounces it if they are in several by now.
    pub(crate) async fn run_part(&self, item: Items) -> JobResult {
        let mut retries = Retries::new();
        loop {
            let (jobs, map) =
                (Job::all(item.bytes(), self.groups.home().engine()), self.groups.map());
            let Ok([job]) = jobs.as_deref() else { return Err(Refusal::NoQuorum) };
            let outcome = match target(&job.needs, &map) {
                Target::One(place) => self.try_alone(&map.routes()[place], job, &retries).await?,
                Target::Several => return Ok(Outcome::NotExecuted(RetryReason::Moved)),
                Target::Unknown => Outcome::NotExecuted(RetryReason::Moved),
            };
            if let Some(end) = self.judge(&mut retries, outcome, &map).await {
                return end;
            }
        }
    }
}
