//! Counts the batches that a link has brought and that have not run, wherever they wait: for their turn, a barrier or
//! the brake. Such a batch is late only because this node is busy, so its member must not give it up.

use std::collections::hash_map::Entry;
use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::Mutex;

use crate::entry::tickets::Ticket;

/// How many batches each ticket has, by its number.
#[derive(Default)]
pub(crate) struct QueuedBatches(Mutex<HashMap<u64, usize>>);

impl QueuedBatches {
    pub(super) fn note_arrived(&self, ticket: Ticket) {
        *self.0.lock().entry(ticket.number).or_default() += 1;
    }

    pub(super) fn note_run(&self, ticket: Ticket) {
        if let Entry::Occupied(mut queued) = self.0.lock().entry(ticket.number) {
            *queued.get_mut() -= 1;
            if *queued.get() == 0 {
                queued.remove();
            }
        }
    }

    /// Counts a batch that belongs to no sequence, and has a task of its own.
    pub(crate) fn add_lone(self: &Arc<Self>, ticket: Ticket) -> QueuedBatch {
        self.note_arrived(ticket);
        QueuedBatch { all: Arc::clone(self), ticket }
    }

    pub(crate) fn contains(&self, ticket: u64) -> bool {
        self.0.lock().contains_key(&ticket)
    }
}

/// A lone batch counts as queued until this is dropped.
pub(crate) struct QueuedBatch {
    all: Arc<QueuedBatches>,
    ticket: Ticket,
}

impl Drop for QueuedBatch {
    fn drop(&mut self) {
        self.all.note_run(self.ticket);
    }
}
