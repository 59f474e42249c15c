//! The loop at the leader of group 0: it gathers the facts, and takes one step of the plan.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::types::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use super::plan::{Facts, Health, Step};
use super::setbacks::Setbacks;
use super::weight::{GetOutgrown, GroupSizes, Outgrown};
use crate::error::OperationError;
use crate::groups::gossip::Gossip;
use crate::groups::map::{GROUPS_MAX, GroupView};
use crate::groups::orders::{Order, Orders};
use crate::groups::table::Groups;
use crate::membership::changes::Change;
use crate::protocol::rpc::{EncodedReply, numbered_requests};
use crate::settings::Autopilot;
use crate::state::operations::Report;

const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How often the other nodes copy the leader's report.
const COPY_EVERY: Duration = Duration::from_secs(1);
/// Load moves to a node once it has answered for this long. Each gap doubles that for it, up to the limit.
const STEADY_AFTER: Duration = Duration::from_secs(2);
const STEADY_AFTER_MAX: Duration = Duration::from_secs(300);
/// A node is not behind while it lacks no more entries than this.
const BEHIND_ENTRIES: u64 = 10_000;

/// What the loop has seen during this node's term. It only delays and orders steps.
#[derive(Default)]
struct Seen {
    /// Since when each node answers, and for how long it must.
    answering: BTreeMap<NodeId, (Option<Instant>, Duration)>,
    failed: BTreeMap<Step, (Instant, String)>,
    setbacks: Setbacks,
}

impl Seen {
    fn note_silence(&mut self, id: NodeId) {
        if let Some((since, needed)) = self.answering.get_mut(&id)
            && let Some(since) = since.take()
        {
            *needed = if since.elapsed() > STEADY_AFTER_MAX {
                STEADY_AFTER
            } else {
                STEADY_AFTER_MAX.min(2 * *needed)
            };
        }
    }

    fn is_steady(&mut self, id: NodeId) -> bool {
        let (since, needed) = self.answering.entry(id).or_insert((None, STEADY_AFTER));
        since.get_or_insert_with(Instant::now).elapsed() >= *needed
    }
}

fn describe(step: Step) -> String {
    match step {
        Step::Remove(group, node, _) => format!("group {group}: node {node} no longer votes"),
        Step::Add(group, node) => {
            format!("group {group}: node {node} votes, because a voter was missing")
        }
        Step::Forget(node) => format!("node {node} is replaced, and leaves the cluster"),
        Step::Spread(group, node) => {
            format!("group {group}: node {node} votes, to spread the replicas")
        }
        Step::Lead(group, node) => format!("group {group}: node {node} leads"),
        Step::Split(group, at) => format!("group {group}: a new group has the slots from {at} on"),
    }
}

numbered_requests! {
    /// For the leader of group 0: the report of its autopilot.
    19 => GetReport {} -> Report;
}

impl EncodedReply for Report {}

/// What divides a group that has outgrown its limit.
pub(crate) trait Splitter: Send + Sync {
    /// Gives the slots from `at` on to a new group.
    fn split_at(&self, group: GroupId, at: u16) -> BoxFuture<'_, Result<(), OperationError>>;
}

/// The autopilot of one node. It acts while that leads group 0.
pub(crate) struct Pilot {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
    orders: Arc<Orders>,
    splitter: Arc<dyn Splitter>,
    sizes: Arc<GroupSizes>,
}

impl Pilot {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        gossip: &Arc<Gossip>,
        orders: &Arc<Orders>,
        splitter: Arc<dyn Splitter>,
        sizes: &Arc<GroupSizes>,
    ) -> Self {
        Self {
            groups: Arc::clone(groups),
            gossip: Arc::clone(gossip),
            orders: Arc::clone(orders),
            splitter,
            sizes: Arc::clone(sizes),
        }
    }

    /// Runs until the process ends.
    pub(crate) async fn steer(self) {
        let (home, mut seen) = (self.groups.home(), Seen::default());
        while let Some(pilot) = home.env().settings.autopilot() {
            if !home.leads() {
                seen = Seen::default();
                self.copy_report().await;
                continue;
            }
            let (steps, mut waits) = match self.obstacle(pilot) {
                Some(obstacle) => (Vec::new(), vec![obstacle.to_owned()]),
                None => {
                    let facts = self.facts(pilot, &mut seen);
                    seen.setbacks.look(&facts.views);
                    self.plan(&facts, &seen.setbacks).await
                }
            };
            seen.failed.retain(|step, _| steps.contains(step));
            waits.extend(seen.failed.values().map(|(_, text)| text.clone()));
            home.operations.note_waits(waits);
            // One that fails again and again must not keep the others waiting.
            let Some(step) =
                steps.into_iter().min_by_key(|step| seen.failed.get(step).map(|(at, _)| *at))
            else {
                sleep(LOOK_EVERY).await;
                continue;
            };
            home.operations.report().waits_for.push(format!("the change \"{}\"", describe(step)));
            let mut leader = home.known().follow_leader();
            let taken = tokio::select! {
                biased;
                _ = leader.wait_for(|_| !home.leads()) => continue,
                taken = self.take(step) => taken,
            };
            if let Step::Lead(group, node) = step {
                seen.setbacks.note_try(group, node);
            }
            match taken {
                Ok(()) => home.operations.note_action(home.date().0, describe(step)),
                Err(text) => {
                    seen.failed.insert(
                        step,
                        (Instant::now(), format!("another try at \"{}\": {text}", describe(step))),
                    );
                    sleep(COPY_EVERY).await;
                }
            }
        }
    }

    async fn copy_report(&self) {
        let (home, mut changes) = (self.groups.home(), self.groups.home().known().follow_leader());
        let leader = home.known().leadership().leader.map_or(0, |(id, _)| id);
        match self.groups.peers().call(leader, &GetReport {}).await {
            Ok(report) if !home.leads() => *home.operations.report() = report,
            _ => {
                home.operations.report().waits_for =
                    vec!["a leader of group 0 with raft-peers".to_owned()]
            }
        }
        let _ = tokio::time::timeout(COPY_EVERY, changes.changed()).await;
    }

    fn obstacle(&self, pilot: Autopilot) -> Option<&'static str> {
        let home = self.groups.home();
        let is_balancing = |id: &NodeId| {
            home.peers().answers_probes(*id)
                && home.peers().reach().vitals(*id, |of| of.is_balancing) == Some(true)
        };
        let is_operated =
            home.operations.is_balancing() || self.groups.nodes().keys().any(is_balancing);
        home.monitor
            .autopilot_obstacle(pilot)
            .or(is_operated.then_some("an operator's REBALANCE or REMOVE to end"))
            .or((!self.groups.look().is_complete()).then_some("news of all groups"))
    }

    fn facts(&self, pilot: Autopilot, seen: &mut Seen) -> Facts {
        let (home, members) = (self.groups.home(), self.groups.nodes());
        seen.answering.retain(|id, _| members.contains_key(id));
        let least = home.applied().next_index().saturating_sub(BEHIND_ENTRIES);
        let mut health_of = |id| {
            if id != self.groups.id()
                && !(home.peers().answers_probes(id) && self.gossip.answers(id))
            {
                seen.note_silence(id);
                // The silence may have been this node's own, if it has only just become the leader.
                let is_lost = home.led_for() > STEADY_AFTER
                    && !home.peers().answers_probes(id)
                    && pilot.replace_after.is_some_and(|limit| self.gossip.silent_for(id) >= limit);
                return if is_lost { Health::Lost } else { Health::Silent };
            }
            let is_steady = seen.is_steady(id);
            match home
                .peers()
                .reach()
                .vitals(id, |of| of.is_in_doubt || of.receives.1 > 0 || of.next_index <= least)
            {
                Some(true) => Health::Behind,
                _ if is_steady => Health::Steady,
                _ => Health::Recent,
            }
        };
        let nodes =
            members.into_keys().map(|id| (id, (health_of(id), home.peers().zone_of(id)))).collect();
        Facts {
            pilot,
            replicas: self.groups.settings().replicas_per_group(),
            nodes,
            views: self.groups.map().routes().iter().map(|of| of.view.clone()).collect(),
        }
    }

    /// The possible steps, and what keeps the cluster from being as it should.
    async fn plan(&self, facts: &Facts, setbacks: &Setbacks) -> (Vec<Step>, Vec<String>) {
        let (map, members) = (self.groups.map(), self.groups.nodes());
        let obstacle = |view: &GroupView| match view.learners.first().filter(|_| !view.is_home()) {
            _ if !map.group(view.id).is_some_and(|route| self.gossip.is_up(route)) => {
                Some(format!("a majority in group {}", view.id))
            }
            learner => learner.map(|node| format!("node {node} to catch up in group {}", view.id)),
        };
        let (mut steps, mut waits): (_, Vec<_>) = (
            facts.steps(|view| obstacle(view).is_none()),
            facts.views.iter().filter_map(obstacle).collect(),
        );
        for (id, member) in &members {
            let must_wait = |step: &mut Step| {
                matches!(step, Step::Lead(_, node) if node == id)
                    && (setbacks.is_paused(*id) || self.groups.peers().has_poor_link_to(*id))
            };
            let has_lost_lead = steps.extract_if(.., must_wait).count() > 0;
            let what = match facts.nodes.get(id).map(|of| of.0) {
                Some(Health::Lost) => "to come back, or for a spare node",
                Some(Health::Silent) => "to answer",
                Some(Health::Behind) => "to catch up",
                Some(Health::Recent) => "to stay up for a while",
                _ if has_lost_lead => "to be tried as a leader again: check its disk and links",
                Some(Health::Steady) | None => continue,
            };
            waits.push(format!("node {id} at {} {what}", member.client_addr));
        }
        if members.len() < facts.pilot.expect {
            waits.push(format!(
                "more nodes: there are {} of {} (raft-expect)",
                members.len(),
                facts.pilot.expect
            ));
        }
        if steps.is_empty() && facts.pilot.split_len > 0 && facts.is_calm() {
            for node in
                facts.nodes.iter().filter(|(_, of)| of.0 == Health::Steady).map(|(id, _)| *id)
            {
                let outgrown: Vec<Outgrown> = self
                    .groups
                    .peers()
                    .call_or(node, GetOutgrown {}, async { Ok(self.sizes.outgrown()) })
                    .await
                    .unwrap_or_default();
                for Outgrown { group, at, .. } in outgrown
                    .into_iter()
                    .filter(|of| map.group(of.group).is_some_and(|now| now.view.slots == of.slots))
                {
                    match at {
                        _ if facts.views.len() >= GROUPS_MAX => waits.push(format!("group {group} to shrink: there are {GROUPS_MAX} groups already")),
                        Some(at) => steps.push(Step::Split(group, at)),
                        None => waits.push(format!("group {group} to shrink: most of it is in one slot, which cannot be split")),
                    }
                }
            }
        }
        (steps, waits)
    }

    async fn take(&self, step: Step) -> Result<(), OperationError> {
        match step {
            Step::Add(0, node) | Step::Spread(0, node) => {
                self.groups.home().changes.change(Change::Promote(node)).await
            }
            Step::Remove(0, node, _) => {
                self.groups.home().changes.change(Change::Demote(node)).await
            }
            Step::Forget(node) => self.groups.home().changes.change(Change::Remove(node)).await,
            Step::Add(group, node) | Step::Spread(group, node) => {
                self.orders.order(group, Order::Add { node }).await
            }
            Step::Remove(group, node, voters) => {
                self.orders
                    .order(group, Order::Remove { node, voters_min: voters as u32 - 1 })
                    .await
            }
            Step::Lead(group, node) => self.orders.order(group, Order::Lead { node }).await,
            Step::Split(group, at) => self.splitter.split_at(group, at).await,
        }
    }
}
