//! Messages for this node's subscribers that come from outside its logs, and the search for missed
//! ones.
//!
//! Invariant: a subscriber gets the messages of one publisher in order and without a gap, or is
//! disconnected. Usually the sender reports a gap (`outbox`). A sender that has died cannot, so a
//! node also looks for the times at which one may have gone on without it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use holdfast_engine::Reply;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, NodeId};
use tokio::time::{Instant, sleep, timeout};

use super::outbox::LATE_AFTER;
use crate::groups::message::{Delivery, Message};
use crate::groups::table::{Cluster, locked};
use crate::remote::{Publication, Request, Response};
use crate::replica::node::RaftNode;

/// Messages wait this long for the log entries that their client wrote before.
const BEHIND_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that sees no majority for this long is cut off. Elections take less time.
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);
/// How often a node checks whether it was paused or cut off.
const LOOK_EVERY: Duration = Duration::from_millis(250);

impl Cluster {
    /// Sends messages to this node's subscribers, after those of the log entries below the indices
    /// in `behind`. Returns the number of receivers of each.
    pub fn publish_here<'a>(
        &'a self,
        behind: &'a [(GroupId, u64)],
        messages: Vec<Publication>,
    ) -> BoxFuture<'a, Vec<u64>> {
        Box::pin(async move {
            let node = &self.home.surroundings;
            if messages.iter().all(|one| node.receivers(one.audience, &one.channel) == 0) {
                return vec![0; messages.len()];
            }
            let map = self.map();
            let delivered = behind.iter().filter_map(|(group, next)| {
                let raft = if *group == 0 { &self.home } else { &map.group(*group)?.raft };
                Some(self.delivers(raft, *next))
            });
            if timeout(BEHIND_TIMEOUT, join_all(delivered)).await.is_err() {
                node.missed_messages(Duration::ZERO);
                return vec![0; messages.len()];
            }
            match Arc::clone(node).serve(Request::Publish(0, messages)).await {
                Response::Counts(counts) => counts,
                _ => Vec::new(),
            }
        })
    }

    /// Answers [`Message::Publish`].
    pub(crate) async fn receive(&self, delivery: Delivery) -> Vec<u64> {
        let Delivery { from, run, number, missed_ms, behind, messages } = delivery;
        let inbox = Arc::clone(locked(&self.queues.inboxes).entry(from).or_default());
        let mut last = inbox.lock().await;
        if last.0 == run && last.1 >= number {
            // Its sender had given it up, and has reported it as missed.
            return Vec::new();
        }
        *last = (run, number);
        if let Some(ms) = missed_ms {
            self.home.surroundings.missed_messages(Duration::from_millis(ms));
        }
        self.publish_here(&behind, messages).await
    }

    /// Answers [`Message::Missed`].
    pub(crate) fn tell_missed(self: &Arc<Self>, node: NodeId, ms: u64) {
        if let Some(at) = Instant::now().checked_sub(Duration::from_millis(ms))
            && self.nodes().contains_key(&node)
        {
            self.outbox(node).note_missed(at);
        }
    }

    /// Sends a message that no entry of the log has to the nodes without a replica of a group.
    pub fn relay(self: &Arc<Self>, raft: &RaftNode, message: impl Fn() -> Publication) {
        if raft.group != 0
            && let Some(route) = self.map().group(raft.group)
        {
            let outside: Vec<_> =
                locked(&self.met).keys().copied().filter(|id| !route.view.has(*id)).collect();
            outside.into_iter().for_each(|id| self.pass_on(id, message()));
        }
    }

    /// Looks for messages that nobody will report as missed, until the process ends.
    pub fn watch_for_missed_messages(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut looked_at = Instant::now();
            let (mut connected_at, mut is_cut_off) = (looked_at, false);
            loop {
                sleep(LOOK_EVERY).await;
                let now = Instant::now();
                let before = std::mem::replace(&mut looked_at, now);
                if now - before >= LATE_AFTER {
                    // The process was paused. Whether it is also cut off shows only from now on.
                    connected_at = if is_cut_off { connected_at } else { now };
                    tasks::spawn(Arc::clone(&self).look_back(before, now));
                }
                if self.home.running().is_none() || self.home.sees_quorum() {
                    if std::mem::take(&mut is_cut_off) {
                        tasks::spawn(Arc::clone(&self).look_back(connected_at, now));
                    }
                    connected_at = now;
                } else if !is_cut_off && now - connected_at >= CUT_OFF_AFTER {
                    is_cut_off = true;
                    self.home.surroundings.missed_messages(Duration::ZERO);
                }
            }
        })
    }

    /// After a time in which other nodes may not have waited for this one: if they all still run,
    /// they deliver or report what they have published. Otherwise messages may be lost.
    async fn look_back(self: Arc<Self>, began: Instant, ended: Instant) {
        if !self.all_have_run_since(began).await {
            self.home.surroundings.missed_messages(ended.elapsed());
        }
    }

    /// Whether all other nodes answer, and none of them was started after `then`.
    async fn all_have_run_since(&self, then: Instant) -> bool {
        let request = &Message::Uptime {}.request();
        let has_run = |id| async move {
            // The first request may take a connection that the other side has given up.
            let answer = match self.ask_node(id, request).await {
                None => self.ask_node(id, request).await,
                answer => answer,
            };
            matches!(answer, Some(Response::Reply(Reply::Integer(ms)))
                if Duration::from_millis(ms.unsigned_abs()) + LOOK_EVERY >= then.elapsed())
        };
        let others = self.nodes().into_keys().filter(|id| *id != self.id());
        join_all(others.map(has_run)).await.into_iter().all(|has_run| has_run)
    }
}
