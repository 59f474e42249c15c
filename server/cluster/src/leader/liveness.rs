//! Whether a member still listens on one of its connections, so that no job or lock goes to a client that is gone.
//!
//! A member that answers heartbeats again may be a new process, or may have given its waiters up. So they are served only
//! once it has answered a ping on their own connection, behind all its cancellations.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use holdfast_raft::types::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};

use crate::protocol::message::{PING, Response};
use crate::replica::Replica;

/// The waiters of a member are passed over once it has missed so many heartbeats.
const MISSED_MAX: u32 = 2;

/// Where the answers to the requests of one connection go.
pub(crate) type Answers = mpsc::UnboundedSender<(u64, Response)>;

/// The leader's view of one connection of another member.
pub(crate) struct Liveness {
    node: NodeId,
    answers: Answers,
    /// Shared with the waiters of the connection.
    is_present: Arc<AtomicBool>,
    waiter_added: Notify,
    ping_answered: Notify,
}

impl Liveness {
    pub(crate) fn new(node: NodeId, answers: Answers) -> Self {
        Self {
            node,
            answers,
            is_present: Arc::new(AtomicBool::new(true)),
            waiter_added: Notify::new(),
            ping_answered: Notify::new(),
        }
    }

    pub(crate) fn answers(&self) -> &Answers {
        &self.answers
    }

    /// Whether the member listens. That is kept up to date while anybody has the result.
    pub(super) fn presence(&self) -> Arc<AtomicBool> {
        let is_present = Arc::clone(&self.is_present);
        self.waiter_added.notify_one();
        is_present
    }

    pub(crate) fn note_ping_answered(&self) {
        self.ping_answered.notify_one();
    }

    /// Calls `on_return` whenever the member is back. Ends if the connection must be closed: a member that still has its
    /// waiters then resumes them on a new one.
    pub(crate) async fn watch(&self, replica: &Replica, on_return: impl Fn()) {
        let peers = replica.peers();
        let heartbeat = || sleep(peers.until_tick(peers.heartbeat_interval()));
        let is_absent = || replica.leads() && has_missed_heartbeats(replica, self.node);
        let process = || peers.reach().vitals(self.node, |vitals| vitals.mark.run);
        let mut known_process = process();
        loop {
            while Arc::strong_count(&self.is_present) == 1 {
                self.waiter_added.notified().await;
            }
            if is_absent() || process() != known_process {
                self.is_present.store(false, SeqCst);
                while is_absent() {
                    heartbeat().await;
                }
                known_process = process();
                let _ = self.answers.send((PING, Response::Placed));
                if timeout(peers.lost_after(), self.ping_answered.notified()).await.is_err() {
                    return;
                }
                self.is_present.store(true, SeqCst);
                on_return();
            }
            heartbeat().await;
        }
    }
}

/// A heartbeat counts as missed only if a majority answered it. So a leader that has stalled blames nobody.
fn has_missed_heartbeats(replica: &Replica, node: NodeId) -> bool {
    let (peers, Some(running)) = (replica.peers(), replica.running()) else { return false };
    let allowed = MISSED_MAX * (peers.heartbeat_interval() + peers.round_trip_to(node));
    let seen = running.metrics.borrow_watched();
    let answered = seen.heartbeat.as_ref().and_then(|all| all.get(&node)?.as_ref());
    let silent = answered.map_or(replica.led_for(), |sent| openraft::Instant::elapsed(&**sent));
    silent.saturating_sub(running.majority_silent_for(&seen)) > allowed
}
