//! Announces this node's `maxmemory` to the other members, so that whichever leads keeps to it.

use std::time::Duration;

use futures_util::future::join_all;
use holdfast_cluster::Running;
use holdfast_cluster::protocol::requests::RunCommand;
use holdfast_config::settings::EvictionPolicy;

use crate::node::Node;
use crate::node::memory_limits::MemoryLimit;
use crate::node::mode::Mode;

/// Brings the id of a member, its `maxmemory` and its policy. See [`peers`](crate::member::peers).
pub(crate) const LIMIT: &[u8] = b"member.maxmemory";
/// A member that has just started learns the limits within this time.
pub const ANNOUNCE_EVERY: Duration = Duration::from_secs(1);

/// Returns once the members that answer know this node's limit.
pub(crate) async fn announce(home: &Node) {
    let Mode::Member(raft, &Running { id, .. }) = home.mode() else { return };
    if !home.member_limits.must_announce(MemoryLimit::of(&home.settings)) {
        return;
    }
    let (bytes, policy) = (home.settings.maxmemory(), home.settings.eviction_policy());
    let args =
        vec![LIMIT.into(), id.to_string().into(), bytes.to_string().into(), policy.name().into()];
    let (request, members) = (RunCommand(args), raft.monitor.status().members);
    let others = members.iter().filter(|member| member.id != id && !member.is_lost);
    join_all(others.map(|member| raft.call(member.id, &request, ANNOUNCE_EVERY))).await;
}

/// Takes the announcement of another member; `None` if it is malformed.
pub(crate) fn accept(node: &Node, args: &[Vec<u8>]) -> Option<()> {
    let [id, bytes, policy] = args else { return None };
    let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<u64>().ok();
    let policy = EvictionPolicy::ALL.into_iter().find(|known| known.name().as_bytes() == policy)?;
    let limit =
        Some(MemoryLimit { bytes: number(bytes)?, policy }).filter(|limit| limit.bytes != 0);
    node.member_limits.note(number(id)?, limit, node.clock.monotonic_us());
    Some(())
}
