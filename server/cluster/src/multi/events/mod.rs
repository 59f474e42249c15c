//! Brings the messages, keyspace events and changed keys of a group to the nodes that hold no replica of it.
//!
//! Such a node asks the leader for those from a log index on, so it can go on at the next leader, or with a
//! replica of its own. Invariant: the messages of an entry come either from that replica or from the leader.

mod changes;
pub(crate) mod stream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, NodeId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::stream::{Expiries, Page, Recent, Stream, Subscription};
use crate::error::{OperationError, refused};
use crate::events::inbox::RemoteEvents;
use crate::groups::gossip::Gossip;
use crate::groups::map::{Map, Route};
use crate::groups::table::Groups;
use crate::host::Missed;
use crate::peers::links::Target;
use crate::protocol::message::Publication;
use crate::protocol::rpc::{EncodedReply, numbered_requests};
use crate::replica::Replica;
use crate::state::applied::ERA_TERMS;

/// A leader without messages answers after this time.
const POLL: Duration = Duration::from_secs(1);
/// Enough for the largest page.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a page with changes, so that a busy group sends many in one answer.
const GATHER: Duration = Duration::from_millis(1);

const RETRY: Duration = Duration::from_millis(50);

impl Stream {
    fn of_replica(&self, raft: &Replica) -> MutexGuard<'_, Recent> {
        let mut kept = self.kept.lock();
        if let Some((index, at)) = *raft.applied().installed.lock() {
            kept.skip(index, at);
        }
        kept
    }

    /// Waits until the messages below `next` have come from the leader, if they come from there.
    pub(crate) async fn reaches(&self, next: u64) {
        self.awaited
            .send_if_modified(|awaited| std::mem::replace(awaited, next.max(*awaited)) < next);
        // Fails only if `self` is gone.
        let _ =
            self.reached.subscribe().wait_for(|reached| reached.is_none_or(|of| of >= next)).await;
    }
}

numbered_requests! {
    /// For the node that leads a group: the next events of its log.
    17 => GetEvents { group: GroupId, subscription: Subscription } -> Page;
    /// For any node: keep the keys that its replicas change. Answered with the number of its recording.
    25 => RecordChanges {} -> u64;
}

impl EncodedReply for Page {}

/// The state of `changes`.
#[derive(Default)]
struct Tracking {
    /// This node's recording, and when another node last asked for it.
    recording: Mutex<Option<(u64, Instant)>>,
    is_recording: AtomicBool,
    /// When a client of this node last began to track.
    asked_at: watch::Sender<Option<Instant>>,
    /// Whether this node's streams bring changes.
    is_on: watch::Sender<bool>,
    /// The recording of each other node, and whether it is older than all that clients have cached.
    recordings: Mutex<BTreeMap<NodeId, (u64, bool)>>,
}

/// The events of the groups that are not on every node.
pub struct Streams {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
    streams: Mutex<BTreeMap<GroupId, Arc<Stream>>>,
    tracking: Tracking,
}

impl Streams {
    pub(crate) fn new(groups: &Arc<Groups>, gossip: &Arc<Gossip>) -> Self {
        Self {
            groups: Arc::clone(groups),
            gossip: Arc::clone(gossip),
            streams: Mutex::default(),
            tracking: Tracking::default(),
        }
    }

    pub(crate) fn stream(&self, group: GroupId) -> Arc<Stream> {
        Arc::clone(self.streams.lock().entry(group).or_default())
    }

    pub(crate) fn trim_events(&self, group: GroupId) {
        self.stream(group).kept.lock().trim();
        self.end_unused_recording();
    }

    /// Keeps a message of the entry that `raft` is applying for the nodes without a replica. Returns whether
    /// the subscribers of this node get it from there.
    pub fn keep_event(&self, raft: &Replica, message: impl Fn() -> Publication) -> bool {
        let (stream, index) = (self.stream(raft.group()), raft.applied().delivered());
        let nodes = self.gossip.others().len() + 1;
        // A group that is on every node only during a move is about to leave one.
        let is_everywhere = nodes <= self.groups.settings().replicas_per_group()
            && self
                .groups
                .map()
                .group(raft.group())
                .is_some_and(|of| of.view.voters.len() >= nodes);
        let mut kept = stream.kept.lock();
        if is_everywhere && kept.followed_from.is_none() {
            kept.messages.skip(index, Instant::now());
        } else {
            kept.push(index, message());
        }
        stream.grown.notify_waiters();
        kept.followed_from.is_none_or(|from| index < from)
    }

    /// Answers [`GetEvents`].
    pub(crate) async fn serve_events(
        &self,
        group: GroupId,
        subscription: Subscription,
    ) -> Result<Page, OperationError> {
        let raft = self
            .groups
            .replica(group)
            .ok_or_else(|| refused(format!("this node lacks group {group}")))?;
        let (stream, began) = (self.stream(group), Instant::now());
        let news = async {
            loop {
                let grown = stream.grown.notified();
                let end = stream.of_replica(&raft).end(subscription).max(subscription.until);
                if end > subscription.from {
                    return raft.applied().delivers(end).await;
                }
                grown.await;
            }
        };
        // A new leader may not have applied all that the last one has sent, nor met the expiries there.
        if subscription.expiries_from < subscription.from || subscription.recording.is_some() {
            timeout(POLL, raft.applied().delivers(subscription.from))
                .await
                .map_err(|_| refused("this node is behind"))?;
        }
        let recording = || subscription.recording.map(|_| self.record_changes());
        // With another recording the caches may have to be dropped, which must not wait.
        if recording() == subscription.recording {
            let _ = timeout(POLL, news).await;
        }
        let (next, age_ms) = (
            raft.applied().delivered(),
            subscription.age_ms.saturating_add(began.elapsed().as_millis() as u64),
        );
        let page = stream.of_replica(&raft).page(
            Subscription { age_ms, ..subscription },
            next,
            recording(),
        );
        Ok(Page { is_current: raft.leads() && raft.has_quorum(), ..page })
    }

    /// Begins to follow the groups in which this node does not vote. It has been a member since `joined`.
    pub(crate) fn follow_events(self: &Arc<Self>, map: &Map, joined: Instant) {
        self.streams.lock().retain(|group, _| !self.groups.is_retired(*group));
        for route in map.all().filter(|route| route.group.local().is_none()) {
            let (group, stream) = (route.view.id, self.stream(route.view.id));
            let own = self.groups.replica(group).map_or(0, |raft| raft.applied().delivered());
            let mut kept = stream.kept.lock();
            if kept.followed_from.is_none() {
                let from = own.max(kept.messages.end());
                kept.followed_from = Some(from);
                stream.reached.send_replace(Some(from));
                tasks::spawn(Arc::clone(self).follow_group(
                    (group, Arc::clone(&stream)),
                    from,
                    joined,
                ));
            }
        }
    }

    async fn follow_group(
        self: Arc<Self>,
        (group, stream): (GroupId, Arc<Stream>),
        mut from: u64,
        joined: Instant,
    ) {
        let (mut awaited, mut heard) = (stream.awaited.subscribe(), Instant::now());
        let (mut era, mut since) = (None, joined);
        // `source` is the leader that has sent the last page, with its term.
        let (mut expiries, mut source) = (Expiries::new(from), None);
        let (mut tracks, mut recording) = (self.tracking.is_on.subscribe(), 0);
        loop {
            let Some(route) = self.groups.map().group(group).cloned() else {
                // The group has retired, and its last messages with it.
                if heard.elapsed() > 2 * POLL {
                    self.groups.home().env().disconnect(Missed::Messages(Duration::ZERO));
                }
                self.drop_caches();
                break;
            };
            let now = route.view.term / ERA_TERMS;
            if era.replace(now).is_some_and(|before| before < now) {
                // A recovery may have shortened the log.
                (from, since, recording) = (0, Instant::now(), 0);
                expiries = Expiries::new(0);
                stream.awaited.send_replace(0);
                self.groups.home().env().disconnect(Missed::Messages(Duration::ZERO));
            }
            let leader = Some((route.view.leader, route.view.term));
            let is_same_source = source == leader && route.group.local().is_none();
            let subscription = Subscription {
                from,
                expiries_from: if is_same_source { from } else { expiries.known_from() },
                age_ms: since.elapsed().as_millis() as u64,

                // The first answer must come at once, because `leader::multi::write_outcome` needs its index.
                until: 1.max(*awaited.borrow()),
                recording: tracks.borrow_and_update().then_some(recording),
            };
            stream.kept.lock().trim();
            if let Some(local) = route.group.local()
                && self.hand_to_replica(&stream, local, subscription, &mut expiries).await
            {
                break;
            }
            // Not its slots, or no request would last to its answer during a merge.
            let way = |of: &Route| (of.view.leader, of.group.local().is_some());
            let mut maps = self.groups.maps();
            let page = tokio::select! {
                biased;
                page = self.ask_for_events(&route, subscription) => page,
                _ = maps.wait_for(|map| map.group(group).map(way) != Some(way(&route))) => continue,
                _ = awaited.wait_for(|until| *until > from), if subscription.until <= from => continue,
                _ = tracks.changed() => continue,
            };
            let Some(mut page) = page else {
                sleep(RETRY).await;
                continue;
            };
            (from, heard, source) = (page.next, Instant::now(), leader);
            self.publish_page(&mut page, &mut expiries);
            let is_busy = page.changes.as_ref().is_some_and(|(_, all)| !all.is_empty());
            recording = subscription
                .recording
                .map_or(0, |last| self.invalidate(route.view.leader, page.changes, last));
            if recording != 0 && page.is_current {
                stream.tracked_at.send_replace(Some(heard));
            }
            self.groups.remote(group).known().note_answered(from);
            stream.reached.send_replace(Some(from));
            if is_busy {
                let _ = timeout(GATHER, awaited.wait_for(|until| *until > from)).await;
            }
        }
        stream.reached.send_replace(None);
    }

    async fn ask_for_events(&self, route: &Route, subscription: Subscription) -> Option<Page> {
        self.groups
            .peers()
            .call_within(
                Target::Node(route.view.leader),
                &GetEvents { group: route.view.id, subscription },
                ANSWER_TIMEOUT,
            )
            .await
            .ok()
    }

    /// Lets this node's replica go on where the leader's messages end. Returns whether it could.
    async fn hand_to_replica(
        &self,
        stream: &Stream,
        raft: &Replica,
        subscription: Subscription,
        expiries: &mut Expiries,
    ) -> bool {
        if timeout(POLL, raft.applied().delivers(subscription.from)).await.is_err() {
            return false;
        }
        let mut kept = stream.of_replica(raft);
        let mut page = kept.page(subscription, u64::MAX, None);
        let is_whole = page.missed_ms.is_none() || raft.leads();
        if is_whole {
            self.publish_page(&mut page, expiries);
            kept.followed_from = None;
        }
        is_whole
    }

    fn publish_page(&self, page: &mut Page, expiries: &mut Expiries) {
        let node = self.groups.home().env();
        page.missed_ms.inspect(|ms| node.disconnect(Missed::Messages(Duration::from_millis(*ms))));
        expiries.news(page).iter().for_each(|one| _ = node.publish(one));
    }
}

impl RemoteEvents for Streams {
    fn reached(&self, group: GroupId) -> Option<u64> {
        *self.stream(group).reached.borrow()
    }

    fn reaches(&self, group: GroupId, next: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.stream(group).reaches(next).await })
    }
}
