//! The tasks that a member runs once, for all its Raft groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::Cluster;
use holdfast_cluster::protocol::requests::{GetHolders, LockHolders};

use super::disagreement;
use super::peers::census;
use crate::node::Node;
use crate::route::memory;
use crate::task;

/// How often a leader asks all nodes for the holders of locks.
const HOLDERS_EVERY: Duration = Duration::from_millis(500);

/// Starts the tasks, if the node runs Raft. They end with the process.
pub fn start(home: &Arc<Node>) {
    if let Some(cluster) = home.groups.get() {
        task::spawn(Arc::clone(&cluster.subscribers).watch_for_missed_messages());
        task::spawn(memory::relieve(Arc::clone(home), Arc::clone(cluster)));
        task::spawn(disagreement::run(Arc::clone(home)));
        task::spawn(disagreement::check_start(Arc::clone(home), Arc::clone(cluster)));
        task::spawn(census::run(Arc::clone(home), Arc::clone(cluster)));
        task::spawn(check_spread_keys(Arc::clone(home), Arc::clone(cluster)));
        task::spawn(follow_holders(Arc::clone(home), Arc::clone(cluster)));
    }
}

/// Warns once if the first split has fixed other prefixes than this node's `raft-spread-keys`.
async fn check_spread_keys(home: Arc<Node>, cluster: Arc<Cluster>) {
    let (keyspace, mut ticks) =
        (home.replica.engine.keyspace(), cluster.home().peers().ticks(HOLDERS_EVERY));
    while !(keyspace.was_divided() && cluster.groups.has_caught_up()) {
        ticks.tick().await;
    }
    let (own, rules) = (home.settings.raft_spread_keys(), keyspace.colocation());
    if own != rules.spread() {
        tracing::warn!(
            "WARNING 'raft-spread-keys' of this node's configuration is not in effect: the first split \
             has fixed it as \"{}\". Correct the configuration",
            String::from_utf8_lossy(&rules.spread().join(&b' '))
        );
    }
}

/// Learns which clients hold the locks of the groups that this node leads, for LOCK.INFO. Their addresses and names
/// are in no log and no snapshot, so a new leader asks for all of them.
async fn follow_holders(home: Arc<Node>, cluster: Arc<Cluster>) {
    let (mut seen, mut seen_in) = (BTreeMap::new(), Vec::new());
    let mut ticks = cluster.home().peers().ticks(HOLDERS_EVERY);
    loop {
        ticks.tick().await;
        let map = cluster.groups.map();
        let led = map.routes().iter().filter(|route| route.group.leads());
        let led: Vec<_> = led.map(|route| (route.view.slots, route.view.term)).collect();
        if led.is_empty() || holdfast_engine::value::lock::count() == 0 {
            continue;
        }
        if led != seen_in {
            (seen, seen_in) = (BTreeMap::new(), led);
        }
        let is_led = |key: &[u8]| {
            seen_in.iter().any(|(slots, _)| slots.contains(cluster.groups.slot_of(key)))
        };
        let asked = GetHolders(seen.iter().map(|(id, number)| (*id, *number)).collect());
        for LockHolders { node, number, locks } in cluster.home().call_others(&asked).await {
            seen.insert(node, number);
            let own = locks.into_iter().filter(|lock| is_led(&lock.key));
            own.for_each(|lock| home.holders.note_elsewhere(lock));
        }
    }
}
