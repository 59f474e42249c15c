//! Errors, divided by what the caller should do about them.

use std::time::Duration;

use crate::base::guarantee::{Guarantee, Risk};
use crate::base::occupant::Occupant;

/// Why a lock was not acquired, extended or released.
///
/// The text of each error says what to do next. To do it in code, match on the variant.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No quorum, because other owners hold the resource on too many nodes.
    #[error(
        "the lock is held by another owner{occupant} on {held} node(s) ({granted} granted, {quorum} needed): \
         retry later, or allow more retries{}",
        unanimity(.failures)
    )]
    Contended {
        /// Who holds it, and for how much longer, as far as the nodes tell.
        occupant: Occupant,
        /// Number of nodes that granted the lock. The client releases it there.
        granted: usize,
        /// Number of nodes on which another owner holds it.
        held: usize,
        /// Number of grants needed.
        quorum: usize,
        /// Empty unless a majority has granted, but does not count. It then has the nodes that do not
        /// count, and those that have not granted.
        failures: Vec<NodeFailure>,
    },
    /// No quorum, because too many nodes did not answer or refused.
    #[error("only {answered} node(s) did what was asked, {quorum} are needed{}", advice(.failures))]
    Unreachable {
        /// Number of nodes that carried out the request.
        answered: usize,
        /// Number of such answers needed.
        quorum: usize,
        /// One entry per failed node.
        failures: Vec<NodeFailure>,
    },
    /// A quorum granted the lock, but only after its lease had ended.
    #[error(
        "a quorum granted the lock only after {elapsed:?} of its {ttl:?}, so nothing of it was left: \
         use a longer TTL, or find what delayed the nodes or this process"
    )]
    TooSlow {
        /// Time from sending the requests to having the quorum.
        elapsed: Duration,
        /// The TTL that was asked for.
        ttl: Duration,
    },
    /// The lock is no longer held: its lease ended, or too many nodes no longer have it.
    #[error(
        "the lock is no longer held: stop touching the resource; to go on, acquire the lock again"
    )]
    Lost,
    /// Nodes may have lost their locks in a restart or a failover, and do not count until every lost lock must have
    /// expired. Either they refuse, or they are younger than the TTL and another node does not answer.
    #[error(
        "nodes that may have lost their locks do not count for another {retry_after:?}: retry then{}{}",
        advice(.failures),
        youth_remedy(.failures)
    )]
    Quarantined {
        /// Time until a quorum is possible again.
        retry_after: Duration,
        /// The nodes that do not count, and those that have failed.
        failures: Vec<NodeFailure>,
    },
    /// The nodes cannot do what the lock asks for, so trying again does not help. For example,
    /// shared locks and semaphores need Holdfast servers, and all users of a semaphore must name
    /// the same limit.
    #[error("these nodes cannot give such a lock: {}", list(.failures))]
    Unsupported {
        /// One entry per node that cannot do it.
        failures: Vec<NodeFailure>,
    },
    /// The nodes cannot give the guarantee that [`Lock::require`](crate::Lock::require) asks for,
    /// so trying again does not help.
    #[error("these nodes cannot give the guarantee {wanted:?}, only {best:?}: {}{}", list(.nodes), remedy(*.best))]
    GuaranteeUnavailable {
        /// The guarantee that was asked for.
        wanted: Guarantee,
        /// The strongest one that the nodes can give.
        best: Guarantee,
        /// The nodes that cannot give what was asked for. If `best` is [`Guarantee::BestEffort`],
        /// each is followed by its [`Risk`].
        nodes: Vec<String>,
    },
    /// The TTL is outside the accepted range.
    #[error("a TTL of {ttl:?} cannot be a lease: use one from {min:?} to {max:?}")]
    InvalidTtl {
        /// The TTL that was asked for.
        ttl: Duration,
        /// Shortest TTL accepted.
        min: Duration,
        /// Longest TTL accepted.
        max: Duration,
    },
    /// A setting or an argument is invalid. The text says which and why.
    #[error("{0}")]
    Config(String),
    /// The system gave no random bytes, so owner tokens would not be unique.
    #[error("the system gave no random bytes for an owner token ({0}): check its random device")]
    Randomness(String),
}

impl Error {
    /// Whether a later attempt can succeed without any change by the caller.
    ///
    /// [`Error::Unreachable`] is not transient if so many nodes refuse the password, a certificate
    /// or the user's commands that the others are no quorum.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { failures, .. } => !failures.iter().any(|failure| failure.is_final),
            Self::Contended { .. } | Self::TooSlow { .. } | Self::Quarantined { .. } => true,
            _ => false,
        }
    }
}

/// Lists the entries with semicolons in between.
fn list(entries: &[impl ToString]) -> String {
    entries.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// How to lock on nodes that give no more than `best`, as the end of a sentence.
fn remedy(best: Guarantee) -> &'static str {
    match best {
        Guarantee::BestEffort => {
            "; or, to accept that a lock can have two holders, add .best_effort() to the builder \
             (Python: best_effort=True, Node.js: bestEffort: true, holdfast-lock: --best-effort)"
        }
        _ => "",
    }
}

/// Why a majority of grants was not enough, and what ends the wait, as the end of a sentence.
fn unanimity(failures: &[NodeFailure]) -> String {
    if failures.is_empty() {
        return String::new();
    }
    format!(
        "{}; the wait ends when that owner's lock is released or expires, or when enough other nodes \
         count. If a server has only loaded that lock from an old snapshot, break_lock or DEL removes it",
        advice(failures)
    )
}

/// What else ends the wait for young nodes, as the end of a sentence.
fn youth_remedy(failures: &[NodeFailure]) -> &'static str {
    if failures.iter().any(|failure| matches!(failure.cause, NodeCause::Young(_))) {
        "; young nodes count at once if all nodes grant, so the wait also ends when the others are back"
    } else {
        ""
    }
}

/// What to do about these nodes, as the end of a sentence.
fn advice(failures: &[NodeFailure]) -> String {
    if failures.is_empty() {
        return String::new();
    }
    let mut advice = format!(": check these nodes: {}", list(failures));
    if failures.iter().any(|failure| failure.cause == NodeCause::Timeout) {
        advice += "; if they are only slow or far away, raise node_timeout (nodeTimeout, \
                   --node-timeout), and keep the TTL above twice that";
    }
    if failures.iter().any(|failure| matches!(failure.cause, NodeCause::Forgetful(_))) {
        advice += remedy(Guarantee::BestEffort);
    }
    advice
}

/// Why one node did not do its part.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{node}: {cause}")]
#[non_exhaustive]
pub struct NodeFailure {
    /// The node's address, without credentials.
    pub node: String,
    /// What the node did instead of answering as asked.
    pub cause: NodeCause,
    /// Whether no quorum is possible until settings are changed.
    pub(crate) is_final: bool,
}

/// What a node did instead of answering as asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NodeCause {
    /// No answer within the node timeout.
    #[error("no answer in time")]
    Timeout,
    /// The connection could not be made, or the server refused a set-up command (TLS, AUTH,
    /// SELECT).
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The connection broke before the answer came. The request may have been carried out.
    #[error("connection lost: {0}")]
    Disconnected(String),
    /// The server answered with this error.
    #[error("refused: {0}")]
    Refused(String),
    /// The server's reply does not fit the request.
    #[error("not a sensible reply: {0}")]
    Protocol(String),
    /// The request was not sent, because too many others of this client came before it.
    #[error(
        "too many requests are waiting for it: allow more time, or ask for fewer locks at once"
    )]
    Overloaded,
    /// The lock is not on this node, or belongs to another owner there.
    #[error("does not hold this lock")]
    NotHeld,
    /// The server cannot do what the lock asks for.
    #[error("{0}")]
    Unsupported(String),
    /// The node is in quarantine after a restart, for this much longer.
    #[error("in quarantine for {0:?}")]
    Quarantined(Duration),
    /// Another owner has the lock on this node.
    #[error("has the lock for another owner")]
    Held,
    /// The node has granted, but may have lost locks that last this much longer.
    #[error("is too young to count for another {0:?}")]
    Young(Duration),
    /// A replica has taken over, and may lack locks that last this much longer.
    #[error("has taken over in a failover, and does not count for another {0:?}")]
    FailedOver(Duration),
    /// The node has granted, but can drop a held lock.
    #[error("{0}")]
    Forgetful(Risk),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_announces_nodes_only_if_it_names_some() {
        let failure = NodeFailure {
            node: "redis://a".to_owned(),
            cause: NodeCause::Timeout,
            is_final: false,
        };
        let error = |failures| Error::Unreachable { answered: 1, quorum: 2, failures };
        assert!(!error(vec![]).to_string().contains("these nodes"));
        let text = error(vec![failure.clone(), failure]).to_string();
        assert!(text.contains(
            "check these nodes: redis://a: no answer in time; redis://a: no answer in time"
        ));
    }
}
