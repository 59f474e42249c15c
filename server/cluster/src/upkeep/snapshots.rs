//! BGREWRITEAOF, BGSAVE and DEBUG RELOAD on a member: snapshots on command.
//!
//! BGSAVE writes an RDB file, which is the server's work. It needs a moment between two entries of
//! the log, see [`Snapshotter::pause`].
//!
//! DEBUG RELOAD writes the data as a snapshot and loads it again. Nothing changes if snapshots hold
//! everything, which is what the command is there to test.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::NodeId;
use tokio::sync::oneshot;

use crate::entry::outcome::Refusal;
use crate::error::{OperationError, refused};
use crate::leader::executor::Executor;
use crate::protocol::requests::SnapshotPart;
use crate::replica::Replica;
use crate::state::access::WriteBarrier;

/// The bytes of a snapshot in one answer.
const PART_LEN: u64 = 1 << 20;
/// How often to try again while another snapshot is being taken.
const RETRY: Duration = Duration::from_millis(10);

/// A place between two entries of the log. This node applies no entry until it is dropped.
#[derive(Debug)]
pub struct Paused {
    /// The id of the cluster.
    pub cluster: u64,
    /// The id of this node.
    pub node: NodeId,
    /// The term of the last applied entry.
    pub term: u64,
    /// The index of the last applied entry.
    pub index: u64,
    _until: (oneshot::Sender<()>, WriteBarrier),
}

/// Makes the snapshots of one replica, between two entries and while no command runs.
pub struct Snapshotter {
    replica: Arc<Replica>,
    executor: Arc<Executor>,
}

impl Snapshotter {
    pub(crate) fn new(replica: &Arc<Replica>, executor: &Arc<Executor>) -> Self {
        Self { replica: Arc::clone(replica), executor: Arc::clone(executor) }
    }

    /// Stops applying the log between two entries, until the result is dropped. Votes and
    /// replication go on.
    ///
    /// # Errors
    /// A text for the operator: this node belongs to no cluster, or Raft has stopped.
    pub fn pause<'a>(&'a self) -> BoxFuture<'a, Result<Paused, OperationError>> {
        Box::pin(async move {
            let running = self.replica.running().ok_or(OperationError::NoCluster)?;
            running.log.room().release_reserve();
            let (barrier, (give, given)) =
                (self.executor.write_barrier().await?, oneshot::channel());
            let (cluster, node) = (running.cluster, running.id);
            let asked = running.raft.external_state_machine_request(move |machine| {
                let (until, over) = oneshot::channel::<()>();
                let last = machine.applied.position().last;
                let (term, index) = last.map_or((0, 0), |last| (last.leader_id.term, last.index));
                // If nobody waits for it any more, it is dropped here, and the log goes on.
                let _ = give.send(Paused { cluster, node, term, index, _until: (until, barrier) });
                Box::pin(async move {
                    let _ = over.await;
                })
            });
            asked.await.map_err(refused)?;
            given.await.map_err(|_| OperationError::Stopped)
        })
    }

    /// Writes this node's data as a snapshot, in memory, and loads it again. Waits for a snapshot
    /// that is being taken. The log is applied before and afterwards.
    ///
    /// # Errors
    /// A text for the operator: this node belongs to no cluster, Raft has stopped, or the data
    /// cannot be loaded. The old data stays then.
    pub fn reload<'a>(&'a self) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move {
            let running = self.replica.running().ok_or(OperationError::NoCluster)?;
            loop {
                let barrier = self.executor.write_barrier().await?;
                let reloaded = running.raft.with_state_machine(|machine| {
                    let reloaded = machine.reload();
                    drop(barrier);
                    Box::pin(async move { reloaded })
                });
                match reloaded.await.map_err(refused)? {
                    Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                        tokio::time::sleep(RETRY).await;
                    }
                    reloaded => return reloaded.map_err(refused),
                }
            }
        })
    }

    /// Begins to write a snapshot, after which the log before it can be removed.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn begin_snapshot<'a>(&'a self) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move {
            let running = self.replica.running().ok_or(OperationError::NoCluster)?;
            running.log.room().release_reserve();
            if self.replica.runs_ahead() {
                let barrier = self.executor.write_barrier().await?;
                let prepared = running.raft.with_state_machine(|machine| {
                    machine.prepare_snapshot();
                    Box::pin(async move { drop(barrier) })
                });
                prepared.await.map_err(refused)?;
            }
            running.raft.trigger().snapshot().await.map_err(refused)
        })
    }

    /// For a member that repairs its data. If the snapshot is too old, begins a new one.
    pub(crate) async fn snapshot_part(
        &self,
        next_min: u64,
        offset: u64,
    ) -> Result<Option<SnapshotPart>, Refusal> {
        let running = self.replica.leading().map_err(|_| Refusal::NotLeader)?;
        let snapshots = Arc::clone(&running.snapshots);
        let part = tasks::blocking(move || {
            let Some(current) = snapshots.current()? else { return Ok(None) };
            let next = current.meta.last_log_id.map_or(0, |last| last.index + 1);
            if next < next_min {
                return Ok(None);
            }
            let len = current.snapshot.len();
            let mut bytes = vec![0; len.saturating_sub(offset).min(PART_LEN) as usize];
            current.snapshot.open()?.read_exact_at(&mut bytes, offset)?;
            Ok(Some(SnapshotPart { next, len, bytes }))
        });
        match part.await {
            Ok(Some(part)) => Ok(Some(part)),
            Ok(None) | Err(_) => {
                // If this fails, the member asks again.
                let _ = self.begin_snapshot().await;
                Ok(None)
            }
        }
    }
}
