//! Nodes that do not keep the leadership that they are given, because of a slow disk or poor links.
//!
//! They lead the fewest groups, so they would be chosen again at once, and each try stops a group for an election.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_raft::types::{GroupId, NodeId};
use tokio::time::Instant;

use crate::groups::map::GroupView;

/// A leader that is unfit has handed over by then.
const PROVEN_AFTER: Duration = Duration::from_secs(60);
/// After a setback a node is given no leadership for this long. Each further one doubles that, up to the limit.
const PAUSE: Duration = Duration::from_secs(4);
const PAUSE_MAX: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Setbacks {
    /// The node to which each group was last handed, and when.
    tried: BTreeMap<GroupId, (NodeId, Instant)>,
    /// The beginning and the length of each node's last pause.
    pauses: BTreeMap<NodeId, (Instant, Duration)>,
}

impl Setbacks {
    pub(super) fn note_try(&mut self, group: GroupId, node: NodeId) {
        self.tried.insert(group, (node, Instant::now()));
    }

    pub(super) fn look(&mut self, views: &[GroupView]) {
        self.tried.retain(|_, (_, at)| at.elapsed() < PROVEN_AFTER);
        self.pauses.retain(|_, (at, pause)| at.elapsed() < *pause + PAUSE_MAX);
        for view in views {
            if let Some(&(node, _)) = self.tried.get(&view.id).filter(|of| of.0 != view.leader) {
                // All groups that it loses by one cause are one setback.
                self.tried.retain(|_, of| of.0 != node);
                let pause = self.pauses.get(&node).map_or(PAUSE, |of| PAUSE_MAX.min(2 * of.1));
                self.pauses.insert(node, (Instant::now(), pause));
            }
        }
    }

    pub(super) fn is_paused(&self, node: NodeId) -> bool {
        self.pauses.get(&node).is_some_and(|(at, pause)| at.elapsed() < *pause)
    }
}
