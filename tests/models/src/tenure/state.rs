//! What the log, the nodes and the clients hold.

use super::list::List;

/// Nodes with data. Those that only complete a majority are part of the abstract Raft.
pub(super) const NODES: usize = 2;
/// The most clients in a scenario.
pub(super) const CLIENTS: usize = 3;
/// The most commands in a batch.
const BATCH: usize = 3;
/// The most records in an entry. Two are enough for records that commit together.
pub(super) const ENTRY_RECORDS: usize = 2;

/// Terms count from 1.
pub(super) type Term = u8;

/// A command, by its place in a client's batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
pub(super) struct CommandId {
    pub(super) client: u8,
    pub(super) index: u8,
}

/// The data is the list of the commands that changed it, so no lost, repeated or reordered write
/// can hide behind another.
pub(super) type Data = List<CommandId, 6>;

/// A reply shows all the data that its command ran on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
pub(super) struct Reply {
    pub(super) command: CommandId,
    pub(super) seen: Data,
    pub(super) is_change: bool,
    /// How many records must be committed before it leaves the leader.
    pub(super) needs: u8,
}

pub(super) type Replies = List<Reply, BATCH>;

/// One change, which also publishes one message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
pub(super) struct Record {
    pub(super) command: CommandId,
    /// The term of the tenure that made it. That of an entry's first record is the entry's mark.
    pub(super) tenure: Term,
    /// How many records precede it, over all terms.
    pub(super) number: u8,
    /// The term of the ticket, if the batch was forwarded.
    pub(super) ticket: Option<Term>,
    /// With a ticket: the replies since the batch's previous record, its own included.
    pub(super) replies: Replies,
}

/// An entry without records is the one with which a leader begins its term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
pub(super) struct Entry {
    /// The term in which Raft appended it.
    pub(super) term: Term,
    pub(super) records: List<Record, ENTRY_RECORDS>,
}

/// A node's state machine, or a snapshot of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
pub(super) struct Replica {
    /// How many entries are applied.
    pub(super) applied: usize,
    /// How many records of these entries counted.
    pub(super) records: u8,
    pub(super) data: Data,
}

#[derive(Debug, Clone, Copy, PartialEq, Hash)]
pub(super) enum Admission {
    Open,
    Closed,
    HandedOver,
}

#[derive(Debug, Clone, Copy, PartialEq, Hash)]
pub(super) struct Tenure {
    pub(super) term: Term,
    /// How many records the node's data holds, committed or not.
    pub(super) ran: u8,
    pub(super) admission: Admission,
}

/// A batch, or the rest of one, from when it is sent to a leader until that leader answers.
#[derive(Debug, Clone, Copy, PartialEq, Hash)]
pub(super) struct Request {
    /// The term for which it is meant.
    pub(super) term: Term,
    /// The index of its first command in the batch.
    pub(super) first: usize,
    /// Those of the commands that have run.
    pub(super) replies: Replies,
    pub(super) is_confirmed: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
pub(super) struct Node {
    pub(super) replica: Replica,
    pub(super) snapshot: Replica,
    /// How many entries it got as a snapshot, and so never saw.
    pub(super) installed: usize,
    pub(super) tenure: Option<Tenure>,
    /// The term of its latest tenure.
    pub(super) opened: Term,
    pub(super) must_reload: bool,
    /// Records that Raft does not have yet. They outlive their tenure, as a late proposer's do.
    pub(super) outbox: List<Record, 6>,
    /// By client.
    pub(super) requests: [Option<Request>; CLIENTS],
    /// The messages that its subscribers got, by the command and the tenure of their records.
    pub(super) delivered: List<(CommandId, Term), 8>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
pub(super) enum Stage {
    #[default]
    Idle,
    /// The commands without a reply are to be sent again.
    Ready,
    Waiting,
    /// The leader's answer will not come.
    Lost,
    Done,
    /// The client was told that the outcome is unknown.
    Unknown,
}

/// A client with one batch, and what its node knows about that batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
pub(super) struct Client {
    pub(super) stage: Stage,
    /// The term for which the batch was last sent.
    pub(super) term: Term,
    /// How many commands have their reply.
    pub(super) answered: usize,
    /// How many changes the next reply must show: those that any reply showed before the batch
    /// began, and those that its own replies showed.
    pub(super) floor: usize,
    /// By command: whether its reply said that it changed nothing.
    pub(super) changed_nothing: [bool; BATCH],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
pub(super) struct State {
    pub(super) term: Term,
    /// The log of that term's leader.
    pub(super) log: List<Entry, 9>,
    pub(super) nodes: [Node; NODES],
    pub(super) clients: [Client; CLIENTS],
    /// The longest data that a reply has shown.
    pub(super) shown: Data,
    /// Whether a reply contradicted another one, or real time.
    pub(super) has_wrong_reply: bool,
    pub(super) has_reload_after_hand_over: bool,
}

impl Node {
    /// Whether its data holds records that it has not met in the log.
    pub(super) fn is_ahead(&self) -> bool {
        self.must_reload || self.tenure.is_some_and(|tenure| tenure.ran > self.replica.records)
    }
}

impl State {
    /// The commit index. Nothing shows that an entry is committed until a node applies it, so the
    /// model commits it at that step.
    pub(super) fn committed(&self) -> usize {
        self.nodes.iter().map(|node| node.replica.applied).max().unwrap()
    }

    /// The term of the last of so many entries. The entry that began term 1 is left out of the log.
    pub(super) fn term_at(&self, entries: usize) -> Term {
        self.log[..entries].last().map_or(1, |entry| entry.term)
    }

    /// Hands a reply to its client, and judges it. As replies show all the data, they are
    /// linearizable if they show prefixes of one list, and none shows less than an earlier one.
    pub(super) fn accept(&mut self, reply: &Reply) {
        let client = &mut self.clients[usize::from(reply.command.client)];
        let mut after = reply.seen;
        if reply.is_change {
            after.push(reply.command);
        }
        let agrees = after.starts_with(&self.shown) || self.shown.starts_with(&after);
        self.has_wrong_reply |= !agrees
            || reply.seen.len() < client.floor
            || usize::from(reply.command.index) != client.answered;
        client.changed_nothing[usize::from(reply.command.index)] = !reply.is_change;
        client.answered += 1;
        client.floor = after.len();
        if after.len() > self.shown.len() {
            self.shown = after;
        }
    }
}
