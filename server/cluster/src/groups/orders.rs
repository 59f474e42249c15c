//! Changes of one group's members or leader, which an operator or the autopilot may order at any node.
//!
//! An order is carried out in short steps, each of which only looks at the group's members. So its
//! sender repeats it until it is done, at whichever node leads by then.

pub(crate) mod recover;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::types::{GroupId, LogId, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep, timeout};

use crate::entry::codec::{Wire, wire_enum};
use crate::entry::outcome::Refusal;
use crate::error::{OperationError, refused};
use crate::groups::gossip::Gossip;
use crate::groups::local::LocalGroup;
use crate::groups::map::{GroupView, Map};
use crate::groups::table::Groups;
use crate::membership::changes::Change;
use crate::protocol::rpc::{Completion, RpcError, numbered_requests};
use crate::replica::running::Running;
use crate::request::client::IfLost;
use crate::upkeep::held::skip_entry;

/// Delay between two steps of an order, and between two looks at the map.
pub(crate) const STEP: Duration = Duration::from_millis(20);

/// Delay before an order that has failed is given again.
const RETRY: Duration = Duration::from_millis(250);

/// An order is given up once it has failed this often. An election fails it once or twice.
const FAILURES_MAX: u32 = 24;

/// How many leaders are asked to hand over to a node. Each failed attempt stops the group for an election.
const TRANSFERS_MAX: usize = 2;

/// Maximum time for an order. A new replica may need a large snapshot.
const ORDER_TIMEOUT: Duration = Duration::from_secs(3600);

/// A learner is promoted once it lacks at most this many entries.
const CAUGHT_UP_ENTRIES: u64 = 1000;

/// Maximum time for adding a learner.
const ADD_TIMEOUT: Duration = Duration::from_secs(3);

/// A learner whose node has been silent for this long is removed.
const LEARNER_SILENCE_MAX: Duration = Duration::from_secs(10);

/// What an operator wants of a group. An order can be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// Make the node a voter.
    Add { node: NodeId },
    /// Remove the node, unless fewer than `voters_min` voters would be left.
    Remove { node: NodeId, voters_min: u32 },
    /// Make the node the leader.
    Lead { node: NodeId },
    /// Skip the entry at which members are held.
    Skip { index: u64 },
}

wire_enum!(Order:
    1 => Add { node },
    2 => Remove { node, voters_min },
    3 => Lead { node },
    4 => Skip { index },
);

numbered_requests! {
    /// For a leader: take the next step of an order.
    2 => StepOrder { order: Order } -> Completion;
    /// For any node: hold a replica of a group, whose committed entry `since` names it as a learner.
    4 => HoldReplica { group: GroupId, since: LogId } -> ();
}

/// Gives orders, and carries them out in the groups that this node leads.
pub struct Orders {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
}

impl Orders {
    pub(crate) fn new(groups: &Arc<Groups>, gossip: &Arc<Gossip>) -> Self {
        Self { groups: Arc::clone(groups), gossip: Arc::clone(gossip) }
    }

    /// RAFT.GROUP TRANSFER: makes a node the leader of a group.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn transfer(
        &self,
        group: GroupId,
        node: NodeId,
    ) -> BoxFuture<'_, Result<(), OperationError>> {
        Box::pin(async move {
            check_voter(&self.view(group).await?, node)?;
            self.check_answers(node).await?;
            self.order(group, Order::Lead { node }).await
        })
    }

    /// A node that has just joined answers probes before it sends news.
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.gossip.answers(node) || self.groups.peers().answers_probes(node)
    }

    pub(crate) async fn check_answers(&self, node: NodeId) -> Result<(), OperationError> {
        let answers = |_: &Map| self.is_alive(node);
        let answers = self.wait_for_map(self.groups.peers().lost_after(), answers);
        if answers.await { Ok(()) } else { Err(OperationError::NodeDown(node)) }
    }

    /// Waits until the map is as wanted. Returns whether it is.
    pub(crate) async fn wait_for_map(
        &self,
        time_limit: Duration,
        is_wanted: impl Fn(&Map) -> bool,
    ) -> bool {
        let began = Instant::now();
        while !is_wanted(&self.groups.look()) {
            if began.elapsed() > time_limit {
                return false;
            }
            sleep(STEP).await;
        }
        true
    }

    pub(crate) async fn view(&self, group: GroupId) -> Result<GroupView, OperationError> {
        // Another node may have made the group a moment ago.
        self.wait_for_map(RETRY, |map| map.group(group).is_some()).await;
        let view = self.groups.map().group(group).map(|route| route.view.clone());
        view.ok_or_else(|| refused(format!("there is no group {group}")))
    }

    /// Repeats an order until it is carried out, and this node's map shows that.
    pub(crate) async fn order(&self, group: GroupId, order: Order) -> Result<(), OperationError> {
        let (began, mut failures, mut terms) = (Instant::now(), 0, BTreeSet::new());
        loop {
            // By the map, because the answer of a leader that is deposed may not arrive.
            if let (Order::Lead { node }, Some(route)) = (order, self.groups.look().group(group))
                && route.view.leader != node
                && terms.insert(route.view.term)
                && terms.len() > TRANSFERS_MAX
            {
                return Err(OperationError::NotTakenOver(node));
            }
            match self.step(group, order).await {
                Ok(Completion::Done) => break,
                Ok(_) if began.elapsed() < ORDER_TIMEOUT => sleep(STEP).await,
                Ok(_) => return Err(Refusal::Unknown.into()),
                Err(text) if failures == FAILURES_MAX => return Err(text),
                Err(_) => {
                    failures += 1;
                    sleep(RETRY).await;
                }
            }
        }
        let shows = |view: &GroupView| match order {
            Order::Add { node } => view.voters.contains(&node),
            Order::Remove { node, .. } => !view.has(node),
            Order::Lead { node } => view.leader == node,
            Order::Skip { .. } => true,
        };
        self.wait_for_map(self.groups.peers().lost_after(), |map| {
            map.group(group).is_some_and(|route| shows(&route.view))
        })
        .await;
        Ok(())
    }

    /// Has the leader of a group take one step of an order.
    pub(crate) async fn step(
        &self,
        group: GroupId,
        order: Order,
    ) -> Result<Completion, OperationError> {
        let group = self.groups.map().group(group).ok_or(Refusal::NoQuorum)?.group.clone();
        match (group.client().call(&StepOrder { order }, IfLost::GiveUp).await, group.local()) {
            (Ok(completion), _) => Ok(completion),
            (Err(RpcError::Failed(error)), _) => Err(error.into()),
            (Err(RpcError::Refused(Refusal::NotLeader)), Some(local)) => {
                self.execute(local, order).await
            }
            (Err(error), _) => Err(error.refusal_or(Refusal::Unknown).into()),
        }
    }

    /// RAFT.ENTRY SKIP in a group.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn skip_entry(
        &self,
        group: GroupId,
        index: u64,
    ) -> BoxFuture<'_, Result<(), OperationError>> {
        Box::pin(async move { self.step(group, Order::Skip { index }).await.map(drop) })
    }

    /// Promotes or removes learners, in case the node that ordered them is gone.
    pub(crate) async fn maintain_learners(&self, raft: &LocalGroup) {
        let map = self.groups.map();
        let Some(route) = map.group(raft.group()).filter(|_| !raft.is_home()) else { return };
        // The map may be behind, and a learner that was removed must not be added again.
        for &node in &route.view.learners {
            if !GroupView::of(raft).is_some_and(|view| view.learners.contains(&node)) {
                continue;
            }
            if let Err(text) = self.execute(raft, Order::Add { node }).await {
                tracing::debug!("node {node} is no voter of group {} yet: {text}", raft.group());
            }
        }
    }

    /// Takes the next step of an order, as the leader.
    pub(crate) async fn execute(
        &self,
        raft: &LocalGroup,
        order: Order,
    ) -> Result<Completion, OperationError> {
        let (Some(running), Some(view)) = (raft.running(), GroupView::of(raft)) else {
            return Ok(Completion::Pending);
        };
        raft.pulses().note_use();
        let is_settled = {
            let members = Arc::clone(&running.raft.metrics().borrow_watched().membership_config);
            *members.log_id() == Some(view.members_at)
                && members.membership().get_joint_config().len() == 1
        };
        let stepped = match order {
            Order::Skip { index } => {
                return skip_entry(raft, index).await.map(|()| Completion::Done);
            }
            _ if !raft.has_quorum() => Err(refused(format!("group {} has no majority", view.id))),
            _ if !is_settled => Ok(()),
            Order::Add { node } if view.voters.contains(&node) => return Ok(Completion::Done),
            Order::Add { node } if view.has(node) => {
                self.promote((raft, running), &view, node).await
            }
            Order::Add { node } => self.add_learner(running, node).await,
            Order::Remove { node, .. } if !view.has(node) => return Ok(Completion::Done),
            Order::Remove { node, voters_min }
                if view.voters.contains(&node) && view.voters.len() <= voters_min as usize =>
            {
                Err(OperationError::TooFewReplicas(view.id))
            }
            Order::Remove { node, .. } if node == running.id => {
                raft.succession.hand_over(None).await.map(drop)
            }
            // The removed node may be the sender, which cannot ask again.
            Order::Remove { node, voters_min } => {
                let removed =
                    raft.changes.change_keeping(Change::Remove(node), voters_min as usize);
                return removed.await.map(|()| Completion::Done);
            }
            Order::Lead { node } if node == running.id => return Ok(Completion::Done),
            Order::Lead { node } => raft.succession.hand_over(Some(node)).await.map(drop),
        };
        stepped.map(|()| Completion::Pending)
    }

    async fn add_learner(&self, running: &Running, node: NodeId) -> Result<(), OperationError> {
        let member = self.groups.nodes().remove(&node).filter(|_| self.gossip.answers(node));
        let added =
            running.raft.add_learner(node, member.ok_or(OperationError::NodeDown(node))?, false);
        match timeout(ADD_TIMEOUT, added).await {
            Ok(Err(error)) => Err(error.into()),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }

    /// Has a learner's node hold a replica, and makes it a voter once it has caught up.
    async fn promote(
        &self,
        (raft, running): (&LocalGroup, &Running),
        view: &GroupView,
        node: NodeId,
    ) -> Result<(), OperationError> {
        let hold = HoldReplica { group: view.id, since: view.members_at };
        let failure = match self.groups.peers().call(node, &hold).await {
            Ok(()) => None,
            Err(RpcError::Failed(error)) => Some(error.into()),
            _ if self.gossip.silent_for(node) < LEARNER_SILENCE_MAX => return Ok(()),
            _ => Some(OperationError::NodeDown(node)),
        };
        let (is_current, has_caught_up) = {
            let metrics = running.raft.metrics();
            let seen = metrics.borrow_watched();
            let matched = seen.replication.as_ref().and_then(|all| *all.get(&node)?);
            let is_near = raft
                .monitor
                .lag_of(running, node, &seen)
                .is_some_and(|lag| lag.entries <= CAUGHT_UP_ENTRIES);
            let at = Some(view.members_at);
            (*seen.membership_config.log_id() == at, is_near && matched >= at)
        };
        match failure {
            _ if !is_current => Ok(()),
            Some(text) => raft
                .changes
                .change_keeping(Change::Remove(node), view.voters.len())
                .await
                .and(Err(text)),
            None if has_caught_up => raft.changes.change(Change::Promote(node)).await,
            None => Ok(()),
        }
    }
}

pub(crate) fn check_voter(view: &GroupView, node: NodeId) -> Result<(), OperationError> {
    match view.voters.contains(&node) {
        true => Ok(()),
        false => Err(refused(format!("node {node} does not hold group {}", view.id))),
    }
}
