//! The tasks that a member runs once, for all its Raft groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::groups::Cluster;
use holdfast_cluster::remote::{Request, Response};

use crate::node::Node;
use crate::route::{census, memory};
use crate::task;

/// How often a leader asks all nodes for the holders of locks.
const HOLDERS_EVERY: Duration = Duration::from_millis(500);

/// Starts the tasks, if the node runs Raft. They end with the process.
pub fn start(home: &Arc<Node>) {
    if let Some(groups) = home.groups.get() {
        task::spawn(Arc::clone(groups).watch_for_missed_messages());
        task::spawn(memory::relieve(Arc::clone(home), Arc::clone(groups)));
        task::spawn(census::run(Arc::clone(home), Arc::clone(groups)));
        task::spawn(check_spread_keys(Arc::clone(home), Arc::clone(groups)));
        task::spawn(follow_holders(Arc::clone(home), Arc::clone(groups)));
    }
}

/// Warns once if the first split has fixed other prefixes than this node's `raft-spread-keys`.
async fn check_spread_keys(home: Arc<Node>, groups: Arc<Cluster>) {
    let (keyspace, mut ticks) =
        (home.replica.engine.keyspace(), groups.home().ticks(HOLDERS_EVERY));
    while !(keyspace.was_divided() && groups.has_caught_up()) {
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
async fn follow_holders(home: Arc<Node>, groups: Arc<Cluster>) {
    let (mut seen, mut seen_in) = (BTreeMap::new(), Vec::new());
    let mut ticks = groups.home().ticks(HOLDERS_EVERY);
    loop {
        ticks.tick().await;
        let map = groups.map();
        let led = map.routes().iter().filter(|route| route.raft.leads());
        let led: Vec<_> = led.map(|route| (route.view.slots, route.view.term)).collect();
        if led.is_empty() || holdfast_engine::value::lock::count() == 0 {
            continue;
        }
        if led != seen_in {
            (seen, seen_in) = (BTreeMap::new(), led);
        }
        let is_led =
            |key: &[u8]| seen_in.iter().any(|(slots, _)| slots.contains(groups.slot_of(key)));
        let asked = Request::Holders(seen.iter().map(|(id, number)| (*id, *number)).collect());
        for answer in groups.home().ask_others(&asked).await {
            if let Response::Holders(id, number, locks) = answer {
                seen.insert(id, number);
                let own = locks.into_iter().filter(|lock| is_led(&lock.key));
                own.for_each(|lock| home.holders.note_elsewhere(lock));
            }
        }
    }
}
