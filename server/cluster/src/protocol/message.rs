//! Requests that one member sends to another on behalf of its clients, and the answers, as bytes.
//!
//! A frame is `id u64 | kind u8 | body`. An answer has the id of its request. Frozen: what a later
//! release adds needs a new version of the protocol ([`versions`](holdfast_raft::peers::versions)), and is
//! not sent over a connection that has agreed on an earlier one.

use bytes::Bytes;
use holdfast_engine::Reply;
use holdfast_engine::effects::Audience;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_raft::peers::contacts::{Lag, Own, Report};
use holdfast_raft::types::NodeId;
use holdfast_raft::wire::{self, Malformed, Reader};

use super::delegate::Delegate;
use super::held_lock::HeldLock;
pub use super::outcomes::PaddedWait;
use crate::entry::codec::{Wire, wire_enum, wire_struct};
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::tickets::Ticket;

/// No request has this id. A member that gets an answer with it sends `Parked(None)` with it, to show that it still reads
/// this connection. A member may also ignore it, and the leader then closes the connection.
pub(crate) const PING: u64 = 0;

/// The number of the request `SubmitBlocking`.
pub(super) const SUBMIT_BLOCKING: u8 = 28;

/// A blocking command that waits for its keys at the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Park {
    /// The database it runs in.
    pub db: DbIndex,
    /// The address of its client.
    pub addr: String,
    /// The command.
    pub args: Vec<Vec<u8>>,
}

/// The place of a batch that its node has sent without waiting for the replies to earlier ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SequencedBatch {
    /// The ticket of the whole sequence.
    pub ticket: Ticket,
    /// Stands for the client's connection, which has one sequence at a time.
    pub connection: u64,
    /// How many commands of the sequence precede it.
    pub first: u32,
    /// How many of those the node has the outcomes of.
    pub answered: u32,
}

/// A message for subscribers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Publication {
    /// Whether it is for a channel or for a shard channel.
    pub audience: Audience,
    /// The channel.
    pub channel: Bytes,
    /// The message.
    pub payload: Bytes,
}

/// A question about the subscriptions of a node's clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Listeners {
    /// The channels that match a pattern, or all channels.
    Channels(Audience, Option<Bytes>),
    /// How many clients listen to each of these channels.
    Counts(Audience, Vec<Bytes>),
    /// The patterns.
    Patterns,
}

/// A request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Propose these, see [`crate::entry::batch`]. Answered by [`Response::Done`].
    Submit(Ticket, Bytes),
    /// As `Submit`, for a parked command whose turn it is. It does not queue behind other clients.
    SubmitTurn(Ticket, Bytes),
    /// As `Submit`, right after the batch before it on this link has run.
    SubmitNext(SequencedBatch, Bytes),
    /// From which index and time a read of any member's data is linearizable. Answered by
    /// [`Response::ReadAt`].
    ReadAt,
    /// Let this command wait for its keys. Answered by [`Response::Placed`], by [`Response::Turn`]
    /// each time its turn comes, and by a refusal when the leader can no longer decide that.
    Park(Park),
    /// As `Park`, but the leader runs the command where it can. The last answer is [`Response::Done`], with a bounce if
    /// the command has not run and never will, or a refusal if only the log can tell.
    Delegate(Box<Delegate>),
    /// Takes the place of the `Delegate` with this ticket, whose connection has broken.
    Resume(u64),
    /// The result of a parked command's turn: `Some` if it continues to wait, `None` if it is over.
    /// `None` also cancels the wait at any other time. Has the id of the [`Request::Park`].
    Parked(Option<PaddedWait>),
    /// How many followers have the log up to this index; 0 means the last applied one. Answered by
    /// [`Response::Acked`].
    Acked(u64),
    /// What the leader knows of the members. Says who asks, and how it is. Answered by
    /// [`Response::Members`].
    Members(NodeId, Own),
    /// Whether this member applies the log. Answered by [`Response::Counts`]: its id, the index at
    /// which it is held (or 0), the last index that it has applied, and the average duration of its
    /// syncs in µs (or 0).
    Standing,
    /// Whether the batch with this ticket is still running. Answered by [`Response::Counts`]: 1 or 0.
    Runs(u64),
    /// For the leader: the bytes from `offset` on of a snapshot that has all entries before `next_min`.
    /// Answered by [`Response::Reply`]: nil if there is none yet, or the index after its last entry, its
    /// length and some bytes.
    Snapshot {
        /// The least index after its last entry.
        next_min: u64,
        /// Bytes.
        offset: u64,
    },
    /// Run this command of the server. Answered by [`Response::Reply`].
    Run(Vec<Vec<u8>>),
    /// Send these messages to subscribers, but only after everything below this index is applied:
    /// what the same client published through the log comes first. Answered by
    /// [`Response::Counts`].
    Publish(u64, Vec<Publication>),
    /// [`Listeners::Channels`], with at most one pattern. Answered by [`Response::Names`].
    Channels(Audience, Vec<Bytes>),
    /// [`Listeners::Counts`]. Answered by [`Response::Counts`].
    Counts(Audience, Vec<Bytes>),
    /// [`Listeners::Patterns`]. Answered by [`Response::Names`].
    Patterns,
    /// Which of this member's clients hold locks. Has the ids of members, and the number up to
    /// which each has answered this before. Answered by [`Response::Holders`].
    Holders(Vec<(NodeId, u64)>),
    /// A request with a number of its own, see `listener::numbered`.
    Groups(Bytes),
}

/// An answer.
#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    /// The request was refused, for this reason.
    Refused(Refusal),
    /// The outcomes of proposals or reads. They are visible on a member that has applied everything
    /// below this index.
    Done(u64, Vec<Outcome>),
    /// A read is linearizable at this time, once everything below this index is applied.
    ReadAt(u64, ClockMillis),
    /// The parked command has its place in the queues.
    Placed,
    /// It is the parked command's turn.
    Turn,
    /// An index, and the number of followers that have it.
    Acked(u64, u64),
    /// What the leader knows of each member.
    Members(Vec<Report>),
    /// A reply.
    Reply(Reply),
    /// Numbers, in the order of the request.
    Counts(Vec<u64>),
    /// Names.
    Names(Vec<Bytes>),
    /// The id of the member, the number up to which it has answered now, and the locks.
    Holders(NodeId, u64, Vec<HeldLock>),
}

wire_enum!(Request:
    1 => Submit(ticket; items),
    2 => ReadAt,
    4 => Park(park),
    5 => Parked(report),
    6 => Acked(index),
    7 => Run(args),
    8 => Publish(behind, messages),
    9 => Channels(audience, pattern),
    10 => Counts(audience, channels),
    11 => Patterns,
    12 => SubmitTurn(ticket; items),
    13 => Members(id, own),
    14 => Standing,
    15 => Holders(seen),
    24 => Runs(ticket),
    25 => Snapshot { next_min, offset },
    26 => SubmitNext(batch; items),
    27 => Delegate(delegate),
    28 => Resume(ticket),
    32 => Groups(; request),
);
wire_enum!(Response:
    1 => Refused(refusal),
    2 => Done(next, outcomes),
    3 => ReadAt(next, now),
    4 => Turn,
    5 => Acked(index, count),
    6 => Reply(reply),
    7 => Counts(counts),
    8 => Names(names),
    9 => Members(reports),
    10 => Placed,
    11 => Holders(id, number, locks),
);
wire_struct!(Ticket: number, term);
wire_struct!(SequencedBatch: ticket, connection, first, answered);
wire_struct!(Park: db, addr, args);
wire_struct!(Own: version, sync_us, disk_free, receives);
wire_struct!(Lag: entries, bytes);
wire_struct!(Report: id, silent_ms, lag, own);

impl From<Listeners> for Request {
    fn from(asked: Listeners) -> Self {
        match asked {
            Listeners::Channels(audience, pattern) => {
                Self::Channels(audience, Vec::from_iter(pattern))
            }
            Listeners::Counts(audience, channels) => Self::Counts(audience, channels),
            Listeners::Patterns => Self::Patterns,
        }
    }
}

impl Request {
    /// Whether the leader may change data for it, now or when a key is ready.
    pub(crate) fn may_write(&self) -> bool {
        matches!(
            self,
            Self::Submit(..)
                | Self::SubmitTurn(..)
                | Self::SubmitNext(..)
                | Self::Delegate(_)
                | Self::Resume(_)
        ) || self.is_submit_blocking()
    }

    /// Whether it may leave a command in the leader's queues.
    pub(crate) fn may_park(&self) -> bool {
        matches!(self, Self::Park(_) | Self::Delegate(_) | Self::Resume(_))
            || self.is_submit_blocking()
    }

    pub(crate) fn is_submit_blocking(&self) -> bool {
        matches!(self, Self::Groups(bytes) if bytes.first() == Some(&SUBMIT_BLOCKING))
    }

    /// The length of its proposals or reads in bytes; 0 for any other request.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        match self {
            Self::Submit(_, items)
            | Self::SubmitTurn(_, items)
            | Self::SubmitNext(_, items)
            | Self::Groups(items) => items.len(),
            _ => 0,
        }
    }

    /// Appends kind and body.
    pub fn put(&self, out: &mut Vec<u8>) {
        Wire::put(self, out);
    }

    /// Reads kind and body.
    ///
    /// # Errors
    /// When they are not what [`Request::put`] writes.
    pub fn read(bytes: &Bytes) -> Result<Self, Malformed> {
        let mut from = Reader::new(bytes);
        let mut request = Wire::read(&mut from)?;
        match &mut request {
            Self::Submit(_, rest)
            | Self::SubmitTurn(_, rest)
            | Self::SubmitNext(_, rest)
            | Self::Groups(rest) => *rest = bytes.slice_ref(from.rest()),
            Self::Run(args) | Self::Park(Park { args, .. }) if args.is_empty() => {
                return Err(Malformed("command"));
            }
            _ if !from.is_empty() => return Err(Malformed("request")),
            _ => {}
        }
        Ok(request)
    }
}

impl Response {
    /// About how many bytes its replies hold.
    pub(crate) fn weight(&self) -> usize {
        match self {
            Self::Done(_, outcomes) => outcomes.iter().map(Outcome::weight).sum(),
            Self::Reply(reply) => reply.weight(),
            _ => 0,
        }
    }

    /// Appends kind and body.
    pub fn put(&self, out: &mut Vec<u8>) {
        Wire::put(self, out);
    }

    /// Reads kind and body.
    ///
    /// # Errors
    /// When they are not what [`Response::put`] writes.
    pub fn read(bytes: &[u8]) -> Result<Self, Malformed> {
        Self::decoded(bytes)
    }
}

/// Appends a message after the id of its request.
pub fn put_with_id(out: &mut Vec<u8>, id: u64, put: impl FnOnce(&mut Vec<u8>)) {
    wire::put_u64(out, id);
    put(out);
}

/// Splits a frame into its id and the rest.
///
/// # Errors
/// When the frame is too short.
pub fn split_id(bytes: Bytes) -> Result<(u64, Bytes), Malformed> {
    let id = Reader::new(&bytes).u64("id")?;
    Ok((id, bytes.slice(8..)))
}

wire_enum!(Audience: 0 => Channel {}, 1 => Shard {},);
wire_struct!(Publication: audience, channel, payload);

#[cfg(test)]
mod tests;
