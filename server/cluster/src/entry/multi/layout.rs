//! Changes of which group has which keys, as the logs have them.

use bytes::Bytes;
use holdfast_engine::CommandError;
use holdfast_engine::across::Loan;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::types::GroupId;

use crate::entry::codec::{Wire, wire_enum, wire_struct};

pub(crate) const NO_NEIGHBOURS: CommandError =
    CommandError::known("ERR the groups are no neighbours: see RAFT.GROUP LIST");
pub(crate) const HAS_SOURCE: CommandError = CommandError::known(
    "ERR a cluster that replicates a server cannot move keys between groups: REPLICAOF NO ONE",
);
pub(crate) const TOO_MUCH: CommandError = CommandError::known(
    "ERR more than 128 MiB of keys would have to move at once: delete or expire some first",
);

/// The keys that one program moves may take this many bytes.
pub(crate) const MOVED_LEN_MAX: usize = 128 << 20;

/// What a program that moves keys is to reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Goal {
    /// All keys with this prefix have its slot.
    Colocate { prefix: Bytes },
    /// The first `count` slots of a group, or all that it has, belong to the group before it.
    Shift { lower: GroupId, upper: GroupId, count: u16 },
}

/// Which keys leave a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Leaving {
    /// Those with this prefix, unless the group owns its slot.
    Prefix { prefix: Bytes },
    /// Those of its first slots. With 0 it is the group that takes keys.
    Slots { count: u16 },
}

/// What goes with keys that leave a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Luggage {
    /// All slots of that group.
    pub(crate) slots: SlotRange,
    /// No key has had a greater version there.
    pub(crate) sequence: u64,
    /// The time of that group when they were read.
    pub(crate) at: ClockMillis,
    /// The token counter, and the leases of the keys.
    pub(crate) locks: Bytes,
    /// The replies of RAFT.ONCE, whose retries follow the keys.
    pub(crate) once: Bytes,
}

/// What a group owns from now on. If nothing arrives, keys leave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Placement {
    pub(crate) slots: SlotRange,
    /// A further colocated prefix.
    pub(crate) prefix: Option<Bytes>,
    pub(crate) arrivals: Vec<(Luggage, Vec<Loan>)>,
}

wire_enum!(Goal: 1 => Colocate { prefix }, 2 => Shift { lower, upper, count },);
wire_enum!(Leaving: 1 => Prefix { prefix }, 2 => Slots { count },);
wire_struct!(Luggage: slots, sequence, at, locks, once);
wire_struct!(Placement: slots, prefix, arrivals);
