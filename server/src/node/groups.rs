//! The server's side of the Raft groups: one [`Node`] for each, and how to find it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_cluster::LocalGroup;
use holdfast_engine::CommandError;
use holdfast_engine::keyspace::DbSize;
use holdfast_engine::keyspace::locks::LockCounts;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::DbIndex;

use super::Node;
use super::group_data::GroupData;

/// The node with the data of a replica.
pub fn node_of(home: &Node, replica: &LocalGroup) -> Arc<Node> {
    Arc::clone(
        home.replica_nodes
            .lock()
            .get(&replica.group())
            .expect("Invariant: each replica is attached"),
    )
}

/// Calls `visit` with the node of each group that this process holds. `home` is that of group 0.
pub fn each(home: &Node, mut visit: impl FnMut(&Node)) {
    match home.groups.get() {
        Some(cluster) => {
            cluster.groups.replicas().iter().for_each(|raft| visit(&node_of(home, raft)))
        }
        None => visit(home),
    }
}

/// The sum of a number over the groups that this process holds.
pub fn sum<T: Default + std::ops::AddAssign>(home: &Node, number: impl Fn(&GroupData) -> T) -> T {
    let mut sum = T::default();
    each(home, |node| sum += number(&node.replica));
    sum
}

/// How many clients wait for locks in the whole cluster. Other nodes' queues count as of their last
/// probes.
#[must_use]
pub fn lock_waiters(home: &Node) -> usize {
    let has_all_queues = |raft: &LocalGroup| raft.leads() && raft.slots() == SlotRange::ALL;
    let raft = home.mode().raft().filter(|raft| !has_all_queues(raft));
    let elsewhere = raft.map_or(0, |raft| raft.peers().queued_for_locks_elsewhere());
    // This node's own clients count at once, before the leader's next probe reports them.
    let own_elsewhere = sum(home, |replica| replica.blocked.elsewhere().lock_waiters());
    sum(home, |replica| replica.blocked.locks().len()).saturating_add(elsewhere.max(own_elsewhere))
}

/// The statistics of locks in the groups that this process holds.
#[must_use]
pub fn lock_counts(home: &Node) -> LockCounts {
    let total = |count: fn(&LockCounts) -> &AtomicU64| {
        sum(home, |replica| count(&replica.engine.keyspace().locks().counts).load(Relaxed)).into()
    };
    LockCounts {
        granted: total(|counts| &counts.granted),
        released: total(|counts| &counts.released),
        expired: total(|counts| &counts.expired),
        broken: total(|counts| &counts.broken),
        refused: total(|counts| &counts.refused),
    }
}

/// The sizes of the databases in the groups that this process holds.
#[must_use]
pub fn sizes(home: &Node) -> Vec<(DbIndex, DbSize)> {
    let mut all: BTreeMap<DbIndex, DbSize> = BTreeMap::new();
    each(home, |node| {
        for (db, size) in node.replica.engine.keyspace().sizes(node.now()) {
            let sum = all.entry(db).or_default();
            let ttls_ms = |of: &DbSize| i128::from(of.avg_ttl_ms) * of.expires as i128;
            let expires = sum.expires + size.expires;
            sum.avg_ttl_ms = ((ttls_ms(sum) + ttls_ms(&size)) / expires.max(1) as i128) as i64;
            sum.keys += size.keys;
            sum.expires = expires;
            sum.expiring_hashes += size.expiring_hashes;
            sum.expired += size.expired;
            sum.table_bytes += size.table_bytes;
            sum.expiry_bytes += size.expiry_bytes;
        }
    });
    all.into_iter().collect()
}

/// The greatest token that a group of this process has given out.
#[must_use]
pub fn last_token(home: &Node) -> u64 {
    let mut last = 0;
    each(home, |node| last = last.max(node.replica.engine.keyspace().locks().token()));
    last
}

/// The node with this process's copy of a slot.
///
/// # Errors
/// If this process does not hold the slot's group.
pub fn holding(home: &Arc<Node>, slot: u16) -> Result<Arc<Node>, CommandError> {
    let Some(cluster) = home.groups.get() else { return Ok(Arc::clone(home)) };
    cluster
        .groups
        .owner_of(&[slot])
        .and_then(|owner| Some(node_of(home, owner.local()?)))
        .ok_or_else(|| {
            CommandError::new(format!(
                "ERR this node does not hold slot {slot}: see RAFT.GROUP LIST"
            ))
        })
}
