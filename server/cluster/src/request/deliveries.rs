//! Tells the leader what has become of the jobs that this node's clients have popped under `redeliver-keys`.
//!
//! A connection holds a [`Delivery`] from the pop's result until it knows. One task reports for all connections, so
//! no pop waits for that. `leader::redelivery` puts back what it never hears of.
//!
//! Invariant: a delivery is reported as pending for as long as it is held, so a slow client causes no repeat.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::Reply;
use holdfast_engine::keyspace::DeliveryId;
use holdfast_raft::runtime::tasks;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::client::LeaderClient;
use super::retry::RETRY;
use crate::entry::delivery;
use crate::leader::redelivery::TICK;
use crate::peers::failures::{Closing, Health};
use crate::peers::outages::Moment;
use crate::protocol::requests::ReportDeliveries;
use crate::replica::Replica;
use crate::replica::running::Running;

/// A report waits this long for further deliveries, because it costs an entry of the log.
const GATHER_TIME: Duration = Duration::from_millis(5);
/// An election takes less. After a longer outage, this node may have refused the commands of its clients.
const OUTAGE_MAX: Duration = Duration::from_secs(2);
/// A probe may wait this long to be read, besides its time on the way.
const PROBE_DELAY: Duration = Duration::from_millis(50);

/// How a delivery has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryEnd {
    /// The client has the jobs, and has gone on: its next command is a pop, or has run.
    Confirmed,
    /// The client has the jobs, and has had the time to record them on another connection. That counts only if this node
    /// could serve it meanwhile.
    Presumed,
    /// The client has the jobs, and its connection has ended before it has gone on. That counts like [`Self::Presumed`],
    /// unless another member has failed about then.
    Closed,
    /// The client will not get the jobs, or cannot record them.
    Failed,
}

#[derive(Debug, Clone, Copy)]
struct Progress {
    id: DeliveryId,
    began: Moment,
    end: DeliveryEnd,
}

/// Jobs on their way to a client. If this is dropped, they go back to their key.
pub struct Delivery {
    all: Arc<Deliveries>,
    popped: Instant,
    progress: Progress,
}

impl Delivery {
    /// Says how it has ended.
    pub fn end(mut self, end: DeliveryEnd) {
        self.progress.end = end;
    }

    /// The time since this node has got the jobs.
    #[must_use]
    pub fn age(&self) -> Duration {
        self.popped.elapsed()
    }

    /// Whether this process is being stopped.
    #[must_use]
    pub fn is_node_stopping(&self) -> bool {
        self.all.client.replica().and_then(Replica::running).is_some_and(Running::is_ending)
    }

    /// Whether the client may be waiting for another member, at which it records the jobs.
    #[must_use]
    pub fn may_be_held_up(&self) -> bool {
        self.all.client.peers.failures().may_hold_up(self.popped, Instant::now())
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let mut state = self.all.state.lock();
        state.pending.remove(&self.progress.id);
        if self.progress.end == DeliveryEnd::Closed {
            let closed = Instant::now();
            let horizon = closed + self.all.client.peers.longest_round_trip() + PROBE_DELAY;
            state.closed.push((self.progress, Closing { popped: self.popped, closed, horizon }));
        } else {
            state.ended.push(self.progress);
        }
        self.all.wakeup.notify_one();
    }
}

#[derive(Default)]
struct State {
    pending: BTreeSet<DeliveryId>,
    /// Those that end once the health of the other members is known.
    closed: Vec<(Progress, Closing)>,
    /// Those that no leader has acknowledged yet.
    ended: Vec<Progress>,
    /// Whether the task runs. It does only while there are deliveries.
    has_reporter: bool,
}

/// The deliveries of one node.
pub struct Deliveries {
    client: Arc<LeaderClient>,
    state: Mutex<State>,
    wakeup: Notify,
}

impl Deliveries {
    pub(super) fn new(client: &Arc<LeaderClient>) -> Arc<Self> {
        Arc::new(Self {
            client: Arc::clone(client),
            state: Mutex::default(),
            wakeup: Notify::new(),
        })
    }

    /// Begins a delivery if the leader keeps the jobs in this reply. Every reply must pass here before a client gets it.
    #[inline]
    #[must_use]
    pub fn begin(self: &Arc<Self>, reply: &mut Reply) -> Option<Delivery> {
        delivery::detach(reply).map(|id| self.open(id))
    }

    fn open(self: &Arc<Self>, id: DeliveryId) -> Delivery {
        let mut state = self.state.lock();
        state.pending.insert(id);
        if !std::mem::replace(&mut state.has_reporter, true) {
            self.client.peers.workers().note_present();
            tasks::spawn(Arc::clone(self).report_all());
        }
        let began = self.client.peers.outages().now();
        Delivery {
            all: Arc::clone(self),
            popped: Instant::now(),
            progress: Progress { id, began, end: DeliveryEnd::Failed },
        }
    }

    /// Whether some delivery has not ended yet.
    #[must_use]
    pub fn any_pending(&self) -> bool {
        !self.state.lock().pending.is_empty()
    }

    /// Whether a leader has acknowledged all deliveries that have ended.
    #[must_use]
    pub fn are_reported(&self) -> bool {
        let state = self.state.lock();
        state.closed.is_empty() && state.ended.is_empty()
    }

    async fn report_all(self: Arc<Self>) {
        let mut renew_at = Instant::now() + TICK;
        loop {
            if self.are_reported() {
                let _ = timeout_at(renew_at, self.wakeup.notified()).await;
            }
            sleep(GATHER_TIME).await;
            self.judge_closed();
            let mut report = self.ended();
            let count = report.confirmed.len() + report.failed.len();
            let renews = Instant::now() >= renew_at;
            if renews {
                let state = self.state.lock();
                report.pending.extend(&state.pending);
                report.pending.extend(state.closed.iter().map(|(progress, _)| progress.id));
            }
            if count + report.pending.len() > 0 && self.send(&report).await.is_none() {
                sleep(RETRY).await;
                continue;
            }
            if renews {
                renew_at = Instant::now() + TICK;
            }
            let mut state = self.state.lock();
            state.ended = state.ended.split_off(count);
            if state.pending.is_empty() && state.closed.is_empty() && state.ended.is_empty() {
                state.has_reporter = false;
                return;
            }
        }
    }

    fn judge_closed(&self) {
        let State { closed, ended, .. } = &mut *self.state.lock();
        closed.retain(|&(progress, closing)| {
            match self.client.peers.failures().health_at(closing) {
                Health::Unknown => return true,
                Health::Good => ended.push(progress),
                Health::Failed => ended.push(Progress { end: DeliveryEnd::Failed, ..progress }),
            }
            false
        });
    }

    /// It is made anew for each attempt, because this node learns of an outage only some time after its beginning.
    fn ended(&self) -> ReportDeliveries {
        let outages = self.client.peers.outages();
        let now = outages.now();
        let mut report =
            ReportDeliveries { confirmed: Vec::new(), failed: Vec::new(), pending: Vec::new() };
        for &Progress { id, began, end } in &self.state.lock().ended {
            let has_served =
                !outages.was_isolated(began, now) && outages.held(began, began, now) <= OUTAGE_MAX;
            match end {
                DeliveryEnd::Confirmed => report.confirmed.push(id),
                DeliveryEnd::Presumed | DeliveryEnd::Closed if has_served => {
                    report.confirmed.push(id)
                }
                DeliveryEnd::Presumed | DeliveryEnd::Closed | DeliveryEnd::Failed => {
                    report.failed.push(id)
                }
            }
        }
        report
    }

    async fn send(&self, report: &ReportDeliveries) -> Option<()> {
        let client = &self.client;
        match client.local_leader() {
            Some(leader) => leader.redelivery().settle(report).await.ok(),
            None => {
                client.call_once(client.known.other_in(client.known.term())?, report).await.ok()
            }
        }
    }
}
