//! Who may change a replica's data: the commands that run ahead of the log, or the state machine.
//!
//! Invariant: while there is a tenure, the state machine changes data only while somebody holds a
//! [`WriteBarrier`]. Then no command runs, and all records are committed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use holdfast_raft::types::LeaderId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OwnedRwLockWriteGuard, RwLock, RwLockReadGuard};

use super::tenure::Tenure;
use crate::entry::tickets::Ticket;

#[derive(Default)]
struct State {
    tenure: Option<Arc<Tenure>>,
    /// The leader of the entry that the state machine is at; `None` while it replaces the data.
    applies: Option<LeaderId>,
    /// The tickets that other members have given up, as term and number.
    revoked: BTreeSet<(u64, u64)>,
}

/// What the leader shares with the proposer and the state machine: its tenure, if it has one.
#[derive(Default)]
pub(crate) struct WriteAccess {
    state: Mutex<State>,
    /// Shared by the batches that run. A write barrier has it alone.
    batch_lock: Arc<RwLock<()>>,

    /// Tells the proposer of new records.
    pub(crate) filled: Notify,

    /// The index after the last split. Data from before it cannot be loaded again without a restart.
    pub(crate) split_next: AtomicU64,
}

impl std::fmt::Debug for WriteAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WriteAccess").finish_non_exhaustive()
    }
}

/// While this is held, no command runs, and the data is exactly that of the applied log.
pub(crate) struct WriteBarrier {
    _guard: OwnedRwLockWriteGuard<()>,
    /// Closed when this is dropped, because an entry of commands may still be applied.
    at_risk: Option<Arc<Tenure>>,
}

impl std::fmt::Debug for WriteBarrier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WriteBarrier").finish_non_exhaustive()
    }
}

impl WriteBarrier {
    /// Notes that an entry of commands is proposed under it.
    pub(crate) fn proposing(mut self, tenure: Option<Arc<Tenure>>) -> Self {
        self.at_risk = tenure;
        self
    }

    /// Ends it, because that entry has been applied, or was never proposed.
    pub(crate) fn release(mut self) {
        self.at_risk = None;
    }
}

impl Drop for WriteBarrier {
    fn drop(&mut self) {
        self.at_risk.iter().for_each(|tenure| tenure.close());
    }
}

impl WriteAccess {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn tenure(&self) -> Option<Arc<Tenure>> {
        self.state().tenure.clone()
    }

    pub(crate) fn has_tenure(&self) -> bool {
        self.state().tenure.is_some()
    }

    /// Lets a batch run beside others, unless a barrier is held or wanted.
    pub(crate) fn try_share(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.batch_lock.try_read().ok()
    }

    /// Waits until a batch may run beside others.
    pub(crate) async fn share(&self) -> RwLockReadGuard<'_, ()> {
        self.batch_lock.read().await
    }

    /// Waits until no batch runs.
    pub(crate) async fn exclude(&self) -> WriteBarrier {
        WriteBarrier { _guard: Arc::clone(&self.batch_lock).write_owned().await, at_risk: None }
    }

    /// Begins a tenure, unless the state machine has gone on to another leader's entries.
    pub(crate) fn open(&self, tenure: &Arc<Tenure>) -> bool {
        let mut state = self.state();
        let is_current = state.applies == Some(tenure.leader) && state.tenure.is_none();
        if is_current {
            state.tenure = Some(Arc::clone(tenure));
        }
        is_current
    }

    /// Notes whose entry the state machine comes to. Returns the tenure if that ends it.
    pub(crate) fn come_to(&self, leader: Option<LeaderId>) -> Option<Arc<Tenure>> {
        let mut state = self.state();
        state.applies = leader;
        state.tenure.clone().filter(|tenure| Some(tenure.leader) != leader)
    }

    /// Forgets a tenure that has ended, or that a split ends within its term.
    pub(crate) fn forget(&self) {
        self.state().tenure.take().inspect(|tenure| tenure.retire());
    }

    /// Makes sure that no batch with this ticket begins any more.
    pub(crate) fn revoke(&self, Ticket { term, number }: Ticket) {
        let revoked = &mut self.state().revoked;
        // Those of earlier terms cannot run anyway.
        *revoked = revoked.split_off(&(term, 0));
        revoked.insert((term, number));
    }

    pub(crate) fn is_revoked(&self, ticket: Ticket) -> bool {
        self.state().revoked.contains(&(ticket.term, ticket.number))
    }
}
