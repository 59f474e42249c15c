//! Where the router hands over a job that one group cannot run. Chooses between a read, a transaction and a program.

use std::collections::VecDeque;
use std::sync::Arc;

use holdfast_blocking::may_block;
use holdfast_engine::CommandError;
use holdfast_engine::handler::{LeaseUse, Spread};

use super::crossings::Crossings;
use super::leases::{self, Leases};
use super::plan::{self, ONE_GROUP_ONLY};
use super::program::overtake::Overtaker;
use super::program::queue::ProgramQueue;
use super::program::shortcut::{Shortcuts, found_nothing};
use super::reads::{read_across, read_stale};
use super::transactions::{Transactions, has_programs};
use crate::entry::outage_errors::{NO_TURN, STAYS_LOCKED};
use crate::entry::outcome::{Outcome, Refusal, RetryReason};
use crate::groups::gossip::Gossip;
use crate::groups::map::{Map, Route};
use crate::groups::table::Groups;
use crate::multi::dispatch::{Dispatcher, JobResult};
use crate::request::job::{Form, Job};
use crate::request::retry::{ROUTING_TIMEOUT, Retries, UNLOCKED_READS_MAX};
use crate::request::session::{Access, Position};

const OTHER_SLOT: CommandError = CommandError::known(
    "CROSSSLOT With 'cross-slot no' a script can access only the slots of its declared keys; nothing was done",
);

/// Runs the commands of this node's clients across groups.
pub(crate) struct Coordinator {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
    dispatcher: Arc<Dispatcher>,
    transactions: Arc<Transactions>,
    programs: Arc<ProgramQueue>,
    leases: Leases,
    shortcuts: Shortcuts,
    overtaker: Overtaker,
    crossings: Crossings,
}

impl Coordinator {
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
            leases: Leases::new(groups, gossip, dispatcher),
            shortcuts: Shortcuts::new(groups, dispatcher, transactions),
            overtaker: Overtaker::new(groups, gossip, dispatcher, transactions, programs),
            crossings: Crossings::default(),
        }
    }

    /// Which prefixes have needed several groups.
    #[must_use]
    pub(crate) fn crossings(&self) -> &Crossings {
        &self.crossings
    }

    /// Answers the first jobs in `order` at less cost than [`Self::run_across`], where it can: renewals of leases together,
    /// or a read that may be stale. Returns an entry for each job that it has tried.
    pub(crate) async fn run_cheaply(
        &self,
        jobs: &[Job<'_>],
        order: &VecDeque<usize>,
        access: Access,
        position: &Position,
    ) -> Vec<Option<Outcome>> {
        if let Some(first) = order.front().filter(|_| access == Access::StaleRead) {
            return vec![read_stale(&self.gossip, &jobs[*first], position).await];
        }
        let is_renewal = |job: &&Job<'_>| {
            job.form == Form::Command && job.calls[0].row.lease == Some(LeaseUse::Renews)
        };
        let renewals: Vec<_> = order.iter().map(|nth| &jobs[*nth]).take_while(is_renewal).collect();
        if renewals.is_empty() {
            return Vec::new();
        }
        self.leases
            .renew_together(&renewals)
            .await
            .into_iter()
            .map(|reply| reply.map(Outcome::from))
            .collect()
    }

    /// Runs a job that has needed more than its group has, although its keys did not tell that.
    pub(crate) async fn run_strayed(
        &self,
        job: &Job<'_>,
        map: &Map,
        why: RetryReason,
        has_strayed: &mut bool,
    ) -> JobResult {
        if why == RetryReason::Strayed && !self.groups.settings().crosses_slots() {
            return Ok(OTHER_SLOT.into());
        }
        if !std::mem::replace(has_strayed, true)
            && let Some(end) = self.leases.copy_leases(job, map).await
        {
            return end;
        }
        self.note_crossing(job);
        self.overtaker.run_stepwise(job, map).await
    }

    fn note_crossing(&self, job: &Job<'_>) {
        let mut first = None;
        for call in &job.calls {
            call.row.each_named_key(&call.args, |key| _ = first.get_or_insert(key));
        }
        first.inspect(|key| self.crossings.note(key));
    }

    /// One try of a job whose keys are in several groups.
    pub(crate) async fn run_across(
        &self,
        job: &Job<'_>,
        map: &Map,
        &Retries { began, count: tries }: &Retries,
    ) -> JobResult {
        if matches!(job.form, Form::Question(_)) {
            // A split has just divided its keys.
            return Err(Refusal::NoQuorum);
        }
        if job.form == Form::Command && leases::changes_lease(&job.calls[0]) {
            return match self.leases.change_lease(job, map).await? {
                Some(outcome) => Ok(outcome),
                None => self.overtaker.run_stepwise(job, map).await,
            };
        }
        if tries == 0 {
            self.note_crossing(job);
        }
        let only = job.calls.first().filter(|_| job.form != Form::Transaction);
        let blocking = only.filter(|call| may_block(call.row, &call.args));
        let parts = match blocking.is_some() {
            true => Err(ONE_GROUP_ONLY),
            false => plan::parts(job, map, self.groups.home().engine().keyspace().databases()),
        };
        // A transaction yields to programs, so it could starve while one follows the other.
        let starves = tries > UNLOCKED_READS_MAX
            && has_programs(&self.groups)
            && !self.programs.are_programs_stalled();
        let may_step = !plan::wants_refusal(job);
        if may_step && (parts.is_err() || starves || plan::needs_program(job, map)) {
            if let Some(outcome) = self.shortcuts.shortcut(job, map).await? {
                return Ok(outcome);
            }
            let needs_all = job
                .calls
                .iter()
                .any(|call| call.row.needs_all_slots(&call.args) && !leases::changes_lease(call));
            let is_needed = |route: &&Route| {
                needs_all || job.needs.slots.iter().any(|slot| route.view.slots.contains(*slot))
            };
            self.dispatcher.check_up(map.routes().iter().filter(is_needed).collect()).await?;
            let outcome = self.overtaker.run_stepwise(job, map).await?;
            let is_held_up = [NO_TURN.into(), STAYS_LOCKED.into()].contains(&outcome)
                || outcome == Outcome::NotExecuted(RetryReason::Locked)
                    && began.elapsed() >= ROUTING_TIMEOUT;
            // Workers exit on an error, and this one has asked to wait.
            return Ok(blocking
                .filter(|_| is_held_up)
                .map_or(outcome, |call| found_nothing(self.groups.home(), call)));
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
            return self.transactions.commit(job, &parts, (began.elapsed(), tries)).await;
        }
        parts.retain(|part| !self.leases.spares(&job.calls[0], part.route));
        match read_across(&self.gossip, job, &parts).await {
            Ok(outcome) => Ok(outcome.unwrap_or(Outcome::NotExecuted(RetryReason::Locked))),
            Err(refusal) if refusal == Refusal::NotLeader || *self.groups.map() != *map => {
                Ok(Outcome::NotExecuted(RetryReason::Moved))
            }
            Err(refusal) => Err(refusal),
        }
    }
}
