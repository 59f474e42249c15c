//! Carries the settings that an engine needs from group 0 to the other groups: shared ones through their logs.

use futures_util::future::{BoxFuture, join_all};
use holdfast_engine::keyspace::Keyspace;

use crate::entry::action::Action;
use crate::groups::message::Message;
use crate::groups::table::Cluster;
use crate::remote::ReadPoint;
use crate::replica::node::RaftNode;

/// These follow `maxmemory-policy` and its like, which each node has for itself.
const OWN: [&str; 3] = ["use_recorded", "lfu_log_factor", "lfu_decay_time"];

fn limits_of(keyspace: &Keyspace) -> Vec<(String, i64)> {
    let mut limits = Vec::new();
    keyspace.limits().each(|name, value| limits.push((name.to_owned(), value)));
    limits.retain(|(name, _)| !OWN.contains(&name.as_str()));
    limits
}

impl RaftNode {
    /// Gives this replica the limits that its node has for itself. A snapshot brings those of another node.
    pub fn take_own_limits(&self) {
        let [home, own] =
            [self.home(), self].map(|raft| raft.surroundings.engine().keyspace().limits());
        let mut old = Vec::new();
        own.each(|name, value| old.push((name, value)));
        home.each(|name, value| {
            if OWN.contains(&name) && !old.contains(&(name, value)) {
                own.set(name, value);
            }
        });
    }
}

impl Cluster {
    /// What a group lacks of this node's settings, as far as `raft` shows.
    fn adjustment(&self, raft: &RaftNode) -> Option<Action> {
        let [home, own] = [&*self.home, raft].map(|raft| raft.surroundings.engine().keyspace());
        let (limits, token) = (limits_of(home), self.machine.token_floor());
        let has_all = raft.leads() && limits == limits_of(own) && token <= own.locks().token();
        (raft.group != 0 && self.home.logs_records() && !has_all)
            .then_some(Action::Adjust { limits, token })
    }

    /// Gives all groups the settings that this node has just applied. One that is down gets them later.
    pub fn spread_settings(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let map = self.map();
            let routes: Vec<_> = map.routes().iter().filter(|route| self.is_up(route)).collect();
            join_all(routes.into_iter().map(|route| self.adjust(&route.raft))).await;
        })
    }

    /// Waits until the nodes that answer have the settings that this one has, `raft-wait-timeout` at most.
    pub fn wait_for_settings(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let request = Message::Applies { next: self.home.applied().next_index() }.request();
            let others = self
                .nodes()
                .into_keys()
                .filter(|id| *id != self.id() && self.home.answers_probes(*id));
            join_all(others.map(|id| self.home.ask_node(id, &request, self.home.wait_timeout())))
                .await;
        })
    }

    async fn adjust(&self, raft: &RaftNode) {
        if let Some(action) = self.adjustment(raft) {
            self.act(raft.group, &action).await;
        }
    }

    /// As the leader of a group: makes up for a change of the settings that it has missed.
    pub(super) async fn follow_settings(&self, raft: &RaftNode) {
        let has_left = || raft.applied().ledger().layout.has_source && !self.machine.has_source();
        if has_left() && matches!(self.home.read().await, Ok(ReadPoint::Here(_))) && has_left() {
            self.act(raft.group, &Action::LeaveSource).await;
        }
        // This node's own settings may be the older ones.
        if self.adjustment(raft).is_some()
            && matches!(self.home.read().await, Ok(ReadPoint::Here(_)))
        {
            self.adjust(raft).await;
        }
    }
}
