//! The log's writer in a simulation.

use std::sync::Arc;

use super::queue::Queue;
use super::writer::Writer;

/// Runs a writer as a task of the simulation. A crash loses the orders that it has not written.
pub(super) fn simulate(mut writer: Writer, queue: Arc<Queue>) {
    crate::runtime::tasks::spawn(async move {
        loop {
            queue.sent.notified().await;
            let orders: Vec<_> = writer.orders.try_iter().flatten().collect();
            if !orders.is_empty() {
                writer.activity.begin(0);
                crate::sim::executor::sync().await;
                writer.write(orders);
            }
        }
    });
}
