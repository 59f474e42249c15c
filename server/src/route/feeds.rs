//! CLIENT TRACKING for the groups of which this node holds no replica.
//!
//! While a client tracks, the node subscribes to the [`Feed`](holdfast_cluster::state::feed::Feed) of each such
//! group. It enters and invalidates keys in the order of that group's log, as a replica does.
//!
//! Invariant: all keys are invalidated after a subscription has begun. So a value that stays cached
//! was read during a subscription, which brings its next change. A new replica takes over in the same
//! way, because its first snapshot invalidates all keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_cluster::groups::{Cluster, Route};
use holdfast_cluster::state::feed::Changes;
use holdfast_cluster::types::GroupId;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::track::track_key;
use crate::node::{Node, random_u64};
use crate::session::tracking::{Cause, Reads, Tracked};

/// How often the node looks for further groups, and retries a request that has failed.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Delay between two requests, so that a busy group sends many changes in one answer.
const GATHER: Duration = Duration::from_millis(1);

/// Maximum time for which CLIENT TRACKING waits for the subscriptions.
const BEGIN_PATIENCE: Duration = Duration::from_secs(3);

/// Keeps the subscriptions that tracking clients need, until the process ends.
pub async fn run(home: Arc<Node>, groups: Arc<Cluster>) {
    let mut tasks: BTreeMap<GroupId, JoinHandle<()>> = BTreeMap::new();
    loop {
        while !are_wanted(&home) {
            home.feeds.asked.notified().await;
        }
        tasks.retain(|_, task| !task.is_finished());
        for route in groups.map().routes().iter().filter(|route| is_elsewhere(route)) {
            tasks.entry(route.view.id).or_insert_with(|| {
                tokio::spawn(follow(Arc::clone(&home), Arc::clone(&groups), route.view.id))
            });
        }
        let _ = timeout(LOOK_EVERY, home.feeds.asked.notified()).await;
    }
}

/// Subscribes before a client begins to track. That only spares it the invalidations of all keys.
pub async fn begin(home: Arc<Node>) {
    let Some(groups) = home.groups.get() else { return };
    home.feeds.ask();
    let map = groups.map();
    let needed = map.routes().iter().filter(|route| is_elsewhere(route) && groups.is_up(route));
    let needed: BTreeSet<GroupId> = needed.map(|route| route.view.id).collect();
    let mut live = home.feeds.live.subscribe();
    let _ = timeout(BEGIN_PATIENCE, live.wait_for(|live| live.is_superset(&needed))).await;
}

fn are_wanted(home: &Node) -> bool {
    home.tracking.any() || home.feeds.are_asked_for()
}

fn is_elsewhere(route: &Route) -> bool {
    route.raft.running().is_none()
}

async fn follow(home: Arc<Node>, groups: Arc<Cluster>, group: GroupId) {
    let (mut id, live) = (random_u64(), &home.feeds.live);
    while are_wanted(&home) {
        let Some(route) = groups.map().group(group).cloned().filter(is_elsewhere) else { break };
        match groups.changes(&route.view, id).await {
            Ok(Some(all)) => {
                all.into_iter().for_each(|changes| replay(&home, changes));
                sleep(GATHER).await;
            }
            Ok(None) => {
                home.tracking.flushed(&home.clients);
                live.send_if_modified(|live| live.insert(group));
            }
            Err(_) => {
                id = random_u64();
                // As long as the group serves, clients may fill their caches again.
                if live.send_if_modified(|live| live.remove(&group)) || groups.is_up(&route) {
                    home.tracking.flushed(&home.clients);
                }
                sleep(LOOK_EVERY).await;
            }
        }
    }
    live.send_if_modified(|live| live.remove(&group));
}

fn replay(home: &Node, changes: Changes) {
    let this = home.replica.raft().and_then(|raft| raft.running()).map(|running| running.id);
    let client =
        changes.client.filter(|(node, id)| Some(*node) == this && home.tracking.is_on(*id));
    let by = client.map(|(_, id)| Tracked::in_log(id, Reads::Tracked));
    if let Some(tracked) = &by {
        changes.used.iter().for_each(|(key, is_read)| track_key(home, tracked, (key, *is_read)));
    }
    if changes.is_flush {
        home.tracking.flushed(&home.clients);
    }
    let cause = |has_expired| if has_expired { Cause::Server } else { Cause::Command };
    let changed: Vec<(Bytes, Cause)> =
        changes.changed.into_iter().map(|(key, has_expired)| (key, cause(has_expired))).collect();
    home.tracking.invalidate(&home.clients, &changed, by.as_ref());
}
