//! Applies the actions that any group has. What only several groups need is handed to `multi`.

use std::io;

use holdfast_engine::command::Args;
use holdfast_engine::context::Context;
use holdfast_engine::time::{DateOffset, DbIndex};
use holdfast_raft::types::GroupId;

use super::multi::across::Work;
use super::run::{GroupState, Run};
use crate::entry::action::{Action, Answer};
use crate::entry::batch::Proposal;
use crate::entry::codec::Wire;
use crate::entry::outcome::{Outcome, RetryReason};
use crate::settings::decides_entries;
use crate::state::applied::Applied;

/// Entries that were lost with a majority have used fewer sequence numbers, epochs and programs than this.
const RECOVERY_GAP: u64 = 1 << 40;
/// The same for the ids of groups.
const RECOVERY_GROUP_GAP: GroupId = 100;

impl Run<'_> {
    /// Why a group must not run a client's proposal. One that was never divided runs all.
    pub(crate) fn bounce(
        &self,
        applied: &Applied,
        item: &Proposal<'_>,
        command: (DbIndex, Args<'_>),
    ) -> Option<RetryReason> {
        let was_divided = self.node.engine().keyspace().was_divided();
        was_divided.then(|| self.bounce_by_slots(applied, item, command))?
    }

    /// Whether one of these settings cannot change, because other groups would not follow.
    /// `pairs` alternates names and values.
    pub(super) fn fixes_any(&self, pairs: Args<'_>) -> bool {
        !self.header.rules().groups_share_settings
            && self.node.engine().keyspace().is_partial()
            && pairs.iter().step_by(2).any(|name| decides_entries(name))
    }

    /// Applies an encoded action.
    ///
    /// # Errors
    /// When a split or a step of the clock cannot lock the shards.
    pub(crate) fn act(
        &mut self,
        state: GroupState<'_>,
        action: &[u8],
        work: Work<'_>,
        context: Context,
    ) -> io::Result<Outcome> {
        match Action::decoded(action) {
            Ok(Action::StepClock) => {
                // The entry's time is published after it.
                let context = Context { now: state.applied.now(), ..context };
                let by_ms = self.now.ms_since(context.now);
                let keyspace = self.node.engine().keyspace();
                let lengthened =
                    keyspace.lengthen_locks(by_ms, context, &self.host(false), self.effects);
                lengthened.map_err(|error| io::Error::other(error.to_string()))?;
            }
            Ok(Action::SetDates { offset_ms }) => {
                self.node.engine().keyspace().set_date_offset(DateOffset(offset_ms));
            }
            Ok(Action::Recover) => {
                let mut ledger = state.applied.ledger();
                self.last_sequence = context.sequence + RECOVERY_GAP;
                ledger.epoch += RECOVERY_GAP;
                ledger.programs.last += RECOVERY_GAP;
                ledger.last_group += RECOVERY_GROUP_GAP;
            }
            action => return self.across(state, action, work, context),
        }
        Ok(Answer::Done.into())
    }
}
