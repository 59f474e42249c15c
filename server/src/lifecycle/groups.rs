//! The tasks that a node needs because not every node holds every Raft group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::groups::{Cluster, Route};
use holdfast_cluster::remote::{Request, Response};

use crate::node::Node;
use crate::route::groups::node_of;
use crate::route::{census, feeds, memory};

/// How often a leader asks all nodes for the holders of locks.
const HOLDERS_EVERY: Duration = Duration::from_millis(500);

/// Starts the tasks, if the node runs Raft. They end with the process.
pub fn start(home: &Arc<Node>) {
    if let Some(groups) = home.groups.get() {
        tokio::spawn(feeds::run(Arc::clone(home), Arc::clone(groups)));
        tokio::spawn(Arc::clone(groups).watch_for_missed_messages());
        tokio::spawn(memory::relieve(Arc::clone(home), Arc::clone(groups)));
        tokio::spawn(census::run(Arc::clone(home), Arc::clone(groups)));
        tokio::spawn(follow_holders(Arc::clone(home), Arc::clone(groups)));
    }
}

/// Learns which clients hold the locks of the groups that this node leads, for LOCK.INFO. A node
/// without a replica of a lock's group notes its client in group 0, as all did before the first split.
async fn follow_holders(home: Arc<Node>, groups: Arc<Cluster>) {
    let is_led = |route: &&Route| route.view.id != 0 && route.raft.leads();
    let (mut seen, mut seen_in) = (BTreeMap::new(), Vec::new());
    loop {
        tokio::time::sleep(HOLDERS_EVERY).await;
        let map = groups.map();
        let led = map.routes().iter().filter(is_led);
        let terms: Vec<_> = led.map(|route| (route.view.id, route.view.term)).collect();
        if terms.is_empty() || holdfast_engine::value::lock::count() == 0 {
            continue;
        }
        let mut locks = Vec::new();
        if terms != seen_in {
            (seen, seen_in) = (BTreeMap::new(), terms);
            locks = home.replica.holders.news(0).1;
        }
        let asked = Request::Holders(seen.iter().map(|(id, number)| (*id, *number)).collect());
        for answer in groups.home().ask_others(&asked).await {
            if let Response::Holders(id, number, more) = answer {
                seen.insert(id, number);
                locks.extend(more);
            }
        }
        for lock in locks {
            if let Some(route) = map.owner(groups.slot_of(&lock.key)).filter(is_led) {
                node_of(&route.raft).replica.holders.note_elsewhere(lock);
            }
        }
    }
}
