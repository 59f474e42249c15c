//! What nodes tell one another outside of Raft: how they are, and their maps.
//!
//! Each node sends news to each other node periodically, and after a change in the groups that it
//! leads. News have a checksum of the map, and the map follows only if the other node's differs. A node
//! without a replica of a group learns from this who leads it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::Reply;
use holdfast_engine::keyspace::DbSize;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::DbIndex;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{Member, NodeId};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::map::{GroupView, Route};
use super::message::{Message, News, Size};
use super::table::{Cluster, locked};
use crate::entry::codec::Wire;
use crate::groups::table::Heard;
use crate::remote::{Request, Response};
use crate::replica::node::RaftNode;

/// How often a node sends news while nothing changes.
const TELL_EVERY: Duration = Duration::from_millis(500);

/// How often a leader counts the keys of its groups.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// Maximum time for the answer of a node.
const ANSWER_PATIENCE: Duration = Duration::from_secs(2);

impl Cluster {
    /// Keeps the map up to date, and starts the tasks of a member once this node is one.
    pub(crate) async fn follow(self: Arc<Self>) {
        let mut changes = self.home.directory.changes();
        while self.home.running().is_none() {
            self.look();
            let _ = changes.changed().await;
        }
        tasks::spawn(Arc::clone(&self).keep_replicas());
        tasks::spawn(Arc::clone(&self).measure());
        tasks::spawn(Arc::clone(&self).adopt_programs());
        if self.home.surroundings.autopilot().is_some() {
            tasks::spawn(Arc::clone(&self).steer());
            tasks::spawn(Arc::clone(&self).weigh());
        }
        tasks::spawn(Arc::clone(&self).tend(Arc::clone(&self.home)));
        let (mut ticks, joined) = (self.home.ticks(TELL_EVERY), Instant::now());
        let (mut map, led) = (self.look(), watch::Sender::new(Vec::new()));
        loop {
            let views: Vec<_> =
                map.all().filter(|route| route.raft.leads()).map(|of| of.view.clone()).collect();
            if views != *led.borrow() {
                led.send_replace(views);
            }
            self.meet_nodes(&led);
            self.follow_events(&map, joined);
            self.drop_idle_captures();
            tokio::select! {
                biased;
                _ = changes.changed() => map = self.look(),
                _ = ticks.tick() => {}
            }
        }
    }

    /// Starts a task for each new node, and ends those of removed nodes.
    fn meet_nodes(self: &Arc<Self>, led: &watch::Sender<Vec<GroupView>>) {
        let (nodes, mut met) = (self.nodes(), locked(&self.met));
        met.retain(|id, _| nodes.contains_key(id));
        for id in nodes.into_keys().filter(|id| *id != self.id()) {
            met.entry(id).or_insert_with(|| {
                // Its silence counts from now on.
                locked(&self.heard)
                    .entry(id)
                    .or_insert_with(|| Heard { at: Instant::now(), serves: BTreeMap::new() });
                let (member, removed) = oneshot::channel();
                let (groups, led) = (Arc::clone(self), led.subscribe());
                tasks::spawn(async move {
                    tokio::select! {
                        biased;
                        () = groups.tell(id, led) => {}
                        _ = removed => {}
                    }
                });
                member
            });
        }
    }

    /// Sends a request to a node; `None` if it does not answer.
    pub(crate) async fn ask_node(&self, id: NodeId, request: &Request) -> Option<Response> {
        self.forwarder(0).ask_member(id, &Member::default(), request, ANSWER_PATIENCE).await.ok()
    }

    /// Sends a message to a node, which may be this one.
    pub(crate) async fn send_to(
        self: &Arc<Self>,
        node: NodeId,
        message: &Message,
    ) -> io::Result<Reply> {
        let answer = match node == self.id() {
            true => Some(self.serve(&self.home, &message.encoded()).await),
            false => self
                .forwarder(0)
                .ask_member(
                    node,
                    &Member::default(),
                    &message.request(),
                    message.timeout().unwrap_or(ANSWER_PATIENCE),
                )
                .await
                .ok(),
        };
        match answer {
            Some(Response::Reply(Reply::Error(error))) => Err(io::Error::other(error.to_string())),
            Some(Response::Reply(reply)) => Ok(reply),
            _ => Err(io::Error::other(format!("node {node} does not answer"))),
        }
    }

    /// As [`Self::send_to`], for a reply that encodes a value.
    pub(crate) async fn ask_for<T: Wire>(
        self: &Arc<Self>,
        node: NodeId,
        message: &Message,
    ) -> io::Result<T> {
        let Reply::Bulk(bytes) = self.send_to(node, message).await? else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        Ok(T::decoded(&bytes)?)
    }

    async fn tell(&self, id: NodeId, mut led: watch::Receiver<Vec<GroupView>>) {
        let mut ticks = self.home.ticks(TELL_EVERY);
        loop {
            let answer = self.ask_node(id, &Message::News { news: self.news() }.request()).await;
            if matches!(answer, Some(Response::Reply(Reply::Nil))) {
                let views = locked(&self.views).values().cloned().collect();
                self.ask_node(id, &Message::Map { views }.request()).await;
            }
            tokio::select! {
                biased;
                Ok(()) = led.changed() => {}
                _ = ticks.tick() => {}
            }
        }
    }

    fn news(&self) -> News {
        let served = self.replicas().into_iter().filter(|raft| serves(raft));
        let sizes = locked(&self.sizes);
        let serves =
            served.map(|raft| (raft.group, sizes.get(&raft.group).cloned().unwrap_or_default()));
        News { from: self.id(), map_sum: self.map().sum, serves: serves.collect() }
    }

    /// The time since a node has sent news, or since this node was started.
    pub(crate) fn silent_for(&self, id: NodeId) -> Duration {
        locked(&self.heard).get(&id).map_or(self.home.started, |heard| heard.at).elapsed()
    }

    /// Whether a node has sent news lately.
    pub(crate) fn answers(&self, id: NodeId) -> bool {
        id == self.id() || self.home.contacts().has_news_within(id, self.home.lost_after())
    }

    /// The least number of followers that answer in the groups that are not on every node.
    #[must_use]
    pub fn followers_min(&self) -> usize {
        let answering =
            |route: &Route| route.view.voters.iter().filter(|id| self.answers(**id)).count();
        self.map()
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

        // News lag behind Raft, and members of protocol 1 send none before the first split.
        if route.view.slots == SlotRange::ALL {
            return self.home.sees_quorum();
        }
        serves(&route.raft)
            || self.answers(leader)
                && locked(&self.heard).get(&leader).is_some_and(|of| of.serves.contains_key(&group))
    }

    /// Counts the keys of the groups that this node leads and some other node lacks.
    async fn measure(self: Arc<Self>) {
        let mut ticks = self.home.ticks(MEASURE_EVERY);
        loop {
            ticks.tick().await;
            let (map, nodes) = (self.map(), self.nodes().len());
            let is_wanted = |route: &&Route| route.raft.leads() && route.view.voters.len() < nodes;
            let wanted = map.routes().iter().filter(is_wanted);
            let rafts: Vec<_> = wanted.map(|route| Arc::clone(&route.raft)).collect();
            if rafts.is_empty() {
                continue;
            }
            // On another thread, because it waits for shards that a long command holds.
            let sizes = move || Ok(rafts.iter().map(|raft| (raft.group, sizes_of(raft))).collect());
            let sizes = tasks::blocking(sizes).await.unwrap_or_default();
            *locked(&self.sizes) = sizes;
        }
    }

    /// The numbers of keys and expiries in all groups. Those of a group without a replica on this
    /// node are about a second old.
    #[must_use]
    pub fn sizes(&self) -> Vec<(DbIndex, DbSize)> {
        let mut all: BTreeMap<DbIndex, DbSize> = BTreeMap::new();
        for Route { view, raft } in self.map().routes() {
            let told = || locked(&self.heard).get(&view.leader)?.serves.get(&view.id).cloned();
            let sizes = raft.running().map(|_| sizes_of(raft)).or_else(told);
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

fn serves(raft: &RaftNode) -> bool {
    raft.leads() && raft.has_quorum() && raft.held().is_none()
}

fn sizes_of(raft: &RaftNode) -> Vec<Size> {
    let sizes = raft.surroundings.engine().keyspace().sizes(raft.applied().now());
    let size = |(db, of): (DbIndex, DbSize)| Size {
        db,
        keys: of.keys as u64,
        expires: of.expires as u64,
        avg_ttl_ms: of.avg_ttl_ms,
    };
    sizes.into_iter().map(size).collect()
}
