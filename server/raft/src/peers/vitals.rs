//! What a node tells in each probe, and in each answer to one. Frozen, as all messages are.

use std::collections::BTreeSet;

use crate::types::{LeaderId, NodeId};

/// How much a process had synced of its Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Mark {
    /// A random number for each start of a node; 0 for some earlier one.
    pub run: u64,
    /// The number of the first frame that was not synced, plus a base (see [`super::doubt`]). It only grows.
    pub frame: u64,
}

/// The state of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Vitals {
    /// How much the sender has synced.
    pub mark: Mark,
    /// What the sender remembers of the receiver, see [`super::doubt`].
    pub remembered: Option<Mark>,
    /// Whether the sender may have forgotten votes and entries, and is not repaired yet.
    pub is_in_doubt: bool,
    /// Its wall clock, in Unix milliseconds.
    pub wall_ms: i64,
    /// The clock of group 0.
    pub clock: Option<Reading>,
    /// How long its syncs take at present, including one that has not ended.
    pub sync_us: u64,
    /// The nodes that it does not reach directly, or not with entries. See also [`Vitals::STUCK_ENTRIES`],
    /// [`Vitals::STAYS`] and [`Vitals::HAS_WORKERS`].
    pub unreached: BTreeSet<NodeId>,
    /// The index after the last entry that it has applied in group 0; 0 while it has dropped its data.
    pub next_index: u64,
    /// Of a snapshot of group 0 that it is receiving: the bytes it has, and all.
    pub receives: (u64, u64),
    /// How many clients wait in the lock queues of the groups that it leads. Only for statistics.
    pub lock_waiters: u64,
    /// Its `availability-zone`.
    pub zone: String,
    /// Whether it rebalances the cluster or drains a node for an operator.
    pub is_balancing: bool,
    /// The time up to which the backup is complete, as far as it knows; 0 for none.
    pub backed_up_ms: i64,
    /// Its address for members, if the receiver is in doubt: an older copy may not know it.
    pub addr: Option<String>,
}

impl Vitals {
    /// Among [`Vitals::unreached`], this says that the sender leads, and that its entries do not reach the receiver, or
    /// no majority. It is the id of no node.
    pub const STUCK_ENTRIES: NodeId = 0;
    /// There, this says that the sender has not begun to stop, so that its silence would be a failure. It is the id of
    /// no node either.
    pub const STAYS: NodeId = NodeId::MAX;
    /// There, this says that the sender's clients may have popped jobs, which it needs a majority to confirm.
    pub const HAS_WORKERS: NodeId = NodeId::MAX - 1;

    /// Whether the sender says that it stays.
    #[must_use]
    pub fn stays(&self) -> bool {
        self.unreached.contains(&Self::STAYS)
    }

    /// Whether the sender says that its entries are stuck.
    #[must_use]
    pub fn has_stuck_entries(&self) -> bool {
        self.unreached.contains(&Self::STUCK_ENTRIES)
    }
}

/// What a leader's clock has shown, at the latest when this was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    /// Whose clock it is.
    pub leader: LeaderId,
    /// The time.
    pub unix_us: i64,
}
