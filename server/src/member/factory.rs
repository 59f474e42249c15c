//! Creates the [`Node`] of each further Raft group.

use std::sync::Arc;

use holdfast_cluster::{Applied, BuildReplica, LocalGroup, ReplicaFactory};

use super::host::ReplicaHost;
use crate::node::Node;
use crate::node::group_data::GroupData;

/// Gives a node the replica that was made from it.
pub fn attach(node: &Arc<Node>, replica: &Arc<LocalGroup>) {
    node.replica.set_raft(Arc::clone(replica));
    node.replica_nodes.lock().insert(replica.group(), Arc::clone(node));
}

/// Creates the nodes of further groups, beside that of group 0.
#[derive(Debug)]
pub struct NodeFactory(pub Arc<Node>);

impl NodeFactory {
    /// A node with an empty engine.
    #[must_use]
    pub fn empty(&self, applied: Arc<Applied>) -> Arc<Node> {
        let databases = self.0.replica.engine.keyspace().databases();
        Arc::new(self.0.with_replica(GroupData::new(databases, self.0.hash_seed, Some(applied))))
    }
}

impl ReplicaFactory for NodeFactory {
    fn create(&self, build: BuildReplica<'_>) -> Arc<LocalGroup> {
        let applied = Arc::default();
        let node = self.empty(Arc::clone(&applied));
        let replica = build(applied, ReplicaHost::environment(&node));
        attach(&node, &replica);
        replica
    }
}
