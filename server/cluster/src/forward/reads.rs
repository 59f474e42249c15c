//! Linearizable reads of this node's data while another node leads.
//!
//! One request to the leader releases every read that waits here. The leader answers simultaneous
//! requests of all members with one round of ReadIndex.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use holdfast_raft::runtime::tasks;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Duration, Instant, sleep};

use crate::entry::outcome::Refusal;
use crate::remote::read_point::{ReadPoint, Reading};
use crate::replica::node::RaftNode;

/// Maximum number of simultaneous requests. A read that arrives meanwhile waits for the next
/// request, because the answer to an earlier one may be too old for it.
const QUESTIONS_MAX: usize = 2;
/// Delay before retrying a read during a change of leader.
const RETRY: Duration = Duration::from_millis(2);

/// Releases reads until the node is dropped.
pub(in super::super) async fn run(
    node: Arc<RaftNode>,
    mut readings: mpsc::UnboundedReceiver<Reading>,
) {
    let under_way = Arc::new(tokio::sync::Semaphore::new(QUESTIONS_MAX));
    while let Some(first) = readings.recv().await {
        let Ok(permit) = Arc::clone(&under_way).acquire_owned().await else { return };
        let mut group = vec![first];
        while let Ok(next) = readings.try_recv() {
            group.push(next);
        }
        let node = Arc::clone(&node);
        tasks::spawn(async move {
            let point = node.read_point().await;
            drop(permit);
            for reading in group {
                let _ = reading.send(point.clone());
            }
        });
    }
}

impl RaftNode {
    /// Waits until a read is linearizable, no matter which node leads. Returns where it may run.
    ///
    /// # Errors
    /// When there is no leader that reaches a majority.
    pub fn read<'a>(&'a self) -> BoxFuture<'a, Result<ReadPoint, Refusal>> {
        Box::pin(async move {
            let running = self.running().ok_or(Refusal::NoQuorum)?;
            if let Some(refusal) = self.held() {
                return Err(refusal);
            }
            let since = Instant::now();
            loop {
                let found = if self.leads() {
                    self.read_barrier_since(since).await.map(ReadPoint::Here)
                } else {
                    let (tell, told) = oneshot::channel();
                    running.member_readings.send(tell).map_err(|_| Refusal::NoQuorum)?;
                    told.await.unwrap_or(Err(Refusal::NoQuorum))
                };
                match found {
                    Err(Refusal::NotLeader) if !self.wait_left(since).is_zero() => {
                        sleep(RETRY).await
                    }
                    Err(Refusal::NotLeader) => return Err(Refusal::NoQuorum),
                    found => return found,
                }
            }
        })
    }
}
