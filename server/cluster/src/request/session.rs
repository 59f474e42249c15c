//! What a client's connection tells the router besides its commands.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8};

use holdfast_raft::types::GroupId;
use smallvec::SmallVec;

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
pub struct Position {
    written: SmallVec<Written, 1>,
    /// Whether one of its writes has had an unknown outcome.
    has_unknown: bool,
}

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
        self.written.iter().find(|of| of.group == group).map_or(0, |of| of.next)
    }

    /// The indexes of the groups in which it has written since the last call. Its next message must not
    /// overtake those of these writes.
    pub fn take_news(&mut self) -> Vec<(GroupId, u64)> {
        let news = self
            .written
            .iter_mut()
            .filter_map(|of| std::mem::take(&mut of.is_new).then_some((of.group, of.next)));
        news.collect()
    }

    pub(crate) fn note_unknown(&mut self) {
        self.has_unknown = true;
    }

    /// What the session's next batch needs of a group.
    pub(crate) fn demand(&self, group: GroupId, access: Access) -> Demand {
        let replies_len_max = if access == Access::Write { usize::MAX } else { REPLIES_LEN_AIM };
        Demand {
            access,
            written: self.of(group),
            follows_unknown: self.has_unknown,
            replies_len_max,
        }
    }

    /// Notes a write below the index `next`.
    pub fn raise(&mut self, group: GroupId, next: u64) {
        match self.written.iter_mut().find(|of| of.group == group) {
            Some(known) if next > known.next => (known.next, known.is_new) = (next, true),
            Some(_) => {}
            None => self.written.push(Written { group, next, is_new: true }),
        }
    }
}

/// What a session needs of one group for one batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Demand {
    pub(crate) access: Access,
    /// The session's earlier writes in the group are below this index.
    pub(crate) written: u64,
    /// Whether one of those writes may still be on its way, see `state::given_up`.
    pub(crate) follows_unknown: bool,
    /// Reads on this node end early once their replies hold this many bytes.
    pub(crate) replies_len_max: usize,
}

impl From<Access> for Demand {
    fn from(access: Access) -> Self {
        Self { access, written: 0, follows_unknown: false, replies_len_max: usize::MAX }
    }
}

/// What happens to the commands of a connection that are not in flight. The connection decides, and its pipeline obeys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sending {
    /// They are sent, as often as it takes.
    Allowed,
    /// Writes fail with [`Refusal::NoQuorum`](crate::Refusal::NoQuorum), once this node's isolation is over.
    Refused,
    /// All fail at once, with [`Refusal::Withdrawn`](crate::Refusal::Withdrawn).
    Withdrawn,
}

/// What a connection shares with the attempts to send its commands.
#[derive(Debug, Default)]
pub struct SendControl {
    sending: AtomicU8,
    is_paused: AtomicBool,
}

impl SendControl {
    /// Takes effect before the next attempt.
    #[inline]
    pub fn set(&self, sending: Sending) {
        self.sending.store(sending as u8, Relaxed);
    }

    #[inline]
    pub(super) fn sending(&self) -> Sending {
        [Sending::Allowed, Sending::Refused, Sending::Withdrawn]
            [usize::from(self.sending.load(Relaxed))]
    }

    /// Whether CLIENT PAUSE at the leader holds the client's commands back.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.is_paused.load(Relaxed)
    }

    pub(super) fn begin_pause(&self) {
        self.is_paused.store(true, Relaxed);
    }

    pub(super) fn end_pause(&self) {
        self.is_paused.store(false, Relaxed);
    }
}
