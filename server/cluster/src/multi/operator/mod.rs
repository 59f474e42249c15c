//! Operators' commands on groups: split, move, hand over, rebalance, fill and drain nodes.
//!
//! They run on the node that the operator has reached. If that node dies, each group is left in a
//! sound state, at worst with one replica too many, and the command can be given again.

mod relocate;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use holdfast_engine::slots::SLOTS;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, HOME_GROUP, NodeId};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

use super::program::queue::ProgramQueue;
use crate::autopilot::pilot::Splitter;
use crate::entry::action::{Action, Answer};
use crate::entry::outage_errors::STAYS_LOCKED;
use crate::entry::outcome::{Outcome, Refusal, RetryReason};
use crate::error::{OperationError, refused};
use crate::groups::balance::{self, Choice, Zones};
use crate::groups::gossip::Gossip;
use crate::groups::local::LocalGroup;
use crate::groups::map::{GROUPS_MAX, GroupView, Map};
use crate::groups::orders::{Order, Orders, STEP, check_voter};
use crate::groups::table::Groups;
use crate::multi::dispatch::Dispatcher;
use crate::request::read::answer_of;
use crate::request::retry::ROUTING_TIMEOUT;

/// Maximum time that a split waits for the end of a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum time until a new group serves.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(120);

/// How many groups a joining node receives at a time.
const FILLED_AT_ONCE: usize = 4;

pub(super) type Done<'a, T> = BoxFuture<'a, Result<T, OperationError>>;

/// Carries out the commands of operators on groups.
pub struct Operator {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
    dispatcher: Arc<Dispatcher>,
    orders: Arc<Orders>,
    programs: Arc<ProgramQueue>,
}

impl Operator {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        gossip: &Arc<Gossip>,
        dispatcher: &Arc<Dispatcher>,
        orders: &Arc<Orders>,
        programs: &Arc<ProgramQueue>,
    ) -> Self {
        Self {
            groups: Arc::clone(groups),
            gossip: Arc::clone(gossip),
            dispatcher: Arc::clone(dispatcher),
            orders: Arc::clone(orders),
            programs: Arc::clone(programs),
        }
    }

    /// Divides the only group of a new cluster into `count` groups of equal size.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn divide(&self, count: usize) -> Done<'_, ()> {
        Box::pin(async move {
            let mut ids = Vec::new();
            for _ in 1..count {
                ids.push(self.new_id().await?);
            }
            // From the last slots down, so that each key moves once.
            for (nth, id) in ids.iter().enumerate().rev() {
                let at = (nth + 1) * usize::from(SLOTS) / count;
                self.cut(&self.orders.view(HOME_GROUP).await?, at as u16, *id).await?;
            }
            self.wait_until_served(&ids).await?;
            // Until then every member runs scripts, with the limits of that.
            let is_saved =
                |raft: &Arc<LocalGroup>| raft.running().is_none_or(|of| raft.can_reload(of));
            self.orders
                .wait_for_map(SNAPSHOT_TIMEOUT, |_| self.groups.replicas().iter().all(is_saved))
                .await;
            Ok(())
        })
    }

    /// RAFT.GROUP SPLIT: gives the slots from `at` on, or the upper half, to a new group. Returns
    /// once that serves.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn split(&self, group: GroupId, at: Option<u16>) -> Done<'_, ()> {
        Box::pin(async move {
            let view = self.orders.view(group).await?;
            let slots = view.slots;
            let at = at.unwrap_or(slots.first.midpoint(slots.end));
            if !slots.contains(at) || at == slots.first {
                return Err(refused(format!(
                    "group {group} owns the slots {slots}, and both groups must get some of them"
                )));
            }
            if self.groups.map().routes().len() >= GROUPS_MAX {
                return Err(refused(format!("a cluster has at most {GROUPS_MAX} groups")));
            }
            // During a snapshot a split would have to visit all keys. Members make theirs at about
            // the same time.
            let is_saved = |raft: Arc<LocalGroup>| raft.engine().keyspace().is_being_saved();
            self.orders
                .wait_for_map(SNAPSHOT_TIMEOUT, |_| {
                    !self.groups.replica(group).is_some_and(is_saved)
                })
                .await;
            let id = self.new_id().await?;
            self.cut(&view, at, id).await?;
            self.wait_until_served(&[id]).await?;
            tracing::info!("group {id} has the slots from {at} on that group {group} had");
            Ok(())
        })
    }

    /// RAFT.GROUP MOVE: replaces the replica on one node by one on another.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn move_replica(&self, group: GroupId, (from, to): (NodeId, NodeId)) -> Done<'_, ()> {
        Box::pin(async move {
            let view = self.orders.view(group).await?;
            self.check_node(to)?;
            if group == HOME_GROUP {
                return Err(refused("group 0 is on every node: split it, and move the new group"));
            }
            check_voter(&view, from)?;
            if view.voters.contains(&to) {
                return Err(refused(format!("node {to} holds group {group} already")));
            }
            self.orders.check_answers(to).await?;
            self.orders.order(group, Order::Add { node: to }).await?;
            let removed = self
                .orders
                .order(group, Order::Remove { node: from, voters_min: view.voters.len() as u32 });
            removed.await.map_err(|text| {
                OperationError::Incomplete(format!(
                    "node {to} holds the group now, and node {from} may still: {text}"
                ))
            })
        })
    }

    /// RAFT.CLUSTER REBALANCE DRYRUN: what a rebalance would do, one line per step.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn plan_rebalance(&self) -> Done<'_, Vec<String>> {
        Box::pin(async move { Ok(self.balancing_orders().await?.iter().map(describe).collect()) })
    }

    /// RAFT.CLUSTER REBALANCE: begins to spread replicas and leaders evenly, one step at a time.
    /// Returns the steps.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn rebalance(self: &Arc<Self>) -> Done<'_, Vec<String>> {
        Box::pin(async move {
            let turn = self.begin_balancing()?;
            let orders = self.balancing_orders().await?;
            let (lines, operator) = (orders.iter().map(describe).collect(), Arc::clone(self));
            tasks::spawn(async move {
                let _turn = turn;
                for step in orders {
                    match operator.orders.order(step.0, step.1).await {
                        Ok(()) => tracing::info!("rebalanced {}", describe(&step)),
                        Err(text) => tracing::warn!("not rebalanced {}: {text}", describe(&step)),
                    }
                }
            });
            Ok(lines)
        })
    }

    /// Gives a node that has just joined a replica of each group that has too few.
    ///
    /// # Errors
    /// A text for the operator.
    pub(crate) fn fill(&self) -> Done<'_, ()> {
        Box::pin(async move {
            let node = self.groups.id();

            let mut views = self.views().await?;
            views.retain(|view| {
                !view.is_home() && view.voters.len() < self.groups.settings().replicas_per_group()
            });
            let orders =
                stream::iter(views).map(|view| self.orders.order(view.id, Order::Add { node }));
            orders.buffer_unordered(FILLED_AT_ONCE).collect::<Vec<_>>().await.into_iter().collect()
        })
    }

    /// RAFT.NODE REMOVE: moves a node's replicas to other nodes, then removes it from the cluster.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn drain(&self, node: NodeId) -> Done<'_, ()> {
        Box::pin(async move {
            self.check_node(node)?;
            let _turn = self.begin_balancing()?;
            loop {
                let views = self.views().await?;
                let mut others = self.joined_nodes();
                others.remove(&node);
                let count = others.len();
                others.retain(|other, _| self.orders.is_alive(*other));
                if others.len() <= count / 2 {
                    return Err(refused("this would leave no majority of nodes that answer"));
                }
                let Some(view) = views.iter().find(|view| !view.is_home() && view.has(node)) else {
                    let remove = Order::Remove { node, voters_min: 1 };
                    return self.orders.order(HOME_GROUP, remove).await;
                };
                let mut staying = view.voters.iter().filter(|voter| **voter != node).count();
                if view.voters.contains(&node)
                    && staying < self.groups.settings().replicas_per_group()
                    && let Some(node) = (Choice { view, views: &views, nodes: &others }).to_add()
                {
                    self.orders.order(view.id, Order::Add { node }).await?;
                    staying += 1;
                }
                // A move at the same time may count on the same new replica.
                let voters_min =
                    staying.min(self.groups.settings().replicas_per_group()).max(1) as u32;
                self.orders.order(view.id, Order::Remove { node, voters_min }).await?;
            }
        })
    }

    fn begin_balancing(&self) -> Result<OwnedSemaphorePermit, OperationError> {
        let turn = Arc::clone(&self.groups.home().operations.balancing).try_acquire_owned();
        turn.map_err(|_| refused("a rebalance or a removal is under way: see RAFT.GROUP LIST"))
    }

    async fn balancing_orders(&self) -> Result<Vec<(GroupId, Order)>, OperationError> {
        let nodes = self.joined_nodes();
        for node in nodes.keys() {
            self.orders.check_answers(*node).await?;
        }
        Ok(balance::orders(
            &self.views().await?,
            &nodes,
            self.groups.settings().replicas_per_group(),
        ))
    }

    /// The nodes that have finished joining. Without the autopilot, all of them vote in group 0.
    fn joined_nodes(&self) -> Zones {
        let (voters, members) =
            self.groups.home().running().map(|running| running.voters()).unwrap_or_default();
        let joined = members
            .into_keys()
            .filter(|id| voters.contains(id) || self.groups.settings().autopilot().is_some());
        joined.map(|id| (id, self.groups.peers().zone_of(id))).collect()
    }

    fn check_node(&self, node: NodeId) -> Result<(), OperationError> {
        self.groups.nodes().get(&node).map(drop).ok_or(OperationError::NoSuchNode(node))
    }

    async fn views(&self) -> Result<Vec<GroupView>, OperationError> {
        if !self.orders.wait_for_map(ROUTING_TIMEOUT, Map::is_complete).await {
            return Err(Refusal::NoQuorum.into());
        }
        Ok(self.groups.map().routes().iter().map(|route| route.view.clone()).collect())
    }

    async fn new_id(&self) -> Result<GroupId, OperationError> {
        self.orders.wait_for_map(ROUTING_TIMEOUT, |map| map.group(HOME_GROUP).is_some()).await;
        match self.dispatcher.act(HOME_GROUP, &Action::NewGroup).await {
            Some(Answer::Numbers { numbers }) if numbers.len() == 1 => Ok(numbers[0] as GroupId),
            _ => Err(Refusal::NoQuorum.into()),
        }
    }

    /// Proposes a split, again while transactions are prepared in the group.
    async fn cut(&self, view: &GroupView, at: u16, group: GroupId) -> Result<(), OperationError> {
        self.fix_spread_keys().await?;
        let (split, began) = (Action::Split { slots: view.slots, at, group }, Instant::now());
        let mut may_have_run = false;
        while began.elapsed() < ROUTING_TIMEOUT {
            let map = self.groups.map();
            let Some(route) = map.group(view.id) else { break };
            let end = self.dispatcher.propose(route, &split.items()).await;
            match end.and_then(|mut outcomes| outcomes.pop().ok_or(Refusal::Unknown)) {
                Ok(Outcome::NotExecuted(RetryReason::Locked)) => sleep(STEP).await,
                // It cannot run twice, because the group has other slots afterwards.
                Err(Refusal::Unknown) => may_have_run = true,
                _ if may_have_run => return Ok(()),
                Ok(Outcome::NotExecuted(RetryReason::Moved | RetryReason::NotRun)) => {
                    return Err(refused("the group has just changed: see RAFT.GROUP LIST"));
                }
                end => return answer_of(end).map(drop).map_err(Into::into),
            }
        }
        if may_have_run { Ok(()) } else { Err(STAYS_LOCKED.into()) }
    }

    async fn wait_until_served(&self, ids: &[GroupId]) -> Result<(), OperationError> {
        let are_up = |map: &Map| {
            ids.iter().all(|id| map.group(*id).is_some_and(|route| self.gossip.is_up(route)))
        };
        match self.orders.wait_for_map(SPLIT_TIMEOUT, are_up).await {
            true => Ok(()),
            false => Err(OperationError::Incomplete(
                "the new group does not serve yet: see RAFT.GROUP LIST".into(),
            )),
        }
    }

    /// Before the first split: puts this node's `raft-spread-keys` into the log, so that all members cut alike.
    async fn fix_spread_keys(&self) -> Result<(), OperationError> {
        let (home, keyspace) = (self.groups.home(), self.groups.home().engine().keyspace());
        if keyspace.was_divided() {
            return Ok(());
        }
        // Another node may have answered CONFIG SET a moment ago.
        home.reader.barrier().await?;
        let prefixes = self.groups.settings().spread_keys();
        if prefixes == keyspace.colocation().spread() {
            return Ok(());
        }
        let answer = self.dispatcher.act(HOME_GROUP, &Action::Spread { prefixes }).await;
        answer.map(drop).ok_or_else(|| Refusal::NoQuorum.into())
    }
}

fn describe((group, order): &(GroupId, Order)) -> String {
    match order {
        Order::Add { node } => format!("group {group}: add node {node}"),
        Order::Remove { node, .. } => format!("group {group}: remove node {node}"),
        Order::Lead { node } => format!("group {group}: transfer to node {node}"),
        Order::Skip { index } => format!("group {group}: skip entry {index}"),
    }
}

impl Splitter for Operator {
    fn split_at(&self, group: GroupId, at: u16) -> Done<'_, ()> {
        self.split(group, Some(at))
    }
}
