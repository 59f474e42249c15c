//! The clients of this node whose commands wait in the queues of another one.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::waiter::BlockingCommand;

type Callback = Box<dyn Fn() + Send>;

/// The commands of this node's clients that wait at a leader.
#[derive(Default)]
pub struct Elsewhere {
    by_client: Mutex<BTreeMap<u64, BlockingCommand>>,
    by_ticket: Mutex<BTreeMap<u64, Callback>>,
}

/// Removes an entry on drop.
struct Noted<'a, T>(&'a Mutex<BTreeMap<u64, T>>, u64);

impl<T> Drop for Noted<'_, T> {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

impl Elsewhere {
    /// Counts the command of a client, until the result is dropped.
    #[must_use]
    pub fn note(&self, client_id: u64, command: BlockingCommand) -> impl Sized + '_ {
        self.by_client.lock().insert(client_id, command);
        Noted(&self.by_client, client_id)
    }

    /// Lets [`Self::note_change`] call `on_change` for this ticket. It is not called once the result is dropped.
    #[must_use]
    pub fn follow(&self, ticket: u64, on_change: Callback) -> impl Sized + '_ {
        self.by_ticket.lock().insert(ticket, on_change);
        Noted(&self.by_ticket, ticket)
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
        self.by_client.lock().values().filter(|command| command.is_lock()).count()
    }

    pub(crate) fn for_each(&self, visit: impl FnMut(&BlockingCommand)) {
        self.by_client.lock().values().for_each(visit);
    }
}
