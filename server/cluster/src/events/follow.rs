//! Brings the messages, keyspace events and changed keys of a group to the nodes that hold no replica of it.
//!
//! Such a node asks the leader for those from a log index on, so it can go on at the next leader, or with a
//! replica of its own. Invariant: the messages of an entry come either from that replica or from the leader.

use holdfast_engine::Reply;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, Member};
use tokio::time::{Instant, sleep, timeout};

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use crate::entry::codec::Wire;
use crate::groups::map::{Map, Route};
use crate::groups::message::Message;
use crate::groups::stream::{Expiries, Page, Recent, Stream, Wish};
use crate::groups::table::{Cluster, locked};
use crate::remote::{Publication, Response};
use crate::replica::node::{RaftNode, refused};
use crate::state::applied::ERA_TERMS;

/// A leader without messages answers after this time.
const POLL: Duration = Duration::from_secs(1);
/// Enough for the largest page.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a page with changes, so that a busy group sends many in one answer.
const GATHER: Duration = Duration::from_millis(1);

const RETRY: Duration = Duration::from_millis(50);

impl Stream {
    fn of_replica(&self, raft: &RaftNode) -> MutexGuard<'_, Recent> {
        let mut kept = locked(&self.kept);
        if let Some((index, at)) = *locked(&raft.applied().installed) {
            kept.skip(index, at);
        }
        kept
    }

    /// Waits until the messages below `next` have come from the leader, if they come from there.
    pub(super) async fn reaches(&self, next: u64) {
        self.awaited
            .send_if_modified(|awaited| std::mem::replace(awaited, next.max(*awaited)) < next);
        // Fails only if `self` is gone.
        let _ =
            self.reached.subscribe().wait_for(|reached| reached.is_none_or(|of| of >= next)).await;
    }
}

impl Cluster {
    pub(super) fn stream(&self, group: GroupId) -> Arc<Stream> {
        Arc::clone(locked(&self.queues.streams).entry(group).or_default())
    }

    pub(crate) fn trim_events(&self, group: GroupId) {
        locked(&self.stream(group).kept).trim();
        self.end_unused_recording();
    }

    /// Keeps a message of the entry that `raft` is applying for the nodes without a replica. Returns whether
    /// the subscribers of this node get it from there.
    pub fn keep_event(
        self: &Arc<Self>,
        raft: &RaftNode,
        message: impl Fn() -> Publication,
    ) -> bool {
        if raft.group == 0 || !self.home.logs_records() {
            // Members of protocol 1 do not ask.
            if raft.applied().is_proposer.load(Relaxed) {
                self.relay(raft, message);
            }
            return true;
        }
        let (stream, index) = (self.stream(raft.group), raft.applied().delivered());
        let nodes = locked(&self.met).len() + 1;
        // A group that is on every node only during a move is about to leave one.
        let is_everywhere = nodes <= self.machine.replicas()
            && self.map().group(raft.group).is_some_and(|of| of.view.voters.len() >= nodes);
        let mut kept = locked(&stream.kept);
        if is_everywhere && kept.followed_from.is_none() {
            kept.messages.skip(index, Instant::now());
        } else {
            kept.push(index, message());
        }
        stream.grown.notify_waiters();
        kept.followed_from.is_none_or(|from| index < from)
    }

    /// Answers [`Message::Events`].
    pub(crate) async fn serve_events(&self, group: GroupId, wish: Wish) -> Result<Reply, String> {
        let raft =
            self.replica(group).ok_or_else(|| refused(format!("this node lacks group {group}")))?;
        let (stream, began) = (self.stream(group), Instant::now());
        let news = async {
            loop {
                let grown = stream.grown.notified();
                let end = stream.of_replica(&raft).end(wish).max(wish.until);
                if end > wish.from {
                    return raft.applied().delivers(end).await;
                }
                grown.await;
            }
        };
        // A new leader may not have applied all that the last one has sent, nor met the expiries there.
        if wish.expiries_from < wish.from || wish.recording.is_some() {
            timeout(POLL, raft.applied().delivers(wish.from))
                .await
                .map_err(|_| refused("this node is behind"))?;
        }
        let recording = || wish.recording.map(|_| self.record_changes());
        // With another recording the caches may have to be dropped, which must not wait.
        if recording() == wish.recording {
            let _ = timeout(POLL, news).await;
        }
        let (next, age_ms) = (
            raft.applied().delivered(),
            wish.age_ms.saturating_add(began.elapsed().as_millis() as u64),
        );
        let page = stream.of_replica(&raft).page(Wish { age_ms, ..wish }, next, recording());
        let page = Page { is_current: raft.leads() && raft.has_quorum(), ..page };
        Ok(Reply::bulk(&page.encoded()))
    }

    /// Begins to follow the groups in which this node does not vote. It has been a member since `joined`.
    pub(crate) fn follow_events(self: &Arc<Self>, map: &Map, joined: Instant) {
        locked(&self.queues.streams).retain(|group, _| !self.is_retired(*group));
        for route in
            map.all().filter(|route| route.raft.running().is_none() && self.home.logs_records())
        {
            let (group, stream) = (route.view.id, self.stream(route.view.id));
            let own = self.replica(group).map_or(0, |raft| raft.applied().delivered());
            let mut kept = locked(&stream.kept);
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
        let (mut tracks, mut recording) = (self.queues.tracking.is_on.subscribe(), 0);
        loop {
            let Some(route) = self.map().group(group).cloned() else {
                // The group has retired, and its last messages with it.
                if heard.elapsed() > 2 * POLL {
                    self.home.surroundings.missed_messages(Duration::ZERO);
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
                self.home.surroundings.missed_messages(Duration::ZERO);
            }
            let leader = Some((route.view.leader, route.view.term));
            let is_same_source = source == leader && route.raft.running().is_none();
            let wish = Wish {
                from,
                expiries_from: if is_same_source { from } else { expiries.known_from() },
                age_ms: since.elapsed().as_millis() as u64,

                // The first answer must come at once, because `groups::fate` needs its index.
                until: 1.max(*awaited.borrow()),
                recording: tracks.borrow_and_update().then_some(recording),
            };
            locked(&stream.kept).trim();
            if route.raft.running().is_some()
                && self.hand_to_replica(&stream, &route.raft, wish, &mut expiries).await
            {
                break;
            }
            // Not its slots, or no request would last to its answer during a merge.
            let way = |of: &Route| (of.view.leader, of.raft.running().is_some());
            let mut maps = self.map.subscribe();
            let page = tokio::select! {
                biased;
                page = self.ask_for_events(&route, wish) => page,
                _ = maps.wait_for(|map| map.group(group).map(way) != Some(way(&route))) => continue,
                _ = awaited.wait_for(|until| *until > from), if wish.until <= from => continue,
                _ = tracks.changed() => continue,
            };
            let Some(mut page) = page else {
                sleep(RETRY).await;
                continue;
            };
            (from, heard, source) = (page.next, Instant::now(), leader);
            self.publish_page(&mut page, &mut expiries);
            let is_busy = page.changes.as_ref().is_some_and(|(_, all)| !all.is_empty());
            recording = wish
                .recording
                .map_or(0, |last| self.invalidate(route.view.leader, page.changes, last));
            if recording != 0 && page.is_current {
                stream.tracked_at.send_replace(Some(heard));
            }
            self.forwarder(group).applied().note_answered(from);
            stream.reached.send_replace(Some(from));
            if is_busy {
                let _ = timeout(GATHER, awaited.wait_for(|until| *until > from)).await;
            }
        }
        stream.reached.send_replace(None);
    }

    async fn ask_for_events(&self, route: &Route, wish: Wish) -> Option<Page> {
        let request = Message::Events { group: route.view.id, wish }.request();
        let answer = self
            .forwarder(0)
            .ask_member(route.view.leader, &Member::default(), &request, ANSWER_TIMEOUT)
            .await;
        if let Ok(Response::Reply(Reply::Bulk(page))) = answer {
            Page::decoded(&page).ok()
        } else {
            None
        }
    }

    /// Lets this node's replica go on where the leader's messages end. Returns whether it could.
    async fn hand_to_replica(
        &self,
        stream: &Stream,
        raft: &RaftNode,
        wish: Wish,
        expiries: &mut Expiries,
    ) -> bool {
        if timeout(POLL, raft.applied().delivers(wish.from)).await.is_err() {
            return false;
        }
        let mut kept = stream.of_replica(raft);
        let mut page = kept.page(wish, u64::MAX, None);
        let is_whole = page.missed_ms.is_none() || raft.leads();
        if is_whole {
            self.publish_page(&mut page, expiries);
            kept.followed_from = None;
        }
        is_whole
    }

    fn publish_page(&self, page: &mut Page, expiries: &mut Expiries) {
        let node = &self.home.surroundings;
        page.missed_ms.inspect(|ms| node.missed_messages(Duration::from_millis(*ms)));
        expiries.news(page).iter().for_each(|one| node.publish(one));
    }
}
