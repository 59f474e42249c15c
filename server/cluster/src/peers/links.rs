//! The persistent connections of a node to the other members.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::transport::frame::Connection;
use holdfast_raft::types::{GroupId, NodeId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::link::Link;
use crate::protocol::rpc::RpcError;

/// Delay before connecting is tried again after a failure.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(50);
/// How long a member gets no requests after it has not answered one.
const SILENCE: Duration = Duration::from_secs(1);
/// Maximum time for connecting.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer requests use a second connection, so that short ones do not wait behind them.
pub(crate) const LARGE_LEN: usize = 64 << 10;

/// Selects one of the two connections to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Small,
    Large,
}

impl Lane {
    fn of(len: usize) -> Self {
        if len > LARGE_LEN { Self::Large } else { Self::Small }
    }
}

#[derive(Default)]
struct PeerLink {
    failed: Option<Instant>,
    silent_until: Option<Instant>,
}

/// The state of one connection, locked while the connection is being opened.
type Shared = Arc<tokio::sync::Mutex<PeerLink>>;

/// The connections, each opened on first use.
#[derive(Default)]
pub(super) struct Links {
    places: Mutex<BTreeMap<(Target, Lane), Shared>>,
    open: Mutex<BTreeMap<(Target, Lane), Arc<Link>>>,
}

/// Whom a request is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    /// A node as a whole. No client's request shares these connections.
    Node(NodeId),
    /// A node's replica of a group.
    Replica(NodeId, GroupId),
}

impl Target {
    pub(super) fn node(self) -> NodeId {
        let (Self::Node(id) | Self::Replica(id, _)) = self;
        id
    }
}

impl Links {
    /// Records that a member did not answer. It gets no requests for 1 s.
    pub(crate) fn note_silence(&self, to: Target) {
        let place = self.places.lock().get(&(to, Lane::Small)).map(Arc::clone);
        if let Some(mut place) = place.as_ref().and_then(|place| place.try_lock().ok()) {
            self.open.lock().remove(&(to, Lane::Small));
            place.silent_until = Some(Instant::now() + SILENCE);
        }
    }

    /// The connection to a member for requests of `len` bytes.
    pub(super) fn if_open(&self, to: Target, len: usize) -> Option<Arc<Link>> {
        self.open.lock().get(&(to, Lane::of(len))).filter(|link| link.is_alive()).cloned()
    }

    /// Returns the connection to a member for requests of `len` bytes, and opens it if necessary.
    ///
    /// # Errors
    /// When the member cannot be reached or rejects this node.
    pub(crate) async fn get<'a>(
        &self,
        to: Target,
        len: usize,
        open: impl FnOnce() -> BoxFuture<'a, io::Result<Connection>>,
    ) -> Result<Arc<Link>, RpcError> {
        let lane = Lane::of(len);
        let place = Arc::clone(self.places.lock().entry((to, lane)).or_default());
        let mut place = place.lock().await;
        if let Some(link) = self.if_open(to, len) {
            return Ok(link);
        }
        let is_silent = place.silent_until.is_some_and(|until| Instant::now() < until);
        if is_silent || place.failed.is_some_and(|failed| failed.elapsed() < RETRY_AFTER) {
            return Err(RpcError::NotSent);
        }
        let opened = tokio::time::timeout(OPEN_TIMEOUT, open()).await;
        match opened.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into())) {
            Ok(connection) => {
                let link = Link::begin(connection);
                place.failed = None;
                self.open.lock().insert((to, lane), Arc::clone(&link));
                Ok(link)
            }
            Err(error) => {
                tracing::debug!("cannot connect to node {}: {error}", to.node());
                // A process that has just started lacks addresses or its seat, which says nothing about the member. The
                // delay would cost that member's subscribers the first messages that are published here.
                if error.kind() != io::ErrorKind::NotFound {
                    place.failed = Some(Instant::now());
                }
                Err(RpcError::NotSent)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_failure_of_the_member_delays_the_next_attempt() {
        let rows = [(io::ErrorKind::NotFound, 2), (io::ErrorKind::ConnectionRefused, 1)];
        for (kind, expected) in rows {
            let links = Links::default();
            let attempts = Cell::new(0);
            for _ in 0..2 {
                let open = || {
                    attempts.set(attempts.get() + 1);
                    std::future::ready(Err(kind.into())).boxed()
                };
                assert!(links.get(Target::Node(2), 0, open).await.is_err());
            }
            assert_eq!(attempts.get(), expected, "{kind}");
        }
    }
}
