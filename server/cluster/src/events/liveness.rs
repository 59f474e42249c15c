//! Which other nodes a client's command waits for, when it needs them all and not just a majority.
//!
//! Invariant: an answer leaves out only nodes that are down, and only while the rest are a majority.
//! Otherwise it is this node that is cut off.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use holdfast_engine::CommandError;
use holdfast_engine::error::Outage;
use holdfast_raft::types::NodeId;
use tokio::time::{sleep, timeout};

use crate::groups::table::Groups;
use crate::peers::links::Target;
use crate::peers::{Peers, REPLY_TIMEOUT};
use crate::protocol::rpc::{Rpc, RpcError, numbered_requests};

/// How often a wait checks on its node. Most waits are over before the first time.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// What a running node may take to answer a trivial request, besides two round trips.
const OVERDUE_AFTER: Duration = Duration::from_millis(75);

numbered_requests! {
    /// For any node: for how many milliseconds it has been running.
    12 => GetUptime {} -> i64;
}

/// The error of a question about all nodes at one that is cut off.
pub const CUT_OFF: CommandError = CommandError::known_outage(&(
    Outage::NotRun,
    "CLUSTERDOWN This node reaches no majority, so it cannot answer for the whole cluster: ask another node",
));

/// Measures the silence of the other nodes, until the process ends. It counts ticks, because by the
/// clock all nodes would seem down after a pause of this one.
pub(super) async fn measure_silence(peers: &Peers) {
    loop {
        let period = peers.probe_period();
        sleep(peers.until_tick(period)).await;
        for id in peers.addresses().ids().into_iter().filter(|id| *id != peers.id()) {
            peers.reach().add_silence(id, period);
        }
    }
}

/// Whether this node and those that `counts` picks are a majority of the voters.
pub(super) fn is_majority(groups: &Groups, counts: impl Fn(NodeId) -> bool) -> bool {
    let voters = groups.home().running().map(|running| running.voter_ids()).unwrap_or_default();
    let counted = voters.iter().filter(|id| **id == groups.id() || counts(**id)).count();
    voters.is_empty() || counted > voters.len() / 2
}

/// Whether so many nodes are down that the rest are no majority.
#[must_use]
pub fn is_cut_off(groups: &Groups) -> bool {
    !is_majority(groups, |id| !groups.peers().is_down(id))
}

/// Waits for `work`, which needs a node. Returns `None` once that node is down.
pub(super) async fn unless_down<T>(
    peers: &Peers,
    id: NodeId,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = std::pin::pin!(work);
    while !peers.is_down(id) {
        if let Ok(done) = timeout(POLL_INTERVAL, &mut work).await {
            return Some(done);
        }
    }
    None
}

/// Ends once a node fails to answer promptly, which is long before it counts as down.
///
/// This bounds the waits around a subscription. They only make counts and the first message more
/// exact, whereas a SUBSCRIBE that is held up behind them misses messages.
pub fn until_overdue(groups: &Groups, id: NodeId) -> BoxFuture<'_, ()> {
    let peers = groups.peers();
    Box::pin(async move {
        while !peers.reach().silence(id).is_overdue && !peers.is_down(id) {
            sleep(POLL_INTERVAL).await;
            let limit = OVERDUE_AFTER + 2 * peers.round_trip_to(id);
            match timeout(limit, peers.call(id, &GetUptime {})).await {
                Ok(Ok(_)) => sleep(OVERDUE_AFTER).await,
                _ => peers.reach().note_overdue(id),
            }
        }
    })
}

/// Asks these nodes, and returns the replies of all that are not down.
///
/// # Errors
/// If the replies would be only a part: this node is cut off, or a running one does not answer.
pub async fn ask_all<Q: Rpc>(
    groups: &Groups,
    ids: &[NodeId],
    request: &Q,
) -> Result<Vec<Q::Reply>, CommandError> {
    let peers = groups.peers();
    let ask = |id| async move {
        let limit = REPLY_TIMEOUT + peers.probe_timeout(id);
        let answered = async {
            loop {
                match peers.call_within(Target::Node(id), request, limit).await {
                    Err(RpcError::NotSent) => sleep(POLL_INTERVAL).await,
                    // It must not run twice. Only time tells whether the node has died.
                    Err(RpcError::NoReply) => std::future::pending().await,
                    answer => return answer.ok(),
                }
            }
        };
        let answer = unless_down(peers, id, timeout(limit, answered)).await?;
        Some(answer.ok().flatten().ok_or_else(|| {
            CommandError::new(format!(
                "UNKNOWN node {id} is running, but does not answer for its clients: try again"
            ))
            .of_outage(Outage::ReplyLost)
        }))
    };
    let answers = join_all(ids.iter().copied().map(ask)).await;
    if is_cut_off(groups) {
        return Err(CUT_OFF);
    }
    answers.into_iter().flatten().collect()
}
