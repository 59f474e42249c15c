//! Which proposals the leader runs ahead of its log.

use crate::entry::action::Action;
use crate::entry::batch::{DecodedBatch, Proposal};
use crate::entry::codec::Wire;

/// How the proposals of a batch reach the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ExecutionMode {
    /// They change no keys, and every member applies them at their commit.
    Aside,
    /// They run ahead of the log, beside other batches.
    Shared,
    /// They run ahead of the log, alone: phases of transactions across groups.
    Alone,
    /// Every member runs them at their commit, and no other command runs meanwhile.
    AtCommit,
}

impl ExecutionMode {
    pub(crate) fn of(batch: &DecodedBatch<'_>) -> Self {
        let modes = batch.items.iter().map(|item| match item.proposal {
            _ if item.is_of_source => Self::AtCommit,
            Proposal::Command | Proposal::Once(_) | Proposal::Transaction { .. } => Self::Shared,
            Proposal::Across { action, .. } => match Action::decoded(action) {
                Ok(action) if action.waits_for_commit() => Self::AtCommit,
                _ => Self::Alone,
            },
            Proposal::ScriptLoad(_)
            | Proposal::ScriptFlush
            | Proposal::User
            | Proposal::NewMember => Self::Aside,
            _ => Self::AtCommit,
        });
        modes
            .reduce(|all, one| if all == one { all } else { Self::AtCommit })
            .unwrap_or(Self::Aside)
    }
}
