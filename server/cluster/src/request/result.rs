//! What has become of a client's command, as its own node knows it.

use holdfast_engine::effects::Wait;
use holdfast_engine::transaction::Replies;
use holdfast_engine::{CommandError, Reply};

use crate::entry::outcome::{Outcome, Refusal, RetryReason};

/// The result of one command or transaction.
#[derive(Debug, Clone, PartialEq)]
pub enum CommandResult {
    /// The command has its final reply, which may be an error.
    Done(Completion),
    /// The command found nothing and changed nothing, and now has to wait for its keys.
    Blocked(Wait),
    /// The command has not run, and this attempt never will.
    NotExecuted(Reason),
    /// The command may have run, and no leader could tell in time. It must never be sent again.
    Unknown,
}

/// A final reply, with what the node's statistics need.
#[derive(Debug, Clone, PartialEq)]
pub enum Completion {
    /// The reply to a command.
    Command {
        /// What the client gets.
        reply: Reply,
        /// The number of lookups that found a key.
        hits: u32,
        /// The number of lookups that found none.
        misses: u32,
        /// How long the command ran.
        took_us: u64,
    },
    /// The replies of a transaction and its run time in µs, or `None` if a watched key had changed.
    Transaction(Option<(Replies, u64)>),
}

/// Why a command was not executed.
#[derive(Debug, Clone, PartialEq)]
pub enum Reason {
    /// The cause is temporary, so the node sends the command again. A connection never gets this reason.
    Retry(RetryReason),
    /// The node has given up, and the client gets this error.
    Refused(Refusal),
}

impl CommandResult {
    /// The result of a command that has yet to be sent, or to be sent again.
    pub(crate) const RETRY: Self = Self::NotExecuted(Reason::Retry(RetryReason::NotRun));

    pub(crate) fn needs_retry(&self) -> bool {
        matches!(self, Self::NotExecuted(Reason::Retry(_)))
    }

    pub(crate) fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown)
    }

    /// Whether the command has to wait for its keys.
    #[inline]
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        matches!(self, Self::Blocked(_))
    }

    /// Whether the node has stopped trying, so that the client gets an error of the cluster.
    #[inline]
    #[must_use]
    pub fn is_given_up(&self) -> bool {
        matches!(self, Self::NotExecuted(Reason::Refused(_)) | Self::Unknown)
    }

    /// The reply, if this is a single command that is done.
    #[inline]
    #[must_use]
    pub fn reply(&self) -> Option<&Reply> {
        if let Self::Done(Completion::Command { reply, .. }) = self { Some(reply) } else { None }
    }

    /// As [`Self::reply`], to change it.
    #[inline]
    pub fn reply_mut(&mut self) -> Option<&mut Reply> {
        if let Self::Done(Completion::Command { reply, .. }) = self { Some(reply) } else { None }
    }

    /// Returns the reply to a single command that cannot block.
    ///
    /// # Errors
    /// Returns the error that a client would get, whether the command or the cluster has failed.
    pub fn into_reply(self) -> Result<Reply, CommandError> {
        match self.into_outcome()? {
            Outcome::Reply { reply: Reply::Error(error), .. } => Err(*error),
            Outcome::Reply { reply, .. } => Ok(reply),
            _ => Err(Refusal::NoQuorum.into()),
        }
    }

    /// Converts to the form that members exchange, in which `multi` works.
    pub(crate) fn into_outcome(self) -> Result<Outcome, Refusal> {
        match self {
            Self::Done(Completion::Command { reply, hits, misses, took_us }) => {
                Ok(Outcome::Reply { reply, hits, misses, took_us })
            }
            Self::Done(Completion::Transaction(replies)) => Ok(Outcome::Transaction(replies)),
            Self::Blocked(wait) => Ok(Outcome::Wait(wait)),
            Self::NotExecuted(Reason::Retry(reason)) => Ok(Outcome::NotExecuted(reason)),
            Self::NotExecuted(Reason::Refused(refusal)) => Err(refusal),
            Self::Unknown => Err(Refusal::Unknown),
        }
    }
}

impl From<Outcome> for CommandResult {
    #[inline]
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Reply { reply, hits, misses, took_us } => {
                Self::Done(Completion::Command { reply, hits, misses, took_us })
            }
            Outcome::Transaction(replies) => Self::Done(Completion::Transaction(replies)),
            Outcome::Wait(wait) => Self::Blocked(wait),
            Outcome::NotExecuted(reason) => Self::NotExecuted(Reason::Retry(reason)),
        }
    }
}

impl From<Refusal> for CommandResult {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Unknown => Self::Unknown,
            refusal => Self::NotExecuted(Reason::Refused(refusal)),
        }
    }
}

impl From<CommandError> for Completion {
    fn from(error: CommandError) -> Self {
        Self::Command { reply: Reply::error(error), hits: 0, misses: 0, took_us: 0 }
    }
}

impl From<CommandError> for CommandResult {
    fn from(error: CommandError) -> Self {
        Self::Done(error.into())
    }
}
