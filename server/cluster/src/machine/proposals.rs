//! Runs the proposals of a committed entry, as every member does.
//!
//! Invariant: once a proposal is not executed, no later command of the same client is, so that a pipeline keeps its
//! order. Proposals without a ticket may all be of one client.

use std::sync::Arc;
use std::{io, mem};

use holdfast_engine::command::Args;
use holdfast_engine::context::Context;
use holdfast_engine::keyspace::locks::TOKEN_MAX;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::LongWork;
use holdfast_raft::types::{LogId, NodeId};

use super::held::Guard;
use super::limits::{Change, LimitChanges, limits_of, set_limits};
use super::prefetch::{PREFETCHED, prefetch};
use super::run::{GroupState, Run, reply};
use crate::entry::batch::{Decoder, Proposal};
use crate::entry::outcome::{Outcome, RetryReason};
use crate::entry::tickets::{Ticket, Tickets};
use crate::settings::is_same_setting;
use crate::state::applied::Applied;
use crate::state::multi::directory::Directory;
use crate::state::shared::{self, Shared};
use crate::state::snapshot::Store;

const FIXED_SETTING: CommandError = CommandError::known(
    "ERR this setting cannot be changed with several Raft groups until all nodes are upgraded",
);

/// Consecutive proposals that share a ticket.
#[derive(Default)]
struct TicketedBatch {
    number: u64,
    /// How many of the proposals have not been applied yet.
    left: usize,
    /// Whether the ticket is valid in the term of this entry.
    runs: bool,
    /// Whether a client of this node may have lost the leader's answer.
    is_awaited: bool,
    outcomes: Vec<Outcome>,
}

impl TicketedBatch {
    fn begin(ticket: Ticket, count: usize, id: LogId) -> Self {
        let runs = ticket.term == id.leader_id.term;
        Self { number: ticket.number, left: count, runs, ..Self::default() }
    }
}

/// The parts of the state machine that the proposals of one entry use.
pub(super) struct ProposalApplier<'a> {
    pub(super) run: Run<'a>,
    pub(super) id: LogId,
    /// Whether this node has proposed the entry, and waits for its outcomes.
    pub(super) answers: bool,
    pub(super) sequence: &'a mut u64,
    pub(super) next_member: &'a mut u64,
    pub(super) applied: &'a Applied,
    pub(super) snapshots: &'a Arc<Store>,
    pub(super) tickets: &'a Tickets,
    pub(super) guard: Option<&'a Guard>,
    pub(super) directory: Option<&'a (Arc<Directory>, NodeId)>,
    /// Set if the entry was applied before, and only the data is being loaded again.
    pub(super) replay: Option<&'a LimitChanges>,
    pub(super) limit_changes: &'a mut LimitChanges,
    pub(super) shared: &'a mut Shared,
    pub(super) work: &'a mut LongWork,
    pub(super) applied_but_skipped: &'a mut Option<u64>,
}

impl<'a> ProposalApplier<'a> {
    /// Runs all proposals in order. Returns their outcomes only if `answers` is set.
    pub(super) fn apply_all(&mut self, decoder: &mut Decoder<'a>) -> io::Result<Vec<Outcome>> {
        let mut outcomes = Vec::new();
        let mut batch = TicketedBatch::default();
        let mut declined = None;
        let mut number = 0;
        loop {
            if number % PREFETCHED as u64 == 0 {
                prefetch(self.run.node.engine().keyspace(), decoder.rest());
            }
            let Some(proposal) = decoder.next()? else { return Ok(outcomes) };
            number += 1;
            if let Proposal::Ticket(ticket, count) = proposal {
                batch = TicketedBatch::begin(ticket, count, self.id);
                batch.is_awaited = batch.runs && self.tickets.begin(ticket.number, self.answers);
                declined = None;
                continue;
            }
            *self.sequence += 1;
            if batch.left > 0 && !batch.runs {
                // It gets no outcome, because the leader refuses such a batch, see `proposer`.
                batch.left -= 1;
                continue;
            }
            self.run.answers = self.answers || batch.is_awaited;
            let outcome = self.apply_one(proposal, decoder, number, &mut declined)?;
            self.run.node.free_garbage(self.run.effects);
            if self.run.answers {
                let outcome = outcome.unwrap_or_else(|| reply(Reply::Nil));
                if self.answers { &mut outcomes } else { &mut batch.outcomes }.push(outcome);
            }
            if batch.left == 1 {
                declined = None;
            }
            batch.left = batch.left.saturating_sub(1);
            if batch.left == 0 && batch.is_awaited {
                // Recovery waits for the new position and then looks for the outcomes, so they must be noted first.
                self.tickets.note(batch.number, self.id.index + 1, mem::take(&mut batch).outcomes);
            }
        }
    }

    /// Runs the proposal with this number in its entry. `declined` tells why its client's commands no longer run.
    fn apply_one(
        &mut self,
        proposal: Proposal<'a>,
        decoder: &Decoder<'a>,
        number: u64,
        declined: &mut Option<RetryReason>,
    ) -> io::Result<Option<Outcome>> {
        let run = &mut self.run;
        self.work.go_on(if self.answers { run.ended_us } else { run.node.stopwatch_us() });
        if let Some(guard) = self.guard {
            guard.begin_item(self.id.index, number);
        }
        (run.seen, run.rules, run.source) = (decoder.seen, decoder.rules, decoder.source);
        run.note_sender(decoder.sender);
        let context = run.context(decoder.db, decoder.touch, *self.sequence);
        *declined =
            declined.or_else(|| run.bounce(self.applied, &proposal, (decoder.db, &decoder.args)));
        let outcome = match proposal {
            Proposal::Command | Proposal::Once(_) | Proposal::Transaction { .. }
                if declined.is_some() =>
            {
                declined.map(Outcome::NotExecuted)
            }
            proposal => self.execute(proposal, decoder, number, context)?,
        };
        *self.sequence = self.run.last_sequence.max(*self.sequence);
        if matches!(outcome, Some(Outcome::NotExecuted(RetryReason::Strayed | RetryReason::Lacks)))
        {
            *declined = Some(RetryReason::Moved);
        }
        if let Some(client) = self.run.client.take() {
            client.deliver(self.run.effects);
        }
        Ok(outcome)
    }

    fn execute(
        &mut self,
        proposal: Proposal<'a>,
        decoder: &Decoder<'a>,
        number: u64,
        context: Context,
    ) -> io::Result<Option<Outcome>> {
        let Self { ref mut run, applied, directory, snapshots, .. } = *self;
        let engine = run.node.engine();
        let args = &decoder.args[..];
        Ok(match proposal {
            Proposal::Command => run.command(args, context),
            Proposal::Once(tag) => Some(run.once(&mut applied.once(), tag, args, context)),
            Proposal::Transaction { steps, watches } => {
                Some(run.transaction(&steps, &watches, context))
            }
            Proposal::Across { action, steps, watches } => {
                let once = &mut *applied.once();
                let state =
                    GroupState { applied, once, directory, snapshots, sender: decoder.sender };
                Some(run.act(state, action, (&steps, &watches), context)?)
            }
            Proposal::Settings => self.change_settings(args, number),
            // Reloading the data keeps the scripts and users.
            Proposal::ScriptLoad(_) | Proposal::ScriptFlush | Proposal::User
                if self.replay.is_some() =>
            {
                None
            }
            Proposal::ScriptLoad(body) => {
                let loaded = engine.load_script(body);
                Some(reply(
                    loaded.map_or_else(Reply::error, |sha| Reply::bulk(sha.to_string().as_bytes())),
                ))
            }
            Proposal::ScriptFlush => {
                engine.scripts().flush();
                Some(reply(Reply::Ok))
            }
            Proposal::User => Some(self.change_user(args)),
            Proposal::NewMember => {
                // New ids begin with 2, because the founding node has id 1.
                let id = (*self.next_member).max(2);
                *self.next_member = id + 1;
                Some(reply(Reply::Integer(id as i64)))
            }
            Proposal::Skip(index) => {
                if !self.shared.was_left_out(index) {
                    *self.applied_but_skipped = Some(index);
                }
                Some(reply(Reply::Ok))
            }
            Proposal::RaiseTokens(by) => {
                let locks = engine.keyspace().locks();
                locks.raise_token(locks.token().saturating_add(by).min(TOKEN_MAX));
                // Only a recovery proposes this, and entries may have been lost before it.
                let reset = engine.keyspace().reset_feeds(context, &run.host(false), run.effects);
                reset.map_err(io::Error::other)?;
                Some(reply(Reply::Ok))
            }
            Proposal::Ticket(..) => unreachable!("Invariant: a ticket only begins a batch"),
        })
    }

    fn change_settings(&mut self, args: Args<'_>, number: u64) -> Option<Outcome> {
        let run = &self.run;
        let keyspace = run.node.engine().keyspace();
        let place = (self.id.index, number);
        // A second driver of a batch must not set the position in the source back.
        if run.is_end_repeated && run.source.is_some() {
            return None;
        }
        if let Some(changes) = self.replay {
            let change = changes.get(&place)?;
            set_limits(keyspace.limits(), &change.after);
            keyspace.locks().raise_token(change.token);
            return None;
        }
        if run.fixes_any(args) {
            return Some(FIXED_SETTING.into());
        }
        let limits_and_token = || (limits_of(keyspace.limits()), keyspace.locks().token());
        let (before, token_before) = limits_and_token();
        let changed = run.node.change_settings(args);
        let (after, token) = limits_and_token();
        if before != after || token != token_before {
            self.limit_changes.insert(place, Change { before, after, token });
        }
        match &changed {
            Ok(()) => self.shared.note_settings(args, is_same_setting),
            Err(error) => shared::warn_of_setting(args[0], error),
        }
        Some(reply(changed.map_or_else(Reply::error, |()| Reply::Ok)))
    }

    fn change_user(&mut self, args: Args<'_>) -> Outcome {
        let changed = self.applied.users.change(self.id.index, args, self.run.node);
        match &changed {
            Ok(()) => self.shared.note_user(args),
            Err(error) => shared::warn_of_user(args[0], error),
        }
        reply(changed.map_or_else(Reply::error, |()| Reply::Ok))
    }
}
