//! The state of each node, for a program that wants to know it before it needs a lock.

use crate::base::{Error, NodeCause};
use crate::client::RedLock;
use crate::net::protocol::{Dialect, Outcome};

/// Whether one node answers. Returned by [`RedLock::ready`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The node's address, without credentials.
    pub node: String,
    /// Whether it is a Holdfast server, which gives fencing tokens and has queues. `None` if it has
    /// never answered. With [classic keys](crate::Builder::classic) no node counts as one.
    pub native: Option<bool>,
    /// Why it cannot be used; `None` if it answers.
    pub failure: Option<NodeCause>,
}

impl NodeStatus {
    /// Whether the node answers.
    pub fn is_ready(&self) -> bool {
        self.failure.is_none()
    }
}

impl RedLock {
    /// Connects to all nodes and returns the status of each, in the order in which they were named.
    ///
    /// Waits for each node at most the look-up of its name, the connect timeout and the node timeout.
    /// Not necessary before the first lock, which also waits for connections. It is useful at the
    /// start of a program, to report wrong URLs early.
    ///
    /// # Errors
    /// [`Error::Config`] if two nodes are the same server, or outside a tokio runtime.
    ///
    /// # Cancel safety
    /// Safe to drop. The nodes go on connecting.
    pub async fn ready(&self) -> Result<Vec<NodeStatus>, Error> {
        let nodes = &self.nodes;
        nodes.connect(nodes.count(), None).await?;
        let mut round = nodes.ping();
        round.complete().await;
        let statuses = nodes.labels().into_iter().zip(nodes.dialects()).zip(round.tally.outcomes());
        let status = |((node, dialect), outcome): ((&str, Option<Dialect>), &Option<Outcome>)| {
            let failure = match outcome {
                Some(Ok(_)) => None,
                Some(Err(cause)) => Some(cause.to_public()),
                None => Some(NodeCause::Timeout),
            };
            let native = dialect.map(|dialect| dialect == Dialect::Native);
            NodeStatus { node: node.to_owned(), native, failure }
        };
        Ok(statuses.map(status).collect())
    }
}
