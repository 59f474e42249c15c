//! Queues the waiters of a replica, and has those served whose keys no running command has made ready.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_blocking::{Key, Place, Queues, SWEEP_INTERVAL, Waiter};
use holdfast_raft::runtime::tasks;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::executor::Executor;
use super::uncommitted::Woken;
use crate::machine::readers::serve_readers;
use crate::replica::Replica;

/// Delay before keys are served again while a tenure begins or ends.
const RETRY: Duration = Duration::from_millis(10);

/// How one of several groups serves its waiters: after the command, by turns.
pub(crate) trait TurnService: Send + Sync {
    /// Begins to serve the waiters of these keys.
    fn begin(self: Arc<Self>, ready: Vec<Key>) -> Woken;

    /// Lets the next waiter run, because that of another member has.
    fn note_turn_used(&self);

    /// Waits for all that have begun. For commands that every member runs, which cannot tell whom they have woken.
    fn all_served(&self) -> BoxFuture<'_, ()>;
}

/// Runs the waiters of one replica.
pub(super) struct Service {
    replica: Arc<Replica>,
    executor: Arc<Executor>,
    turns: OnceLock<Arc<dyn TurnService>>,
    /// The keys that will be served again shortly.
    deferred: Mutex<BTreeSet<Key>>,
}

impl Service {
    pub(super) fn new(replica: &Arc<Replica>, executor: &Arc<Executor>) -> Self {
        Self {
            replica: Arc::clone(replica),
            executor: Arc::clone(executor),
            turns: OnceLock::new(),
            deferred: Mutex::default(),
        }
    }

    pub(super) fn set_turns(&self, turns: Arc<dyn TurnService>) {
        assert!(self.turns.set(turns).is_ok(), "Invariant: a replica has one service of turns");
    }

    /// The service of a group that is one of several, or that can have no tenure since its split.
    pub(super) fn turns(&self) -> Option<&Arc<dyn TurnService>> {
        let replica = &self.replica;
        let lacks_tenure = || {
            !replica.runs_ahead()
                && replica.running().is_some_and(|running| !replica.can_reload(running))
        };
        self.turns.get().filter(|_| replica.group_rules().waiters_take_turns || lacks_tenure())
    }

    fn queues(&self) -> &Queues {
        &self.replica.env().waiters
    }

    /// Queues a command until its keys are ready.
    pub(super) fn enqueue(self: &Arc<Self>, waiter: Waiter) -> Place<'_> {
        let needs_leader = !waiter.command.is_read();
        let (place, ready) =
            self.queues().park(waiter, self.replica.engine(), self.replica.applied().now());
        if needs_leader && !self.replica.leads() {
            // It was deposed just before, and no later event would tell this waiter.
            self.queues().dismiss_writes();
        }
        self.wake(ready);
        place
    }

    /// Begins to serve the waiters of keys that no running batch serves.
    pub(super) fn wake(self: &Arc<Self>, ready: Vec<Key>) -> Woken {
        if ready.is_empty() || !self.queues().any() {
            return None;
        }
        if let Some(turns) = self.turns() {
            return Arc::clone(turns).begin(ready);
        }
        if self.replica.leads() || self.replica.runs_ahead() {
            tasks::spawn(Arc::clone(self).serve_in_tenure(ready));
        } else {
            // Some clients may have blocked just after this node stepped down.
            self.queues().dismiss_writes();
            serve_readers(self.replica.env(), self.replica.applied(), ready);
        }
        None
    }

    async fn serve_in_tenure(self: Arc<Self>, mut ready: Vec<Key>) {
        self.executor.prepare_tenure().await;
        let serve =
            self.executor.run_own(|leader, _| ready = leader.serve(std::mem::take(&mut ready)));
        if let Ok(Some(_)) = serve.await {
            // What is left has waiters from before a merge.
            if let Some(turns) = self.turns.get().filter(|_| !ready.is_empty()) {
                Arc::clone(turns).begin(ready);
            }
            return;
        }
        ready.retain(|key| self.deferred.lock().insert(key.clone()));
        sleep(RETRY).await;
        ready.iter().for_each(|key| _ = self.deferred.lock().remove(key));
        self.wake(ready);
    }

    /// Wakes the waiters for which time alone has made a key ready, until the replica ends.
    pub(super) async fn run_timer(self: Arc<Self>) {
        let (replica, mut sweeps) = (&self.replica, self.replica.peers().ticks(SWEEP_INTERVAL));
        let now = || if replica.leads() { replica.clock() } else { replica.applied().now() };
        loop {
            self.wake(self.queues().next_due(&mut sweeps, now).await);
        }
    }
}
