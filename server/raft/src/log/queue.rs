//! The orders on their way to the writer, from the logs of all groups.

use std::io;
use std::sync::{Arc, mpsc};

use parking_lot::Mutex;

use super::writer::Order;
use crate::runtime::tasks;

/// Invariant: the writer gets the orders in the order in which they were given.
pub(super) struct Queue {
    waiting: Mutex<Vec<Order>>,
    writer: mpsc::Sender<Vec<Order>>,
    /// Wakes the task that replaces the writer's thread in a simulation.
    #[cfg(any(test, feature = "simulation"))]
    pub(super) sent: tokio::sync::Notify,
}

impl Queue {
    pub(super) fn new(writer: mpsc::Sender<Vec<Order>>) -> Arc<Self> {
        Arc::new(Self {
            waiting: Mutex::default(),
            writer,
            #[cfg(any(test, feature = "simulation"))]
            sent: tokio::sync::Notify::new(),
        })
    }

    /// Gives the writer an order now.
    pub(super) fn send(&self, order: Order) -> io::Result<()> {
        self.waiting.lock().push(order);
        self.flush()
    }

    /// Gives the writer an order once the other tasks have had their turn. Entries of several groups
    /// tend to come together, and then share a sync.
    pub(super) fn send_with_others(self: &Arc<Self>, order: Order) {
        let mut waiting = self.waiting.lock();
        waiting.push(order);
        if waiting.len() == 1 {
            let queue = Arc::clone(self);
            tasks::spawn(async move {
                tokio::task::yield_now().await;
                // On failure, `flush` passes the error to each order's callback.
                let _ = queue.flush();
            });
        }
    }

    fn flush(&self) -> io::Result<()> {
        let mut waiting = self.waiting.lock();
        if waiting.is_empty() {
            return Ok(());
        }
        #[cfg(any(test, feature = "simulation"))]
        self.sent.notify_one();
        let ended = || io::Error::other("the Raft log's writer has ended");
        self.writer.send(std::mem::take(&mut waiting)).map_err(|unsent| {
            unsent.0.into_iter().filter_map(|order| order.done).for_each(|done| done(Err(ended())));
            ended()
        })
    }
}
