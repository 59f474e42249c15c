//! Why a node does not start, and why an operation fails. Commands of clients fail with a [`Refusal`].

use std::io;

use holdfast_engine::CommandError;
use holdfast_raft::log::LogError;
use holdfast_raft::types::{GroupId, NodeId};
use openraft::errors::{ClientWriteError, RaftError};

use crate::entry::config::TypeConfig;
use crate::entry::outcome::Refusal;

/// Why a node's Raft cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// An I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Files are damaged or missing, as this text says.
    #[error("{0}")]
    Damaged(String),
    /// Any other reason, as a text for the operator.
    #[error("{0}")]
    Refused(String),
}

impl StartError {
    /// The error for files that could not be loaded. A failure of the system says nothing against the files, so it must
    /// not make a member set them aside. Only the text tells the two apart, because openraft keeps nothing else.
    pub(crate) fn unreadable(reason: &str, advice: &str) -> Self {
        let text = format!("{reason}. {advice}");
        if reason.contains("(os error") { Self::Refused(text) } else { Self::Damaged(text) }
    }

    /// Whether the files are at fault, and not the configuration or the machine.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Io(error) => {
                matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
            }
            Self::Log(error) => !matches!(error, LogError::Io(..)),
            Self::Damaged(_) => true,
            Self::Refused(_) => false,
        }
    }
}

/// Why an operation on the cluster has failed. It displays as the error that the operator gets.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum OperationError {
    /// This node has neither founded nor joined a cluster.
    #[error("ERR this node belongs to no cluster")]
    NoCluster,
    /// It has done so before.
    #[error("ERR this node belongs to a cluster already")]
    AlreadyMember,
    /// Only the leader can do this.
    #[error("ERR this node does not lead the cluster")]
    NotLeader,
    /// This node was deposed meanwhile.
    #[error("ERR this node does not lead the cluster any longer")]
    Deposed,
    /// The leader cannot commit at the moment.
    #[error("ERR the leader reaches no majority")]
    NoMajority,
    /// Raft has stopped on this node.
    #[error("ERR Raft has stopped on this node")]
    Stopped,
    /// The members change one at a time.
    #[error("ERR another change of members is under way: try again in a moment")]
    ChangeUnderWay,
    /// The cluster has no such node.
    #[error("ERR there is no node {0}")]
    NoSuchNode(NodeId),
    /// A node that is needed is down.
    #[error("ERR node {0} does not answer: bring it back, or remove it if it is gone for good")]
    NodeDown(NodeId),
    /// A hand-over has cost an election in vain.
    #[error("ERR node {0} has not taken over in time")]
    NotTakenOver(NodeId),
    /// A group would have fewer voters than it must.
    #[error("ERR group {0} would be left with too few replicas")]
    TooFewReplicas(GroupId),
    /// This node must restart before it can join.
    #[error(
        "ERR this node has taken over the cluster's hash seed: restart it and let it join again"
    )]
    NewSeed,
    /// A request to a node got no answer.
    #[error("ERR node {0} does not answer")]
    NoReply(NodeId),
    /// The error of a command or of another node, with its own code.
    #[error("{0}")]
    Command(CommandError),
    /// Another node could not do it because of an election, so a later attempt may succeed.
    #[error("ERR {0}")]
    Election(String),
    /// It was not done, for a reason that no caller acts on.
    #[error("ERR {0}")]
    Rejected(String),
    /// It was done in part, or may still be done.
    #[error("UNKNOWN {0}")]
    Incomplete(String),
}

impl OperationError {
    /// Decodes why the leader at `addr` has not let this node join. Members send only a text, so those of these causes are
    /// frozen.
    pub(crate) fn of_join(addr: &str, answer: &io::Error) -> Self {
        let text = format!("joining by {addr} failed: {answer}");
        let causes = [Self::NotLeader, Self::NoMajority];
        if causes.iter().any(|cause| text.contains(&cause.reason())) {
            Self::Election(text)
        } else {
            Self::Rejected(text)
        }
    }

    /// The text without the code `ERR`, for use within another one.
    #[must_use]
    pub fn reason(&self) -> String {
        self.to_string().trim_start_matches("ERR ").to_owned()
    }
}

pub(crate) fn refused(reason: impl std::fmt::Display) -> OperationError {
    OperationError::Rejected(reason.to_string())
}

impl From<CommandError> for OperationError {
    fn from(error: CommandError) -> Self {
        Self::Command(error)
    }
}

impl From<Refusal> for OperationError {
    fn from(refusal: Refusal) -> Self {
        Self::Command(refusal.into())
    }
}

impl From<RaftError<TypeConfig, ClientWriteError<TypeConfig>>> for OperationError {
    fn from(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Self {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => Self::Deposed,
            other => refused(other),
        }
    }
}

impl From<OperationError> for CommandError {
    fn from(error: OperationError) -> Self {
        Self::new(error.to_string())
    }
}

impl From<OperationError> for io::Error {
    fn from(error: OperationError) -> Self {
        Self::other(error.reason())
    }
}

/// From the text of an error of the server, which begins with its code.
impl From<String> for OperationError {
    fn from(text: String) -> Self {
        Self::Command(CommandError::new(text))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_raft::snapshot;

    use super::*;

    #[test]
    fn an_error_of_the_system_is_no_damage_however_it_is_wrapped() {
        let is_damage = |cause: &str| {
            let error = snapshot::bad("1.snap".as_ref(), cause);
            StartError::unreadable(&error.to_string(), "").is_damage()
        };
        assert!(is_damage("its checksum is wrong"));
        assert!((1..=40).all(|code| !is_damage(&io::Error::from_raw_os_error(code).to_string())));
    }

    #[test]
    fn an_election_is_recognised_in_the_texts_of_other_members() {
        let is_election = |text| {
            matches!(
                OperationError::of_join("a:1", &io::Error::other(text)),
                OperationError::Election(_)
            )
        };
        assert!(is_election("this node does not lead the cluster"));
        assert!(is_election("this node does not lead the cluster any longer"));
        assert!(is_election("the leader reaches no majority"));
        assert!(!is_election("this node belongs to another cluster"));
    }
}
