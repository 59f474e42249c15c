//! What a node is, where it is, and how long to wait for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use crate::base::Counters;
use crate::net::address::{Address, Membership, Names, NodeKind, Peers, Routes, Service};
use crate::net::connection::retention::Retention;
use crate::net::connection::round_trip::RoundTrip;
use crate::net::protocol::{Dialect, Memory};
use crate::net::transport::Tls;

/// The settings of one node.
pub(crate) struct NodeConfig {
    /// One address, or those of several servers that count as one node.
    pub(crate) addresses: Vec<Address>,
    pub(crate) kind: NodeKind,
    /// The master to ask Sentinels for.
    pub(crate) service: Option<Service>,
    /// The addresses as shown to people.
    pub(crate) label: String,
    /// The node's place in `peers`.
    pub(crate) place: usize,
    /// All nodes of the client, to find servers that are named twice.
    pub(crate) peers: Arc<Peers>,
    pub(crate) names: Names,
    pub(crate) routes: Routes,
    pub(crate) membership: Membership,
    /// Whether to speak [`Dialect::Plain`] to Holdfast too.
    pub(crate) is_classic: bool,
    pub(crate) dialect: LastDialect,
    pub(crate) reach: Reach,
    pub(crate) retention: Retention,
    /// Measured on the main connection, from its handshake on.
    pub(crate) round_trip: RoundTrip,
    /// Stands in for the server in tests of other programs.
    pub(crate) memory: Option<Memory>,
    pub(crate) tls: Option<Tls>,
    pub(crate) connect_timeout: Duration,
    /// A connection is closed if answers are due and nothing arrives for this long.
    pub(crate) silence_timeout: Duration,
    pub(crate) counters: Arc<Counters>,
}

impl NodeConfig {
    /// Whether the node was named as a Raft cluster, or its Sentinels have turned out to be one.
    pub(crate) fn is_raft(&self) -> bool {
        self.kind == NodeKind::Cluster
            || self.kind == NodeKind::Sentinel && self.dialect.get() == Some(Dialect::Native)
    }
}

/// Dialect of the node's latest connection, if there was one. The next one may differ.
#[derive(Default)]
pub(crate) struct LastDialect(AtomicU8);

impl LastDialect {
    pub(crate) fn set(&self, dialect: Dialect) {
        let code = match dialect {
            Dialect::Plain => 1,
            Dialect::Native => 2,
        };
        self.0.store(code, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Option<Dialect> {
        match self.0.load(Ordering::Relaxed) {
            1 => Some(Dialect::Plain),
            2 => Some(Dialect::Native),
            _ => None,
        }
    }
}

/// Whether the node's main connection is open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reached {
    /// Nobody has tried to connect yet.
    Never = 0,
    Open,
    /// The connection has ended, or the last attempt failed a while ago. The next request connects.
    Closed,
    /// The last attempt to connect failed just now. Requests are refused for a moment.
    Refused,
}

/// The state of the main connection, shared between its task and those who send requests.
#[derive(Default)]
pub(crate) struct Reach(AtomicU8);

impl Reach {
    pub(crate) fn set(&self, reached: Reached) {
        self.0.store(reached as u8, Ordering::SeqCst);
    }

    pub(crate) fn get(&self) -> Reached {
        let code = self.0.load(Ordering::SeqCst);
        let all = [Reached::Never, Reached::Open, Reached::Closed, Reached::Refused];
        all.into_iter().find(|reached| *reached as u8 == code).unwrap_or(Reached::Closed)
    }
}
