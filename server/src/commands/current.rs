//! A dump is a read like any other: a member hands one out only if it has every acknowledged write.

use std::time::{Duration, Instant};

use holdfast_cluster::ReadLocation;
use holdfast_engine::CommandError;
use holdfast_raft::runtime::threads::run_long;
use tokio::runtime::Handle;

use crate::node::Node;

/// Delay before a member that lags asks its leader again.
const RETRY: Duration = Duration::from_millis(50);

const STALE: CommandError = CommandError::known(
    "CLUSTERDOWN This node may lack acknowledged writes: ask another member. If the majority is lost, SAVE works \
     after CONFIG SET raft-stale-reads yes. If all members are held, it works on the leader",
);

/// Whether SAVE is how an operator rescues what is left of a cluster. A held node leads only if all members are held.
pub(super) fn is_rescue(node: &Node) -> bool {
    node.mode().raft().is_some_and(|raft| {
        node.settings.raft_stale_reads() && !raft.monitor.sees_quorum()
            || raft.leads() && raft.monitor.status().held.is_some()
    })
}

/// Blocks until this node has all writes that were acknowledged before the call.
///
/// # Errors
/// If it is no member, reaches no majority, or does not catch up within `raft-wait-timeout`.
pub(super) fn wait_until_current(node: &Node) -> Result<(), CommandError> {
    let Some(raft) = node.mode().raft() else { return Ok(()) };
    if node.replica.engine.keyspace().group_rules().saves_through_logs {
        return Ok(());
    }
    let deadline = Instant::now() + Duration::from_millis(node.settings.raft_wait_timeout_ms());
    run_long(|| {
        loop {
            match Handle::current().block_on(raft.reader.barrier()) {
                Ok(ReadLocation::Here(_)) => return Ok(()),
                Ok(ReadLocation::AtLeader) if Instant::now() < deadline => {
                    std::thread::sleep(RETRY)
                }
                _ => return Err(STALE),
            }
        }
    })
}
