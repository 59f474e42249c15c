//! Programs across groups and their steps, as the logs have them.

use bytes::Bytes;
use holdfast_engine::Reply;
use holdfast_engine::across::Loan;
use holdfast_engine::effects::Wait;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::types::NodeId;

use crate::entry::codec::{Wire, wire_enum, wire_struct};
use crate::entry::multi::layout::{Leaving, Placement};
use crate::entry::multi::lease::LeaseStep;

/// The results of a program's steps may take this many bytes.
pub(crate) const KEPT_LEN_MAX: usize = 256 << 20;

/// A job that runs step by step, with all that decides its course besides the results of its steps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Program {
    /// The client's proposal.
    pub(crate) job: Bytes,
    pub(crate) seed: u64,
    pub(crate) instruction_limit: u64,
    /// When its turn came.
    pub(crate) since: ClockMillis,
    /// The node that runs it.
    pub(crate) driver: NodeId,
    /// Whether that has taken it over from the client's node.
    pub(crate) is_adopted: bool,
    /// How many drivers were lost while all groups served.
    pub(crate) losses: u8,
}

/// Which step of a program: the number of its call, and its number within the call.
pub(crate) type StepId = (u32, u32);

/// What a program asks of a group. The first four are for group 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Move {
    /// Put a program at the end of the queue, and return its number.
    Begin { job: Bytes, driver: NodeId },
    /// Give a program another driver. Return its number if it is still open.
    Adopt { number: u64, driver: NodeId, is_loss: bool },
    /// Drop a program for which no write was sent, unless it was adopted. Return its number if so.
    Cancel { number: u64 },
    /// Drop a program that has run, and send its messages, which are the commands of the proposal.
    End { number: u64 },
    /// Lock the slots of the proposal and do the work, unless this step has a result already.
    Step { number: u64, id: StepId, slots: SlotRange, work: Work },
    /// Unlock the slots of the programs up to this one, and forget their results.
    Release { number: u64 },
}

/// What a step does with the commands and the watches of its proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Work {
    /// Check the watches and conditions, and read the keys to lend. The reply is nil if one fails.
    Check { lends: Vec<Loan> },
    /// Raise the token counter, and run the command with borrowed keys. `is_first` if nothing was written
    /// before, so that it may be refused for lack of memory.
    Run { loans: Vec<Loan>, token: u64, is_first: bool },
    /// Store the keys that the group gets back.
    Return { loans: Vec<Loan> },
    /// Only keep an encoded reply, which another driver might not get again.
    Keep { reply: Bytes },
    /// Look a tag of RAFT.ONCE up: the reply is nil, or an array of the first reply. Or note an encoded one.
    Once { client: Bytes, tag: u64, reply: Option<Bytes> },
    /// Lock and read the keys that will leave. The reply is their encoded luggage.
    Pack { leaving: Leaving },
    /// Own other keys. Applied only at its commit, because the maps of all nodes follow it.
    Place { placement: Placement },
    /// Do a part of the work on a lease.
    Lease { step: LeaseStep },
    /// Reply with the streams that get the command's dead letters.
    Letters {},
    /// Run commands that must not fail, each on one slot. The reply is their first error, or OK.
    Replay {},
    /// Lock the watched key, and reply whether XADD can add to it.
    Takes {},
    /// As `Run`, with empty streams in the place of other groups' streams for dead letters. They cause no events.
    Bury { loans: Vec<Loan> },
}

/// The result of a step.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Kept {
    pub(crate) reply: Reply,
    pub(crate) wait: Option<Wait>,
    /// Hits and misses.
    pub(crate) lookups: (u32, u32),
    /// The keys that were read to be lent, or the borrowed ones that have changed.
    pub(crate) loans: Vec<Loan>,
    /// The group's token counter.
    pub(crate) token: u64,
}

impl Kept {
    /// About how many bytes it holds.
    pub(crate) fn weight(&self) -> usize {
        self.reply.weight() + self.loans.iter().map(|loan| loan.record.len()).sum::<usize>()
    }
}

impl From<Reply> for Kept {
    fn from(reply: Reply) -> Self {
        Self { reply, wait: None, lookups: (0, 0), loans: Vec::new(), token: 0 }
    }
}

wire_struct!(Program: job, seed, instruction_limit, since, driver, is_adopted, losses);
wire_struct!(Wait: timeout_ms, retry_at);
wire_struct!(Kept: reply, wait, lookups, loans, token);
wire_enum!(Move:
    1 => Begin { job, driver },
    2 => Adopt { number, driver, is_loss },
    3 => Cancel { number },
    4 => End { number },
    5 => Step { number, id, slots, work },
    6 => Release { number },
);
wire_enum!(Work:
    1 => Check { lends },
    2 => Run { loans, token, is_first },
    3 => Return { loans },
    4 => Keep { reply },
    5 => Once { client, tag, reply },
    6 => Pack { leaving },
    7 => Place { placement },
    8 => Lease { step },
    9 => Letters {},
    10 => Replay {},
    11 => Takes {},
    12 => Bury { loans },
);
