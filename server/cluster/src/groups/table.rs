//! The groups of a node: its replicas, and its map.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use holdfast_engine::command::Args;
use holdfast_engine::handler::Command;
use holdfast_engine::slots::SlotRange;
use holdfast_raft::types::{GroupId, HOME_GROUP, Member, NodeId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::local::{Group, LocalGroup};
use super::map::{GroupView, Map, Route};
use crate::membership::status::DataCounts;
use crate::peers::Peers;
use crate::protocol::rpc::numbered_requests;
use crate::replica::known_leader::Leadership;
use crate::request::client::LeaderClient;
use crate::settings::Settings;

numbered_requests! {
    /// For any node: answer once it has applied the entries of group 0 below this index.
    26 => AwaitApplied { next: u64 } -> ();
}

/// The groups as one node knows them. With one group that is just [`Groups::home`].
pub struct Groups {
    home: Arc<LocalGroup>,
    map: watch::Sender<Arc<Map>>,
    /// The replicas whose Raft runs.
    replicas: Mutex<BTreeMap<GroupId, Arc<LocalGroup>>>,
    /// Locked while a replica is created or discarded.
    placing: tokio::sync::Mutex<()>,
    /// As their groups have told them. The map cuts ranges that overlap.
    views: Mutex<BTreeMap<GroupId, GroupView>>,
    remotes: Mutex<BTreeMap<GroupId, Arc<LeaderClient>>>,
}

impl Groups {
    pub(crate) fn new(home: &Arc<LocalGroup>) -> Self {
        let (map, placing, views, remotes) = Default::default();
        Self {
            home: Arc::clone(home),
            replicas: Mutex::new(BTreeMap::from([(HOME_GROUP, Arc::clone(home))])),
            map,
            placing,
            views,
            remotes,
        }
    }

    pub(crate) fn peers(&self) -> &Arc<Peers> {
        self.home.peers()
    }

    pub(crate) fn settings(&self) -> &Settings {
        self.peers().settings()
    }

    /// The id of this node; 0 outside a cluster.
    pub(crate) fn id(&self) -> NodeId {
        self.peers().id()
    }

    pub(crate) fn maps(&self) -> watch::Receiver<Arc<Map>> {
        self.map.subscribe()
    }

    pub(crate) fn told_views(&self) -> Vec<GroupView> {
        self.views.lock().values().cloned().collect()
    }

    pub(crate) fn placing(&self) -> &tokio::sync::Mutex<()> {
        &self.placing
    }

    pub(crate) fn insert(&self, replica: &Arc<LocalGroup>) {
        let earlier = self.replicas.lock().insert(replica.group(), Arc::clone(replica));
        assert!(earlier.is_none(), "Invariant: a node has one replica of a group");
    }

    pub(crate) fn remove(&self, group: GroupId) {
        assert_ne!(group, HOME_GROUP, "Invariant: group 0 is on every node");
        self.replicas.lock().remove(&group);
    }

    /// The way to a group's leader that needs no replica.
    pub(crate) fn remote(&self, group: GroupId) -> Arc<LeaderClient> {
        Arc::clone(self.remotes.lock().entry(group).or_insert_with(|| {
            Arc::new(LeaderClient::remote(group, self.peers(), self.home.client.given_up()))
        }))
    }

    /// The node's replica of group 0.
    #[must_use]
    pub fn home(&self) -> &Arc<LocalGroup> {
        &self.home
    }

    /// The slot that decides which group has a key, as far as this node knows.
    #[must_use]
    pub fn slot_of(&self, key: &[u8]) -> u16 {
        self.home.engine().keyspace().colocation().slot_of(key)
    }

    /// Whether a group was merged into another, and is gone.
    pub(crate) fn is_retired(&self, group: GroupId) -> bool {
        group != HOME_GROUP && self.home.applied().ledger().layout.retired.contains(&group)
    }

    /// The current map.
    #[must_use]
    pub fn map(&self) -> Arc<Map> {
        Arc::clone(&self.map.borrow())
    }

    /// The group that owns all these slots, if one is known to.
    #[must_use]
    pub fn owner_of(&self, slots: &[u16]) -> Option<Group> {
        let map = self.map();
        // A node that has no data yet knows only group 0.
        let Some(route) = map.owner(*slots.first()?) else {
            return map.routes().is_empty().then(|| Group::Local(Arc::clone(&self.home)));
        };
        slots.iter().all(|slot| route.view.slots.contains(*slot)).then(|| route.group.clone())
    }

    /// This node's replica of a group.
    #[must_use]
    pub fn replica(&self, group: GroupId) -> Option<Arc<LocalGroup>> {
        self.replicas.lock().get(&group).map(Arc::clone)
    }

    /// Whether this node has a replica of a group. Waits a moment for it, because another member may
    /// have applied a split a little earlier.
    pub(crate) async fn has_replica_soon(&self, group: GroupId) -> bool {
        const TIMEOUT: Duration = Duration::from_millis(250);
        let mut changes = self.home.directory.changes();
        let started =
            async { while self.replica(group).is_none() && changes.changed().await.is_ok() {} };
        timeout(TIMEOUT, started).await.is_ok()
    }

    /// All replicas of this node.
    #[must_use]
    pub fn replicas(&self) -> Vec<Arc<LocalGroup>> {
        self.replicas.lock().values().map(Arc::clone).collect()
    }

    /// Whether this node has caught up in every group in which it votes.
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        let map = self.map();
        let mut voting = map.routes().iter().filter(|route| route.view.voters.contains(&self.id()));
        self.home.monitor.has_caught_up()
            && !self.has_stuck_entries()
            && map.is_complete()
            && voting
                .all(|route| route.group.local().is_some_and(|local| local.monitor.has_caught_up()))
    }

    /// Whether entries do not get through between this node and the leader of any group, or from this leader to a majority.
    #[must_use]
    pub fn has_stuck_entries(&self) -> bool {
        let peers = self.peers();
        let leads = |id: NodeId| {
            self.home.known().other_in(self.home.term()) == Some(id)
                || self.map().routes().iter().any(|route| route.view.leader == id)
        };
        peers.reach().stalls.blocked().into_iter().any(|id| leads(id) && peers.answers_probes(id))
            || !peers.stuck_senders().is_empty()
            || self.home.succession.is_stuck()
    }

    /// Whether this node has a replica of every group in which it votes, as far as it can know.
    pub(crate) fn holds_all_replicas(&self) -> bool {
        let map = self.map();
        let mut voting = map.routes().iter().filter(|route| route.view.voters.contains(&self.id()));
        map.is_complete() && voting.all(|route| self.replica(route.view.id).is_some())
    }

    /// Whether a node may hold other groups than 0.
    #[must_use]
    pub fn must_drain(&self, node: NodeId) -> bool {
        let map = self.look();
        !map.is_complete() || map.routes().iter().any(|of| !of.view.is_home() && of.view.has(node))
    }

    /// Whether there are or were several groups, or work across groups is open.
    pub(crate) fn are_several(&self) -> bool {
        self.home.engine().keyspace().was_divided()
            || self.home.open_transactions() != (0, 0)
            || self.replicas().len() > 1
            || self.map().routes().iter().any(|route| route.view.slots != SlotRange::ALL)
    }

    /// All nodes of the cluster.
    #[must_use]
    pub fn nodes(&self) -> BTreeMap<NodeId, Member> {
        self.home.running().map(|running| running.voters().1).unwrap_or_default()
    }

    /// Updates the map from this node's replicas, and returns it.
    pub fn look(&self) -> Arc<Map> {
        self.learn(Vec::new());
        self.map()
    }

    /// Updates the map from this node's replicas and from what another node knows.
    pub(crate) fn learn(&self, told: Vec<GroupView>) {
        let mut views = self.views.lock();
        let mut voting = BTreeMap::new();
        let own = self.replicas().into_iter().filter_map(|replica| {
            let view = GroupView::of(&replica)?;
            if view.voters.contains(&self.id()) {
                voting.insert(view.id, replica);
            }
            Some(view)
        });
        for view in own.chain(told) {
            match views.get_mut(&view.id) {
                Some(known) => known.merge(view),
                None => _ = views.insert(view.id, view),
            }
        }
        views.retain(|id, _| !self.is_retired(*id));
        let routes = views.values().map(|view| self.route(view, voting.remove(&view.id)));
        let map = Map::new(routes.collect());
        if map == *self.map() {
            return;
        }
        self.map.send_replace(Arc::new(map));
        if views.values().any(|view| view.slots != SlotRange::ALL) {
            self.peers().trunks().begin_use();
        }
        drop(views);
        self.home.directory.announce();
    }

    fn route(&self, view: &GroupView, replica: Option<Arc<LocalGroup>>) -> Route {
        if view.is_home() {
            return Route { view: view.clone(), group: Group::Local(Arc::clone(&self.home)) };
        }
        // Kept up to date even beside a replica, because clients may still wait through it.
        let remote = self.remote(view.id);
        // Connections take the address from group 0.
        let leader = (view.leader != 0).then(|| (view.leader, Member::default()));
        remote.known().update(&Leadership { leader, here: false, term: view.term }, |_| {});
        let replica = replica.filter(|_| view.voters.contains(&self.id()));
        Route { view: view.clone(), group: replica.map_or(Group::Remote(remote), Group::Local) }
    }

    /// Waits until the nodes that answer have the settings that this one has, `raft-wait-timeout` at most.
    pub fn wait_for_settings(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let request = AwaitApplied { next: self.home.applied().next_index() };
            let others = self
                .nodes()
                .into_keys()
                .filter(|id| *id != self.id() && self.peers().answers_probes(*id));
            join_all(others.map(|id| self.home.call(id, &request, self.peers().wait_timeout())))
                .await;
        })
    }

    /// What has happened to the data of this node's replicas.
    #[must_use]
    pub fn data_counts(&self) -> DataCounts {
        let mut counts = DataCounts::default();
        for replica in self.replicas() {
            let applied = replica.applied();
            counts.unchanged_waits += applied.unchanged_waits.load(Relaxed);
            counts.reloads += applied.reloads.load(Relaxed);
            counts.compared_shards += applied.comparisons.count.load(Relaxed);
            counts.differences += applied.comparisons.differences.load(Relaxed);
            counts.slowed_percent =
                counts.slowed_percent.max(replica.leader.executor().brake().closed_percent());
        }
        counts
    }

    /// The group that owns all keys of a command, if one is known to.
    #[must_use]
    pub fn owner_of_keys(&self, row: &Command, args: Args<'_>) -> Option<Group> {
        let mut slots = Vec::new();
        row.each_named_key(args, |key| slots.push(self.slot_of(key)));
        self.owner_of(&slots)
    }
}
