//! Keeps old packets from running. TCP delivers what a member wrote before a partition long after that member has given
//! it up, or has died.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_raft::types::NodeId;
use tokio::time::{Instant, sleep_until};

use crate::peers::Peers;
use crate::protocol::message::Request;
use crate::protocol::requests::ReportDeliveries;

/// Whether a connection has outlived a long silence of its member. Then it carries no more writes. A member that still
/// wants them finds out that they have not run, and sends them again.
#[derive(Default)]
pub(super) struct Staleness {
    is_stale: AtomicBool,
    has_writes: AtomicBool,
}

impl Staleness {
    /// Whether this request may run. Otherwise the connection must be closed.
    pub(super) fn admits(&self, request: &Request) -> bool {
        // An old report could confirm jobs whose clients its node has failed since.
        let is_report = matches!(request, Request::Groups(bytes) if bytes.first() == Some(&ReportDeliveries::NUMBER));
        if !request.may_write() && !is_report {
            return true;
        }
        self.has_writes.store(true, Relaxed);
        !self.is_stale.load(Relaxed)
    }

    /// Ends when the connection must be closed. One that carries no writes, such as that for Pub/Sub, is kept.
    pub(super) async fn watch(&self, peers: &Peers, node: NodeId) {
        let mut heard = Instant::now();
        loop {
            sleep_until(heard + peers.lost_after()).await;
            match peers.reach().heard(node) {
                Some(at) if at <= heard => break,
                at => heard = at.unwrap_or_else(Instant::now),
            }
        }
        self.is_stale.store(true, Relaxed);
        if !self.has_writes.load(Relaxed) {
            std::future::pending().await
        }
    }
}
