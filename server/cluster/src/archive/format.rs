//! What a backup holds of a cluster besides its snapshots. Frozen.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_engine::time::UnixMillis;
use holdfast_raft::types::{Entry, GroupId};
use holdfast_raft::wire::{self, Malformed, Reader};

use crate::entry::codec::{Wire, wire_struct};

/// For each group, the index after some entry.
pub(super) type Indexes = BTreeMap<GroupId, u64>;

/// How far a backup has come.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) fetched: Indexes,
    /// The groups that a merge has emptied, and whose later entries do not matter.
    pub(super) ended: BTreeSet<GroupId>,
    /// The era of terms of each group.
    pub(super) eras: BTreeMap<GroupId, u64>,
    /// Of the last complete round.
    pub(super) settled: Indexes,
    /// Set if a round did not fit into one segment.
    pub(super) round: Option<Round>,
}

/// The groups are asked twice how far they are. Invariant: the second question comes after all answers to the first.
/// So whatever has led to an entry below `settled` is below `until`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Round {
    /// From before the first question.
    pub(super) time: UnixMillis,
    pub(super) settled: Indexes,
    pub(super) until: Indexes,
    pub(super) emptied: BTreeSet<GroupId>,
    pub(super) token: u64,
}

/// The records of one segment.
#[derive(Debug, Default)]
pub(super) struct Entries {
    pub(super) groups: BTreeMap<GroupId, Vec<Entry>>,
    /// Set if they complete a round.
    pub(super) settled: Option<Indexes>,
}

wire_struct!(Progress: fetched, ended, eras, settled, round);
wire_struct!(Round: time, settled, until, emptied, token);
wire_struct!(Entries: groups, settled);

impl Wire for Entry {
    fn put(&self, out: &mut Vec<u8>) {
        wire::put_entry(out, self);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        wire::entry(from)
    }
}
