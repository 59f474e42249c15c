//! The parts of the design, and the bounds within which one search tries it.

/// A part of the design that can be left out, and what happens then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Omission {
    /// A write has its reply as soon as it has run.
    ReplyAfterCommit,
    /// A command that changed nothing does not wait for the records that it saw.
    ReadAfterCommit,
    /// Only reads need a confirmation; a refused write does not.
    ConfirmedRefusal,
    /// A node that leads again confirms the requests of its earlier tenure.
    ConfirmedTerm,
    /// The end of a tenure answers whatever saw only committed records, confirmed or not.
    ConfirmationAtEnd,
    /// The leader delivers a message when its command runs.
    MessageAfterCommit,
    /// A deposed leader keeps its data.
    Reload,
    /// A node serves reads while its reload is due.
    ReloadBeforeReads,
    /// A reload delivers the messages of the entries that it replays.
    SilentReload,
    /// A node takes a snapshot while it is ahead of its log.
    SettledSnapshot,
    /// A leader that installs a snapshot takes its uncommitted records for lost.
    UnknownAtLeader,
    /// A follower that installed a snapshot trusts the entries that it saw.
    UnknownAtFollower,
    /// An entry counts in whichever term it is appended.
    TermMark,
    /// An entry counts whatever the number of its first record.
    FirstNumber,
    /// A leader opens its tenure when it is elected.
    EarlierEntries,
    /// A void entry of an earlier tenure ends the present one, whose later entries still count.
    OwnVoidOnly,
    /// A leader whose tenure ended at a gap opens another in the same term.
    OneTenurePerTerm,
    /// A rejected entry is proposed again, after later ones.
    EntryOrder,
    /// A leader hands over while it is ahead of its log.
    Drain,
    /// A follower that has lost the answer sends the batch again at once.
    FindingOut,
    /// A follower looks into its log before it has applied an entry of a later term.
    LaterTerm,
    /// A follower sends the whole batch again unless all of it survived.
    RestOnly,
    /// A forwarded batch that arrives late runs in a later tenure.
    TicketTerm,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    Push,
    /// Refused, and so without a record, unless there were more pushes than pops.
    Pop,
    Read,
}

/// What may happen besides elections and delays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    /// The answer to a forwarded batch is lost.
    LostAnswer,
    /// Raft rejects an entry of its leader.
    Rejection,
    /// One node takes one snapshot, and the other may install it.
    Snapshot,
    HandOver,
}

/// The bounds of one search.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scenario {
    pub(super) name: &'static str,
    /// The node that leads each term. An election may come between any two steps.
    pub(super) leaders: &'static [usize],
    /// The node and the batch of each client.
    pub(super) clients: &'static [(usize, &'static [Command])],
    pub(super) events: &'static [Event],
    /// The `sometimes` properties that the search must reach.
    pub(super) reaches: &'static [&'static str],
}

/// The parameters of the model.
#[derive(Debug, Clone, Copy)]
pub(super) struct Design {
    pub(super) scenario: Scenario,
    /// The part that is left out, if any.
    pub(super) omission: Option<Omission>,
    /// The only property to check, if any. The search then ends at its first counterexample, which
    /// is a shortest one.
    pub(super) only: Option<&'static str>,
}

impl Design {
    pub(super) fn lacks(&self, omission: Omission) -> bool {
        self.omission == Some(omission)
    }

    pub(super) fn allows(&self, event: Event) -> bool {
        self.scenario.events.contains(&event)
    }

    pub(super) fn leader(&self, term: u8) -> usize {
        self.scenario.leaders[usize::from(term) - 1]
    }

    /// The node to which this client is connected.
    pub(super) fn home(&self, client: usize) -> usize {
        self.scenario.clients[client].0
    }

    pub(super) fn batch(&self, client: usize) -> &'static [Command] {
        self.scenario.clients[client].1
    }
}
