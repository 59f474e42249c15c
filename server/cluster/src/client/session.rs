//! What a client's connection tells the router besides its commands.

pub(crate) mod sequence;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_raft::types::GroupId;
use smallvec::SmallVec;
use tokio::time::Instant;

/// Reads are answered in parts of about this many bytes, so that the limits on output hold.
const REPLIES_LEN_AIM: usize = 1 << 20;

/// What the commands of a batch need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Access {
    /// Some may write, so they run at the leader.
    Write,
    /// All are linearizable reads.
    #[default]
    Read,
    /// All are reads that may miss the writes of other clients.
    StaleRead,
    /// All are reads that only the leader can answer.
    LeaderRead,
}

/// What a session has written: for each group, the log index below which all its writes are.
#[derive(Debug, Clone, Default)]
pub struct Position(SmallVec<[Written; 1]>);

#[derive(Debug, Clone)]
struct Written {
    group: GroupId,
    next: u64,
    is_new: bool,
}

impl Position {
    /// The index for one group; 0 if the session has not written there.
    #[must_use]
    pub fn of(&self, group: GroupId) -> u64 {
        self.0.iter().find(|of| of.group == group).map_or(0, |of| of.next)
    }

    /// The indexes of the groups in which it has written since the last call. Its next message must not
    /// overtake those of these writes.
    pub fn take_news(&mut self) -> Vec<(GroupId, u64)> {
        let news = self
            .0
            .iter_mut()
            .filter_map(|of| std::mem::take(&mut of.is_new).then_some((of.group, of.next)));
        news.collect()
    }

    /// Notes a write below the index `next`.
    pub fn raise(&mut self, group: GroupId, next: u64) {
        match self.0.iter_mut().find(|of| of.group == group) {
            Some(known) if next > known.next => (known.next, known.is_new) = (next, true),
            Some(_) => {}
            None => self.0.push(Written { group, next, is_new: true }),
        }
    }
}

/// What a session needs of one group for one batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Demand {
    pub(crate) access: Access,
    /// Its earlier writes there are below this index.
    pub(crate) written: u64,
    /// Reads on this node end early once their replies hold this many bytes.
    pub(crate) replies_len_max: usize,
}

impl Demand {
    /// That of a client's batch.
    pub(crate) fn of(access: Access, written: u64) -> Self {
        let replies_len_max = if access == Access::Write { usize::MAX } else { REPLIES_LEN_AIM };
        Self { access, written, replies_len_max }
    }
}

impl From<Access> for Demand {
    fn from(access: Access) -> Self {
        Self { access, written: 0, replies_len_max: usize::MAX }
    }
}

/// What has happened to a batch so far, and so limits further attempts to run it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Attempts {
    /// When the first one began.
    pub(crate) since: Option<Instant>,
    /// Whether a leader was lost while it had the batch.
    pub(crate) has_lost_leader: bool,
    /// Set once its client may be gone, if it takes something that the client would lose.
    pub(crate) withdrawal: Option<Arc<AtomicBool>>,
}

impl Attempts {
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.withdrawal.as_ref().is_some_and(|is_withdrawn| is_withdrawn.load(Relaxed))
    }
}
