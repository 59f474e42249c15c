//! Two-phase commit across groups. The client's node drives it, and may die at any step.
//!
//! 1. Each group but the last one *prepares*, at first side by side and without waiting. After some conflicts they
//!    do so in the order of their slots, so that no two transactions wait for each other.
//! 2. The last group is the coordinator. One entry of its log runs its part and *decides*.
//! 3. The prepared groups *finish*, side by side. Then the client gets its reply.
//!
//! A group that stays prepared asks the coordinator, which either has the decision or makes sure
//! that there will be none. The coordinator forgets a decision once no group is prepared for it.
//!
//! Invariant: the driver aborts an attempt only if it knows that its decision has not run and never
//! will. `tests/models` checks this protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use holdfast_engine::transaction::Replies;
use holdfast_raft::runtime::tasks::random;
use holdfast_raft::types::GroupId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::merge;
use super::plan::{Part, expiry_for};
use crate::entry::action::{Action, Answer, Attempt, Commit, Votes};
use crate::entry::batch::Items;
use crate::entry::outcome::{Outcome, Refusal, RetryReason};
use crate::groups::local::LocalGroup;
use crate::groups::table::Groups;
use crate::multi::dispatch::{Dispatcher, JobResult};
use crate::multi::retry::pause;
use crate::request::job::{Form, Job};

/// A prepared group asks the coordinator after this time, and after some more for each group and key.
pub(super) const PREPARED_PATIENCE: Duration = Duration::from_secs(2);
const PATIENCE_PER_GROUP: Duration = Duration::from_millis(50);
const PATIENCE_PER_KEY: Duration = Duration::from_micros(50);

/// An attempt that is this old and finds a slot locked gives up its own locks, and begins again.
const LOCKED_PATIENCE: Duration = Duration::from_secs(1);

/// How often a job prepares its groups side by side, and how often one on all slots does.
const HOPEFUL_TRIES: u32 = 3;
const HOPEFUL_TRIES_OF_ALL: u32 = 8;

/// The outcome of an attempt after which the next one may succeed.
const AGAIN: Outcome = Outcome::NotExecuted(RetryReason::Moved);

/// Drives the transactions of this node, and finishes those that others have left.
pub(crate) struct Transactions {
    groups: Arc<Groups>,
    dispatcher: Arc<Dispatcher>,
    /// The last known epoch of each coordinator.
    epochs: Mutex<BTreeMap<GroupId, u64>>,
}

impl Transactions {
    pub(crate) fn new(groups: &Arc<Groups>, dispatcher: &Arc<Dispatcher>) -> Self {
        Self {
            groups: Arc::clone(groups),
            dispatcher: Arc::clone(dispatcher),
            epochs: Mutex::default(),
        }
    }

    /// Makes one attempt at a job across groups. Earlier attempts have taken `spent`. A bounce means
    /// that nothing was done.
    pub(crate) async fn commit(
        &self,
        job: &Job<'_>,
        parts: &[Part<'_>],
        (spent, tries): (Duration, u32),
    ) -> JobResult {
        let Some((last, others)) = parts.split_last() else { return Ok(AGAIN) };
        self.dispatcher.check_up(parts.iter().map(|part| part.route).collect()).await?;
        // A conflict would cost an abort in every group. One that needs all slots must reserve them instead.
        for part in parts.iter().filter(|part| !job.needs.all && part.reservation.is_none()) {
            self.dispatcher.wait_for_slots(part.route, &job.needs).await;
        }
        let patience = PREPARED_PATIENCE
            + spent
            + PATIENCE_PER_GROUP * parts.len() as u32
            + PATIENCE_PER_KEY * job.needs.slots.len() as u32;
        let mut attempt = self.attempt(last.route.view.id, patience);
        attempt.epoch = last.reservation.map_or(attempt.epoch, |of| of.epoch);
        let (began, mut votes) = (Instant::now(), Votes::default());
        if let Form::Once((client, number)) = job.form {
            votes.tag = Some((Bytes::copy_from_slice(client), number));
        }
        // One that needs all slots reserves them when it is bounced, so a further try soon succeeds.
        let is_hopeful = tries < if job.needs.all { HOPEFUL_TRIES_OF_ALL } else { HOPEFUL_TRIES };
        let until = began + LOCKED_PATIENCE;
        let expiry = expiry_for(&last.calls);
        let prepare = |nth: usize, until| async move {
            let part = &others[nth];
            let prepare = Action::Prepare {
                attempt,
                slots: part.route.view.slots,
                lends: part.lends(expiry),
            };
            self.propose_part(job, part, &prepare, until).await
        };
        let at_once = if is_hopeful && others.len() > 1 { others.len() } else { 0 };
        let mut early = join_all((0..at_once).map(|nth| prepare(nth, began))).await.into_iter();
        for (nth, part) in others.iter().enumerate() {
            let (group, slots) = (part.route.view.id, part.route.view.slots);
            let end = match early.next() {
                Some(end) => end,
                None => prepare(nth, until).await,
            };
            let Some(Answer::Prepared { loans, token }) = end.as_ref().ok().and_then(Answer::of)
            else {
                let may_be_prepared = matches!(end, Err(Refusal::Unknown | Refusal::Failed(_)));
                self.abort(attempt, &others[..at_once.max(nth + usize::from(may_be_prepared))])
                    .await;
                return if end == Err(Refusal::Unknown) { Ok(AGAIN) } else { end };
            };
            votes.groups.push((group, slots));
            votes.loans.extend(loans);
            votes.token = votes.token.max(token);
        }
        let decide = Action::Decide { attempt, slots: last.route.view.slots, votes };
        let end = match self.propose_part(job, last, &decide, until).await {
            Ok(outcome) => match Answer::of(&outcome) {
                Some(Answer::Decided { replies, commits }) => {
                    let mut all = self.finish_all(attempt, others, commits).await?;
                    all.push(replies);
                    return Ok(merge::outcome(
                        job,
                        parts,
                        all,
                        self.groups.home().engine().keyspace(),
                    ));
                }
                Some(Answer::Outdated { epoch }) => {
                    self.epochs.lock().insert(attempt.coordinator, epoch);
                    Ok(AGAIN)
                }
                Some(Answer::Repeated { reply }) => Ok(reply.into()),
                // An answer that cannot be read may be the decision.
                _ if is_answer(&outcome) => return Err(Refusal::Unknown),
                _ => Ok(outcome),
            },
            Err(Refusal::Unknown | Refusal::Failed(_)) => {
                // The coordinator may have forgotten a decision, so its answer says nothing here.
                join_all(others.iter().map(|part| self.resolve(attempt, part.route.view.id))).await;
                return Err(Refusal::Unknown);
            }
            Err(refusal) => Err(refusal),
        };
        self.abort(attempt, others).await;
        end
    }

    /// A new attempt.
    pub(crate) fn attempt(&self, coordinator: GroupId, patience: Duration) -> Attempt {
        let epoch = self.epochs.lock().get(&coordinator).copied().unwrap_or(0);
        Attempt { id: random(), coordinator, epoch, patience_ms: patience.as_millis() as i64 }
    }

    /// Proposes a part's action, again while its slots are locked.
    async fn propose_part(
        &self,
        job: &Job<'_>,
        part: &Part<'_>,
        action: &Action,
        until: Instant,
    ) -> JobResult {
        let (items, mut tries) = (job.items(action, &part.calls, &part.watches), 0);
        if let Some(Attempt { id, .. }) = part.reservation {
            // In one batch and only once, so that nothing runs between the two.
            let release = Action::Finish { id, commit: None }.items();
            let both = Items::from_parts([release.bytes(), items.bytes()].concat(), 2);
            return self.dispatcher.propose(part.route, &both).await?.pop().ok_or(Refusal::Unknown);
        }
        loop {
            let outcome =
                self.dispatcher.propose(part.route, &items).await?.pop().ok_or(Refusal::Unknown)?;
            // A program takes slots in any order, and cannot give them up.
            let yields = Instant::now() >= until || has_programs(&self.groups);
            if outcome != Outcome::NotExecuted(RetryReason::Locked) || yields {
                return Ok(outcome);
            }
            tries += 1;
            pause(tries).await;
            self.dispatcher.wait_for_slots(part.route, &job.needs).await;
        }
    }

    async fn abort(&self, attempt: Attempt, parts: &[Part<'_>]) {
        join_all(parts.iter().map(|part| self.finish(attempt, part.route.view.id, None))).await;
    }

    /// Finishes the prepared parts of a committed attempt. Returns their replies.
    async fn finish_all(
        &self,
        attempt: Attempt,
        parts: &[Part<'_>],
        commits: Vec<Commit>,
    ) -> Result<Vec<Replies>, Refusal> {
        let finished = parts.iter().zip(commits).map(|(part, commit)| async move {
            let replies = self.finish(attempt, part.route.view.id, Some(commit)).await;
            // A group that only lends keys has no replies, and may finish later.
            replies.or_else(|| part.calls.is_empty().then(Replies::default)).ok_or(Refusal::Unknown)
        });
        join_all(finished).await.into_iter().collect()
    }

    /// Gives a prepared group the decision. Returns its replies if its part runs by this.
    async fn finish(
        &self,
        attempt: Attempt,
        group: GroupId,
        mut commit: Option<Commit>,
    ) -> Option<Replies> {
        loop {
            match self.dispatcher.act(group, &Action::Finish { id: attempt.id, commit }).await? {
                Answer::Finished { replies } => return Some(replies),
                Answer::Lacks { offset } => commit = self.decision(attempt, group, offset).await?,
                _ => return None,
            }
        }
    }

    /// Asks the coordinator for its decision. `None` if it does not answer.
    async fn decision(
        &self,
        attempt: Attempt,
        group: GroupId,
        offset: u64,
    ) -> Option<Option<Commit>> {
        // A group retires only when it has no decisions.
        if self.groups.is_retired(attempt.coordinator) {
            return Some(None);
        }
        match self
            .dispatcher
            .act(attempt.coordinator, &Action::Ask { attempt, group, offset })
            .await?
        {
            Answer::Decision { commit } => Some(commit),
            _ => None,
        }
    }

    async fn resolve(&self, attempt: Attempt, group: GroupId) {
        if let Some(commit) = self.decision(attempt, group, 0).await {
            self.finish(attempt, group, commit).await;
        }
    }

    /// As the leader of a group: ends the attempts whose drivers seem to be gone.
    pub(crate) async fn resolve_overdue(&self, raft: &LocalGroup) {
        let now = raft.clock();
        let overdue: Vec<Attempt> = {
            let ledger = raft.applied().ledger();
            let overdue = ledger
                .prepared
                .values()
                .filter(|one| now.ms_since(one.at) > one.attempt.patience_ms);
            overdue.map(|one| one.attempt).collect()
        };
        join_all(overdue.into_iter().map(|attempt| self.resolve(attempt, raft.group()))).await;
    }

    /// As the leader of a group: drops the decisions for which no group is prepared any more.
    pub(crate) async fn forget_finished(&self, raft: &LocalGroup) {
        // Invariant: the decisions are listed before the groups are asked. So each of their
        // prepares has run before the question.
        let decided: Vec<(u64, Vec<GroupId>)> = {
            let ledger = raft.applied().ledger();
            ledger
                .decided
                .iter()
                .map(|(id, one)| (*id, one.returns.keys().copied().collect()))
                .collect()
        };
        let groups: BTreeSet<GroupId> =
            decided.iter().flat_map(|(_, groups)| groups).copied().collect();
        let lists =
            join_all(groups.iter().map(|group| self.dispatcher.act(*group, &Action::List))).await;
        let lists: BTreeMap<GroupId, Option<Answer>> = groups.into_iter().zip(lists).collect();
        let has_finished = |group: &GroupId, id| {
            self.groups.is_retired(*group)
                || matches!(&lists[group], Some(Answer::Numbers { numbers }) if !numbers.contains(id))
        };
        let finished = decided
            .iter()
            .filter(|(id, groups)| groups.iter().all(|group| has_finished(group, id)));
        let ids: Vec<u64> = finished.map(|(id, _)| *id).collect();
        if !ids.is_empty() {
            self.dispatcher.act(raft.group(), &Action::Forget { ids }).await;
        }
    }
}

fn is_answer(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Reply { reply, .. } if !reply.is_error())
}

/// Whether a program runs or waits, as far as this node knows.
pub(crate) fn has_programs(groups: &Groups) -> bool {
    !groups.home().applied().ledger().programs.queue.is_empty()
}
