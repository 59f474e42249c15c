//! A follower's question for its waiting reads.

use holdfast_engine::time::ClockMillis;
use holdfast_raft::types::{LeaderId, LogId, NodeId};

use super::rpc::{EncodedReply, numbered_requests};
use crate::entry::codec::{Wire, wire_enum, wire_struct};

numbered_requests! {
    /// For the leader: from which entry and time a read is linearizable. `vote` is that of the node `from`, taken
    /// after its reads arrived. A node that may have forgotten votes tells none.
    27 => GetReadPoint { from: NodeId, vote: Option<LeaderId> } -> CommitPoint;
}

/// Why a leader is sure that it led after a read had arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Basis {
    /// A majority has said so.
    Majority,
    /// Its clock has.
    Lease,
}

wire_enum!(Basis: 0 => Majority {}, 1 => Lease {},);

/// Where a read is linearizable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CommitPoint {
    /// The last entry that it must see, which is committed.
    pub(crate) committed: LogId,
    pub(crate) now: ClockMillis,
    pub(crate) basis: Basis,
}

wire_struct!(CommitPoint: committed, now, basis);
impl EncodedReply for CommitPoint {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_frozen() {
        let words =
            |all: &[u64]| all.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<_>>();
        let leader_id = LeaderId { term: 3, node_id: 1 };
        let question = GetReadPoint { from: 2, vote: Some(leader_id) };
        assert_eq!(question.encoded(), [vec![27], words(&[2]), vec![1], words(&[3, 1])].concat());
        let point = CommitPoint {
            committed: LogId { leader_id, index: 9 },
            now: ClockMillis(7),
            basis: Basis::Lease,
        };
        assert_eq!(point.encoded(), [words(&[3, 1, 9, 7]), vec![1]].concat());
    }
}
