//! Requests that one member sends to another on behalf of its clients, and the answers, as bytes.
//!
//! A frame is `id u64 | kind u8 | body`. An answer has the id of its request. Frozen: what a later
//! release adds needs a new version of the protocol ([`versions`](holdfast_raft::peers::versions)), and is
//! not sent over a connection that has agreed on an earlier one.

use bytes::Bytes;
use holdfast_engine::Reply;
use holdfast_engine::effects::{Audience, Wait};
use holdfast_engine::time::{DbIndex, UnixMillis};
use holdfast_raft::peers::contacts::{Lag, Own, Report};
use holdfast_raft::types::NodeId;
use holdfast_raft::wire::{self, Malformed, Reader};

use super::delegate::Delegate;
use super::held_lock::HeldLock;
use super::outcomes::{bool, put_bool, put_refusal, put_wait, refusal, wait};
pub(crate) use super::outcomes::{outcome, put_outcome};
use crate::entry::codec::{Wire, wire_enum, wire_struct};
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::reply::{put_reply, reply};
use crate::entry::tickets::Ticket;

/// No request has this id. A member that gets an answer with it sends `Parked(None)` with it, to show that it still reads
/// this connection. A member may also ignore it, and the leader then closes the connection.
pub(crate) const ROLL_CALL: u64 = 0;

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

/// A batch that its node has sent without waiting for the replies to earlier ones.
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
    /// The proposals.
    pub items: Bytes,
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
    SubmitNext(SequencedBatch),
    /// From which index and time a read of any member's data is linearizable. Answered by
    /// [`Response::ReadAt`].
    ReadAt,
    /// Run these reads on the leader, where they are linearizable. Answered by [`Response::Done`].
    Read(Bytes),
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
    Parked(Option<Wait>),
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
    /// Return subscriptions. Answered by [`Response::Names`] or [`Response::Counts`].
    Listeners(Listeners),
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
    ReadAt(u64, UnixMillis),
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

const SUBMIT: u8 = 1;
const READ_AT: u8 = 2;
const READ: u8 = 3;
const PARK: u8 = 4;
const PARKED: u8 = 5;
const ACKED: u8 = 6;
const RUN: u8 = 7;
const PUBLISH: u8 = 8;
const CHANNELS: u8 = 9;
const COUNTS: u8 = 10;
const PATTERNS: u8 = 11;
const SUBMIT_TURN: u8 = 12;
const MEMBERS: u8 = 13;
const STANDING: u8 = 14;
const HOLDERS: u8 = 15;
const RUNS: u8 = 24;
const SNAPSHOT: u8 = 25;
const SUBMIT_NEXT: u8 = 26;
const DELEGATE: u8 = 27;
const RESUME: u8 = 28;
const GROUPS: u8 = 32;

const REFUSED: u8 = 1;
const DONE: u8 = 2;
const READ_FROM: u8 = 3;
const TURN: u8 = 4;
const ACKED_BY: u8 = 5;
const REPLY: u8 = 6;
const NUMBERS: u8 = 7;
const NAMES: u8 = 8;
const REPORTS: u8 = 9;
const PLACED: u8 = 10;
const HELD: u8 = 11;

fn put_audience(out: &mut Vec<u8>, audience: Audience) {
    put_bool(out, audience == Audience::Shard);
}

fn audience(from: &mut Reader<'_>) -> Result<Audience, Malformed> {
    Ok(if bool(from)? { Audience::Shard } else { Audience::Channel })
}

/// Length of an encoded ticket.
const TICKET_LEN: usize = 16;

fn put_ticket(out: &mut Vec<u8>, ticket: Ticket) {
    wire::put_u64(out, ticket.number);
    wire::put_u64(out, ticket.term);
}

fn ticket(from: &mut Reader<'_>) -> Result<Ticket, Malformed> {
    Ok(Ticket { number: from.u64("ticket")?, term: from.u64("term")? })
}

fn put_all<T: AsRef<[u8]>>(out: &mut Vec<u8>, all: &[T]) {
    wire::put_u32(out, all.len() as u32);
    all.iter().for_each(|one| wire::put_bytes(out, one.as_ref()));
}

/// Reads byte strings. Each takes at least the four bytes of its length.
fn all(from: &mut Reader<'_>) -> Result<Vec<Bytes>, Malformed> {
    (0..from.count(4, "list")?).map(|_| Ok(Bytes::copy_from_slice(from.bytes("item")?))).collect()
}

fn args(from: &mut Reader<'_>) -> Result<Vec<Vec<u8>>, Malformed> {
    let count = from.count(4, "command")?;
    if count == 0 {
        return Err(Malformed("command"));
    }
    (0..count).map(|_| Ok(from.bytes("argument")?.to_vec())).collect()
}

impl Request {
    /// Whether the leader may change data for it, now or when a key is ready.
    pub(crate) fn may_write(&self) -> bool {
        matches!(
            self,
            Self::Submit(..)
                | Self::SubmitTurn(..)
                | Self::SubmitNext(_)
                | Self::Delegate(_)
                | Self::Resume(_)
        )
    }

    /// The length of its proposals or reads in bytes; 0 for any other request.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        match self {
            Self::Submit(_, items) | Self::SubmitTurn(_, items) | Self::Read(items) => items.len(),
            Self::SubmitNext(batch) => batch.items.len(),
            Self::Groups(bytes) => bytes.len(),
            _ => 0,
        }
    }

    /// Appends kind and body.
    pub fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Submit(ticket, items) => {
                out.push(SUBMIT);
                put_ticket(out, *ticket);
                out.extend_from_slice(items);
            }
            Self::SubmitTurn(ticket, items) => {
                out.push(SUBMIT_TURN);
                put_ticket(out, *ticket);
                out.extend_from_slice(items);
            }
            Self::SubmitNext(batch) => {
                out.push(SUBMIT_NEXT);
                put_ticket(out, batch.ticket);
                (batch.connection, (batch.first, batch.answered)).put(out);
                out.extend_from_slice(&batch.items);
            }
            Self::ReadAt => out.push(READ_AT),
            Self::Groups(bytes) => {
                out.push(GROUPS);
                out.extend_from_slice(bytes);
            }
            Self::Read(items) => {
                out.push(READ);
                out.extend_from_slice(items);
            }
            Self::Park(park) => {
                out.push(PARK);
                out.extend_from_slice(&park.db.0.to_le_bytes());
                wire::put_bytes(out, park.addr.as_bytes());
                put_all(out, &park.args);
            }
            Self::Delegate(delegate) => {
                out.push(DELEGATE);
                delegate.put(out);
            }
            Self::Resume(ticket) => {
                out.push(RESUME);
                wire::put_u64(out, *ticket);
            }
            Self::Parked(standing) => {
                out.push(PARKED);
                put_bool(out, standing.is_some());
                if let Some(wait) = standing {
                    put_wait(out, *wait);
                }
            }
            Self::Acked(index) => {
                out.push(ACKED);
                wire::put_u64(out, *index);
            }
            Self::Members(id, own) => {
                out.push(MEMBERS);
                wire::put_u64(out, *id);
                own.put(out);
            }
            Self::Standing => out.push(STANDING),
            Self::Snapshot { next_min, offset } => {
                out.push(SNAPSHOT);
                wire::put_u64(out, *next_min);
                wire::put_u64(out, *offset);
            }
            Self::Runs(ticket) => {
                out.push(RUNS);
                wire::put_u64(out, *ticket);
            }
            Self::Run(args) => {
                out.push(RUN);
                put_all(out, args);
            }
            Self::Publish(behind, messages) => {
                out.push(PUBLISH);
                wire::put_u64(out, *behind);
                wire::put_u32(out, messages.len() as u32);
                for message in messages {
                    put_audience(out, message.audience);
                    wire::put_bytes(out, &message.channel);
                    wire::put_bytes(out, &message.payload);
                }
            }
            Self::Listeners(Listeners::Channels(audience, pattern)) => {
                out.push(CHANNELS);
                put_audience(out, *audience);
                put_all(out, pattern.as_slice());
            }
            Self::Listeners(Listeners::Counts(audience, channels)) => {
                out.push(COUNTS);
                put_audience(out, *audience);
                put_all(out, channels);
            }
            Self::Listeners(Listeners::Patterns) => out.push(PATTERNS),
            Self::Holders(seen) => {
                out.push(HOLDERS);
                wire::put_u32(out, seen.len() as u32);
                for (id, number) in seen {
                    wire::put_u64(out, *id);
                    wire::put_u64(out, *number);
                }
            }
        }
    }

    /// Reads kind and body.
    ///
    /// # Errors
    /// When they are not what [`Request::put`] writes.
    pub fn read(bytes: &Bytes) -> Result<Self, Malformed> {
        let mut from = Reader::new(bytes);
        let kind = from.u8("request")?;
        let rest = || bytes.slice(1..);
        let mut ticketed = || Ok((ticket(&mut from)?, bytes.slice(1 + TICKET_LEN..)));
        let request = match kind {
            SUBMIT => return ticketed().map(|(ticket, items)| Self::Submit(ticket, items)),
            SUBMIT_TURN => {
                return ticketed().map(|(ticket, items)| Self::SubmitTurn(ticket, items));
            }
            SUBMIT_NEXT => {
                let (ticket, (connection, (first, answered))) =
                    (ticket(&mut from)?, Wire::read(&mut from)?);
                let items = bytes.slice_ref(from.rest());
                return Ok(Self::SubmitNext(SequencedBatch {
                    ticket,
                    connection,
                    first,
                    answered,
                    items,
                }));
            }
            READ => return Ok(Self::Read(rest())),
            GROUPS => return Ok(Self::Groups(rest())),
            READ_AT => Self::ReadAt,
            PARK => Self::Park(Park {
                db: DbIndex(from.u16("db")?),
                addr: from.text("address")?,
                args: args(&mut from)?,
            }),
            DELEGATE => Self::Delegate(Box::new(Wire::read(&mut from)?)),
            RESUME => Self::Resume(from.u64("ticket")?),
            PARKED => Self::Parked(match bool(&mut from)? {
                true => Some(wait(&mut from)?),
                false => None,
            }),
            ACKED => Self::Acked(from.u64("index")?),
            MEMBERS => Self::Members(from.u64("member")?, Own::read(&mut from)?),
            STANDING => Self::Standing,
            SNAPSHOT => {
                Self::Snapshot { next_min: from.u64("index")?, offset: from.u64("offset")? }
            }
            RUNS => Self::Runs(from.u64("ticket")?),
            RUN => Self::Run(args(&mut from)?),
            PUBLISH => {
                let behind = from.u64("index")?;
                let count = from.count(9, "messages")?;
                let message = |from: &mut Reader<'_>| {
                    Ok(Publication {
                        audience: audience(from)?,
                        channel: Bytes::copy_from_slice(from.bytes("channel")?),
                        payload: Bytes::copy_from_slice(from.bytes("message")?),
                    })
                };
                let messages = (0..count).map(|_| message(&mut from));
                Self::Publish(behind, messages.collect::<Result<_, _>>()?)
            }
            CHANNELS => {
                let audience = audience(&mut from)?;
                Self::Listeners(Listeners::Channels(audience, all(&mut from)?.pop()))
            }
            COUNTS => {
                let audience = audience(&mut from)?;
                Self::Listeners(Listeners::Counts(audience, all(&mut from)?))
            }
            PATTERNS => Self::Listeners(Listeners::Patterns),
            HOLDERS => {
                let count = from.count(16, "members")?;
                let seen = (0..count).map(|_| Ok((from.u64("member")?, from.u64("number")?)));
                Self::Holders(seen.collect::<Result<_, _>>()?)
            }
            _ => return Err(Malformed("request")),
        };
        if from.is_empty() { Ok(request) } else { Err(Malformed("request")) }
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
        match self {
            Self::Refused(refusal) => {
                out.push(REFUSED);
                put_refusal(out, refusal);
            }
            Self::Done(next, outcomes) => {
                out.push(DONE);
                wire::put_u64(out, *next);
                wire::put_u32(out, outcomes.len() as u32);
                outcomes.iter().for_each(|outcome| put_outcome(out, outcome));
            }
            Self::ReadAt(next, now) => {
                out.push(READ_FROM);
                wire::put_u64(out, *next);
                wire::put_u64(out, now.0 as u64);
            }
            Self::Placed => out.push(PLACED),
            Self::Turn => out.push(TURN),
            Self::Acked(index, count) => {
                out.push(ACKED_BY);
                wire::put_u64(out, *index);
                wire::put_u64(out, *count);
            }
            Self::Members(reports) => {
                out.push(REPORTS);
                wire::put_u32(out, reports.len() as u32);
                for Report { id, silent_ms, lag, own } in reports {
                    for number in [*id, *silent_ms, lag.entries, lag.bytes] {
                        wire::put_u64(out, number);
                    }
                    own.put(out);
                }
            }
            Self::Reply(reply) => {
                out.push(REPLY);
                put_reply(out, reply);
            }
            Self::Counts(counts) => {
                out.push(NUMBERS);
                wire::put_u32(out, counts.len() as u32);
                counts.iter().for_each(|count| wire::put_u64(out, *count));
            }
            Self::Names(names) => {
                out.push(NAMES);
                put_all(out, names);
            }
            Self::Holders(id, number, locks) => {
                out.push(HELD);
                wire::put_u64(out, *id);
                wire::put_u64(out, *number);
                wire::put_u32(out, locks.len() as u32);
                locks.iter().for_each(|lock| lock.put(out));
            }
        }
    }

    /// Reads kind and body.
    ///
    /// # Errors
    /// When they are not what [`Response::put`] writes.
    pub fn read(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut from = Reader::new(bytes);
        let answer = match from.u8("answer")? {
            REFUSED => Self::Refused(refusal(&mut from)?),
            DONE => {
                let next = from.u64("index")?;
                let count = from.count(1, "outcomes")?;
                let outcomes = (0..count).map(|_| outcome(&mut from));
                Self::Done(next, outcomes.collect::<Result<_, _>>()?)
            }
            READ_FROM => Self::ReadAt(from.u64("index")?, UnixMillis(from.u64("time")? as i64)),
            PLACED => Self::Placed,
            TURN => Self::Turn,
            ACKED_BY => Self::Acked(from.u64("index")?, from.u64("count")?),
            REPORTS => {
                let count = from.count(36, "members")?;
                let report = |from: &mut Reader<'_>| {
                    Ok(Report {
                        id: from.u64("member")?,
                        silent_ms: from.u64("silence")?,
                        lag: Lag { entries: from.u64("entries")?, bytes: from.u64("bytes")? },
                        own: Own::read(from)?,
                    })
                };
                let reports = (0..count).map(|_| report(&mut from));
                Self::Members(reports.collect::<Result<_, _>>()?)
            }
            REPLY => Self::Reply(reply(&mut from, 0)?),
            NUMBERS => {
                let count = from.count(8, "numbers")?;
                Self::Counts((0..count).map(|_| from.u64("number")).collect::<Result<_, _>>()?)
            }
            NAMES => Self::Names(all(&mut from)?),
            HELD => {
                let (id, number) = (from.u64("member")?, from.u64("number")?);
                let count = from.count(HeldLock::LEN_MIN, "locks")?;
                let locks = (0..count).map(|_| HeldLock::read(&mut from));
                Self::Holders(id, number, locks.collect::<Result<_, _>>()?)
            }
            _ => return Err(Malformed("answer")),
        };
        if from.is_empty() { Ok(answer) } else { Err(Malformed("answer")) }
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
