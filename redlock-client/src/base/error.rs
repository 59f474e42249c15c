//! Errors, divided by what the caller should do about them.

use std::fmt;
use std::time::Duration;

use crate::base::guarantee::Guarantee;

/// Why a lock was not acquired, extended or released.
///
/// The text of each error says what to do next. To do it in code, match on the variant.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Error {
    /// No quorum, because other owners hold the resource on too many nodes.
    Contended {
        /// Number of nodes that granted the lock. The client releases it there.
        granted: usize,
        /// Number of nodes on which another owner holds it.
        held: usize,
        /// Number of grants needed.
        quorum: usize,
    },
    /// No quorum, because too many nodes did not answer or refused.
    Unreachable {
        /// Number of nodes that carried out the request.
        answered: usize,
        /// Number of such answers needed.
        quorum: usize,
        /// One entry per failed node.
        failures: Vec<NodeFailure>,
    },
    /// A quorum granted the lock, but only after its lease had ended.
    TooSlow {
        /// Time from sending the requests to having the quorum.
        elapsed: Duration,
        /// The TTL that was asked for.
        ttl: Duration,
    },
    /// The lock is no longer held: its lease ended, or too many nodes no longer have it.
    Lost,
    /// Nodes that lost their locks in a restart refuse new ones until every lost lock must have
    /// expired.
    Quarantined {
        /// Time until a quorum is possible again, as reported by the nodes.
        retry_after: Duration,
    },
    /// The nodes cannot do what the lock asks for, so trying again does not help. For example,
    /// shared locks and semaphores need Holdfast servers, and all users of a semaphore must name
    /// the same limit.
    Unsupported {
        /// One entry per node that cannot do it.
        failures: Vec<NodeFailure>,
    },
    /// The nodes cannot give the guarantee that [`Lock::require`](crate::Lock::require) asks for,
    /// so trying again does not help.
    GuaranteeUnavailable {
        /// The guarantee that was asked for.
        wanted: Guarantee,
        /// The strongest one that the nodes can give.
        best: Guarantee,
        /// The nodes that cannot give what was asked for.
        nodes: Vec<String>,
    },
    /// The TTL is outside the accepted range.
    InvalidTtl {
        /// The TTL that was asked for.
        ttl: Duration,
        /// Shortest TTL accepted.
        min: Duration,
        /// Longest TTL accepted.
        max: Duration,
    },
    /// A setting or an argument is invalid. The text says which and why.
    Config(String),
    /// The system gave no random bytes, so owner tokens would not be unique.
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

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Contended { granted, held, quorum } => write!(
                f,
                "the lock is held by another owner on {held} node(s) ({granted} granted, {quorum} needed): \
                 retry later, or allow more retries"
            ),
            Self::Unreachable {
                answered,
                quorum,
                failures,
            } => {
                write!(f, "only {answered} node(s) did what was asked, {quorum} are needed")?;
                if !failures.is_empty() {
                    write!(f, ": check these nodes: {}", List(failures))?;
                }
                if failures.iter().any(|failure| failure.cause == NodeCause::Timeout) {
                    f.write_str(
                        "; if they are only slow or far away, raise node_timeout (nodeTimeout, \
                         --node-timeout), and keep the TTL above twice that",
                    )?;
                }
                Ok(())
            }
            Self::Unsupported { failures } => {
                write!(f, "these nodes cannot give such a lock: {}", List(failures))
            }
            Self::GuaranteeUnavailable { wanted, best, nodes } => write!(
                f,
                "these nodes cannot give the guarantee {wanted:?}, only {best:?}: {}",
                List(nodes)
            ),
            Self::TooSlow { elapsed, ttl } => write!(
                f,
                "a quorum granted the lock only after {elapsed:?} of its {ttl:?}, so nothing of it was left: \
                 use a longer TTL, or find what delayed the nodes or this process"
            ),
            Self::Lost => f.write_str(
                "the lock is no longer held: stop touching the resource; to go on, acquire the lock again",
            ),
            Self::Quarantined { retry_after } => write!(
                f,
                "nodes that restarted without their locks refuse new ones for another {retry_after:?}: retry then"
            ),
            Self::InvalidTtl { ttl, min, max } => {
                write!(f, "a TTL of {ttl:?} cannot be a lease: use one from {min:?} to {max:?}")
            }
            Self::Config(what) => f.write_str(what),
            Self::Randomness(what) => write!(
                f,
                "the system gave no random bytes for an owner token ({what}): check its random device"
            ),
        }
    }
}

impl std::error::Error for Error {}

/// Shows its entries with semicolons in between.
struct List<'a, T>(&'a [T]);

impl<T: fmt::Display> fmt::Display for List<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, entry) in self.0.iter().enumerate() {
            write!(f, "{}{entry}", if i == 0 { "" } else { "; " })?;
        }
        Ok(())
    }
}

/// Why one node did not do its part.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeFailure {
    /// The node's address, without credentials.
    pub node: String,
    /// What the node did instead of answering as asked.
    pub cause: NodeCause,
    /// Whether no quorum is possible until settings are changed.
    pub(crate) is_final: bool,
}

impl fmt::Display for NodeFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.node, self.cause)
    }
}

/// What a node did instead of answering as asked.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeCause {
    /// No answer within the node timeout.
    Timeout,
    /// The connection could not be made, or the server refused a set-up command (TLS, AUTH,
    /// SELECT).
    Connect(String),
    /// The connection broke before the answer came. The request may have been carried out.
    Disconnected(String),
    /// The server answered with this error.
    Refused(String),
    /// The server's reply does not fit the request.
    Protocol(String),
    /// The request was not sent, because too many others of this client came before it.
    Overloaded,
    /// The lock is not on this node, or belongs to another owner there.
    NotHeld,
    /// The server cannot do what the lock asks for.
    Unsupported(String),
    /// The node is in quarantine after a restart, for this much longer.
    Quarantined(Duration),
}

impl fmt::Display for NodeCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Timeout => f.write_str("no answer in time"),
            Self::Connect(why) => write!(f, "cannot connect: {why}"),
            Self::Disconnected(why) => write!(f, "connection lost: {why}"),
            Self::Refused(text) => write!(f, "refused: {text}"),
            Self::Protocol(what) => write!(f, "not a sensible reply: {what}"),
            Self::Overloaded => f.write_str(
                "too many requests are waiting for it: allow more time, or ask for fewer locks \
                 at once",
            ),
            Self::NotHeld => f.write_str("does not hold this lock"),
            Self::Unsupported(what) => f.write_str(what),
            Self::Quarantined(left) => write!(f, "in quarantine for {left:?}"),
        }
    }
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
