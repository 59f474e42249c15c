//! Carries invalidations to a client of another node (CLIENT TRACKING with REDIRECT).
//!
//! Invariant: that client gets every invalidation, or is disconnected, so that it drops its cache. A
//! relay reports for as long as the client exists, and the client's node notices its silence.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use holdfast_cluster::protocol::requests::RunCommand;
use holdfast_engine::Reply;
use holdfast_raft::types::NodeId;
use holdfast_resp::Protocol;
use tokio::time::{Instant, sleep, timeout};

use crate::node::{Node, random_u64};
use crate::pubsub::PushMessage;
use crate::session::Kill;
use crate::session::relay::Relay;
use crate::task;

/// The request: the client's id, the relay's token, and any invalidations in RESP2 and in RESP3. The
/// answer is 1 if the node has the client, else 0.
pub(crate) const INVALIDATE: &[u8] = b"member.invalidate";
/// How often an idle relay reports.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// A relay ends after this many timeouts of a request without an answer.
const TIMEOUTS_MAX: u32 = 4;
/// The delay before a request is repeated.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Where a client is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location {
    /// On this node.
    At(NodeId),
    /// It does not exist.
    Nowhere,
    /// This node may have it, but does not answer or lacks the request.
    Unknown(NodeId),
}

/// The sending end of a relay.
#[derive(Clone)]
struct Link {
    node: Arc<Node>,
    relay: Arc<Relay>,
    /// The nodes that may have the client.
    owners: Vec<NodeId>,
    timeout: Duration,
}

/// Finds a client among `owners`, and relays invalidations to it from now on.
pub async fn connect(
    node: &Arc<Node>,
    target: u64,
    owners: &[NodeId],
    timeout: Duration,
) -> Location {
    let link = |relay| Link { node: Arc::clone(node), relay, owners: owners.to_vec(), timeout };
    let relay = node.tracking.relay_to(target, || {
        let relay = Arc::new(Relay::new(target, random_u64()));
        task::spawn(link(Arc::clone(&relay)).run());
        relay
    });
    link(relay).send(&[]).await
}

impl Link {
    async fn run(mut self) {
        while let Some(owner) = self.deliver(&self.relay.take()).await {
            self.owners = vec![owner];
            let _ = timeout(REPORT_EVERY, self.relay.pushed()).await;
        }
        self.node.tracking.end_relay(self.relay.target);
    }

    /// Returns the node that has taken the invalidations. Repeating one is harmless.
    async fn deliver(&self, messages: &[Arc<PushMessage>]) -> Option<NodeId> {
        let until = Instant::now() + self.timeout * TIMEOUTS_MAX;
        loop {
            match self.send(messages).await {
                Location::At(owner) => return Some(owner),
                Location::Unknown(_) if Instant::now() < until => sleep(RETRY_AFTER).await,
                Location::Unknown(_) | Location::Nowhere => return None,
            }
        }
    }

    async fn send(&self, messages: &[Arc<PushMessage>]) -> Location {
        let Some(raft) = self.node.mode().raft() else { return Location::Nowhere };
        let encoded = |protocol| {
            Vec::from_iter(messages.iter().map(|message| &message.encoded(protocol)[..])).concat()
        };
        let request = &RunCommand(vec![
            INVALIDATE.to_vec(),
            self.relay.target.to_le_bytes().to_vec(),
            self.relay.token.to_le_bytes().to_vec(),
            encoded(Protocol::Resp2),
            encoded(Protocol::Resp3),
        ]);
        let ask = |id| async move { (id, raft.call(id, request, self.timeout).await) };
        let mut answers: FuturesUnordered<_> = self.owners.iter().copied().map(ask).collect();
        let mut location = Location::Nowhere;
        while let Some((id, answer)) = answers.next().await {
            match answer {
                Ok(Reply::Integer(1)) => return Location::At(id),
                Ok(Reply::Integer(_)) => {}
                _ => location = Location::Unknown(id),
            }
        }
        location
    }
}

/// Serves [`INVALIDATE`]; `None` if this node does not have the client.
pub(crate) fn accept(node: &Arc<Node>, args: &[Vec<u8>], timeout: Duration) -> Option<()> {
    let [target, token, resp2, resp3] = args else { return None };
    let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_le_bytes);
    let client = node.clients.get(number(target)?)?;
    let token = number(token)?;
    if !resp2.is_empty() {
        client.push_relayed(resp2, resp3);
    }
    if node.tracking.note_heard(token) {
        let node = Arc::clone(node);
        task::spawn(async move {
            while !node.tracking.forget_if_silent(token, timeout * TIMEOUTS_MAX) {
                sleep(REPORT_EVERY).await;
            }
            client.kill(Kill::Now);
        });
    }
    Some(())
}
