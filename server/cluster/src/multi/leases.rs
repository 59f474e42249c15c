//! Leases across groups. Group 0 has the original, and a group gets a copy with its first key.
//!
//! A renewal goes to the copies first, and a revocation to the original. So whichever node dies, no key ends
//! while its lease can still be renewed. Only the revocation of a lease with copies takes locks, as a program, so that
//! no reader sees half of it.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use holdfast_engine::Reply;
use holdfast_engine::handler::LeaseUse;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::locks::Terms;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::integer_text;
use holdfast_raft::types::HOME_GROUP;
use tokio::time::Instant;

use crate::entry::action::{Action, Answer};
use crate::entry::batch::Items;
use crate::entry::codec::Wire;
use crate::entry::multi::lease::LeaseStep;
use crate::entry::multi::program::Kept;
use crate::entry::outage_errors::STAYS_LOCKED;
use crate::entry::outcome::{Outcome, Refusal, RetryReason};
use crate::groups::gossip::Gossip;
use crate::groups::map::{Map, Route};
use crate::groups::table::Groups;
use crate::multi::dispatch::{Dispatcher, JobResult};
use crate::multi::retry::pause;
use crate::request::job::{Call, Form, Job, run_on_nothing};
use crate::request::read::index::ReadLocation;
use crate::request::retry::ROUTING_TIMEOUT;

/// The groups that get a step.
#[derive(Debug, Clone, Copy)]
pub(super) enum Holders<'a> {
    Original,
    Copies(&'a [SlotRange]),
}

impl Holders<'_> {
    pub(super) fn include(self, slots: SlotRange) -> bool {
        match self {
            Self::Original => slots.contains(0),
            Self::Copies(ranges) => {
                !slots.contains(0) && ranges.iter().any(|of| of.overlaps(slots))
            }
        }
    }
}

/// Carries steps to groups: directly, or as parts of a program.
pub(super) trait Courier {
    type Error;

    /// Returns the replies, none of which is an error.
    async fn send(
        &mut self,
        to: Holders<'_>,
        step: LeaseStep,
        call: Option<&Call<'_>>,
    ) -> Result<Vec<Reply>, Self::Error>;
}

/// Whether [`change`] runs a call.
pub(super) fn changes_lease(call: &Call<'_>) -> bool {
    matches!(call.row.lease, Some(LeaseUse::Grants | LeaseUse::Renews | LeaseUse::Revokes))
}

fn revokes(call: &Call<'_>) -> bool {
    call.row.lease == Some(LeaseUse::Revokes)
}

fn id_of(call: &Call<'_>) -> Option<u64> {
    u64::try_from(integer_text(call.args[1])?).ok()
}

fn terms_in(replies: &[Reply]) -> Option<Terms> {
    if let [Reply::Bulk(bytes)] = replies { Terms::decoded(bytes).ok() } else { None }
}

/// Grants, renews or revokes a lease.
pub(super) async fn change<C: Courier>(
    courier: &mut C,
    call: &Call<'_>,
) -> Result<Reply, C::Error> {
    let Some(id) = id_of(call).filter(|_| call.row.lease != Some(LeaseUse::Grants)) else {
        // A call without an id gets its error in this way.
        return Ok(courier
            .send(Holders::Original, LeaseStep::Grant {}, Some(call))
            .await?
            .remove(0));
    };
    if revokes(call) {
        let ended = courier.send(Holders::Original, LeaseStep::Revoke { id }, Some(call)).await?;
        let Some(terms) = terms_in(&ended) else { return Ok(Reply::Integer(0)) };
        courier.send(Holders::Copies(&terms.ranges), LeaseStep::Revoke { id }, Some(call)).await?;
        return Ok(Reply::Integer(1));
    }
    let (mut ranges, mut at) = (Vec::new(), ClockMillis(i64::MAX));
    loop {
        let mut replies = courier
            .send(Holders::Original, LeaseStep::Renew { id, ranges, at }, Some(call))
            .await?;
        let Some(terms) = terms_in(&replies) else { return Ok(replies.remove(0)) };
        (ranges, at) = (terms.ranges.clone(), terms.at);
        let copies = courier
            .send(Holders::Copies(&ranges), LeaseStep::Copy { id, terms }, Some(call))
            .await?;
        if copies.contains(&Reply::Nil) {
            return Ok(Reply::Nil);
        }
    }
}

/// Waits until all groups with a copy of the lease of a call have answered. Changes nothing.
pub(super) async fn reach<C: Courier>(courier: &mut C, call: &Call<'_>) -> Result<(), C::Error> {
    let Some(id) = id_of(call) else { return Ok(()) };
    let look = LeaseStep::Renew { id, ranges: Vec::new(), at: ClockMillis(0) };
    if let Some(terms) = terms_in(&courier.send(Holders::Original, look.clone(), None).await?) {
        courier.send(Holders::Copies(&terms.ranges), look, None).await?;
    }
    Ok(())
}

/// Gives the owner of these slots a copy of a lease. Returns whether there is such a lease.
pub(super) async fn copy<C: Courier>(
    courier: &mut C,
    id: u64,
    slots: SlotRange,
) -> Result<bool, C::Error> {
    if slots.contains(0) {
        return Ok(true);
    }
    let known = courier.send(Holders::Original, LeaseStep::Register { id, slots }, None).await?;
    let Some(terms) = terms_in(&known) else { return Ok(false) };
    Ok(!courier
        .send(Holders::Copies(&[slots]), LeaseStep::Copy { id, terms }, None)
        .await?
        .contains(&Reply::Nil))
}

/// Proposes each step by itself.
struct Direct<'a> {
    leases: &'a Leases,
    job: &'a Job<'a>,
}

impl Direct<'_> {
    /// `None` if the step must be sent again.
    async fn try_at(
        &self,
        route: &Route,
        step: &LeaseStep,
        call: Option<&Call<'_>>,
    ) -> Result<Option<Reply>, JobResult> {
        let action = Action::Lease { slots: route.view.slots, step: step.clone() };
        let items = self.job.items(&action, call.cloned().as_slice(), &[]);
        let outcome = match self.leases.dispatcher.propose(route, &items).await {
            // The others may run twice.
            Err(Refusal::Unknown) if !call.is_some_and(revokes) => return Ok(None),
            outcomes => {
                outcomes.and_then(|mut all| all.pop().ok_or(Refusal::Unknown)).map_err(Err)?
            }
        };
        match (Answer::of(&outcome), outcome) {
            (Some(Answer::Stepped { kept }), _) => {
                kept.reply.into_result().map(Some).map_err(|error| Ok(error.into()))
            }
            (_, Outcome::NotExecuted(_)) => Ok(None),
            (_, outcome) => Err(Ok(outcome)),
        }
    }
}

impl Courier for Direct<'_> {
    type Error = JobResult;

    async fn send(
        &mut self,
        to: Holders<'_>,
        step: LeaseStep,
        call: Option<&Call<'_>>,
    ) -> Result<Vec<Reply>, JobResult> {
        let (began, mut tries) = (Instant::now(), 0);
        // The replies for these slots stay valid, because a lease goes with the keys that move.
        let (mut reached, mut replies) = (Vec::new(), Vec::new());
        while began.elapsed() < ROUTING_TIMEOUT {
            let map = self.leases.groups.map();
            let open: Vec<_> = map
                .routes()
                .iter()
                .filter(|of| to.include(of.view.slots) && !reached.contains(&of.view.slots))
                .collect();
            let ends = join_all(open.iter().map(|route| self.try_at(route, &step, call))).await;
            let mut is_done =
                if matches!(to, Holders::Original) { !open.is_empty() } else { map.is_complete() };
            for (route, end) in open.iter().zip(ends) {
                let reply = end?;
                is_done &= reply.is_some();
                reached.extend(reply.is_some().then_some(route.view.slots));
                replies.extend(reply);
            }
            if is_done {
                return Ok(replies);
            }
            tries += 1;
            pause(tries).await;
        }
        Err(Ok(STAYS_LOCKED.into()))
    }
}

/// Changes leases and their copies.
pub(crate) struct Leases {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
    dispatcher: Arc<Dispatcher>,
}

impl Leases {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        gossip: &Arc<Gossip>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Self {
        Self {
            groups: Arc::clone(groups),
            gossip: Arc::clone(gossip),
            dispatcher: Arc::clone(dispatcher),
        }
    }

    /// Runs a job that is one call for [`change`].
    /// `None` if it needs a program.
    pub(super) async fn change_lease(
        &self,
        job: &Job<'_>,
        map: &Map,
    ) -> Result<Option<Outcome>, Refusal> {
        let (mut direct, call) = (Direct { leases: self, job }, &job.calls[0]);
        let Some(id) = id_of(call).filter(|_| revokes(call)) else {
            return change(&mut direct, call).await.map(Outcome::from).or_else(|end| end).map(Some);
        };
        // This step runs its command only if the lease has no copies.
        let unless_copied = LeaseStep::Renew { id, ranges: Vec::new(), at: ClockMillis(i64::MAX) };
        let replies = match direct.send(Holders::Original, unless_copied, Some(call)).await {
            Ok(replies) => replies,
            Err(end) => return end.map(Some),
        };
        let Some(terms) = terms_in(&replies) else {
            return Ok(Some(Reply::Integer(replies.contains(&Reply::Integer(1)).into()).into()));
        };
        let has_copy = |route: &&Route| Holders::Copies(&terms.ranges).include(route.view.slots);
        self.dispatcher.check_up(map.routes().iter().filter(has_copy).collect()).await?;
        Ok(None)
    }

    /// Renews the leases of consecutive jobs with one proposal for each group. A job without a reply must go
    /// through [`change`].
    pub(super) async fn renew_together(&self, jobs: &[&Job<'_>]) -> Vec<Option<Reply>> {
        let (map, mut replies) = (self.groups.map(), vec![None; jobs.len()]);
        // After this the terms here are as recent as those that the leader would tell.
        let (Some(home), true, Ok(ReadLocation::Here(now))) =
            (map.group(HOME_GROUP), map.is_complete(), self.groups.home().reader.barrier().await)
        else {
            return replies;
        };
        let locks = self.groups.home().engine().keyspace().locks();
        let known = |(nth, job): (usize, &&Job<'_>)| {
            id_of(&job.calls[0]).and_then(|id| Some((nth, id, locks.terms(id, now)?)))
        };
        let leases: Vec<_> = jobs.iter().enumerate().filter_map(known).collect();
        let copies = map.routes().iter().map(|route| {
            let held = leases
                .iter()
                .filter(|(.., terms)| Holders::Copies(&terms.ranges).include(route.view.slots));
            self.step_together(
                route,
                jobs,
                held.map(|(nth, id, terms)| {
                    (*nth, LeaseStep::Copy { id: *id, terms: terms.clone() })
                })
                .collect(),
            )
        });
        let copies = join_all(copies).await.into_iter().flatten();
        let failed: BTreeSet<usize> = copies.filter(|of| of.1.is_none()).map(|of| of.0).collect();
        let renew = |(nth, id, terms): (usize, u64, Terms)| {
            (!failed.contains(&nth))
                .then_some((nth, LeaseStep::Renew { id, ranges: terms.ranges, at: terms.at }))
        };
        for (nth, ttl_ms) in
            self.step_together(home, jobs, leases.into_iter().filter_map(renew).collect()).await
        {
            replies[nth] = ttl_ms.map(Reply::Integer);
        }
        replies
    }

    /// Proposes steps for some of the jobs. Returns their replies, as far as those are numbers.
    async fn step_together(
        &self,
        route: &Route,
        jobs: &[&Job<'_>],
        steps: Vec<(usize, LeaseStep)>,
    ) -> Vec<(usize, Option<i64>)> {
        let (mut bytes, mut places) = (Vec::new(), Vec::new());
        for (nth, step) in steps {
            bytes.extend(
                jobs[nth]
                    .items(&Action::Lease { slots: route.view.slots, step }, &jobs[nth].calls, &[])
                    .bytes(),
            );
            places.push(nth);
        }
        let outcomes = match places.len() {
            count @ 1.. if self.gossip.is_up(route) => self
                .dispatcher
                .propose(route, &Items::from_parts(bytes, count))
                .await
                .unwrap_or_default(),
            _ => Vec::new(),
        };
        let number = |at: usize| match Answer::of(outcomes.get(at)?)? {
            Answer::Stepped { kept: Kept { reply: Reply::Integer(number), .. } } => Some(number),
            _ => None,
        };
        places.into_iter().enumerate().map(|(at, nth)| (nth, number(at))).collect()
    }

    /// Gives groups the leases that a job ties keys to, and bounces it. `None` if that does not help.
    pub(super) async fn copy_leases(&self, job: &Job<'_>, map: &Map) -> Option<JobResult> {
        let tied = |call: &Call<'_>| {
            Some((call.row.tied_lease(&call.args)?, map.place_of(job.slot_of(call.args[1]))?))
        };
        let needed: BTreeSet<_> = job.calls.iter().filter_map(tied).collect();
        for (id, place) in &needed {
            match copy(&mut Direct { leases: self, job }, *id, map.routes()[*place].view.slots)
                .await
            {
                Ok(true) => {}
                Ok(false) if job.form == Form::Command => {
                    let engine = self.groups.home().engine();
                    return Some(Ok(run_on_nothing(
                        engine,
                        &job.calls[0],
                        self.groups.home().clock(),
                        &Alone,
                    )
                    .reply
                    .into()));
                }
                Ok(false) => return None,
                Err(end) => return Some(end),
            }
        }
        (!needed.is_empty()).then_some(Ok(Outcome::NotExecuted(RetryReason::Moved)))
    }

    /// Whether a call describes a lease that has no copy in a group which is down.
    pub(super) fn spares(&self, call: &Call<'_>, route: &Route) -> bool {
        call.row.lease == Some(LeaseUse::Shows)
            && !route.view.is_home()
            && !self.gossip.is_up(route)
            && {
                let locks = self.groups.home().engine().keyspace().locks();
                let terms = id_of(call).and_then(|id| locks.terms(id, ClockMillis(0)));
                terms.is_none_or(|terms| !Holders::Copies(&terms.ranges).include(route.view.slots))
            }
    }
}
