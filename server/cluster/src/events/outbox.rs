//! Messages on their way to the subscribers of other nodes.
//!
//! PUBLISH does not go through the log, and a group's log reaches only its replicas. So a node has
//! one queue for each other node, and one request under way from it.
//!
//! Invariant: a node gets this node's messages in order. If it misses any, it is told so before it
//! gets a later one, and disconnects its subscribers (`inbox`).

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use holdfast_raft::extra_time;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, NodeId};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::liveness::{is_majority, unless_down};
use super::queue::{Backlog, Outbox, Waiting};
use super::witness::{self, Gap, ReportMissed};
use crate::entry::codec::{Wire, wire_struct};
use crate::entry::outcome::Refusal;
use crate::groups::gossip::Gossip;
use crate::groups::table::Groups;
use crate::host::Missed;
use crate::peers::links::{RETRY_AFTER, Target};
use crate::protocol::message::Publication;
use crate::protocol::rpc::{RpcError, numbered_requests};
use crate::replica::Replica;

/// A publisher waits this long for a node, and then not at all until that node answers again.
pub(crate) const LATE_AFTER: Duration = Duration::from_secs(1);
/// The messages of a request count as missed after this time. Longer than a node waits for its log.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a node that has not answered is told again what it has missed.
const RETRY: Duration = Duration::from_millis(250);
/// How often the other nodes are asked to tell it, too.
const ASK_OTHERS_EVERY: Duration = Duration::from_secs(1);
/// How often an idle queue checks whether its node was removed.
const IDLE: Duration = Duration::from_secs(60);

fn ms_since(at: Instant) -> u64 {
    u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Messages from one node for the subscribers of another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Delivery {
    pub(crate) from: NodeId,
    /// Differs after a restart of the sender.
    pub(crate) run: u64,
    /// Grows with each delivery of a run.
    pub(crate) number: u64,
    /// Set if earlier messages were missed: how long ago the last of them was published.
    pub(crate) missed_ms: Option<u64>,
    /// The messages of the entries below these indices come first.
    pub(crate) behind: Vec<(GroupId, u64)>,
    pub(crate) messages: Vec<Publication>,
}

wire_struct!(Delivery: from, run, number, missed_ms, behind, messages);

numbered_requests! {
    /// For any node: messages for its subscribers. Answered with the number of receivers of each.
    10 => Deliver { delivery: Delivery } -> Vec<u64>;
}

/// What the other nodes have answered to messages.
pub struct Receipts {
    /// The receivers of each message, on the nodes that have answered in time.
    pub counts: Vec<u64>,
    /// Whether all nodes have. Otherwise a later message that goes through the log could overtake these.
    pub is_complete: bool,
}

/// When this node last published, and the nodes that were sent that message or were told of having missed it.
#[derive(Default)]
struct LastMessage {
    published_at: Option<Instant>,
    nodes: BTreeSet<NodeId>,
}

/// Sends this node's messages to the other nodes.
pub struct Publisher {
    groups: Arc<Groups>,
    gossip: Arc<Gossip>,
    outboxes: Mutex<BTreeMap<NodeId, Arc<Outbox>>>,
    last: Mutex<LastMessage>,
}

impl Publisher {
    pub(crate) fn new(groups: &Arc<Groups>, gossip: &Arc<Gossip>) -> Self {
        let (outboxes, last) = Default::default();
        Self { groups: Arc::clone(groups), gossip: Arc::clone(gossip), outboxes, last }
    }

    /// Tells the nodes that have joined since the last message that they have missed it. They may have had
    /// subscribers before this node knew of them. Must be called periodically, because no further message may follow.
    pub fn notice_new_nodes(self: &Arc<Self>) {
        self.update_nodes(&mut self.last.lock());
    }

    fn update_nodes(self: &Arc<Self>, last: &mut LastMessage) {
        let others = self.groups.nodes().into_keys().filter(|id| *id != self.groups.id());
        let before = std::mem::replace(&mut last.nodes, others.collect());
        if let Some(at) = last.published_at {
            last.nodes.difference(&before).for_each(|id| self.outbox(*id).note_missed(at));
        }
    }

    /// Sends messages to the subscribers of all other nodes, after those of the log entries below
    /// the indices in `behind`. They are sent whether or not the result is awaited.
    ///
    /// # Errors
    /// [`Refusal::Unknown`] if a node may miss them without ever learning of it.
    pub fn publish_elsewhere(
        self: &Arc<Self>,
        behind: &[(GroupId, u64)],
        messages: &[Publication],
    ) -> BoxFuture<'static, Result<Receipts, Refusal>> {
        let (mut answers, mut last) = (Vec::new(), self.last.lock());
        self.update_nodes(&mut last);
        last.published_at = Some(Instant::now());
        let others = last.nodes.clone();
        drop(last);
        for id in others {
            let (outbox, (tell, told)) = (self.outbox(id), oneshot::channel());
            let (behind, messages) = (behind.to_vec(), messages.to_vec());
            let count = outbox.push(Waiting { behind, messages, counts: Some(tell) });
            let backlog = Backlog { from: self.groups.id(), run: outbox.run, count };
            answers.push(Arc::clone(self).wait_for_counts(id, outbox, backlog, told));
        }
        let mut receipts = Receipts { counts: vec![0; messages.len()], is_complete: true };
        Box::pin(async move {
            for counts in join_all(answers).await {
                match counts? {
                    Some(counts) => receipts
                        .counts
                        .iter_mut()
                        .zip(counts)
                        .for_each(|(sum, count)| *sum += count),
                    None => receipts.is_complete = false,
                }
            }
            Ok(receipts)
        })
    }

    /// Comes before the first message of a connection. Its client may have published at another node before, so
    /// subscribers that still lack messages from there are disconnected before they get this one.
    pub fn report_gaps(self: &Arc<Self>) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.forget_settled().await;
            let elsewhere = witness::ask_for_gaps(&self.groups).await;
            for Gap { node, run, age_ms } in elsewhere.into_iter().chain(self.gaps()) {
                if node == self.groups.id() {
                    self.groups
                        .home()
                        .env()
                        .disconnect(Missed::Messages(Duration::from_millis(age_ms)));
                } else if run != Some(self.outbox(node).run) {
                    self.tell_missed(node, age_ms);
                }
            }
        })
    }

    /// Answers `GetGaps`.
    pub(crate) async fn current_gaps(&self) -> Vec<Gap> {
        self.forget_settled().await;
        self.gaps()
    }

    async fn forget_settled(&self) {
        let outboxes = self.outboxes.lock().clone();
        for (node, outbox) in outboxes {
            witness::forget_settled(&self.groups, node, &outbox).await;
        }
    }

    fn gaps(&self) -> Vec<Gap> {
        let mut gaps = Vec::new();
        for (&node, outbox) in self.outboxes.lock().iter() {
            for arrears in outbox.arrears() {
                gaps.push(Gap { node, run: arrears.run, age_ms: ms_since(arrears.published_at) });
            }
        }
        gaps
    }

    /// The receivers at a node; `None` if the publisher may go on without its answer.
    async fn wait_for_counts(
        self: Arc<Self>,
        id: NodeId,
        outbox: Arc<Outbox>,
        backlog: Backlog,
        mut told: oneshot::Receiver<Vec<u64>>,
    ) -> Result<Option<Vec<u64>>, Refusal> {
        let peers = self.groups.peers();
        let mut answer = None;
        if !outbox.is_late.load(Relaxed) {
            answer = timeout(LATE_AFTER, unless_down(peers, id, &mut told)).await.ok().flatten();
        }
        if !matches!(answer, Some(Ok(_)))
            && Box::pin(witness::announce(&self.groups, id, backlog)).await
        {
            outbox.note_unawaited(backlog.count);
            return Ok(None);
        }
        if answer.is_none() {
            // There are too few witnesses, as in a cluster of two.
            answer = unless_down(peers, id, told).await;
        }
        answer.and_then(Result::ok).map(Some).ok_or(Refusal::Unknown)
    }

    /// Sends a message of a log entry to a node that does not apply that entry.
    pub(crate) fn pass_on(self: &Arc<Self>, id: NodeId, message: Publication) {
        self.outbox(id).push(Waiting { behind: Vec::new(), messages: vec![message], counts: None });
    }

    /// The queue for a node. It is started on first use.
    pub(crate) fn outbox(self: &Arc<Self>, id: NodeId) -> Arc<Outbox> {
        let mut outboxes = self.outboxes.lock();
        Arc::clone(outboxes.entry(id).or_insert_with(|| {
            let outbox = Arc::new(Outbox::new());
            tasks::spawn(Arc::clone(self).send_all(id, Arc::clone(&outbox)));
            outbox
        }))
    }

    /// Empties a node's queue, until that node is removed.
    async fn send_all(self: Arc<Self>, id: NodeId, outbox: Arc<Outbox>) {
        let (run, mut number) = (outbox.run, 0);
        // The last loss that the other nodes do not know of, and when they were last asked.
        let (mut lost_at, mut asked_at) = (None, None::<Instant>);
        loop {
            let (mut batch, missed_at) = outbox.take();
            // The publisher of this batch may have come from a node that has died with its earlier messages.
            let missed_at =
                missed_at.max(witness::find_lost(self.groups.peers(), id, &outbox).await);
            let mut pause = if outbox.watched().is_empty() { IDLE } else { RETRY };
            if !batch.is_empty() || missed_at.is_some() {
                number += 1;
                let (from, missed_ms) = (self.groups.id(), missed_at.map(ms_since));
                let (behind, messages) = Default::default();
                let delivery = Delivery { from, run, number, missed_ms, behind, messages };
                if self.send_batch((id, &outbox), delivery, &mut batch).await.is_some() {
                    outbox.settle();
                    lost_at = None;
                    continue;
                }
                lost_at = lost_at.max((!batch.is_empty()).then(Instant::now));
                outbox.keep_missed(missed_at.max(lost_at));
                // Their publishers go on at once.
                drop(batch);
                if asked_at.is_none_or(|at| at.elapsed() >= ASK_OTHERS_EVERY)
                    && let Some(at) = lost_at.take()
                {
                    asked_at = Some(Instant::now());
                    tasks::spawn(Arc::clone(&self).ask_others_to_tell(id, at));
                }
                pause = RETRY;
            }
            if !outbox.has_waiting()
                && timeout(pause, outbox.wakeup.notified()).await.is_err()
                && !self.groups.nodes().contains_key(&id)
            {
                self.outboxes.lock().remove(&id);
                return;
            }
        }
    }

    /// Sends one request, and gives the publishers their counts. `None` if the node did not answer.
    async fn send_batch(
        &self,
        (id, outbox): (NodeId, &Outbox),
        mut delivery: Delivery,
        batch: &mut [Waiting],
    ) -> Option<()> {
        let mut behind = BTreeMap::new();
        for waiting in &*batch {
            delivery.messages.extend_from_slice(&waiting.messages);
            for &(group, next) in &waiting.behind {
                behind.entry(group).and_modify(|most| *most = next.max(*most)).or_insert(next);
            }
        }
        delivery.behind = behind.into_iter().collect();
        let mut asked = pin!(self.deliver(id, delivery));
        let counts = match timeout(LATE_AFTER, &mut asked).await {
            Ok(counts) => counts.inspect(|_| outbox.is_late.store(false, Relaxed))?,
            Err(_) => {
                outbox.is_late.store(true, Relaxed);
                let counts = asked.await?;
                outbox.is_late.store(outbox.has_waiting(), Relaxed);
                counts
            }
        };
        let mut counts = counts.into_iter();
        for waiting in batch {
            let counts = counts.by_ref().take(waiting.messages.len()).collect();
            if let Some(tell) = waiting.counts.take() {
                let _ = tell.send(counts);
            }
        }
        Some(())
    }

    async fn deliver(&self, id: NodeId, delivery: Delivery) -> Option<Vec<u64>> {
        let (peers, to) = (self.groups.peers(), Target::Node(id));
        let limit = ANSWER_TIMEOUT
            + extra_time(
                delivery.messages.iter().map(|one| one.channel.len() + one.payload.len()).sum(),
            );
        let request = Deliver { delivery };
        let began = Instant::now();
        // Without witnesses its publishers would get UNKNOWN, although the node may only just have joined.
        let is_worth_waiting = || {
            !request.delivery.messages.is_empty()
                && began.elapsed() < LATE_AFTER
                && !peers.is_down(id)
                && !is_majority(&self.groups, |other| other != id)
        };
        loop {
            match peers.call_within(to, &request, limit).await {
                Err(RpcError::NotSent) if is_worth_waiting() => sleep(RETRY_AFTER).await,
                answer => return answer.ok(),
            }
        }
    }

    /// Another node may reach the one that has missed messages, and may outlive this one.
    async fn ask_others_to_tell(self: Arc<Self>, node: NodeId, missed_at: Instant) {
        let request = ReportMissed { node, ms: ms_since(missed_at) };
        let others =
            self.groups.nodes().into_keys().filter(|id| ![node, self.groups.id()].contains(id));
        join_all(others.map(|id| self.groups.peers().call(id, &request))).await;
    }

    /// Answers [`ReportMissed`].
    pub(crate) fn tell_missed(self: &Arc<Self>, node: NodeId, ms: u64) {
        if let Some(at) = Instant::now().checked_sub(Duration::from_millis(ms))
            && self.groups.nodes().contains_key(&node)
        {
            self.outbox(node).note_missed(at);
        }
    }

    /// Sends a message that no entry of the log has to the nodes without a replica of a group.
    pub fn relay(self: &Arc<Self>, raft: &Replica, message: impl Fn() -> Publication) {
        if !raft.is_home()
            && let Some(route) = self.groups.map().group(raft.group())
        {
            let outside: Vec<_> =
                self.gossip.others().into_iter().filter(|id| !route.view.has(*id)).collect();
            outside.into_iter().for_each(|id| self.pass_on(id, message()));
        }
    }
}
