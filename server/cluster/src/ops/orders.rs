//! What the leader of one of several groups does for operators, and periodically by itself.
//!
//! An order is carried out in short steps, each of which only looks at the group's members. So its
//! sender repeats it until it is done, at whichever node leads by then.

use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::Reply;
use holdfast_raft::types::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::timeout;

use crate::groups::map::GroupView;
use crate::groups::message::{Message, Order};
use crate::groups::table::Cluster;
use crate::membership::changes::{Change, told, too_few_replicas};
use crate::remote::Response;
use crate::replica::node::refused;
use crate::replica::node::{RaftNode, Running};

/// How often a leader looks for work that others have left undone.
const TEND_EVERY: Duration = Duration::from_millis(500);

/// A learner is promoted once it lacks at most this many entries.
const CAUGHT_UP_ENTRIES: u64 = 1000;

/// Maximum time for adding a learner.
const ADD_PATIENCE: Duration = Duration::from_secs(3);

/// A learner whose node has been silent for this long is removed.
const LEARNER_SILENCE_MAX: Duration = Duration::from_secs(10);

/// The reply to an order that needs further steps.
const NOT_YET: Reply = Reply::Nil;

impl Cluster {
    /// Does a replica's periodic work whenever it leads.
    pub(crate) async fn tend(self: Arc<Self>, raft: Arc<RaftNode>) {
        let (mut ticks, mut emptied) = (raft.ticks(TEND_EVERY), None);
        loop {
            ticks.tick().await;
            raft.take_own_limits();
            self.trim_events(raft.group);
            if !raft.leads() || !raft.has_quorum() || raft.held().is_some() {
                continue;
            }
            tokio::join!(
                self.resolve_overdue(&raft),
                self.forget_finished(&raft),
                self.release_ended(&raft),
                self.retire_if_empty(&raft, &mut emptied),
                self.follow_settings(&raft),
                self.tend_learners(&raft)
            );
        }
    }

    /// Promotes or removes learners, in case the node that ordered them is gone.
    async fn tend_learners(&self, raft: &RaftNode) {
        let map = self.map();
        let Some(route) = map.group(raft.group).filter(|_| raft.group != 0) else { return };
        // The map may be behind, and a learner that was removed must not be added again.
        for &node in &route.view.learners {
            if !GroupView::of(raft).is_some_and(|view| view.learners.contains(&node)) {
                continue;
            }
            if let Err(text) = self.obey(raft, Order::Add { node }).await {
                tracing::debug!("node {node} is no voter of group {} yet: {text}", raft.group);
            }
        }
    }

    /// Takes the next step of an order, as the leader. Replies OK if it is carried out.
    pub(crate) async fn obey(&self, raft: &RaftNode, order: Order) -> Result<Reply, String> {
        let (Some(running), Some(view)) = (raft.running(), GroupView::of(raft)) else {
            return Ok(NOT_YET);
        };
        raft.pulses.note_use();
        let is_settled = {
            let members = Arc::clone(&running.raft.metrics().borrow_watched().membership_config);
            *members.log_id() == Some(view.members_at)
                && members.membership().get_joint_config().len() == 1
        };
        let stepped = match order {
            Order::Skip { index } => return raft.skip_entry(index).await.map(|()| Reply::Ok),
            _ if !raft.has_quorum() => Err(refused(format!("group {} has no majority", view.id))),
            _ if !is_settled => Ok(()),
            Order::Add { node } if view.voters.contains(&node) => return Ok(Reply::Ok),
            Order::Add { node } if view.has(node) => {
                self.promote((raft, running), &view, node).await
            }
            Order::Add { node } => self.add_learner(running, node).await,
            Order::Remove { node, .. } if !view.has(node) => return Ok(Reply::Ok),
            Order::Remove { node, voters_min }
                if view.voters.contains(&node) && view.voters.len() <= voters_min as usize =>
            {
                Err(too_few_replicas(view.id))
            }
            Order::Remove { node, .. } if node == running.id => {
                raft.hand_over(None).await.map(drop)
            }
            // The removed node may be the sender, which cannot ask again.
            Order::Remove { node, voters_min } => {
                let removed = raft.change_keeping(Change::Remove(node), voters_min as usize);
                return removed.await.map(|()| Reply::Ok);
            }
            Order::Lead { node } if node == running.id => return Ok(Reply::Ok),
            Order::Lead { node } => raft.hand_over(Some(node)).await.map(drop),
        };
        stepped.map(|()| NOT_YET)
    }

    async fn add_learner(&self, running: &Running, node: NodeId) -> Result<(), String> {
        let member = self.nodes().remove(&node).filter(|_| self.answers(node));
        let added = running.raft.add_learner(node, member.ok_or_else(|| silent(node))?, false);
        match timeout(ADD_PATIENCE, added).await {
            Ok(Err(error)) => Err(refused(told(&error))),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }

    /// Has a learner's node hold a replica, and makes it a voter once it has caught up.
    async fn promote(
        &self,
        (raft, running): (&RaftNode, &Running),
        view: &GroupView,
        node: NodeId,
    ) -> Result<(), String> {
        let hold = Message::Hold { group: view.id, since: view.members_at };
        let failure = match self.ask_node(node, &hold.request()).await {
            Some(Response::Reply(Reply::Ok)) => None,
            Some(Response::Reply(Reply::Error(error))) => Some(error.text().to_owned()),
            _ if self.silent_for(node) < LEARNER_SILENCE_MAX => return Ok(()),
            _ => Some(silent(node)),
        };
        let (is_current, has_caught_up) = {
            let metrics = running.raft.metrics();
            let seen = metrics.borrow_watched();
            let matched = seen.replication.as_ref().and_then(|all| *all.get(&node)?);
            let is_near = raft
                .lag_of(running, node, &seen)
                .is_some_and(|lag| lag.entries <= CAUGHT_UP_ENTRIES);
            let at = Some(view.members_at);
            (*seen.membership_config.log_id() == at, is_near && matched >= at)
        };
        match failure {
            _ if !is_current => Ok(()),
            Some(text) => {
                raft.change_keeping(Change::Remove(node), view.voters.len()).await.and(Err(text))
            }
            None if has_caught_up => raft.change(Change::Promote(node)).await,
            None => Ok(()),
        }
    }
}

/// The error for a node that is down.
pub(crate) fn silent(node: NodeId) -> String {
    refused(format!(
        "node {node} does not answer: bring it back, or remove it if it is gone for good"
    ))
}
