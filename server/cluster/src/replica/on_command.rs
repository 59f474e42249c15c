//! BGREWRITEAOF, BGSAVE and DEBUG RELOAD on a member: snapshots on command.
//!
//! BGSAVE writes an RDB file, which is the server's work. It needs a moment between two entries of
//! the log, see [`RaftNode::pause`].
//!
//! DEBUG RELOAD writes the data as a snapshot and loads it again. Nothing changes if snapshots hold
//! everything, which is what the command is there to test.

use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::types::NodeId;
use tokio::sync::oneshot;

use super::node::RaftNode;
use crate::state::gate::Quiet;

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
    _until: (oneshot::Sender<()>, Quiet),
}

impl RaftNode {
    /// Stops applying the log between two entries, until the result is dropped. Votes and
    /// replication go on.
    ///
    /// # Errors
    /// A text for the operator: this node belongs to no cluster, or Raft has stopped.
    pub fn pause<'a>(&'a self) -> BoxFuture<'a, Result<Paused, String>> {
        Box::pin(async move {
            let running = self.running().ok_or("ERR this node belongs to no cluster")?;
            let (quiet, (give, given)) = (self.quiet().await?, oneshot::channel());
            let (cluster, node) = (running.cluster, running.id);
            let asked = running.raft.external_state_machine_request(move |machine| {
                let (until, over) = oneshot::channel::<()>();
                let last = machine.applied.position().last;
                let (term, index) = last.map_or((0, 0), |last| (last.leader_id.term, last.index));
                // If nobody waits for it any more, it is dropped here, and the log goes on.
                let _ = give.send(Paused { cluster, node, term, index, _until: (until, quiet) });
                Box::pin(async move {
                    let _ = over.await;
                })
            });
            asked.await.map_err(|fatal| format!("ERR {fatal}"))?;
            given.await.map_err(|_| "ERR Raft has stopped on this node".to_owned())
        })
    }

    /// Writes this node's data as a snapshot, in memory, and loads it again. Waits for a snapshot
    /// that is being taken. The log is applied before and afterwards.
    ///
    /// # Errors
    /// A text for the operator: this node belongs to no cluster, Raft has stopped, or the data
    /// cannot be loaded. The old data stays then.
    pub fn reload<'a>(&'a self) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let running = self.running().ok_or("ERR this node belongs to no cluster")?;
            loop {
                let quiet = self.quiet().await?;
                let reloaded = running.raft.with_state_machine(|machine| {
                    let reloaded = machine.reload();
                    drop(quiet);
                    Box::pin(async move { reloaded })
                });
                match reloaded.await.map_err(|fatal| format!("ERR {fatal}"))? {
                    Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                        tokio::time::sleep(RETRY).await;
                    }
                    reloaded => return reloaded.map_err(|error| format!("ERR {error}")),
                }
            }
        })
    }

    /// Begins to write a snapshot, after which the log before it can be removed.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn begin_snapshot<'a>(&'a self) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let running = self.running().ok_or("ERR this node belongs to no cluster")?;
            if self.runs_ahead() {
                let quiet = self.quiet().await?;
                let prepared = running.raft.with_state_machine(|machine| {
                    machine.prepare_snapshot();
                    Box::pin(async move { drop(quiet) })
                });
                prepared.await.map_err(|fatal| format!("ERR {fatal}"))?;
            }
            running.raft.trigger().snapshot().await.map_err(|fatal| format!("ERR {fatal}"))
        })
    }
}
