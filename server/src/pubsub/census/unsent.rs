//! The changes of this node's subscriptions that other nodes have yet to hear of.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::pubsub::name::Name;

/// What is unsent to each other node, by its id. Empty on a single server.
#[derive(Debug, Default)]
pub struct Changes(RwLock<HashMap<u64, Arc<Unsent>>>);

impl Changes {
    /// What is unsent to a node. `start` is called with it if the node is new.
    pub fn for_node(&self, id: u64, start: impl FnOnce(Arc<Unsent>)) -> Arc<Unsent> {
        let mut nodes = self.0.write();
        Arc::clone(nodes.entry(id).or_insert_with(|| {
            let unsent = Arc::default();
            start(Arc::clone(&unsent));
            unsent
        }))
    }

    /// Forgets a node that has left the cluster. Nobody waits for it any longer.
    pub fn remove(&self, id: u64) {
        if let Some(unsent) = self.0.write().remove(&id) {
            unsent.settle(u64::MAX);
        }
    }

    /// Notes that the number of subscribers of a name has changed, after it has.
    pub(in crate::pubsub) fn note(&self, name: impl Fn() -> Name) {
        for unsent in self.0.read().values() {
            let mut state = unsent.state.lock();
            state.changes += 1;
            if let Some(names) = &mut state.names {
                names.insert(name());
            }
            unsent.wakeup.notify_one();
        }
    }
}

/// What one node has yet to hear of.
#[derive(Debug, Default)]
pub struct Unsent {
    state: Mutex<State>,
    /// How many changes the node has acknowledged, or has failed to.
    settled: watch::Sender<u64>,
    wakeup: Notify,
}

#[derive(Debug)]
struct State {
    /// The names whose counts have changed. `None` after a failure, so that nothing piles up for a
    /// node that is gone: it gets all counts when it is back.
    names: Option<HashSet<Name>>,
    /// The number of changes so far. The subscriptions that existed before count as one.
    changes: u64,
}

impl Default for State {
    fn default() -> Self {
        Self { names: Some(HashSet::new()), changes: 1 }
    }
}

impl Unsent {
    /// Whether the last attempt to report has failed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.state.lock().names.is_none()
    }

    /// Returns after a change. One since the last call counts.
    pub async fn changed(&self) {
        self.wakeup.notified().await;
    }

    /// Ends when the node has acknowledged all changes up to this call, or has failed to. Many changes take many
    /// reports, so `patience` limits only the time without an accepted one.
    pub fn settled(&self, patience: Duration) -> impl Future<Output = ()> + use<> {
        let (changes, mut settled) = (self.changes(), self.settled.subscribe());
        async move {
            // An error of `changed` means that the node is forgotten.
            while *settled.borrow_and_update() < changes
                && matches!(timeout(patience, settled.changed()).await, Ok(Ok(())))
            {}
        }
    }

    pub(super) fn changes(&self) -> u64 {
        self.state.lock().changes
    }

    /// Takes the changed names, and collects further ones.
    pub(super) fn take(&self) -> HashSet<Name> {
        self.state.lock().names.replace(HashSet::new()).unwrap_or_default()
    }

    /// Notes that the node has accepted a report, which renews the patience of those who wait.
    pub(super) fn note_progress(&self) {
        self.settled.send_modify(|_| {});
    }

    pub(super) fn note_failure(&self) {
        self.state.lock().names = None;
    }

    pub(super) fn settle(&self, changes: u64) {
        self.settled.send_replace(changes);
    }
}
