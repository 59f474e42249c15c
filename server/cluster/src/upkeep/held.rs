//! What an operator can do about an entry at which members are held: skip it everywhere, or try it again.

use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::types::NodeId;
use tokio::time::Instant;

use crate::entry::batch::Items;
use crate::error::{OperationError, refused};
use crate::machine::held::Why;
use crate::protocol::requests::GetReplicaHealth;
use crate::replica::Replica;

/// How long to wait until all members have said whether they have applied an entry.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before they are asked again.
const HEALTH_RETRY: Duration = Duration::from_millis(200);

/// RAFT.ENTRY SKIP: has all members skip the entry at which this leader is held.
///
/// # Errors
/// A text for the operator.
pub fn skip_entry(replica: &Replica, index: u64) -> BoxFuture<'_, Result<(), OperationError>> {
    Box::pin(async move {
        let running = replica.leading()?;
        let Some(held) = running.hold.get() else {
            return Err(refused(format!(
                "this node, which leads, applies the log, so no entry is left out. A member that is \
                 held at entry {index} must take over its data: RAFT.NODE REMOVE it, delete its Raft \
                 directory and let it join anew"
            )));
        };
        if held.why != Why::Crashes || held.index != index {
            return Err(refused(held.to_string()));
        }
        let (_, members) = running.voters();
        let until = Instant::now() + HEALTH_TIMEOUT;
        let mut healths = replica.call_others(&GetReplicaHealth()).await;
        // A member that has just been restarted gets no requests for a moment, so ask repeatedly.
        while healths.len() + 1 < members.len() && Instant::now() < until {
            tokio::time::sleep(HEALTH_RETRY).await;
            healths = replica.call_others(&GetReplicaHealth()).await;
        }
        if let Some(other) = healths.iter().find(|o| o.held_at == 0 && o.applied >= index) {
            return Err(refused(format!(
                "node {id} has applied entry {index}: have it lead (RAFT.TRANSFER_LEADER {id}), and \
                 the members that are held take over its data: RAFT.NODE REMOVE each, delete its Raft \
                 directory and let it join anew",
                id = other.id
            )));
        }
        // A silent member may have applied the entry and answered clients before it went down.
        let answers = |id: NodeId| id == running.id || healths.iter().any(|o| o.id == id);
        if let Some((id, member)) = members.iter().find(|(id, _)| !answers(**id)) {
            return Err(refused(format!(
                "node {id} at {} does not answer, and may have applied entry {index}: bring it back, \
                 or, if it is gone for good, remove it (RAFT.NODE REMOVE {id})",
                member.client_addr
            )));
        }
        let mut items = Items::default();
        items.skip(index);
        running.proposals.propose(items, None).await?;
        Ok(())
    })
}

/// RAFT.ENTRY RETRY: has this node apply the entry at which it is held once more.
///
/// # Errors
/// A text for the operator.
pub fn retry_entry(replica: &Replica, index: u64) -> BoxFuture<'_, Result<(), OperationError>> {
    Box::pin(async move {
        let running = replica.running().ok_or(OperationError::NoCluster)?;
        let tried = running.raft.with_state_machine(move |machine| {
            let tried = machine.try_again(index);
            Box::pin(async move { tried })
        });
        tried.await.map_err(refused)?.map_err(refused)
    })
}
