//! Where the members are now, and how far away.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_os::durations::Durations;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::types::{Membership, NodeId};

/// The addresses for members, by id. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Addresses(watch::Sender<BTreeMap<NodeId, String>>);

impl Addresses {
    /// The address of a member; `None` if it is not known yet.
    #[must_use]
    pub fn of(&self, id: NodeId) -> Option<String> {
        self.0.borrow().get(&id).cloned()
    }

    /// The ids of all members.
    pub fn ids(&self) -> Vec<NodeId> {
        self.0.borrow().keys().copied().collect()
    }

    /// The number of members.
    pub fn count(&self) -> usize {
        self.0.borrow().len()
    }

    /// A channel with the addresses, updated at each change.
    pub fn changes(&self) -> watch::Receiver<BTreeMap<NodeId, String>> {
        self.0.subscribe()
    }

    /// Notes the address that a node has told of itself, until the next [`Addresses::learn`].
    pub fn introduce(&self, id: NodeId, addr: &str) {
        self.0.send_if_modified(|all| all.insert(id, addr.to_owned()).as_deref() != Some(addr));
    }

    /// Replaces the addresses by those of the current members.
    pub fn learn(&self, membership: &Membership) {
        let members = membership.nodes().map(|(id, member)| (*id, member.raft_addr.clone()));
        self.0.send_replace(members.collect());
    }
}

/// How long messages to each member and their answers take, without work for the disk. Clones share
/// them.
#[derive(Debug, Clone, Default)]
pub struct RoundTrips(Arc<RwLock<BTreeMap<NodeId, Arc<Durations>>>>);

impl RoundTrips {
    /// Counts one.
    pub fn note(&self, id: NodeId, took: Duration) {
        let known = self.0.read().get(&id).map(Arc::clone);
        let durations = known.unwrap_or_else(|| {
            let mut all = self.0.write();
            Arc::clone(all.entry(id).or_default())
        });
        durations.note(took);
    }

    /// Those to a member; `None` if there were none.
    #[must_use]
    pub fn to(&self, id: NodeId) -> Option<Arc<Durations>> {
        self.0.read().get(&id).map(Arc::clone)
    }
}
