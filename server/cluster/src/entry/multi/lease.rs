//! What one of several groups does for a lease.

use holdfast_engine::keyspace::locks::Terms;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::ClockMillis;

use crate::entry::codec::{Wire, wire_enum, wire_struct};

/// "The command" is the client's, which the proposal has. The reply is nil if the lease has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LeaseStep {
    /// In group 0: run the command, whose lease has no copies yet.
    Grant {},
    /// In group 0: note that these slots get a copy, and reply with the terms.
    Register { id: u64, slots: SlotRange },
    /// Have a copy, and run the command if there is one. Reply with 1.
    Copy { id: u64, terms: Terms },
    /// In group 0: run the command as of its own time `at`, since which the copies of these ranges were renewed.
    /// If there are other copies, reply with the terms instead.
    Renew { id: u64, ranges: Vec<SlotRange>, at: ClockMillis },
    /// Run the command, and reply with the terms from before.
    Revoke { id: u64 },
}

impl LeaseStep {
    /// The lease that it may change, with its keys.
    pub(crate) fn changed(&self) -> Option<u64> {
        match self {
            Self::Copy { id, .. } | Self::Renew { id, .. } | Self::Revoke { id } => Some(*id),
            Self::Grant {} | Self::Register { .. } => None,
        }
    }
}

wire_struct!(Terms: ttl_ms, expires_at, ranges, at);
wire_enum!(LeaseStep:
    1 => Grant {},
    2 => Register { id, slots },
    3 => Copy { id, terms },
    4 => Renew { id, ranges, at },
    5 => Revoke { id },
);
