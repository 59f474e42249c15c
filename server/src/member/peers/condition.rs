//! What a leader knows of itself, and the console of another member must show: when it was elected, and whether
//! its memory is full.

use std::time::Duration;

use holdfast_cluster::LocalGroup;
use holdfast_cluster::protocol::requests::RunCommand;
use holdfast_engine::Reply;
use holdfast_raft::types::NodeId;

use crate::node::Node;

/// Brings a term. The answer is the ms for which the member has led group 0 in that term, or nil.
pub(super) const TENURE: &[u8] = b"member.tenure";
/// Asks for [`is_out_of_memory`]. The answer is 1 or 0.
pub(super) const OUT_OF_MEMORY: &[u8] = b"member.out-of-memory";

/// Answers [`TENURE`].
pub(super) fn tenure(node: &Node, args: &[Vec<u8>]) -> Option<Reply> {
    let term = std::str::from_utf8(args.first()?).ok()?.parse().ok()?;
    let tenure = node.mode().raft()?.tenure(term)?;
    Some(Reply::Integer(tenure.as_millis().try_into().ok()?))
}

/// For how long `leader`, which may be this node, has led in `term`; `None` if it does not tell it within `limit`.
pub async fn ask_for_tenure(
    raft: &LocalGroup,
    leader: NodeId,
    term: u64,
    limit: Duration,
) -> Option<Duration> {
    if raft.running()?.id == leader {
        return raft.tenure(term);
    }
    let request = RunCommand(vec![TENURE.to_vec(), term.to_string().into_bytes()]);
    match raft.call(leader, &request, limit).await {
        Ok(Reply::Integer(ms)) => Some(Duration::from_millis(ms.try_into().ok()?)),
        _ => None,
    }
}

/// Whether this node answers writes with OOM. A replica keeps all keys of its source, whatever its own limit.
#[must_use]
pub fn is_out_of_memory(node: &Node) -> bool {
    node.is_exhausted() && !node.source.is_set()
}

/// Whether another member says within `limit` that it [`is_out_of_memory`].
pub async fn ask_if_out_of_memory(raft: &LocalGroup, id: NodeId, limit: Duration) -> bool {
    let request = RunCommand(vec![OUT_OF_MEMORY.to_vec()]);
    matches!(raft.call(id, &request, limit).await, Ok(Reply::Integer(1)))
}
