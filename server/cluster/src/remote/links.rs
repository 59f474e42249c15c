//! The persistent connections of a node to the other members.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use holdfast_raft::peers::versions::Versions;
use holdfast_raft::transport::handshake::{Hello, Purpose};
use holdfast_raft::transport::trunks::{Traffic, Trunks};
use holdfast_raft::types::{GroupId, NodeId};
use tokio::time::Instant;

use super::link::{Link, Lost};
use super::message::Request;

/// Delay before connecting is tried again after a failure.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// How long a member gets no requests after it has not answered one.
const SILENCE: Duration = Duration::from_secs(1);
/// Maximum time for connecting.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer requests use a second connection, so that short ones do not wait behind them.
const LARGE_LEN: usize = 64 << 10;

/// Selects one of the two connections to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Lane {
    Small,
    Large,
}

#[derive(Default)]
struct PeerLink {
    link: Option<Arc<Link>>,
    failed: Option<Instant>,
    silent_until: Option<Instant>,
}

/// The state of one connection, locked while the connection is being opened.
type Shared = Arc<tokio::sync::Mutex<PeerLink>>;

/// The connections, each opened on first use.
#[derive(Default)]
pub struct Links {
    places: Mutex<HashMap<(NodeId, Lane), Shared>>,
}

/// The member to connect to, and what this node authenticates with.
pub(crate) struct Target<'a> {
    pub id: NodeId,
    pub addr: &'a str,
    pub from: NodeId,
    pub cluster: u64,
    pub group: GroupId,
    pub trunks: &'a Arc<Trunks>,
    pub versions: Versions,
}

fn lane_of(request: &Request) -> Lane {
    if request.len_bytes() > LARGE_LEN { Lane::Large } else { Lane::Small }
}

impl Links {
    /// Records that a member did not answer. It gets no requests for 1 s.
    pub(crate) fn note_silence(&self, id: NodeId) {
        let places = self.places.lock().unwrap_or_else(PoisonError::into_inner);
        let place = places.get(&(id, Lane::Small)).map(Arc::clone);
        drop(places);
        if let Some(mut place) = place.as_ref().and_then(|place| place.try_lock().ok()) {
            place.link = None;
            place.silent_until = Some(Instant::now() + SILENCE);
        }
    }

    /// Returns the connection to a member for this request, and opens it if necessary.
    ///
    /// # Errors
    /// When the member cannot be reached or rejects this node.
    pub(crate) async fn get(&self, to: &Target<'_>, request: &Request) -> Result<Arc<Link>, Lost> {
        let place = {
            let mut places = self.places.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(places.entry((to.id, lane_of(request))).or_default())
        };
        let mut place = place.lock().await;
        if let Some(link) = place.link.as_ref().filter(|link| link.is_alive()) {
            return Ok(Arc::clone(link));
        }
        place.link = None;
        let is_silent = place.silent_until.is_some_and(|until| Instant::now() < until);
        if is_silent || place.failed.is_some_and(|failed| failed.elapsed() < RETRY_AFTER) {
            return Err(Lost::NotSent);
        }
        let hello = Hello {
            purpose: Purpose::Forward,
            cluster: to.cluster,
            group: to.group,
            from: to.from,
            to: to.id,
            versions: to.versions,
        };
        let opened = Box::pin(to.trunks.open(to.addr, &hello, Traffic::Requests));
        let opened = tokio::time::timeout(OPEN_TIMEOUT, opened).await;
        match opened.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into())) {
            Ok(connection) => {
                let link = Link::begin(connection);
                place.failed = None;
                place.link = Some(Arc::clone(&link));
                Ok(link)
            }
            Err(error) => {
                tracing::debug!("cannot connect to node {} at {}: {error}", to.id, to.addr);
                place.failed = Some(Instant::now());
                Err(Lost::NotSent)
            }
        }
    }
}
