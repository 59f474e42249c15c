//! Eviction for a node that holds several groups.
//!
//! They share its memory, but only their leaders can remove keys. If each node evicted from just the groups
//! that it leads, the fullest node would empty those. So it asks all its groups, each by its share of the keys.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use holdfast_raft::runtime::tasks;
use tokio::time::timeout;

use crate::entry::outcome::Refusal;
use crate::groups::gossip::Gossip;
use crate::groups::local::LocalGroup;
use crate::protocol::requests::Evict;
use crate::request::client::IfLost;

/// Requests begin with one key, and grow by a half up to this many, because the size of keys is not known.
const KEYS_MAX: u32 = 1024;

/// Lets the groups of this node evict until it is not full. Returns `false` if none of them can.
pub fn relieve(gossip: &Gossip) -> BoxFuture<'_, bool> {
    Box::pin(async move {
        let replicas = gossip.voting();
        let with_keys = |raft: Arc<LocalGroup>| {
            let sizes = raft.engine().keyspace().sizes(raft.applied().now());
            (sizes.iter().map(|(_, size)| size.keys as u64).sum::<u64>(), raft)
        };
        // On another thread, because it waits for shards that a long command holds.
        let counted = tasks::blocking(move || Ok(replicas.into_iter().map(with_keys).collect()));
        let (mut groups, mut keys): (Vec<_>, u32) = (counted.await.unwrap_or_default(), 1);
        while gossip.groups().home().env().is_full() {
            let all: u64 = groups.iter().map(|(count, _)| count).sum();
            let (drawn, mut passed) = (tasks::random() % all.max(1), 0);
            let group = groups.iter_mut().find(|(count, _)| {
                passed += count;
                drawn < passed
            });
            let Some((count, raft)) = group else { return false };
            match timeout(raft.peers().wait_timeout(), ask_to_evict(raft, keys)).await {
                Ok(Ok(1..)) => keys = (keys + keys.div_ceil(2)).min(KEYS_MAX),
                Ok(Err(Refusal::NotLeader)) => return true,
                _ => *count = 0,
            }
        }
        true
    })
}

/// Returns how many keys the leader has evicted, once they are gone from this replica.
async fn ask_to_evict(group: &LocalGroup, keys: u32) -> Result<u64, Refusal> {
    let evicted = match group.leads() {
        true => group.leader.evict(keys).await?,
        false => group
            .client
            .call(&Evict { keys }, IfLost::Retry)
            .await
            .map_err(|error| error.refusal_or(Refusal::NoQuorum))?,
    };
    group.applied().reaches(evicted.next).await;
    Ok(evicted.keys)
}
