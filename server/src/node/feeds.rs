//! The state of this node's subscriptions to the changes of groups that it does not hold.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use holdfast_cluster::types::GroupId;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

/// Subscriptions last this long after CLIENT TRACKING even without a tracking client, because that
/// command first waits for them.
const KEPT_FOR: Duration = Duration::from_secs(5);

/// What connections share with the task that subscribes.
#[derive(Debug, Default)]
pub struct Feeds {
    /// The groups whose changes arrive now.
    pub live: watch::Sender<BTreeSet<GroupId>>,
    /// Wakes the task.
    pub asked: Notify,
    asked_at: Mutex<Option<Instant>>,
}

impl Feeds {
    /// Has the task subscribe, because a client begins to track.
    pub fn ask(&self) {
        *self.asked_at.lock() = Some(Instant::now());
        self.asked.notify_one();
    }

    /// Whether [`Feeds::ask`] was called lately.
    #[must_use]
    pub fn are_asked_for(&self) -> bool {
        self.asked_at.lock().is_some_and(|at| at.elapsed() < KEPT_FOR)
    }
}
