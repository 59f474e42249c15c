//! Which other nodes have said that their disks are full.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use crate::types::NodeId;

/// Group 0 learns it, for all groups.
#[derive(Debug, Default)]
pub struct FullDisks {
    nodes: Mutex<BTreeSet<NodeId>>,
    /// Saves each batch the lock.
    any: AtomicBool,
}

impl FullDisks {
    /// Replaces what is known.
    pub fn set(&self, nodes: BTreeSet<NodeId>) {
        self.any.store(!nodes.is_empty(), Relaxed);
        *self.nodes.lock() = nodes;
    }

    /// Whether there is such a node.
    #[inline]
    pub fn any(&self) -> bool {
        self.any.load(Relaxed)
    }

    /// Whether this node is one.
    pub fn has(&self, id: NodeId) -> bool {
        self.nodes.lock().contains(&id)
    }
}
