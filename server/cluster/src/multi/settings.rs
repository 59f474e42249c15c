//! Carries the settings that an engine needs from group 0 to the other groups: shared ones through their logs.

use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use holdfast_engine::keyspace::Keyspace;
use holdfast_raft::types::{GroupId, HOME_GROUP};

use crate::entry::action::{Action, Answer};
use crate::groups::gossip::Gossip;
use crate::groups::local::LocalGroup;
use crate::groups::table::Groups;
use crate::multi::dispatch::Dispatcher;
use crate::replica::Replica;
use crate::request::read::index::ReadLocation;

/// These follow `maxmemory-policy` and its like, which each node has for itself.
const OWN: [&str; 3] = ["use_recorded", "lfu_log_factor", "lfu_decay_time"];

fn limits_of(keyspace: &Keyspace) -> Vec<(String, i64)> {
    let mut limits = Vec::new();
    keyspace.limits().each(|name, value| limits.push((name.to_owned(), value)));
    limits.retain(|(name, _)| !OWN.contains(&name.as_str()));
    limits
}

/// Gives a replica the limits that its node has for itself. A snapshot brings those of another node.
pub fn take_own_limits(home: &Replica, replica: &Replica) {
    let [home, own] = [home, replica].map(|raft| raft.engine().keyspace().limits());
    let mut old = Vec::new();
    own.each(|name, value| old.push((name, value)));
    home.each(|name, value| {
        if OWN.contains(&name) && !old.contains(&(name, value)) {
            own.set(name, value);
        }
    });
}

/// Gives the other groups the settings of group 0.
pub struct SettingsSync {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
    dispatcher: Arc<Dispatcher>,
}

impl SettingsSync {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        gossip: &Arc<Gossip>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Self {
        Self {
            groups: Arc::clone(groups),
            gossip: Arc::clone(gossip),
            dispatcher: Arc::clone(dispatcher),
        }
    }

    /// What a group lacks of this node's settings, as far as its replica here shows.
    fn adjustment(&self, group: GroupId) -> Option<Action> {
        let home = self.groups.home();
        let (limits, token) =
            (limits_of(home.engine().keyspace()), self.groups.settings().token_floor());
        let has_all = self.groups.replica(group).is_some_and(|replica| {
            let own = replica.engine().keyspace();
            replica.leads() && limits == limits_of(own) && token <= own.locks().token()
        });
        (group != HOME_GROUP && !has_all).then_some(Action::Adjust { limits, token })
    }

    /// Gives all groups the settings that this node has just applied. One that is down gets them later.
    pub fn spread_settings(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let map = self.groups.map();
            let routes: Vec<_> =
                map.routes().iter().filter(|route| self.gossip.is_up(route)).collect();
            join_all(routes.into_iter().map(|route| self.adjust(route.view.id))).await;
        })
    }

    /// Makes all later tokens of group 0 greater than `token`. Returns whether that is known to be committed.
    pub fn raise_tokens(&self, token: u64) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            // Not through the dispatcher, which does not know the group right after the founding.
            let items = Action::Adjust { limits: Vec::new(), token }.items();
            let executed = self.groups.home().client.write(&items).await;
            executed.is_ok_and(|executed| executed.outcomes.first().and_then(Answer::of).is_some())
        })
    }

    async fn adjust(&self, group: GroupId) {
        if let Some(action) = self.adjustment(group) {
            self.dispatcher.act(group, &action).await;
        }
    }

    /// As the leader of a group: makes up for a change of the settings that it has missed.
    pub(super) async fn follow_settings(&self, raft: &LocalGroup) {
        let has_left =
            || raft.applied().ledger().layout.has_source && !self.groups.settings().has_source();
        if has_left()
            && matches!(self.groups.home().reader.barrier().await, Ok(ReadLocation::Here(_)))
            && has_left()
        {
            self.dispatcher.act(raft.group(), &Action::LeaveSource).await;
        }
        // This node's own settings may be the older ones.
        if self.adjustment(raft.group()).is_some()
            && matches!(self.groups.home().reader.barrier().await, Ok(ReadLocation::Here(_)))
        {
            self.adjust(raft.group()).await;
        }
    }
}
