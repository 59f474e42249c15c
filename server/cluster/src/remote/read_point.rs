//! Where a read may run.

use holdfast_engine::time::UnixMillis;
use tokio::sync::oneshot;

use crate::entry::outcome::Refusal;

/// Where a linearizable read may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadPoint {
    /// On this node, at this time.
    Here(UnixMillis),
    /// On the leader: this node is too far behind.
    AtLeader,
}

/// A read that waits.
pub(crate) type Reading = oneshot::Sender<Result<ReadPoint, Refusal>>;
