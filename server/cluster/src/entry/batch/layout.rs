//! The header of an entry, and the kinds and flags of its proposals.

use holdfast_engine::context::rules::Rules;
use holdfast_engine::time::{ClockMillis, DbIndex};

pub(super) const HEADER_LEN: usize = 1 + 8 + 8 + 8;

pub(super) const COMMAND: u8 = 0;
pub(super) const TRANSACTION: u8 = 1;
pub(super) const SCRIPT_LOAD: u8 = 2;
pub(super) const SCRIPT_FLUSH: u8 = 3;
pub(super) const NEW_MEMBER: u8 = 4;
pub(super) const ONCE: u8 = 5;
pub(super) const SETTINGS: u8 = 6;
pub(super) const USER: u8 = 7;
pub(super) const SKIP: u8 = 8;
pub(super) const TICKET: u8 = 9;
pub(super) const RAISE_TOKENS: u8 = 10;
pub(super) const RECORDS: u8 = 11;
/// Announces [`Header::lag_ms`], directly after the header.
pub(super) const LAG: u8 = 12;
pub(super) const ACROSS: u8 = 32;

/// Values that all proposals of an entry share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The version of the protocol by which every member reads and applies the entry.
    pub protocol: u8,
    /// The leader's clock when it proposed the entry.
    pub stamp: ClockMillis,
    /// How far that clock was behind wall time, if the leader knew.
    pub lag_ms: Option<u16>,
    /// Seed of the random numbers that commands draw.
    pub seed: u64,
    /// Maximum number of instructions for a script; 0 for no limit. Part of the entry, because
    /// every replica must stop a script at the same instruction.
    pub instruction_limit: u64,
}

impl Header {
    /// For work that needs only a time.
    pub(crate) fn at(stamp: ClockMillis) -> Self {
        let protocol = holdfast_engine::context::PROTOCOL;
        Self { protocol, stamp, lag_ms: None, seed: 0, instruction_limit: 0 }
    }

    /// The rules by which the entry is applied.
    pub(crate) fn rules(&self) -> Rules {
        Rules::of(self.protocol)
    }
}

/// Upper limit on the length of an encoded ticket.
pub(super) const TICKET_LEN_MAX: usize = 1 + 2 + 1 + 8 + 8 + 5;
/// Offset of the flags in an item, after its kind and database.
pub(super) const FLAGS_OFFSET: usize = 1 + 2;
/// Flags of a proposal.
pub(super) const NO_TOUCH: u8 = 1;
pub(super) const MUST_QUEUE: u8 = 2;
pub(super) const IS_FULL: u8 = 4;
/// The ACL rules that limit its scripts follow the flags.
pub(super) const HAS_RULES: u8 = 8;
/// The [`Sender`] follows the rules.
pub(super) const HAS_SENDER: u8 = 16;
/// The keys that the sender reads are tracked.
pub(super) const READS_TRACKED: u8 = 32;
/// It comes from the server that the cluster replicates. The [`SourceTime`] follows the sender.
pub(super) const OF_SOURCE: u8 = 64;
/// Stands for [`SourceTime::Relative`].
pub(super) const RELATIVE: i64 = i64::MAX;
pub(super) const ALL_FLAGS: u8 =
    OF_SOURCE | NO_TOUCH | MUST_QUEUE | IS_FULL | HAS_RULES | HAS_SENDER | READS_TRACKED;

/// The client of a proposal, if it uses CLIENT TRACKING. Its own node then knows whose change an
/// entry makes, and what the client reads in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sender {
    /// The node that the client is connected to.
    pub node: u64,
    /// The client's id on that node.
    pub client: u64,
    /// Whether the keys that it reads are tracked.
    pub reads_tracked: bool,
}

/// What the leader saw when it proposed. Every member applies the proposal accordingly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Seen {
    /// Other clients already wait for the lock, so this one must queue.
    pub must_queue: bool,
    /// More memory is in use than `maxmemory` allows.
    pub is_full: bool,
}

/// One command of a transaction, with the database that is selected when it runs.
pub type StepArgs<'a> = (DbIndex, &'a [&'a [u8]]);

/// The tag of RAFT.ONCE: the client's name for itself, and the number of the command.
pub type Tag<'a> = (&'a [u8], u64);
