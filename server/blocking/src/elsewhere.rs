//! The clients of this node whose commands wait in the queues of another one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use crate::awaited::Awaited;
use crate::waiter::BlockingCommand;

type Callback = Box<dyn Fn() + Send>;

/// The commands of this node's clients that wait at a leader.
pub struct Elsewhere {
    awaited: Arc<Awaited>,
    lock_waiters: AtomicUsize,
    by_ticket: Mutex<BTreeMap<u64, Callback>>,
}

/// Counts a command until it is dropped.
struct Counted<'a>(&'a Elsewhere, BlockingCommand);

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.awaited.remove(&self.1);
        self.0.lock_waiters.fetch_sub(self.1.is_lock().into(), Relaxed);
    }
}

/// Removes the callback of a ticket on drop.
struct Followed<'a>(&'a Elsewhere, u64);

impl Drop for Followed<'_> {
    fn drop(&mut self) {
        self.0.by_ticket.lock().remove(&self.1);
    }
}

impl Elsewhere {
    pub(crate) fn new(awaited: &Arc<Awaited>) -> Self {
        let (lock_waiters, by_ticket) = Default::default();
        Self { awaited: Arc::clone(awaited), lock_waiters, by_ticket }
    }

    /// Counts the command of a client, until the result is dropped.
    #[must_use]
    pub fn note(&self, command: BlockingCommand) -> impl Sized + '_ {
        self.awaited.add(&command);
        self.lock_waiters.fetch_add(command.is_lock().into(), Relaxed);
        Counted(self, command)
    }

    /// Lets [`Self::note_change`] call `on_change` for this ticket. It is not called once the result is dropped.
    #[must_use]
    pub fn follow(&self, ticket: u64, on_change: Callback) -> impl Sized + '_ {
        self.by_ticket.lock().insert(ticket, on_change);
        Followed(self, ticket)
    }

    /// Notes that this node is about to apply what the command with this ticket has changed.
    pub fn note_change(&self, ticket: u64) {
        if let Some(on_change) = self.by_ticket.lock().get(&ticket) {
            on_change();
        }
    }

    /// How many of them wait for locks.
    #[must_use]
    pub fn lock_waiters(&self) -> usize {
        self.lock_waiters.load(Relaxed)
    }
}
