//! What a node tells in each probe, and in each answer to one. Frozen, as all messages are.

use std::collections::BTreeSet;

use crate::across::codec::{Wire, wire_struct};
use crate::clock::Reading;
use crate::types::NodeId;

/// How much a process had synced of its Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Mark {
    /// A random number for each start of a node; 0 for some earlier one.
    pub(crate) run: u64,
    /// The number of the first frame that was not synced. It only grows.
    pub(crate) frame: u64,
}

/// The state of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Vitals {
    pub(crate) mark: Mark,
    /// What the sender remembers of the receiver, see [`crate::rollback`].
    pub(crate) remembered: Option<Mark>,
    /// Whether the sender may have forgotten votes and entries, and is not repaired yet.
    pub(crate) is_in_doubt: bool,
    pub(crate) wall_ms: i64,
    /// The clock of group 0.
    pub(crate) clock: Option<Reading>,
    /// How long its syncs take at present, including one that has not ended.
    pub(crate) sync_us: u64,
    /// The nodes that it does not reach directly.
    pub(crate) unreached: BTreeSet<NodeId>,
    /// The index after the last entry that it has applied in group 0.
    pub(crate) next_index: u64,
    /// Of a snapshot of group 0 that it is receiving: the bytes it has, and all.
    pub(crate) receives: (u64, u64),
    /// How many clients wait in the lock queues of the groups that it leads. Only for statistics.
    pub(crate) lock_waiters: u64,
}

wire_struct!(Mark: run, frame);
wire_struct!(
    Vitals: mark, remembered, is_in_doubt, wall_ms, clock, sync_us, unreached, next_index, receives,
    lock_waiters
);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Leader;

    #[test]
    fn the_bytes_are_frozen() {
        let vitals = Vitals {
            mark: Mark { run: 1, frame: 2 },
            remembered: Some(Mark { run: 3, frame: 4 }),
            is_in_doubt: true,
            wall_ms: 5,
            clock: Some(Reading { leader: Leader { term: 6, node_id: 7 }, unix_us: 8 }),
            sync_us: 9,
            unreached: [10].into(),
            next_index: 11,
            receives: (12, 13),
            lock_waiters: 14,
        };
        let words = |all: &[u64]| all.iter().flat_map(|one| one.to_le_bytes()).collect::<Vec<_>>();
        let parts = [
            words(&[1, 2]),
            vec![1],
            words(&[3, 4]),
            vec![1],
            words(&[5]),
            vec![1],
            words(&[6, 7, 8, 9]),
            vec![1, 0, 0, 0],
            words(&[10, 11, 12, 13, 14]),
        ];
        let bytes = parts.concat();
        assert_eq!(vitals.encoded(), bytes);
        assert_eq!(Vitals::decoded(&bytes), Ok(vitals));
        assert!((0..bytes.len()).all(|len| Vitals::decoded(&bytes[..len]).is_err()));
    }
}
