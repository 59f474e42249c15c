//! A claim: what one acquisition asks of the nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;

use crate::base::{BootInstant, Error, NodeCause, Owner, locked, quorum, semaphore_quorum};
use crate::net::protocol::tracker::Tracker;
use crate::net::protocol::votes::SharedVotes;

/// Longest description in bytes. The servers have the same limit.
const DESCRIPTION_LEN_MAX: usize = 4096;

/// Refuses a description that the servers would refuse.
pub(crate) fn check_description(text: &[u8]) -> Result<(), Error> {
    if text.len() > DESCRIPTION_LEN_MAX {
        return Err(Error::Config(format!(
            "the description has {} bytes: use at most {DESCRIPTION_LEN_MAX}",
            text.len()
        )));
    }
    Ok(())
}

/// Whom a held lock excludes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) enum Mode {
    /// Everybody else.
    #[default]
    Exclusive,
    /// Exclusive owners.
    Shared,
    /// Owners that want more permits than are left.
    Permits { count: u32, limit: u32 },
}

impl Mode {
    /// Number of nodes, out of `nodes`, that must grant a lock of this mode.
    pub(crate) fn quorum(self, nodes: usize) -> usize {
        match self {
            Self::Exclusive | Self::Shared => quorum(nodes),
            Self::Permits { limit, .. } => semaphore_quorum(nodes, limit),
        }
    }
}

/// What one acquisition has asked of the nodes. Shared by all tasks that act on it.
pub(crate) struct Claim {
    pub(crate) keys: Vec<Bytes>,
    pub(crate) owner: Owner,
    pub(crate) mode: Mode,
    /// Whether the keys may be in several Raft groups, now or after a split.
    pub(crate) by_key: bool,
    /// Whether the keys are reserved one by one before the attempt.
    pub(crate) is_gathered: bool,
    /// The text that LOCK.INFO shows beside the owner.
    data: Mutex<Option<Bytes>>,
    /// For how long the nodes refuse other owners after this one has lost the lock.
    pub(crate) delay: Option<Duration>,
    /// For how long such a lock can keep others out without a renewal. A node that may have lost
    /// locks more recently than this does not count.
    pub(crate) span: Duration,
    /// Set when a node refuses this claim because of another owner.
    pub(crate) refused: Option<Arc<AtomicBool>>,
    /// Where to record the answers of the nodes, if the program wants them.
    pub(crate) votes: Option<SharedVotes>,
    /// A release before this time only makes the keys expire then.
    kept_until: OnceLock<BootInstant>,
    pub(crate) tracker: Tracker,
}

impl Claim {
    pub(crate) fn new(keys: Vec<Bytes>, owner: Owner, nodes: usize) -> Self {
        Self {
            keys,
            owner,
            mode: Mode::Exclusive,
            by_key: false,
            is_gathered: false,
            data: Mutex::new(None),
            delay: None,
            span: Duration::ZERO,
            refused: None,
            votes: None,
            kept_until: OnceLock::new(),
            tracker: Tracker::new(nodes),
        }
    }

    /// Records whether the node has granted the claim.
    pub(crate) fn record_vote(&self, node: usize, vote: impl FnOnce() -> Result<(), NodeCause>) {
        if let Some(votes) = &self.votes {
            locked(votes).nodes[node] = Some(vote());
        }
    }

    pub(crate) fn data(&self) -> Option<Bytes> {
        locked(&self.data).clone()
    }

    pub(crate) fn set_data(&self, data: Option<Bytes>) {
        *locked(&self.data) = data;
    }

    /// Number of nodes that must grant this claim.
    pub(crate) fn quorum(&self) -> usize {
        self.mode.quorum(self.tracker.node_count())
    }

    /// Makes the claim's releases leave the keys taken until `end`.
    pub(crate) fn keep_until(&self, end: BootInstant) {
        self.kept_until.get_or_init(|| end);
    }

    /// For how long a release that is written now leaves the keys; `None` if it deletes them.
    pub(crate) fn kept_for(&self) -> Option<Duration> {
        Some(self.kept_until.get()?.since(BootInstant::now())).filter(|left| !left.is_zero())
    }

    /// The same time as an argument of a command, rounded up.
    pub(crate) fn kept_ms(&self) -> Option<String> {
        self.kept_for().map(|left| left.as_nanos().div_ceil(1_000_000).to_string())
    }

    /// Records that a node refused the claim because of another owner.
    pub(crate) fn mark_refused(&self) {
        if let Some(refused) = &self.refused {
            refused.store(true, Ordering::SeqCst);
        }
    }
}
