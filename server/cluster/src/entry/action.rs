//! What a group is asked to do besides commands, and what it answers. Most of it concerns only several groups.

use bytes::Bytes;
use holdfast_engine::Reply;
use holdfast_engine::across::Loan;
use holdfast_engine::context::Touch;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::ClockMillis;
use holdfast_engine::transaction::Replies;
use holdfast_raft::types::GroupId;

use super::batch::{Items, Proposal};
use super::codec::{Wire, wire_enum, wire_struct};
use super::outcome::Outcome;
use crate::entry::multi::layout::Goal;
use crate::entry::multi::lease::LeaseStep;
use crate::entry::multi::program::Work;
use crate::entry::multi::program::{Kept, Move};

/// One attempt at a transaction across groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// A random number.
    pub(crate) id: u64,
    /// The group whose log decides.
    pub(crate) coordinator: GroupId,
    /// It can commit only while the coordinator is in this epoch.
    pub(crate) epoch: u64,
    /// A prepared group asks the coordinator after this time.
    pub(crate) patience_ms: i64,
}

/// The decision to commit, for one prepared group. The keys that the group gets back may be larger
/// than a log entry, so they come in pieces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Commit {
    /// The group raises its token counter to this before its steps run.
    pub(crate) token: u64,
    /// The length of the encoded keys.
    pub(crate) len: u64,
    /// Their checksum. Pieces that members of the coordinator have encoded differently do not mix.
    pub(crate) sum: u32,
    /// Where among them `piece` begins.
    pub(crate) offset: u64,
    pub(crate) piece: Bytes,
}

/// What a group is asked to do. `slots` are those that the sender believes it to own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    /// Check watches and conditions, lock the slots, and read the keys to lend.
    Prepare { attempt: Attempt, slots: SlotRange, lends: Vec<Loan> },
    /// Commit, and run the coordinator's part.
    Decide { attempt: Attempt, slots: SlotRange, votes: Votes },
    /// Run the prepared part, or drop it without a `commit`. Then unlock its slots.
    Finish { id: u64, commit: Option<Commit> },
    /// Return the decision for a prepared group. If there is none, the attempt can never commit.
    Ask { attempt: Attempt, group: GroupId, offset: u64 },
    /// Return the ids of the prepared attempts.
    List,
    /// Drop these decisions, which every group has applied.
    Forget { ids: Vec<u64> },
    /// Return an id that no group has had. Only for group 0.
    NewGroup,
    /// Give the slots from `at` on to a new group.
    Split { slots: SlotRange, at: u16, group: GroupId },
    /// Lock all slots for a backup. This is an attempt that never commits.
    Freeze { attempt: Attempt, slots: SlotRange },
    /// Return the versions of the watched keys. Only as a read.
    Versions,
    /// Return a copy of the watched key, unless it takes more than `len_max` bytes. Only as a read.
    /// The locks of the attempt `reservation` do not hold it up.
    Copy { len_max: u64, reservation: Option<u64> },
    /// Return the arguments with which a blocking read waits. Only as a read.
    Arguments,
    /// Lengthen locks and leases by as much as this entry advances the time. Also for a cluster of one
    /// group.
    StepClock,
    /// A part of a program across groups.
    Program { step: Move },
    /// Set these limits of the engine, and raise the token counter.
    Adjust { limits: Vec<(String, i64)>, token: u64 },
    /// Only as the job of a program.
    Relocate { goal: Goal },
    /// In group 0: note that a group has given all its slots away, and nobody needs its log any more.
    Retire { group: GroupId },
    /// Do a part of the work on a lease, and lock nothing.
    Lease { slots: SlotRange, step: LeaseStep },
    /// Leave out the numbers that entries may have used which were lost with a majority.
    Recover,
    /// Let keys expire again, because the cluster replicates no server any more.
    LeaveSource,
    /// Spread only the keys with these prefixes, or all if there are none. It does nothing after the first split.
    Spread { prefixes: Vec<Bytes> },
    /// Take the colocated prefixes of a backup. It does nothing after the first split, or if there are some.
    Colocated { prefixes: Vec<Bytes> },
    /// Set the offset of dates. Also for a cluster of one group.
    SetDates { offset_ms: i64 },
}

/// What the coordinator learns from the prepared groups and from the client.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Votes {
    /// The prepared groups, and their slots.
    pub(crate) groups: Vec<(GroupId, SlotRange)>,
    /// The keys that they lend.
    pub(crate) loans: Vec<Loan>,
    /// The greatest of their token counters.
    pub(crate) token: u64,
    /// The tag of RAFT.ONCE.
    pub(crate) tag: Option<(Bytes, u64)>,
}

/// What a group answers.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Answer {
    Prepared {
        loans: Vec<Loan>,
        token: u64,
    },
    /// `commits` has the order of [`Votes::groups`].
    Decided {
        replies: Replies,
        commits: Vec<Commit>,
    },
    /// The coordinator is in this later epoch. Nothing has run.
    Outdated {
        epoch: u64,
    },
    /// The tagged command ran before, with this reply. Nothing has run.
    Repeated {
        reply: Reply,
    },
    Finished {
        replies: Replies,
    },
    /// The group needs the piece of the commit that begins here.
    Lacks {
        offset: u64,
    },
    Decision {
        commit: Option<Commit>,
    },
    Numbers {
        numbers: Vec<u64>,
    },
    Arguments {
        args: Vec<Bytes>,
    },
    Stepped {
        kept: Kept,
    },
    /// The key at the time `at` of its group.
    Copied {
        loan: Loan,
        version: u64,
        at: ClockMillis,
    },
    /// There is nothing to say, or nothing was left to do.
    Done,
}

wire_struct!(Attempt: id, coordinator, epoch, patience_ms);
wire_struct!(Commit: token, len, sum, offset, piece);
wire_struct!(Votes: groups, loans, token, tag);
wire_enum!(Action:
    1 => Prepare { attempt, slots, lends },
    2 => Decide { attempt, slots, votes },
    3 => Finish { id, commit },
    4 => Ask { attempt, group, offset },
    5 => List {},
    6 => Forget { ids },
    7 => NewGroup {},
    8 => Split { slots, at, group },
    9 => Versions {},
    10 => Arguments {},
    11 => Freeze { attempt, slots },
    16 => StepClock {},
    17 => Program { step },
    18 => Adjust { limits, token },
    19 => Relocate { goal },
    20 => Retire { group },
    21 => Lease { slots, step },
    22 => Recover {},
    23 => LeaveSource {},
    24 => Copy { len_max, reservation },
    25 => Spread { prefixes },
    26 => Colocated { prefixes },
    27 => SetDates { offset_ms },
);
wire_enum!(Answer:
    1 => Prepared { loans, token },
    2 => Decided { replies, commits },
    3 => Outdated { epoch },
    4 => Repeated { reply },
    5 => Finished { replies },
    6 => Lacks { offset },
    7 => Decision { commit },
    8 => Numbers { numbers },
    9 => Arguments { args },
    10 => Done {},
    11 => Stepped { kept },
    12 => Copied { loan, version, at },
);

impl Action {
    /// Whether a leader must not run it ahead of the log.
    pub(crate) fn waits_for_commit(&self) -> bool {
        matches!(
            self,
            Self::Split { .. }
                | Self::NewGroup
                | Self::StepClock
                | Self::SetDates { .. }
                | Self::LeaveSource
                | Self::Spread { .. }
                | Self::Colocated { .. }
                | Self::Adjust { .. }
                | Self::Retire { .. }
                | Self::Program { step: Move::Step { work: Work::Place { .. }, .. } }
        )
    }

    /// The proposal of an action without steps.
    pub(crate) fn items(&self) -> Items {
        let mut items = Items::default();
        items.across(Touch::No, &self.encoded(), &[], &[]);
        items
    }
}

impl From<Move> for Action {
    fn from(step: Move) -> Self {
        Self::Program { step }
    }
}

impl Proposal<'_> {
    /// Whether it is a part of a program across groups. That has begun, so it must not be refused.
    #[must_use]
    pub fn is_of_program(&self) -> bool {
        matches!(self, Self::Across { action: [17, ..], .. })
    }

    /// Whether it sets the offset of dates.
    pub(crate) fn sets_dates(&self) -> bool {
        matches!(self, Self::Across { action: [27, ..], .. })
    }
}

impl Answer {
    /// The answer in the outcome of an action; `None` if the action was bounced or refused.
    pub(crate) fn of(outcome: &Outcome) -> Option<Self> {
        let Outcome::Reply { reply: Reply::Bulk(bytes), .. } = outcome else { return None };
        Self::decoded(bytes).ok()
    }
}

impl From<Answer> for Outcome {
    fn from(answer: Answer) -> Self {
        Reply::Bulk(answer.encoded().into()).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_of_actions_is_frozen() {
        let split = Action::Split { slots: SlotRange::ALL, at: 0x0102, group: 7 };
        assert_eq!(split.encoded()[..], [8, 0, 0, 0, 0x40, 2, 1, 7, 0, 0, 0]);
        let spread = Action::Spread { prefixes: vec!["c:".into()] };
        assert_eq!(spread.encoded()[..], [25, 1, 0, 0, 0, 2, 0, 0, 0, b'c', b':']);
        let colocated = Action::Colocated { prefixes: vec!["q".into()] };
        assert_eq!(colocated.encoded()[..], [26, 1, 0, 0, 0, 1, 0, 0, 0, b'q']);
        let dates = Action::SetDates { offset_ms: -2 };
        assert_eq!(dates.encoded()[..], [27, 254, 255, 255, 255, 255, 255, 255, 255]);
        let abort = Action::Finish { id: 5, commit: None };
        assert_eq!(abort.encoded()[..], [3, 5, 0, 0, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn an_action_that_is_cut_is_refused() {
        let attempt = Attempt { id: 1, coordinator: 2, epoch: 3, patience_ms: 4 };
        let votes = Votes { tag: Some(("client".into(), 9)), ..Votes::default() };
        let action = Action::Decide { attempt, slots: SlotRange::ALL, votes };
        let bytes = action.encoded();
        assert_eq!(Action::decoded(&bytes), Ok(action));
        assert!((0..bytes.len()).all(|len| Action::decoded(&bytes[..len]).is_err()));
    }
}
