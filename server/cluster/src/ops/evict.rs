//! Eviction for a node that holds several groups.
//!
//! They share its memory, but only their leaders can remove keys. If each node evicted from just the groups
//! that it leads, the fullest node would empty those. So it asks all its groups, each by its share of the keys.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use holdfast_raft::runtime::tasks;
use tokio::time::timeout;

use crate::entry::outcome::Refusal;
use crate::groups::message::Message;
use crate::groups::table::Cluster;
use crate::remote::Response;
use crate::replica::node::RaftNode;

/// Requests begin with one key, and grow by a half up to this many, because the size of keys is not known.
const KEYS_MAX: u32 = 1024;

impl Cluster {
    /// Lets the groups of this node evict until it is not full. Returns `false` if none of them can.
    pub fn relieve(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let replicas = self.voting();
            let with_keys = |raft: Arc<RaftNode>| {
                let sizes = raft.surroundings.engine().keyspace().sizes(raft.applied().now());
                (sizes.iter().map(|(_, size)| size.keys as u64).sum::<u64>(), raft)
            };
            // On another thread, because it waits for shards that a long command holds.
            let counted =
                tasks::blocking(move || Ok(replicas.into_iter().map(with_keys).collect()));
            let (mut groups, mut keys): (Vec<_>, u32) = (counted.await.unwrap_or_default(), 1);
            while self.machine.is_full() {
                let all: u64 = groups.iter().map(|(count, _)| count).sum();
                let (drawn, mut passed) = (tasks::random() % all.max(1), 0);
                let group = groups.iter_mut().find(|(count, _)| {
                    passed += count;
                    drawn < passed
                });
                let Some((count, raft)) = group else { return false };
                match timeout(raft.wait_timeout(), raft.ask_to_evict(keys)).await {
                    Ok(Ok(1..)) => keys = (keys + keys.div_ceil(2)).min(KEYS_MAX),
                    Ok(Err(Refusal::NotLeader)) => return true,
                    _ => *count = 0,
                }
            }
            true
        })
    }
}

impl RaftNode {
    /// Returns how many keys the leader has evicted, once they are gone from this replica.
    async fn ask_to_evict(&self, keys: u32) -> Result<u64, Refusal> {
        if self.leads() {
            return self.evict(keys).await.map(u64::from);
        }
        let answer = self.ask_leader(&Message::Evict { keys }.request(), true).await?;
        let Response::Acked(next, count) = answer else { return Ok(0) };
        self.applied().reaches(next).await;
        Ok(count)
    }
}
