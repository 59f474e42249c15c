//! Tells the leader which keys a follower's clients read, because the leader chooses what to evict.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::{Access, Position};
use holdfast_commands::keys::basic::TOUCH;
use holdfast_engine::command::Args;
use holdfast_engine::context::Touch;
use holdfast_engine::handler::Command;
use holdfast_engine::time::DbIndex;

use crate::node::Node;
use crate::node::memory_limits::MemoryLimit;
use crate::task;

/// Reads are gathered for this long.
const SEND_AFTER: Duration = Duration::from_millis(50);
/// Further reads of that time are not told. Those that are make a fair sample.
const KEYS_MAX: usize = 16_384;

/// Notes the keys of a read on this replica, if another node leads and keys may be evicted.
#[inline]
pub fn note(node: &Arc<Node>, db: DbIndex, row: &Command, args: Args<'_>) {
    let limits = [MemoryLimit::of(&node.settings), node.member_limits.lowest()];
    if !limits.into_iter().flatten().any(MemoryLimit::evicts)
        || node.mode().raft().is_none_or(|raft| raft.leads())
    {
        return;
    }
    let mut used = node.replica.used.lock();
    if used.is_empty() {
        task::spawn(send(Arc::clone(node)));
    }
    if used.len() < KEYS_MAX {
        row.each_named_key(args, |key| used.push((db, key.to_vec())));
    }
}

async fn send(node: Arc<Node>) {
    tokio::time::sleep(SEND_AFTER).await;
    let (used, mut items) = (std::mem::take(&mut *node.replica.used.lock()), Items::default());
    let mut by_db: BTreeMap<DbIndex, Vec<&[u8]>> = BTreeMap::new();
    for (db, key) in &used {
        by_db.entry(*db).or_insert_with(|| vec![TOUCH.name.as_bytes()]).push(key);
    }
    by_db.iter().for_each(|(db, args)| items.command(*db, Touch::Counts, args));
    if let Some(cluster) = node.groups.get().filter(|_| !used.is_empty()) {
        // If it is lost, some keys only look older than they are.
        cluster.router.run(&mut Position::default(), Access::LeaderRead, &items).await;
    }
}
