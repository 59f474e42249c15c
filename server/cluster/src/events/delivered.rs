//! Waits until the events of a group have reached this node's clients, from its replica or from the leader.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::timeout;

use crate::groups::map::Route;
use crate::groups::table::Cluster;
use crate::replica::node::RaftNode;

/// How often a waiting client looks whether the group still serves.
const LOOK_EVERY: Duration = Duration::from_millis(100);

impl Cluster {
    /// Waits for the events of the entries below `next`.
    pub async fn delivers(&self, raft: &RaftNode, next: u64) {
        self.stream(raft.group).reaches(next).await;
        if raft.running().is_some() {
            raft.applied().delivers(next).await;
        }
    }

    fn is_behind_in(&self, route: &Route) -> bool {
        let applied = route.raft.applied();
        let reached = match route.raft.running() {
            Some(_) => Some(applied.delivered()),
            None => *self.stream(route.view.id).reached.borrow(),
        };
        reached.is_some_and(|reached| reached < applied.answered())
    }

    /// Whether this node's clients know of a write whose events they have not got.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.map().routes().iter().any(|route| self.is_behind_in(route) && self.is_served(route))
    }

    /// Waits for the events of the writes that this node's clients know of now, in the groups that serve.
    pub fn catch_up(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let map = self.map();
            let waits =
                map.routes().iter().filter(|route| self.is_behind_in(route)).map(|route| async {
                    let next = route.raft.applied().answered();
                    while self.map().group(route.view.id).is_some_and(|now| self.is_served(now))
                        && timeout(LOOK_EVERY, self.delivers(&route.raft, next)).await.is_err()
                    {
                    }
                });
            join_all(waits).await;
        })
    }
}
