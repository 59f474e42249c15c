//! Applies the phases of transactions across groups, and bounces what a group must not run.
//!
//! Invariant: the group's own log decides which slots it owns and which are locked. What a sender
//! knows of that may be outdated, and only chooses where a proposal goes.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use holdfast_engine::CommandError;
use holdfast_engine::across::{Loan, Part};
use holdfast_engine::command::Args;
use holdfast_engine::context::Context;
use holdfast_engine::keyspace::{LockMode, View};
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::transaction::{Step, Watch};
use holdfast_engine::value::stream::group::has_dead_letters;
use holdfast_raft::wire::Malformed;

use super::lease::{check_leased_keys, step_lease};
use super::split::{may_split, set_rules, split};
use super::steps::make_move;
use crate::entry::action::{Action, Answer, Attempt, Commit, Votes};
use crate::entry::batch::{Decoder, Items, Proposal};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Outcome, RetryReason};
use crate::machine::command_host::CommandHost;
use crate::machine::run::{GroupState, Run, UNKNOWN};
use crate::state::applied::Applied;
use crate::state::multi::ledger::{Decided, Needs, Prepared};
use crate::state::once::{First, Seen};

/// The steps and the watches of a proposal.
pub(in crate::machine) type Work<'a> = (&'a [(DbIndex, Vec<&'a [u8]>)], &'a [Watch]);

/// The answer to an action, or the outcome of one that has changed nothing.
type Answered = Result<Answer, Outcome>;

impl Run<'_> {
    /// Why a group must not run a client's proposal; `None` if it may.
    pub(in crate::machine) fn bounce_by_slots(
        &self,
        applied: &Applied,
        item: &Proposal<'_>,
        (db, args): (DbIndex, Args<'_>),
    ) -> Option<RetryReason> {
        let (keyspace, mut needs) = (self.node.engine().keyspace(), Needs::default());
        match item {
            // Nothing locks only some slots of a group that has all.
            Proposal::Command | Proposal::Once(_) | Proposal::Transaction { .. }
                if !keyspace.is_partial() =>
            {
                // A backup of one group is consistent at any entry, but a program that outlasts a merge must keep commands
                // out. Never those of a source: its position, which follows them in the entry, would move on.
                let is_held =
                    applied.ledger().programs.hold.as_ref().is_some_and(|of| of.all.is_some());
                return (is_held && self.source.is_none()).then_some(RetryReason::Locked);
            }
            Proposal::Command | Proposal::Once(_) => {
                needs.add_command(self.row_of(args)?, args, &keyspace.colocation())
            }
            Proposal::Transaction { steps, watches } => needs = self.needs_of((steps, watches)),
            _ => return None,
        }
        if needs.all || !needs.are_within(keyspace.slots()) {
            return Some(RetryReason::Moved);
        }
        if applied.ledger().holds_up(&needs) {
            return Some(RetryReason::Locked);
        }
        let lacks = match item {
            Proposal::Transaction { steps, .. } => {
                steps.iter().any(|(db, args)| self.reaches_out(*db, args))
            }
            _ => self.reaches_out(db, args),
        };
        lacks.then_some(RetryReason::Lacks)
    }

    /// Whether a command needs more of other groups than its keys tell.
    fn reaches_out(&self, db: DbIndex, args: Args<'_>) -> bool {
        self.header.rules().commands_reach_other_groups
            && self.row_of(args).is_some_and(|row| {
                self.node.engine().keyspace().lacks_lease(row, args, self.now)
                    || !self.far_dead_letters(&Step { row, args, db }, self.now).is_empty()
            })
    }

    /// The streams in other slots to which a command may send dead letters.
    fn far_dead_letters(&self, &Step { row, args, db }: &Step<'_>, now: ClockMillis) -> Vec<Bytes> {
        if !row.may_bury(args) || !has_dead_letters() {
            return Vec::new();
        }
        let (engine, host) = (self.node.engine(), self.host(false));
        let view = View::lock(
            engine.keyspace(),
            &engine.plan(row, args, db),
            LockMode::Read,
            Context::in_db(db, now),
            &host,
        );
        view.map(|view| view.far_dead_letters(row, args)).unwrap_or_default()
    }

    /// Bounces a part of a transaction that was planned by earlier placement rules, or that reaches out.
    fn check_part(&self, work: Work<'_>, lent: &[Loan], borrowed: &[Loan]) -> Result<(), Outcome> {
        let keyspace = self.node.engine().keyspace();
        self.check_databases(
            lent.iter().chain(borrowed).map(|of| of.db).chain(work.0.iter().map(|of| of.0)),
        )?;
        if !keyspace.colocation().is_empty() {
            let borrowed: BTreeSet<&[u8]> = borrowed.iter().map(|loan| &loan.key[..]).collect();
            let mut own = lent
                .iter()
                .map(|loan| &loan.key[..])
                .chain(work.1.iter().map(|watch| &watch.key[..]));
            let mut fits = own.all(|key| keyspace.owns(key));
            for Step { row, args, .. } in self.steps_of(work)? {
                row.each_named_key(args, |key| {
                    fits &= keyspace.owns(key) != borrowed.contains(key)
                });
            }
            if !fits {
                return Err(Outcome::NotExecuted(RetryReason::Moved));
            }
        }
        match work.0.iter().any(|(db, args)| self.reaches_out(*db, args)) {
            true => Err(Outcome::NotExecuted(RetryReason::Lacks)),
            false => Ok(()),
        }
    }

    /// Applies an action of several groups.
    ///
    /// # Errors
    /// When a split cannot lock the shards.
    pub(in crate::machine) fn across(
        &mut self,
        mut state: GroupState<'_>,
        action: Result<Action, Malformed>,
        work: Work<'_>,
        context: Context,
    ) -> io::Result<Outcome> {
        let applied = state.applied;
        let answered = match action {
            Ok(Action::Prepare { attempt, slots, lends }) => self
                .check_staying(applied, slots)
                .and_then(|()| self.check_part(work, &lends, &[]))
                .and_then(|()| self.prepare(&state, (attempt, &lends), work, context)),
            Ok(Action::Decide { attempt, slots, votes }) => self
                .check_staying(applied, slots)
                .and_then(|()| self.check_part(work, &[], &votes.loans))
                .and_then(|()| self.decide(&mut state, (attempt, &votes), work, context)),
            Ok(Action::Finish { id, commit: Some(commit) }) => {
                self.finish(applied, id, commit, context)
            }
            Ok(Action::Finish { id, commit: None }) => {
                applied.ledger().unlock(id);
                Ok(Answer::Done)
            }
            Ok(Action::Ask { attempt, group, offset }) => {
                let commit = applied.ledger().ask(attempt).map(|found| found.commit(group, offset));
                Ok(Answer::Decision { commit })
            }
            Ok(Action::List) => {
                Ok(Answer::Numbers { numbers: applied.ledger().prepared.keys().copied().collect() })
            }
            Ok(Action::Forget { ids }) => {
                ids.iter().for_each(|id| _ = applied.ledger().decided.remove(id));
                Ok(Answer::Done)
            }
            Ok(Action::Freeze { attempt, slots }) => {
                self.check_slots(slots).and_then(|()| self.freeze(applied, attempt))
            }
            Ok(Action::NewGroup) => {
                let mut ledger = applied.ledger();
                ledger.last_group += 1;
                Ok(Answer::Numbers { numbers: vec![ledger.last_group.into()] })
            }
            Ok(Action::Split { slots, at, group }) => {
                match may_split(self, applied, slots, (at, group)) {
                    // A replay begins after the last split. It repeats the check, which may reserve the slots.
                    Ok(()) if self.is_silent => Ok(Answer::Done),
                    Ok(()) => Ok(split(self, &state, (at, group), context).map(|()| Answer::Done)?),
                    Err(outcome) => Err(outcome),
                }
            }
            Ok(Action::Program { step }) => match self.steps_of(work) {
                Ok(steps) => make_move(self, &mut state, step, (&steps, work.1), context),
                Err(error) => Err(error.into()),
            },
            Ok(Action::Adjust { limits, token }) => {
                let keyspace = self.node.engine().keyspace();
                limits.iter().for_each(|(name, value)| _ = keyspace.limits().set(name, *value));
                keyspace.locks().raise_token(token);
                Ok(Answer::Done)
            }
            Ok(Action::Retire { group }) => {
                applied.ledger().layout.retired.insert(group);
                state.announce();
                Ok(Answer::Done)
            }
            Ok(Action::Lease { slots, step }) => {
                self.check_staying(applied, slots).and_then(|()| {
                    check_leased_keys(self, applied, &step)?;
                    Ok(Answer::Stepped {
                        kept: step_lease(self, &step, &self.steps_of(work)?, context).into(),
                    })
                })
            }
            Ok(Action::LeaveSource) => {
                applied.ledger().layout.has_source = false;
                Ok(Answer::Done)
            }
            Ok(Action::Spread { prefixes }) => {
                set_rules(self, applied, |layout| layout.spread = prefixes);
                Ok(Answer::Done)
            }
            Ok(Action::Colocated { prefixes }) => {
                set_rules(self, applied, |layout| {
                    if layout.prefixes.is_empty() {
                        layout.prefixes = prefixes;
                    }
                });
                Ok(Answer::Done)
            }
            Ok(
                Action::StepClock
                | Action::SetDates { .. }
                | Action::Recover
                | Action::Versions
                | Action::Copy { .. }
                | Action::Arguments
                | Action::Relocate { .. },
            )
            | Err(_) => Err(UNKNOWN.into()),
        };
        // Inside a transaction a blocking command does not wait.
        self.effects.wait = None;
        Ok(match answered {
            Ok(answer) if self.answers => answer.into(),
            Ok(_) => Answer::Done.into(),
            Err(outcome) => outcome,
        })
    }

    /// As [`Self::check_slots`], for an action that may run in the middle of a merge.
    fn check_staying(&self, applied: &Applied, slots: SlotRange) -> Result<(), Outcome> {
        if applied.ledger().has_grown_from(slots) { Ok(()) } else { self.check_slots(slots) }
    }

    fn needs_of(&self, (steps, watches): Work<'_>) -> Needs {
        let (mut needs, colocation) =
            (Needs::default(), self.node.engine().keyspace().colocation());
        for (_, args) in steps {
            if let Some(row) = self.row_of(args) {
                needs.add_command(row, args, &colocation);
            }
        }
        watches.iter().for_each(|watch| needs.add_key(&watch.key, &colocation));
        needs
    }

    fn steps_of<'w>(&self, (steps, watches): Work<'w>) -> Result<Vec<Step<'w>>, CommandError> {
        self.check_databases(steps.iter().map(|of| of.0).chain(watches.iter().map(|of| of.db)))?;
        let steps =
            steps.iter().map(|(db, args)| Some(Step { row: self.row_of(args)?, args, db: *db }));
        steps.collect::<Option<_>>().ok_or(UNKNOWN)
    }

    fn prepare(
        &self,
        state: &GroupState<'_>,
        (attempt, loans): (Attempt, &[Loan]),
        work: Work<'_>,
        context: Context,
    ) -> Answered {
        let (steps, engine) = (self.steps_of(work)?, self.node.engine());
        let mut locks = self.needs_of(work);
        loans.iter().for_each(|loan| locks.add_key(&loan.key, &engine.keyspace().colocation()));
        state.applied.ledger().claim(&locks, self.now).map_err(Outcome::NotExecuted)?;
        if state.applied.ledger().is_reserved(self.now) {
            return Err(Outcome::NotExecuted(RetryReason::Locked));
        }
        let part = Part { steps: &steps, watches: work.1, loans, context, host: &self.host(false) };
        let loans = engine.prepare_part(part)?.ok_or(Outcome::Transaction(None))?;
        let steps: Vec<_> = steps.iter().map(|step| (step.db, step.args)).collect();
        let mut items = Items::default();
        items.bind(self.rules.map(<[u8]>::to_vec));
        items.sent_by(state.sender);
        items.transaction(context.db, context.touch, &steps, &[]);
        items.note(self.seen);
        let (proposal, pieces) = (items.into_bytes().into(), Vec::new());
        let mut ledger = state.applied.ledger();
        state.applied.disturbances.note_locks(&locks);
        ledger.lock(Prepared { attempt, at: self.now, locks, proposal, pieces });
        drop(ledger);
        Ok(Answer::Prepared { loans, token: engine.keyspace().locks().token() })
    }

    fn freeze(&self, applied: &Applied, attempt: Attempt) -> Answered {
        let (locks, mut ledger) = (Needs { all: true, ..Needs::default() }, applied.ledger());
        ledger.claim(&locks, self.now).map_err(Outcome::NotExecuted)?;
        applied.comparisons.is_due.store(true, Relaxed);
        ledger.lock(Prepared {
            attempt,
            at: self.now,
            locks,
            proposal: Bytes::new(),
            pieces: Vec::new(),
        });
        Ok(Answer::Done)
    }

    fn decide(
        &mut self,
        state: &mut GroupState<'_>,
        (attempt, votes): (Attempt, &Votes),
        work: Work<'_>,
        context: Context,
    ) -> Answered {
        let epoch = state.applied.ledger().epoch;
        if attempt.epoch < epoch {
            return Ok(Answer::Outdated { epoch });
        }
        let (steps, engine) = (self.steps_of(work)?, self.node.engine());
        state
            .applied
            .ledger()
            .claim(&self.needs_of(work), self.now)
            .map_err(Outcome::NotExecuted)?;
        if let Some((client, number)) = &votes.tag
            && let Seen::Answered(reply) =
                state.once.look(First::of(self.node), client, *number, (context.sequence, self.now))
        {
            return Ok(Answer::Repeated { reply });
        }
        if let Some(client) = &self.client {
            steps.iter().for_each(|step| client.runs(step.args));
        }
        // All groups continue from one token, so that they give a new lease the same id.
        engine.keyspace().locks().raise_token(votes.token);
        let token = engine.keyspace().locks().token();
        let (loans, host) = (&votes.loans[..], &self.host(false));
        let part = Part { steps: &steps, watches: work.1, loans, context, host };
        let (replies, changed) =
            engine.decide_part(part, self.effects)?.ok_or(Outcome::Transaction(None))?;
        if let (Some((client, number)), [reply]) = (&votes.tag, &replies.replies[..]) {
            state.once.note(client, *number, reply, (context.sequence, self.now));
        }
        let mut returns = vec![Vec::new(); votes.groups.len()];
        for loan in changed {
            let slot = engine.keyspace().colocation().slot_of(&loan.key);
            if let Some(at) = votes.groups.iter().position(|(_, slots)| slots.contains(slot)) {
                returns[at].push(loan);
            }
        }
        let groups = votes.groups.iter().map(|(group, _)| *group);
        let summed =
            returns.iter().map(Wire::encoded).map(|all| (all.clone(), crc32fast::hash(&all)));
        let returns = groups.clone().zip(summed).collect();
        let decided = Decided { token, returns };
        let commits = groups.map(|group| decided.commit(group, 0)).collect();
        state.applied.ledger().decided.insert(attempt.id, decided);
        Ok(Answer::Decided { replies, commits })
    }

    fn finish(&mut self, applied: &Applied, id: u64, commit: Commit, context: Context) -> Answered {
        let prepared = {
            let mut ledger = applied.ledger();
            let Some(prepared) = ledger.prepared.get_mut(&id) else { return Ok(Answer::Done) };
            prepared.pieces.retain(|one| one.sum == commit.sum);
            let mut offset: u64 = prepared.pieces.iter().map(|one| one.piece.len() as u64).sum();
            if offset == commit.offset {
                offset += commit.piece.len() as u64;
                prepared.pieces.push(commit.clone());
            }
            if offset < commit.len {
                return Ok(Answer::Lacks { offset });
            }
            prepared.clone()
        };
        let pieces: Vec<&[u8]> = prepared.pieces.iter().map(|one| &one.piece[..]).collect();
        let loans = Vec::<Loan>::decoded(&pieces.concat()).map_err(|_| UNKNOWN)?;
        self.check_databases(loans.iter().map(|loan| loan.db))?;
        let mut decoder = Decoder::over(&prepared.proposal);
        let Ok(Some(Proposal::Transaction { steps, .. })) = decoder.next() else {
            return Err(UNKNOWN.into());
        };
        let (steps, engine) = (self.steps_of((&steps, &[]))?, self.node.engine());
        self.note_sender(decoder.sender);
        if let Some(client) = &self.client {
            steps.iter().for_each(|step| client.runs(step.args));
        }
        engine.keyspace().locks().raise_token(commit.token);
        let host = &CommandHost { seen: decoder.seen, rules: decoder.rules, ..self.host(false) };
        let context = Context { now: prepared.at, touch: decoder.touch, ..context };
        let part = Part { steps: &steps, watches: &[], loans: &loans, context, host };
        let replies = engine.finish_part(part, self.effects)?;
        // Only now, so that a read which finds the slots unlocked sees the changes.
        applied.ledger().unlock(id);
        Ok(Answer::Finished { replies })
    }
}
