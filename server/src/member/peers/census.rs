//! Carries the reports about subscribers ([`crate::pubsub::census`]) between the nodes of a cluster.
//!
//! Invariant: a client gets the confirmation of a subscription only after every node that answers
//! promptly has counted it, or has accepted no report for [`patience`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_cluster::Cluster;
use holdfast_cluster::liveness::until_overdue;
use holdfast_cluster::protocol::requests::RunCommand;
use holdfast_engine::Reply;
use holdfast_raft::types::NodeId;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::{SUBSCRIBERS, patience};
use crate::node::{Node, random_u64};
use crate::pubsub::census::{Report, Reporter, Unsent};
use crate::task;

/// How often a node with subscribers reports without a change. A node that has restarted lacks its
/// counts for this long.
const REPORT_EVERY: Duration = Duration::from_millis(250);
/// A node's subscribers are forgotten after this many times [`patience`] without a report: one for a
/// lost report, and one for the next.
const FORGET_AFTER: u32 = 2;

/// Reports to new nodes, and forgets the subscribers of silent ones, until the process ends.
pub async fn run(node: Arc<Node>, groups: Arc<Cluster>) {
    loop {
        others(&node, &groups);
        groups.publisher.notice_new_nodes();
        let silence_us = u64::try_from((patience(&node) * FORGET_AFTER).as_micros());
        let since_us = node.clock.monotonic_us().saturating_sub(silence_us.unwrap_or(u64::MAX));
        node.pubsub.elsewhere().forget_silent(since_us);
        sleep(REPORT_EVERY).await;
    }
}

/// Starts a task that ends when the other nodes count this node's subscribers as they are now.
/// `None` if there is no node to wait for.
#[must_use]
pub fn counted(node: &Arc<Node>) -> Option<JoinHandle<()>> {
    let cluster = node.groups.get()?;
    let wait_for = |(id, unsent): (NodeId, Arc<Unsent>)| {
        let cluster = Arc::clone(cluster);
        let settled = unsent.settled(patience(node));
        async move {
            tokio::select! {
                biased;
                () = settled => {}
                () = until_overdue(&cluster.groups, id) => {}
            }
        }
    };
    let answering =
        others(node, cluster).into_iter().filter(|(id, unsent)| answers(cluster, *id, unsent));
    let settled: Vec<_> = answering.map(wait_for).collect();
    (!settled.is_empty()).then(|| task::spawn(async { _ = join_all(settled).await }))
}

/// Whether a node is worth a report. A new one gets the benefit of the doubt.
fn answers(groups: &Cluster, id: NodeId, unsent: &Unsent) -> bool {
    !unsent.has_failed() || groups.home().peers().answers_probes(id)
}

/// The other nodes, and what each has yet to hear. Starts the reports to new ones.
fn others(node: &Arc<Node>, cluster: &Arc<Cluster>) -> Vec<(NodeId, Arc<Unsent>)> {
    let Some(own) = cluster.home().running().map(|running| running.id) else { return Vec::new() };
    let unsent_to = |id| {
        let start = |unsent| {
            task::spawn(report_to(Arc::clone(node), Arc::clone(cluster), (own, id), unsent));
        };
        (id, node.pubsub.changes().for_node(id, start))
    };
    cluster.groups.nodes().into_keys().filter(|id| *id != own).map(unsent_to).collect()
}

/// Reports to a node for as long as it is a member.
async fn report_to(
    node: Arc<Node>,
    cluster: Arc<Cluster>,
    (own, id): (NodeId, NodeId),
    unsent: Arc<Unsent>,
) {
    let send = |report: Report| {
        let args = std::iter::once(SUBSCRIBERS.to_vec()).chain(report.to_args());
        let (request, raft, patience) =
            (RunCommand(args.collect()), cluster.home(), patience(&node));
        async move { matches!(raft.call(id, &request, patience).await, Ok(Reply::Ok)) }
    };
    let mut reporter = Reporter::new(&node.pubsub, &unsent, (own, random_u64()), send);
    while cluster.groups.nodes().contains_key(&id) {
        if answers(&cluster, id, &unsent) {
            reporter.report().await;
        }
        let _ = timeout(REPORT_EVERY, unsent.changed()).await;
    }
    node.pubsub.changes().remove(id);
}
