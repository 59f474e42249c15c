//! The requests that concern one group, and their replies.

use bytes::Bytes;
use holdfast_engine::Reply;
use holdfast_engine::keyspace::DeliveryId;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::peers::contacts::{Own, Report};
use holdfast_raft::types::{GroupId, NodeId};

use super::held_lock::HeldLock;
use super::message::{Listeners, Publication, Request, Response, SequencedBatch};
use super::rpc::{EncodedReply, Rpc, RpcError, RpcReply, numbered_requests, reply_as};
use crate::entry::outcome::Outcome;
use crate::entry::record::Answers;

/// Defines requests that have a variant of [`Request`] to themselves.
macro_rules! requests {
    ($($(#[$doc:meta])* pub $name:ident($($field:ident: $type:ty),*) -> $reply:ty = $request:expr;)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone)]
        pub struct $name($(pub $type),*);

        impl Rpc for $name {
            type Reply = $reply;

            fn to_request(&self) -> Request {
                let Self($($field),*) = self.clone();
                $request
            }
        }
    )*};
}

requests! {
    /// For the leader: from which index and time a read of any member's data is linearizable.
    pub GetReadIndex() -> ReadIndex = Request::ReadAt;
    /// For the leader: how many followers have the log up to this index; 0 means the last applied one.
    pub GetReplication(index: u64) -> Replication = Request::Acked(index);
    /// For the leader: what it knows of the members. Says who asks, and how that node is.
    pub GetMembers(id: NodeId, own: Own) -> Vec<Report> = Request::Members(id, own);
    /// For any member: how its replica is.
    pub GetReplicaHealth() -> ReplicaHealth = Request::Standing;
    /// For the leader: whether the batch with this ticket is still running.
    pub GetBatchState(ticket: u64) -> BatchState = Request::Runs(ticket);
    /// For the leader: a snapshot that has all entries below an index, from an offset on. `None` if there is none yet.
    pub GetSnapshotPart(next_min: u64, offset: u64) -> Option<SnapshotPart> = Request::Snapshot { next_min, offset };
    /// For any member: run this command of the server.
    pub RunCommand(args: Vec<Vec<u8>>) -> Reply = Request::Run(args);
    /// For any member: publish these once all entries below the index are applied. Returns the receivers of each.
    pub PublishAfter(next: u64, messages: Vec<Publication>) -> Vec<u64> = Request::Publish(next, messages);
    /// For any member: what its clients are subscribed to.
    pub GetSubscriptions(asked: Listeners) -> Subscriptions = asked.into();
    /// For any member: which of its clients hold locks. Has the last number that each member has answered with.
    pub GetHolders(seen: Vec<(NodeId, u64)>) -> LockHolders = Request::Holders(seen);
}

numbered_requests! {
    /// For a member: whether its replica cannot begin a snapshot now.
    21 => IsSaving { group: GroupId } -> bool;
    /// For the leader of this term: a majority has the data of the member `by`, which differs from its own.
    70 => Outvote { term: u64, by: NodeId } -> ();
    /// For the leader: run these reads, if the group owns exactly `slots`.
    1 => Query { slots: SlotRange, items: Bytes } -> Executed;
    /// As `SubmitNext`, for a sequence that begins with one blocking command of this user. If that must wait, the request
    /// goes on as its `Delegate`, with the same ticket.
    28 => SubmitBlocking { batch: SequencedBatch, user: Bytes, items: Bytes } -> Executed;
    /// For the leader: evict up to this many keys, because the sender is full.
    13 => Evict { keys: u32 } -> Evicted;
    /// For the leader: the answers that its log has for a ticket, from this index on. There will be no more.
    18 => GetWriteOutcome { number: u64, term: u64, from: u64 } -> RecordedAnswers;
    /// For any member: the answers for a ticket that it still has, see `state::receipts`.
    29 => GetReceipts { ticket: u64 } -> Vec<Answers>;
    /// For any member: the number of the last record of a term that it has applied, or 0 if it knows of none.
    30 => GetLastRecord { term: u64 } -> u64;
    /// For the leader: what has become of the jobs that the sender's clients have popped. It may be repeated, and is
    /// answered once the confirmations are committed. The `pending` ones are still on their way.
    50 => ReportDeliveries { confirmed: Vec<DeliveryId>, failed: Vec<DeliveryId>, pending: Vec<DeliveryId> } -> ();
    /// For the leader: whether the batch with this ticket is late by its own work, and not because it waits for others.
    51 => WorksLong { ticket: u64 } -> bool;
}

/// For whom a batch runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A client of any node.
    Client,
    /// A waiter whose turn it is. It does not queue behind other clients.
    Turn,
    /// The leader itself, which needs no admission.
    Leader,
}

/// A batch that has run.
#[derive(Debug)]
pub struct Executed {
    /// Members that have applied all entries below this index show its changes.
    pub next: u64,
    /// One for each command.
    pub outcomes: Vec<Outcome>,
}

const _: () = assert!(SubmitBlocking::NUMBER == super::message::SUBMIT_BLOCKING);

/// Where a read is linearizable.
#[derive(Debug, Clone, Copy)]
pub struct ReadIndex {
    pub(crate) next: u64,
    pub(crate) now: ClockMillis,
}

/// How far an entry has been replicated.
#[derive(Debug, Clone, Copy)]
pub struct Replication {
    /// The entry.
    pub index: u64,
    /// How many members have synced it, besides the first.
    pub followers: u64,
}

/// So many keys are evicted by the entries below `next`.
pub(crate) struct Evicted {
    pub(crate) next: u64,
    pub(crate) keys: u64,
}

/// The answer to a question about [`Listeners`].
#[derive(Debug)]
pub enum Subscriptions {
    /// Channels or patterns.
    Names(Vec<Bytes>),
    /// The subscribers of each channel.
    Counts(Vec<u64>),
}

/// The locks that the clients of a member hold.
#[derive(Debug)]
pub struct LockHolders {
    /// The member.
    pub node: NodeId,
    /// The number of its last grant.
    pub number: u64,
    /// Those that the request did not know.
    pub locks: Vec<HeldLock>,
}

/// The answers for a ticket, after an index above their entries. `None` if the log cannot tell.
pub(crate) type RecordedAnswers = Option<(u64, Vec<Answers>)>;

impl EncodedReply for RecordedAnswers {}
impl EncodedReply for Vec<Answers> {}
impl EncodedReply for u64 {}
reply_as!(Executed: [Self { next, outcomes }] = [Response::Done(next, outcomes)]);
reply_as!(ReadIndex: [Self { next, now }] = [Response::ReadAt(next, now)]);
reply_as!(Replication: [Self { index, followers }] = [Response::Acked(index, followers)]);
reply_as!(Evicted: [Self { next, keys }] = [Response::Acked(next, keys)]);
reply_as!(Vec<Report>: [reports] = [Response::Members(reports)]);
reply_as!(LockHolders: [Self { node, number, locks }] = [Response::Holders(node, number, locks)]);
reply_as!(Subscriptions: [Self::Names(all)] = [Response::Names(all)], [Self::Counts(all)] = [Response::Counts(all)]);

/// Whether the leader is still at work on a batch.
#[derive(Debug, Clone, Copy)]
pub struct BatchState {
    pub(crate) is_running: bool,
}

impl RpcReply for BatchState {
    fn into_response(self) -> Response {
        Response::Counts(vec![self.is_running.into()])
    }

    fn from_response(response: Response) -> Result<Self, RpcError> {
        Ok(Self { is_running: Vec::<u64>::from_response(response)? == [1] })
    }
}

/// What a member reports about its replica.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaHealth {
    pub(crate) id: NodeId,
    /// The entry at which it is held, or 0.
    pub(crate) held_at: u64,
    pub(crate) applied: u64,
    /// The average duration of its syncs; 0 if unknown.
    pub(crate) sync_us: u64,
    /// What it has last found when it compared its data with the leader's.
    pub(crate) fingerprint: u64,
    pub(crate) is_repairing: bool,
}

impl RpcReply for ReplicaHealth {
    fn into_response(self) -> Response {
        let Self { id, held_at, applied, sync_us, fingerprint, is_repairing } = self;
        Response::Counts(vec![id, held_at, applied, sync_us, fingerprint, is_repairing.into()])
    }

    fn from_response(response: Response) -> Result<Self, RpcError> {
        let numbers = Vec::<u64>::from_response(response)?;
        let &[id, held_at, applied, sync_us, fingerprint, repairs] =
            numbers.first_chunk().ok_or(RpcError::Malformed)?;
        Ok(Self { id, held_at, applied, sync_us, fingerprint, is_repairing: repairs == 1 })
    }
}

/// Some bytes of a snapshot.
#[derive(Debug)]
pub struct SnapshotPart {
    /// The index after its last entry.
    pub(crate) next: u64,
    /// The length of the whole snapshot.
    pub(crate) len: u64,
    pub(crate) bytes: Vec<u8>,
}

impl RpcReply for Option<SnapshotPart> {
    fn into_response(self) -> Response {
        Response::Reply(self.map_or(Reply::Nil, |SnapshotPart { next, len, bytes }| {
            Reply::Array(vec![
                Reply::Integer(next as i64),
                Reply::Integer(len as i64),
                Reply::bulk(&bytes),
            ])
        }))
    }

    fn from_response(response: Response) -> Result<Self, RpcError> {
        let Reply::Array(part) = Reply::from_response(response)? else { return Ok(None) };
        let [Reply::Integer(next), Reply::Integer(len), Reply::Bulk(bytes)] = &part[..] else {
            return Err(RpcError::Malformed);
        };
        Ok(Some(SnapshotPart { next: *next as u64, len: *len as u64, bytes: bytes.to_vec() }))
    }
}
