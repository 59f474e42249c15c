//! What a leader answers, in the form that members exchange and the log stores: an outcome for each proposal of a
//! batch, or one refusal for all. The client's node turns both into a [`CommandResult`](crate::CommandResult).

use holdfast_engine::effects::Wait;
use holdfast_engine::transaction::Replies;
use holdfast_engine::{CommandError, Reply};

use super::outage_errors;

/// What applying one proposal has returned. Exists only where somebody waits for it.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// A command's reply, with the number of keyspace hits and misses.
    Reply {
        /// The reply.
        reply: Reply,
        /// Lookups that found a key.
        hits: u32,
        /// Lookups that found none.
        misses: u32,
        /// Its run time in µs.
        took_us: u64,
    },
    /// A blocking command found nothing and changed nothing.
    Wait(Wait),
    /// A transaction's replies and how long it ran, µs; `None` when a watched key had changed.
    Transaction(Option<(Replies, u64)>),
    /// It has not run, and can be sent again.
    NotExecuted(RetryReason),
}

/// The leader of the only group runs no further command of a batch or sequence once the replies hold this many bytes.
/// The client's node sends the others again, when its limits on output allow it.
pub(crate) const REPLIES_LEN_MAX: usize = 16 << 20;

/// The outcome of a proposal that has not run, and may be sent again.
pub(crate) const NOT_RUN: Outcome = Outcome::NotExecuted(RetryReason::NotRun);

/// Why a Raft group did not run a proposal or a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryReason {
    /// It needs slots that the group does not own.
    Moved,
    /// A transaction across groups has locked one of its slots.
    Locked,
    /// Its script needs a slot that it has not declared.
    Strayed,
    /// It needs the copy of a lease, or a stream for dead letters in another slot.
    Lacks,
    /// Its leader was lost before it, or a command before it was bounced.
    NotRun,
    /// It names a script by its hash, and must bring the text.
    NeedsScript,
}

impl Outcome {
    /// Whether its command has its reply: it neither waits nor must be sent again.
    pub(crate) fn is_over(&self) -> bool {
        !matches!(self, Self::Wait(_) | Self::NotExecuted(_))
    }

    /// About how many bytes it holds.
    pub(crate) fn weight(&self) -> usize {
        match self {
            Self::Reply { reply, .. } => reply.weight(),
            Self::Transaction(Some((all, _))) => all.replies.iter().map(Reply::weight).sum(),
            Self::Transaction(None) | Self::Wait(_) | Self::NotExecuted(_) => 0,
        }
    }
}

impl From<Reply> for Outcome {
    fn from(reply: Reply) -> Self {
        Self::Reply { reply, hits: 0, misses: 0, took_us: 0 }
    }
}

impl From<CommandError> for Outcome {
    fn from(error: CommandError) -> Self {
        Reply::error(error).into()
    }
}

/// Why a proposal has no outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// This node does not lead; nothing was proposed.
    NotLeader,
    /// There is no leader, or none that reaches a majority; nothing was proposed.
    NoQuorum,
    /// It was proposed, but nobody can know whether it was or will be applied.
    Unknown,
    /// It does not fit into a log record; nothing was proposed.
    TooLarge,
    /// This node cannot do it, no matter which node leads. The text says why and what to do.
    Failed(String),
    /// CLIENT PAUSE holds up writes at the leader; nothing was proposed.
    Paused,
    /// Its client has left while it waited; nothing was proposed.
    Withdrawn,
    /// The connection to the leader had ended; nothing was sent.
    NotSent,
    /// An earlier batch of its sequence has not run to its end; nothing was proposed.
    SequenceBroken,
    /// It cannot run ahead of the log, as a batch of a sequence must; nothing was proposed.
    MustRunAlone,
    /// A read has seen what may never be committed, and must run again.
    ReadAgain,
}

impl Refusal {
    /// Raft has stopped on this node. Only a restart helps.
    pub(crate) fn stopped(error: impl std::fmt::Display) -> Self {
        Self::Failed(format!("Raft has stopped on this node: {error}"))
    }
}

impl From<Refusal> for CommandError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Unknown => outage_errors::UNKNOWN,
            Refusal::TooLarge => {
                Self::known("ERR the command is larger than a record of the Raft log may be")
            }
            Refusal::Failed(text) => Self::new(format!("MISCONF {text}")),
            Refusal::Paused => outage_errors::PAUSED,
            _ => outage_errors::NO_QUORUM,
        }
    }
}
