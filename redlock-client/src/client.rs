//! The client: a handle that locks and elections are made from, its settings, and its state.
//!
//! Making a client must never connect, and nothing here may take a lock.

pub(crate) mod builder;
pub(crate) mod ready;

use std::fmt;
use std::sync::Arc;

use crate::base::{Guarantee, Stats};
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
}

impl RedLock {
    /// Returns the current counters.
    pub fn stats(&self) -> Stats {
        self.nodes.counters.read()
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
