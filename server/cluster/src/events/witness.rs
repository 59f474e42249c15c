//! Lets other nodes report the messages that die with their sender.
//!
//! A publisher does not wait for a late node, so its messages may be only in the queue of its own
//! node. The other nodes are told of that backlog first. They ask about it before each delivery of
//! their own, and report a gap if its sender is gone.
//!
//! Invariant: PUBLISH succeeds only once each node has the message, or a majority knows that it may not.

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use holdfast_raft::types::NodeId;
use tokio::time::Instant;

use super::liveness::{is_majority, unless_down, until_overdue};
use super::queue::{Backlog, Outbox};
use crate::entry::codec::{Wire, wire_struct};
use crate::groups::table::Groups;
use crate::peers::Peers;
use crate::protocol::rpc::{EncodedReply, numbered_requests};

numbered_requests! {
    /// For any node: tell `node` that it has missed messages, the last one `ms` ago.
    11 => ReportMissed { node: NodeId, ms: u64 } -> ();
    /// For any node: tell `node` if this backlog is lost.
    40 => WatchBacklog { node: NodeId, backlog: Backlog } -> ();
    /// For any node: the run of its queue for `node`, and how many elements of it are settled.
    41 => GetSettled { node: NodeId } -> Vec<u64>;
    /// For any node: the gaps that it knows of.
    42 => GetGaps {} -> Vec<Gap>;
}

/// A node lacks messages whose publishers have gone on, and does not know it.
pub(crate) struct Gap {
    pub(super) node: NodeId,
    /// The run of the queue that may still fill the gap.
    pub(super) run: Option<u64>,
    /// The age of its last message.
    pub(super) age_ms: u64,
}

wire_struct!(Gap: node, run, age_ms);
impl EncodedReply for Vec<Gap> {}

/// Asks the other nodes for gaps until a majority has answered, of which one knows of each backlog.
pub(super) async fn ask_for_gaps(groups: &Groups) -> Vec<Gap> {
    let peers = groups.peers();
    let ask = |id| async move { (id, unless_down(peers, id, peers.call(id, &GetGaps {})).await) };
    let others = groups.nodes().into_keys().filter(|id| *id != groups.id());
    let mut asked: FuturesUnordered<_> = others.map(ask).collect();
    let mut answered = Vec::new();
    let mut gaps = Vec::new();
    while !is_majority(groups, |id| answered.contains(&id))
        && let Some((id, answer)) = asked.next().await
    {
        if let Some(Ok(known)) = answer {
            answered.push(id);
            gaps.extend(known);
        }
    }
    gaps
}

/// Tells the other nodes of this one's backlog for `node`. Returns whether a majority knows of it.
pub(super) async fn announce(groups: &Groups, node: NodeId, backlog: Backlog) -> bool {
    let peers = groups.peers();
    let tell =
        |id| async move { peers.call(id, &WatchBacklog { node, backlog }).await.ok().map(|()| id) };
    let others = groups.nodes().into_keys().filter(|id| ![node, groups.id()].contains(id));
    let told = join_all(others.map(|id| unless_down(peers, id, tell(id)))).await;
    is_majority(groups, |id| told.contains(&Some(Some(id))))
}

/// Forgets the backlogs for `node` that their senders have delivered meanwhile, and that would else pass for gaps.
pub(super) async fn forget_settled(groups: &Groups, node: NodeId, outbox: &Outbox) {
    let request = GetSettled { node };
    for (backlog, _) in outbox.watched() {
        let answer = tokio::select! {
            biased;
            answer = groups.peers().call(backlog.from, &request) => answer.ok(),
            () = until_overdue(groups, backlog.from) => None,
        };
        if let Some(&[run, settled]) = answer.as_deref()
            && run == backlog.run
            && settled >= backlog.count
        {
            outbox.unwatch(backlog);
        }
    }
}

/// Asks about the backlogs that other nodes have for `node`. Returns the time of the last lost message.
pub(super) async fn find_lost(peers: &Peers, node: NodeId, outbox: &Outbox) -> Option<Instant> {
    let mut lost_at = None;
    for (backlog, announced_at) in outbox.watched() {
        let request = GetSettled { node };
        let answer = unless_down(peers, backlog.from, peers.call(backlog.from, &request)).await;
        match answer.and_then(Result::ok).as_deref() {
            Some(&[run, settled]) if run == backlog.run && settled < backlog.count => continue,
            Some(&[run, _]) if run == backlog.run => {}
            _ => lost_at = lost_at.max(Some(announced_at)),
        }
        outbox.note_reporting(lost_at);
        outbox.unwatch(backlog);
    }
    lost_at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_frozen() {
        let backlog = Backlog { from: 2, run: 3, count: 4 };
        let fields = [1, 2, 3, 4].map(u64::to_le_bytes).concat();
        assert_eq!(WatchBacklog { node: 1, backlog }.encoded(), [&[40], &fields[..]].concat());
        assert_eq!(GetSettled { node: 1 }.encoded(), [&[41], &fields[..8]].concat());
        assert_eq!(GetGaps {}.encoded(), vec![42]);
        let gap = Gap { node: 1, run: Some(2), age_ms: 3 };
        assert_eq!(gap.encoded(), [&fields[..8], &[1], &fields[8..24]].concat());
    }
}
