//! Messages for this node's subscribers that come from outside its logs, and the search for missed
//! ones.
//!
//! Invariant: a subscriber gets the messages of one publisher in order and without a gap, or is
//! disconnected. Usually the sender reports a gap (`outbox`). If it has died, its witnesses do
//! (`witness`). They may die too, so a node also looks back at the times when it was out of touch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, HOME_GROUP, NodeId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::liveness::{self, GetUptime};
use super::outbox::{Delivery, LATE_AFTER};
use crate::groups::gossip::Gossip;
use crate::groups::local::Group;
use crate::groups::map::Route;
use crate::groups::table::Groups;
use crate::host::{Changes, Missed};
use crate::protocol::message::Publication;
use crate::request::read::index::ReadLocation;

/// Messages wait this long for the log entries that their client wrote before.
const BEHIND_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that sees no majority for this long is cut off. Elections take less time.
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);
/// How often a node checks whether it was paused or cut off.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// A node that was up to date this long ago takes subscribers at once.
const CURRENT_FOR: Duration = Duration::from_secs(1);
/// A subscriber waits this long for a leader to answer. Pub/Sub works without one, too.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a waiting client looks whether the group still serves.
const SERVED_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The run and the number of a node's last request. Locked while one is delivered.
type Inbox = tokio::sync::Mutex<(u64, u64)>;

/// The events of groups of which this node may hold no replica. Every node holds group 0.
pub(crate) trait RemoteEvents: Send + Sync {
    /// The index below which they have come from the leader, if they come from there.
    fn reached(&self, group: GroupId) -> Option<u64>;

    /// Waits until that index is at least `next`.
    fn reaches(&self, group: GroupId, next: u64) -> BoxFuture<'_, ()>;
}

/// Delivers messages to this node's subscribers, in the order of the logs.
pub struct Subscribers {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
    remote: Arc<dyn RemoteEvents>,
    inboxes: Mutex<BTreeMap<NodeId, Arc<Inbox>>>,
    /// The indexes that messages without receivers have not waited for. A client names an index only once, so the next
    /// message must wait instead.
    passed_over: Mutex<BTreeMap<GroupId, u64>>,
    /// When [`Self::skip_old_messages`] last ended.
    current_at: Mutex<Option<Instant>>,
}

impl Subscribers {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        gossip: &Arc<Gossip>,
        remote: Arc<dyn RemoteEvents>,
    ) -> Self {
        Self {
            groups: Arc::clone(groups),
            gossip: Arc::clone(gossip),
            remote,
            inboxes: Mutex::default(),
            passed_over: Mutex::default(),
            current_at: Mutex::default(),
        }
    }

    /// Sends messages to this node's subscribers, after those of the log entries below the indices
    /// in `behind`. Returns the number of receivers of each.
    pub fn publish_here<'a>(
        &'a self,
        behind: &'a [(GroupId, u64)],
        messages: Vec<Publication>,
    ) -> BoxFuture<'a, Vec<u64>> {
        Box::pin(async move {
            let node = self.groups.home().env();
            let is_unheard =
                |one: &Publication| node.local_receivers(one.audience, &one.channel) == 0;
            // A Redis replica may have subscribers of its own.
            if !node.engine().keyspace().has_replicas() && messages.iter().all(is_unheard) {
                let mut passed_over = self.passed_over.lock();
                for &(group, next) in behind {
                    let most = passed_over.entry(group).or_default();
                    *most = next.max(*most);
                }
                return vec![0; messages.len()];
            }
            let passed_over = Vec::from_iter(self.passed_over.lock().clone());
            let (map, home) = (self.groups.map(), Group::Local(Arc::clone(self.groups.home())));
            let delivered = behind.iter().chain(&passed_over).filter_map(|(group, next)| {
                let raft = if *group == HOME_GROUP { &home } else { &map.group(*group)?.group };
                Some(self.delivers(raft, *next))
            });
            let delivered = timeout(BEHIND_TIMEOUT, join_all(delivered)).await;
            self.passed_over.lock().retain(|group, next| !passed_over.contains(&(*group, *next)));
            if delivered.is_err() {
                node.disconnect(Missed::Messages(Duration::ZERO));
                return vec![0; messages.len()];
            }
            messages.iter().map(|message| node.publish(message)).collect()
        })
    }

    /// Answers `Deliver`.
    pub(crate) async fn receive(&self, delivery: Delivery) -> Vec<u64> {
        let Delivery { from, run, number, missed_ms, behind, messages } = delivery;
        let inbox = Arc::clone(self.inboxes.lock().entry(from).or_default());
        let mut last = inbox.lock().await;
        if last.0 == run && last.1 >= number {
            // Its sender had given it up, and has reported it as missed.
            return Vec::new();
        }
        *last = (run, number);
        if let Some(ms) = missed_ms {
            self.groups.home().env().disconnect(Missed::Messages(Duration::from_millis(ms)));
        }
        self.publish_here(&behind, messages).await
    }

    /// Looks for messages that nobody will report as missed, until the process ends.
    pub fn watch_for_missed_messages(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let groups = Arc::clone(&self.groups);
            tasks::spawn(async move { liveness::measure_silence(groups.peers()).await });
            let mut looked_at = Instant::now();
            let (mut connected_at, mut is_cut_off) = (looked_at, false);
            let mut released_at = looked_at;
            let mut invalidated_at = looked_at;
            loop {
                sleep(LOOK_EVERY).await;
                let now = Instant::now();
                let before = std::mem::replace(&mut looked_at, now);
                if now - before >= LATE_AFTER {
                    // The process was paused. Whether it is also cut off shows only from now on.
                    connected_at = if is_cut_off { connected_at } else { now };
                    tasks::spawn(Arc::clone(&self).look_back(before, now));
                }
                self.relieve_stuck_replicas(&mut invalidated_at);
                let home = self.groups.home();
                let is_alone = liveness::is_cut_off(&self.groups);
                is_cut_off |= is_alone;
                if home.running().is_none()
                    || !is_alone && home.monitor.sees_quorum() && home.held().is_none()
                {
                    if std::mem::take(&mut is_cut_off) {
                        tasks::spawn(Arc::clone(&self).look_back(connected_at, now));
                    }
                    connected_at = now;
                } else if now - connected_at.max(released_at) >= CUT_OFF_AFTER {
                    // Again and again, because clients may come back to this node.
                    is_cut_off = true;
                    released_at = now;
                    home.env().disconnect(Missed::Everything);
                }
            }
        })
    }

    /// A replica that applies nothing wakes no reader and invalidates no key. So its readers go to the leader, and
    /// caches are dropped before they get old.
    fn relieve_stuck_replicas(&self, invalidated_at: &mut Instant) {
        let mut stuck = self.groups.replicas();
        stuck.retain(|replica| replica.is_stuck() && !replica.leads());
        stuck.iter().for_each(|replica| replica.env().waiters.dismiss_reads());
        if stuck.is_empty() {
            *invalidated_at = Instant::now();
        } else if invalidated_at.elapsed() >= CUT_OFF_AFTER {
            *invalidated_at = Instant::now();
            self.groups.home().env().invalidate(Changes { is_flush: true, ..Changes::default() });
        }
    }

    /// After a time in which other nodes may not have waited for this one: if they all still run,
    /// they deliver or report what they have published. Otherwise messages may be lost.
    async fn look_back(self: Arc<Self>, began: Instant, ended: Instant) {
        if !self.all_have_run_since(began).await {
            self.groups.home().env().disconnect(Missed::Messages(ended.elapsed()));
        }
    }

    /// Whether all other nodes answer, and none of them was started after `then`.
    async fn all_have_run_since(&self, then: Instant) -> bool {
        let request = &GetUptime {};
        let has_run = |id| async move {
            // The first request may take a connection that the other side has given up.
            let answer = match self.groups.peers().call(id, request).await {
                Err(_) => self.groups.peers().call(id, request).await,
                answer => answer,
            };
            matches!(answer, Ok(ms)
                if Duration::from_millis(ms.unsigned_abs()) + LOOK_EVERY >= then.elapsed())
        };
        let others = self.groups.nodes().into_keys().filter(|id| *id != self.groups.id());
        join_all(others.map(has_run)).await.into_iter().all(|has_run| has_run)
    }

    /// Waits for the events of the entries below `next`.
    pub async fn delivers(&self, group: &Group, next: u64) {
        if let id @ 1.. = group.client().group() {
            self.remote.reaches(id, next).await;
        }
        if let Some(local) = group.local() {
            local.applied().delivers(next).await;
        }
    }

    fn is_behind_in(&self, route: &Route) -> bool {
        let reached = match route.group.local() {
            Some(local) => Some(local.applied().delivered()),
            None => self.remote.reached(route.view.id),
        };
        reached.is_some_and(|reached| reached < route.group.client().known().answered())
    }

    /// Whether this node's clients know of a write whose events they have not got.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.groups
            .map()
            .routes()
            .iter()
            .any(|route| self.is_behind_in(route) && self.gossip.is_served(route))
    }

    /// Whether a new subscriber might get messages that were committed long ago.
    #[must_use]
    pub fn may_have_old_messages(&self) -> bool {
        self.current_at.lock().is_none_or(|at| at.elapsed() > CURRENT_FOR)
    }

    /// Waits while this node catches up with the leader, and with that delivers old messages.
    pub fn skip_old_messages(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let (home, began) = (self.groups.home(), Instant::now());
            if home.applied().is_loading() {
                return self.mute_old_messages().await;
            }
            while let Ok(Ok(ReadLocation::AtLeader)) =
                timeout(LEADER_TIMEOUT, home.reader.barrier()).await
                && began.elapsed() < BEHIND_TIMEOUT
            {
                sleep(SERVED_POLL_INTERVAL).await;
            }
            *self.current_at.lock() = Some(Instant::now());
        })
    }

    /// Ends if the leader stops answering. This node then cannot catch up until the next one is
    /// elected, while messages past the log still arrive.
    pub async fn until_leader_is_overdue(&self) {
        let home = self.groups.home();
        match home.known().last_leader() {
            // A node that loads would deliver the messages of its whole log.
            Some((id, _)) if id != self.groups.id() && !home.applied().is_loading() => {
                liveness::until_overdue(&self.groups, id).await;
            }
            _ => std::future::pending().await,
        }
    }

    /// A load takes too long to wait for. What was committed before the first subscription is for nobody.
    async fn mute_old_messages(&self) {
        let home = self.groups.home();
        let at_leader = timeout(LEADER_TIMEOUT, home.client.replication(0)).await;
        if self.current_at.lock().replace(Instant::now()).is_none()
            && let Ok(Ok(at_leader)) = at_leader
        {
            home.applied().mute_below(at_leader.index + 1);
        }
    }

    /// Waits for the events of the writes that this node's clients know of now, in the groups that serve.
    pub fn catch_up(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let map = self.groups.map();
            let waits =
                map.routes().iter().filter(|route| self.is_behind_in(route)).map(|route| async {
                    let next = route.group.client().known().answered();
                    while self
                        .groups
                        .map()
                        .group(route.view.id)
                        .is_some_and(|now| self.gossip.is_served(now))
                        && timeout(SERVED_POLL_INTERVAL, self.delivers(&route.group, next))
                            .await
                            .is_err()
                    {}
                });
            join_all(waits).await;
        })
    }
}
