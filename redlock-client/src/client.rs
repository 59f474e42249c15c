//! The client: a handle that locks and elections are made from, its settings, and its state.
//!
//! Making a client must never connect, and nothing here may take a lock.

pub(crate) mod builder;
pub(crate) mod mailbox;
pub(crate) mod ready;
pub(crate) mod simulator;
mod url_tls;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::{Error, Guarantee, Listener, Stats};
use crate::client::simulator::Simulator;
use crate::redlock::Nodes;
use crate::waiting::waiters::Waiters;

/// A client that acquires locks on a majority of N independent servers.
///
/// Cheap to clone; clones share connections and counters. Connections are made when first needed
/// and belong to the tokio runtime that is current at that moment, so use one client per runtime.
/// The runtime needs I/O and time enabled. Every client must name the same nodes: otherwise two
/// clients can each find a majority and hold the same lock.
#[derive(Clone)]
pub struct RedLock {
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) waiters: Arc<Waiters>,
    /// The weakest guarantee that its locks accept by default.
    pub(crate) require: Guarantee,
    /// What its locks say about their holder by default.
    pub(crate) description: Bytes,
    pub(crate) listener: Option<Listener>,
    /// `None` unless the locks are in memory.
    pub(crate) simulator: Option<Simulator>,
}

impl RedLock {
    /// Returns the current counters.
    pub fn stats(&self) -> Stats {
        self.nodes.counters.read()
    }

    /// Returns what a test can do to the locks of this client.
    ///
    /// # Errors
    /// [`Error::Config`] unless the client is [in memory](crate::Builder::in_memory).
    pub fn simulator(&self) -> Result<Simulator, Error> {
        self.simulator.clone().ok_or_else(|| {
            Error::Config(
                "only locks in memory can be simulated: add .in_memory() to the builder (Python: \
                 in_memory=True, Node.js: inMemory: true)"
                    .to_owned(),
            )
        })
    }

    /// Returns the number of nodes. A cluster is one node.
    pub fn nodes(&self) -> usize {
        self.nodes.count()
    }
}

impl fmt::Debug for RedLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedLock")
            .field("nodes", &self.nodes.labels())
            .field("node_timeout", &self.nodes.node_timeout)
            .field("retry", &self.waiters.retry)
            .finish()
    }
}
