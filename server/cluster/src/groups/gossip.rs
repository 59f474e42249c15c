//! What nodes tell one another outside of Raft: how they are, and their maps.
//!
//! Each node sends news to each other node periodically, and after a change in the groups that it
//! leads. News have a checksum of the map, and the map follows only if the other node's differs. A node
//! without a replica of a group learns from this who leads it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::keyspace::DbSize;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::DbIndex;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, NodeId};
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::local::LocalGroup;
use super::map::{GroupView, Map, Route};
use super::table::Groups;
use crate::entry::codec::{Wire, wire_struct};
use crate::protocol::rpc::{Completion, numbered_requests};
use crate::replica::Replica;
use crate::state::role::Role;

/// How often a node sends news while nothing changes.
pub(crate) const TELL_EVERY: Duration = Duration::from_millis(500);

/// How often a leader counts the keys of its groups.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// What a node tells the others, periodically and after each change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct News {
    pub(crate) from: NodeId,
    pub(crate) map_sum: u32,
    /// The groups that it leads with a majority, and the sizes of their databases.
    pub(crate) serves: BTreeMap<GroupId, Vec<Size>>,
}

/// The size of a database in one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) db: DbIndex,
    pub(crate) keys: u64,
    pub(crate) expires: u64,
    pub(crate) avg_ttl_ms: i64,
}

wire_struct!(Size: db, keys, expires, avg_ttl_ms);
wire_struct!(News: from, map_sum, serves);

numbered_requests! {
    /// For any node: how the sender is. Pending if their maps differ.
    3 => ShareNews { news: News } -> Completion;
    /// For any node: the sender's map.
    9 => ShareMap { views: Vec<GroupView> } -> ();
}

/// The last news of a node.
struct Heard {
    at: Instant,
    serves: BTreeMap<GroupId, Vec<Size>>,
}

/// What this node has heard of the others, and tells them.
pub struct Gossip {
    groups: Arc<Groups>,
    heard: Mutex<BTreeMap<NodeId, Heard>>,
    /// The sizes of the groups that this node leads, measured periodically.
    sizes: Mutex<BTreeMap<GroupId, Vec<Size>>>,
    /// The groups that it leads.
    led: watch::Sender<Vec<GroupView>>,
    /// The other nodes that get news. Removing one ends its task.
    met: Mutex<BTreeMap<NodeId, oneshot::Sender<()>>>,
}

impl Gossip {
    pub(crate) fn new(groups: &Arc<Groups>) -> Self {
        Self {
            groups: Arc::clone(groups),
            heard: Mutex::default(),
            sizes: Mutex::default(),
            led: watch::Sender::default(),
            met: Mutex::default(),
        }
    }

    /// The groups that it tells of.
    pub(crate) fn groups(&self) -> &Arc<Groups> {
        &self.groups
    }

    /// Tells the other nodes at once if the groups that this one leads have changed.
    pub(crate) fn note_map(self: &Arc<Self>, map: &Map) {
        let views: Vec<_> =
            map.all().filter(|route| route.group.leads()).map(|route| route.view.clone()).collect();
        if views != *self.led.borrow() {
            self.led.send_replace(views);
        }
        self.meet_nodes();
    }

    pub(crate) fn note_news(&self, News { from, map_sum, serves }: News) -> Completion {
        self.groups.home().contacts().note_news(from);
        self.heard.lock().insert(from, Heard { at: Instant::now(), serves });
        if map_sum == self.groups.map().sum { Completion::Done } else { Completion::Pending }
    }

    /// The other nodes. Cheaper than [`Groups::nodes`].
    pub(crate) fn others(&self) -> SmallVec<NodeId, 8> {
        self.met.lock().keys().copied().collect()
    }

    /// The replicas through which this node's clients are served now.
    pub(crate) fn voting(&self) -> Vec<Arc<LocalGroup>> {
        let map = self.groups.map();
        let rafts = map.routes().iter().filter(|route| self.is_served(route));
        rafts.filter_map(|route| route.group.local().cloned()).collect()
    }

    /// As [`Self::is_up`]. A node that has just joined has pulses before it has heard how the others are.
    pub(crate) fn is_served(&self, route: &Route) -> bool {
        route
            .group
            .local()
            .and_then(|local| local.last_pulse())
            .is_some_and(|at| at.elapsed() < self.groups.peers().lost_after())
            || self.is_up(route)
    }

    /// Starts a task for each new node, and ends those of removed nodes.
    fn meet_nodes(self: &Arc<Self>) {
        let (nodes, mut met) = (self.groups.nodes(), self.met.lock());
        met.retain(|id, _| nodes.contains_key(id));
        for id in nodes.into_keys().filter(|id| *id != self.groups.id()) {
            met.entry(id).or_insert_with(|| {
                // Its silence counts from now on.
                self.heard
                    .lock()
                    .entry(id)
                    .or_insert_with(|| Heard { at: Instant::now(), serves: BTreeMap::new() });
                let (member, removed) = oneshot::channel();
                let (gossip, led) = (Arc::clone(self), self.led.subscribe());
                tasks::spawn(async move {
                    tokio::select! {
                        biased;
                        () = gossip.tell(id, led) => {}
                        _ = removed => {}
                    }
                });
                member
            });
        }
    }

    async fn tell(&self, id: NodeId, mut led: watch::Receiver<Vec<GroupView>>) {
        let mut ticks = self.groups.peers().ticks(TELL_EVERY);
        loop {
            let peers = self.groups.peers();
            if peers.call(id, &ShareNews { news: self.news() }).await == Ok(Completion::Pending) {
                let _ = peers.call(id, &ShareMap { views: self.groups.told_views() }).await;
            }
            tokio::select! {
                biased;
                Ok(()) = led.changed() => {}
                _ = ticks.tick() => {}
            }
        }
    }

    fn news(&self) -> News {
        let served = self.groups.replicas().into_iter().filter(|raft| serves(raft));
        let sizes = self.sizes.lock();
        let serves = served
            .map(|raft| (raft.group(), sizes.get(&raft.group()).cloned().unwrap_or_default()));
        News { from: self.groups.id(), map_sum: self.groups.map().sum, serves: serves.collect() }
    }

    /// The time since a node has sent news, or since this node was started.
    pub(crate) fn silent_for(&self, id: NodeId) -> Duration {
        self.heard.lock().get(&id).map_or(self.groups.peers().started(), |heard| heard.at).elapsed()
    }

    /// Whether a node has sent news lately.
    pub(crate) fn answers(&self, id: NodeId) -> bool {
        id == self.groups.id()
            || self.groups.home().contacts().has_news_within(id, self.groups.peers().lost_after())
    }

    /// The least number of followers that answer in the groups that are not on every node.
    #[must_use]
    pub fn followers_min(&self) -> usize {
        let answering =
            |route: &Route| route.view.voters.iter().filter(|id| self.answers(**id)).count();
        self.groups
            .map()
            .routes()
            .iter()
            .skip(1)
            .map(answering)
            .min()
            .unwrap_or(usize::MAX)
            .saturating_sub(1)
    }

    /// Whether a group has a leader that reaches a majority, as far as this node knows.
    #[must_use]
    pub fn is_up(&self, route: &Route) -> bool {
        let (group, leader) = (route.view.id, route.view.leader);

        // News lag behind Raft.
        if route.view.slots == SlotRange::ALL {
            return self.groups.home().monitor.sees_quorum();
        }
        route.group.local().is_some_and(|local| serves(local))
            || self.answers(leader)
                && self.heard.lock().get(&leader).is_some_and(|of| of.serves.contains_key(&group))
    }

    /// Counts the keys of the groups that this node leads and some other node lacks.
    pub(crate) async fn measure(self: Arc<Self>) {
        let mut ticks = self.groups.peers().ticks(MEASURE_EVERY);
        loop {
            ticks.tick().await;
            let (map, nodes) = (self.groups.map(), self.groups.nodes().len());
            let is_wanted = |route: &&Route| route.group.leads() && route.view.voters.len() < nodes;
            let wanted = map.routes().iter().filter(is_wanted);
            let rafts: Vec<_> = wanted.filter_map(|route| route.group.local().cloned()).collect();
            if rafts.is_empty() {
                continue;
            }
            // On another thread, because it waits for shards that a long command holds.
            let sizes =
                move || Ok(rafts.iter().map(|raft| (raft.group(), sizes_of(raft))).collect());
            let sizes = tasks::blocking(sizes).await.unwrap_or_default();
            *self.sizes.lock() = sizes;
        }
    }

    /// The numbers of keys and expiries in all groups. Those of a group without a replica on this
    /// node are about a second old.
    #[must_use]
    pub fn sizes(&self) -> Vec<(DbIndex, DbSize)> {
        let mut all: BTreeMap<DbIndex, DbSize> = BTreeMap::new();
        for Route { view, group } in self.groups.map().routes() {
            let told = || self.heard.lock().get(&view.leader)?.serves.get(&view.id).cloned();
            let sizes = group.local().map(|local| sizes_of(local)).or_else(told);
            for size in sizes.into_iter().flatten() {
                let sum = all.entry(size.db).or_default();
                let ttls_ms = i128::from(sum.avg_ttl_ms) * sum.expires as i128
                    + i128::from(size.avg_ttl_ms) * i128::from(size.expires);
                sum.keys += size.keys as usize;
                sum.expires += size.expires as usize;
                sum.avg_ttl_ms = (ttls_ms / sum.expires.max(1) as i128) as i64;
            }
        }
        all.into_iter().collect()
    }
}

fn serves(raft: &Replica) -> bool {
    raft.leads() && raft.has_quorum() && raft.role() != Role::Held
}

fn sizes_of(raft: &Replica) -> Vec<Size> {
    let sizes = raft.engine().keyspace().sizes(raft.applied().now());
    let size = |(db, of): (DbIndex, DbSize)| Size {
        db,
        keys: of.keys as u64,
        expires: of.expires as u64,
        avg_ttl_ms: of.avg_ttl_ms,
    };
    sizes.into_iter().map(size).collect()
}
