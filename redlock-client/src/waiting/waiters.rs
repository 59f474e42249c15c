//! What the waiting tasks of one client share.

use tokio::sync::Semaphore;

use crate::net::connection::lane::LANES_MAX;
use crate::waiting::bell::Bells;
use crate::waiting::local_queue::LocalQueues;
use crate::waiting::outage::Warnings;
use crate::waiting::retry::Retry;
use crate::waiting::rivals::Rivals;
use crate::waiting::silence::Checks;

pub(crate) struct Waiters {
    /// `None` unless the program has chosen a policy.
    pub(crate) retry: Option<Retry>,
    /// Whether to wait in queues, of this client and of the nodes.
    pub(crate) queueing: bool,
    pub(crate) queues: LocalQueues,
    pub(crate) bells: Bells,
    pub(crate) rivals: Rivals,
    pub(crate) warnings: Warnings,
    /// Places for tasks that [`gather`](super::gather) resources. Fewer than there are lanes, so
    /// that those who wait for a reserved resource leave a lane to the task that has it.
    pub(crate) gathering: Semaphore,
    pub(crate) checks: Checks,
}

impl Waiters {
    pub(crate) fn new(retry: Option<Retry>, queueing: bool) -> Self {
        let (queues, bells, rivals, warnings, checks) = Default::default();
        let gathering = Semaphore::new(LANES_MAX - 1);
        Self { retry, queueing, queues, bells, rivals, warnings, gathering, checks }
    }
}
