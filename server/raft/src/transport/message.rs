//! The content of frames: openraft's requests and answers in binary form. Frozen: what a later
//! release adds needs a new version of the protocol ([`versions`](crate::peers::versions)), and is
//! not sent over a connection that has agreed on an earlier one.

use std::io;

use bytes::{Bytes, BytesMut};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use super::frame::FrameWriter;
use crate::peers::vitals::Reading;
use crate::types::Types;
use crate::types::{LeaderId, LogId, SnapshotMeta, Vote};
use crate::wire::{self, Malformed, Reader};

/// Kinds of frames.
pub const APPEND: u8 = 1;
/// Answers [`APPEND`].
pub const APPENDED: u8 = 2;
/// Requests a vote.
pub const VOTE: u8 = 3;
/// Asks whether a vote would be granted.
pub const PRE_VOTE: u8 = 4;
/// Answers [`VOTE`] and [`PRE_VOTE`].
pub const VOTED: u8 = 5;
/// Transfers leadership.
pub const TRANSFER: u8 = 6;
/// Answers [`TRANSFER`].
pub const TRANSFERRED: u8 = 7;
/// Announces a snapshot.
pub const SNAPSHOT: u8 = 8;
/// The offset from which the snapshot's bytes are wanted.
pub const SNAPSHOT_FROM: u8 = 9;
/// A part of the snapshot.
pub const SNAPSHOT_BYTES: u8 = 10;
/// Answers the last [`SNAPSHOT_BYTES`], once the snapshot is installed.
pub const INSTALLED: u8 = 11;
/// A node asks to join, and gives its addresses.
pub const JOIN: u8 = 12;
/// Answers [`JOIN`] with the node's new id.
pub const WELCOME: u8 = 13;
/// The joining node is ready to receive the log.
pub const READY: u8 = 14;
/// The joining node has become a voter.
pub const PROMOTED: u8 = 15;
/// The request cannot be carried out; an error text follows.
pub const FAILED: u8 = 16;
/// A member tells the leader its new addresses. Answered by [`PROMOTED`] once all members know.
pub const MOVED: u8 = 17;
/// A request on behalf of a client.
pub const REQUEST: u8 = 18;
/// Answers [`REQUEST`].
pub const ANSWER: u8 = 19;
/// What the channels of a trunk have written.
pub const PIECES: u8 = 20;
/// The groups that the sender leads, each with its term and its clock.
/// The time of its sending may follow, which asks for [`PROMISED`]. Otherwise it gets no answer.
pub const PULSE: u8 = 21;
/// How the sender is.
pub const PROBE: u8 = 22;
/// Answers [`PROBE`] with how the receiver is.
pub const PROBED: u8 = 23;
/// Asks to pass the further frames of the connection on to another member.
pub const RELAY: u8 = 24;
/// Answers [`RELAY`] with the version that this other member speaks.
pub const RELAYED: u8 = 25;
/// A member that may have forgotten votes asks what the receiver knows. It may name the nodes
/// that it asks itself. Answered by [`VOTED`].
pub const VOUCH: u8 = 26;
/// Asks the leader not to propose what has this ticket, unless it has done so.
pub const REVOKE: u8 = 27;
/// Answers [`REVOKE`] with an index. What has the ticket is in an entry before it, or in none.
pub const REVOKED: u8 = 28;
/// Answers a [`PULSE`] with the term of group 0 and the time that it had. The sender now helps no candidate for a
/// while.
pub const PROMISED: u8 = 29;
/// The leader withholds commits on this connection from now on. It is sent only to a follower that has declined them,
/// and so knows this kind.
pub const WITHHOLDING: u8 = 30;
/// Answers [`WITHHOLDING`], once the follower wants commits again.
pub const COMMITS_WANTED: u8 = 31;

/// Whether a follower wants the appends that only announce a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Commits {
    /// Somebody on that node may be waiting for an entry.
    Wanted,
    /// The next entry or heartbeat comes soon enough.
    Declined,
}

/// The body of an answer of this kind. An error has the text of [`FAILED`].
pub fn expect(answer: io::Result<(u8, BytesMut)>, kind: u8) -> io::Result<BytesMut> {
    match answer? {
        (got, bytes) if got == kind => Ok(bytes),
        (FAILED, bytes) => Err(io::Error::other(String::from_utf8_lossy(&bytes).into_owned())),
        (got, _) => {
            Err(io::Error::new(io::ErrorKind::InvalidData, format!("an answer of kind {got}")))
        }
    }
}

/// Answers with [`FAILED`].
pub async fn fail(writer: &mut FrameWriter, text: &str) -> io::Result<()> {
    writer.send(FAILED, |out| out.extend_from_slice(text.as_bytes())).await
}

/// The commit index of an append, unless it is that of a later leader. The follower would then apply entries that were replaced.
fn own_commit(vote: Vote, commit: Option<LogId>) -> Option<LogId> {
    commit.filter(|commit| commit.leader_id <= vote.leader_id)
}

fn put_append_head<C: Types>(out: &mut Vec<u8>, request: &AppendEntriesRequest<C>) {
    wire::put_vote(out, request.vote);
    wire::put_option(out, request.prev_log_id, wire::put_log_id);
    wire::put_option(out, request.leader_commit, wire::put_log_id);
    wire::put_u32(out, request.entries.len() as u32);
}

/// The bytes of [`put_append`], in parts that share the memory of the entries.
pub(super) fn append_parts<C: Types>(request: &AppendEntriesRequest<C>) -> Vec<Bytes> {
    let mut head = Vec::new();
    put_append_head(&mut head, request);
    std::iter::once(head.into()).chain(request.entries.iter().flat_map(wire::entry_parts)).collect()
}

pub(crate) fn put_append<C: Types>(out: &mut Vec<u8>, request: &AppendEntriesRequest<C>) {
    put_append_head(out, request);
    for entry in &request.entries {
        wire::put_entry(out, entry);
    }
}

/// Decodes an [`APPEND`].
pub fn append<C: Types>(bytes: &[u8]) -> Result<AppendEntriesRequest<C>, Malformed> {
    let mut from = Reader::new(bytes);
    let vote = wire::vote(&mut from)?;
    let prev_log_id = wire::option(&mut from, wire::log_id)?;
    let leader_commit = own_commit(vote, wire::option(&mut from, wire::log_id)?);
    // The minimum length of an entry: a log id and a kind.
    let count = from.count(25, "entries")?;
    let entries = (0..count).map(|_| wire::entry(&mut from)).collect::<Result<Vec<_>, _>>()?;
    if !from.is_empty() {
        return Err(Malformed("append"));
    }
    // openraft assumes that a leader's entries have no gaps.
    let mut next = prev_log_id.map(|id| id.index + 1);
    for entry in &entries {
        if next.is_some_and(|next| next != entry.log_id.index) {
            return Err(Malformed("append: entries with a gap"));
        }
        next = Some(entry.log_id.index + 1);
    }
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

/// Encodes an [`APPENDED`]. A follower declines commits by a last byte, which a leader may ignore.
pub fn put_appended<C: Types>(out: &mut Vec<u8>, result: &AppendResult<C>, commits: Commits) {
    match result {
        Ok(id) => {
            out.push(0);
            wire::put_option(out, *id, wire::put_log_id);
            if commits == Commits::Declined {
                out.push(1);
            }
        }
        Err(AppendError::Conflict { log_id, hint: _ }) => {
            out.push(1);
            wire::put_log_id(out, *log_id);
        }
        Err(AppendError::HigherVote(vote)) => {
            out.push(2);
            wire::put_vote(out, *vote);
        }
    }
}

/// Decodes an [`APPENDED`].
pub fn appended<C: Types>(bytes: &[u8]) -> Result<(AppendResult<C>, Commits), Malformed> {
    let mut from = Reader::new(bytes);
    let result = match from.u8("appended")? {
        0 => Ok(wire::option(&mut from, wire::log_id)?),
        1 => Err(AppendError::Conflict { log_id: wire::log_id(&mut from)?, hint: None }),
        2 => Err(AppendError::HigherVote(wire::vote(&mut from)?)),
        _ => return Err(Malformed("appended")),
    };
    let commits = if from.rest().first() == Some(&1) { Commits::Declined } else { Commits::Wanted };
    Ok((result, commits))
}

/// Encodes a [`VOTE`] or a [`PRE_VOTE`].
pub fn put_vote_request<C: Types>(out: &mut Vec<u8>, request: &VoteRequest<C>) {
    wire::put_vote(out, request.vote);
    wire::put_option(out, request.last_log_id, wire::put_log_id);
    out.push(u8::from(request.leadership_transfer_from.is_some()));
}

/// Decodes a [`VOTE`] or a [`PRE_VOTE`].
pub fn vote_request<C: Types>(bytes: &[u8]) -> Result<VoteRequest<C>, Malformed> {
    let mut from = Reader::new(bytes);
    let vote = wire::vote(&mut from)?;
    let request = VoteRequest::new(vote, wire::option(&mut from, wire::log_id)?);
    // Whether a leader has sent the candidate, which no voter looks at.
    from.u8("vote")?;
    Ok(request)
}

/// Encodes a [`VOTED`].
pub fn put_voted<C: Types>(out: &mut Vec<u8>, response: &VoteResponse<C>) {
    wire::put_vote(out, response.vote);
    out.push(u8::from(response.vote_granted));
    wire::put_option(out, response.last_log_id, wire::put_log_id);
}

/// Decodes a [`VOTED`].
pub fn voted<C: Types>(bytes: &[u8]) -> Result<VoteResponse<C>, Malformed> {
    Ok(pre_voted(bytes)?.0)
}

/// Decodes the answer to a pre-vote, which the voter's clock follows.
pub fn pre_voted<C: Types>(bytes: &[u8]) -> Result<(VoteResponse<C>, Option<Reading>), Malformed> {
    let mut from = Reader::new(bytes);
    let vote = wire::vote(&mut from)?;
    let granted = from.u8("voted")? == 1;
    let response = VoteResponse::new(vote, wire::option(&mut from, wire::log_id)?, granted);
    let reading = |from: &mut Reader<'_>| {
        let leader = LeaderId { term: from.u64("clock")?, node_id: from.u64("clock")? };
        Ok(Reading { leader, unix_us: from.u64("clock")? as i64 })
    };
    Ok((response, if from.is_empty() { None } else { wire::option(&mut from, reading)? }))
}

pub(crate) fn put_transfer<C: Types>(out: &mut Vec<u8>, request: &TransferLeaderRequest<C>) {
    wire::put_vote(out, *request.from_leader());
    wire::put_u64(out, *request.to_node_id());
    wire::put_option(out, request.last_log_id().copied(), wire::put_log_id);
}

/// Decodes a [`TRANSFER`].
pub fn transfer<C: Types>(bytes: &[u8]) -> Result<TransferLeaderRequest<C>, Malformed> {
    let mut from = Reader::new(bytes);
    let vote = wire::vote(&mut from)?;
    let to = from.u64("target")?;
    Ok(TransferLeaderRequest::new(vote, to, wire::option(&mut from, wire::log_id)?))
}

/// Encodes a [`TRANSFERRED`].
pub fn put_transferred<C: Types>(out: &mut Vec<u8>, response: &TransferLeaderResponse<C>) {
    match response {
        Ok(()) => out.push(0),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            out.push(1);
            wire::put_vote(out, *expected);
            wire::put_vote(out, *actual);
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            out.push(2);
            wire::put_option(out, *expected, wire::put_log_id);
            wire::put_option(out, *actual, wire::put_log_id);
        }
    }
}

pub(crate) fn transferred<C: Types>(bytes: &[u8]) -> Result<TransferLeaderResponse<C>, Malformed> {
    let mut from = Reader::new(bytes);
    Ok(match from.u8("transferred")? {
        0 => Ok(()),
        1 => Err(TransferLeaderError::VoteChanged {
            expected: wire::vote(&mut from)?,
            actual: wire::vote(&mut from)?,
        }),
        2 => Err(TransferLeaderError::LogNotFlushed {
            expected: wire::option(&mut from, wire::log_id)?,
            actual: wire::option(&mut from, wire::log_id)?,
        }),
        _ => return Err(Malformed("transferred")),
    })
}

/// The announcement of a snapshot.
pub struct Announcement {
    /// The vote of the leader that sends it.
    pub vote: Vote,
    /// Its last entry and its members.
    pub meta: SnapshotMeta,
    /// Its length in bytes.
    pub len: u64,
    /// The last four bytes of the file, its checksum. Snapshots of the same length and log position
    /// can still differ.
    pub sum: u32,
}

pub(crate) fn put_announcement(out: &mut Vec<u8>, snapshot: &Announcement) {
    wire::put_vote(out, snapshot.vote);
    wire::put_option(out, snapshot.meta.last_log_id, wire::put_log_id);
    wire::put_stored_membership(out, &snapshot.meta.last_membership);
    wire::put_u64(out, snapshot.len);
    wire::put_u32(out, snapshot.sum);
}

/// Decodes a [`SNAPSHOT`].
pub fn announcement(bytes: &[u8]) -> Result<Announcement, Malformed> {
    let mut from = Reader::new(bytes);
    Ok(Announcement {
        vote: wire::vote(&mut from)?,
        meta: SnapshotMeta {
            last_log_id: wire::option(&mut from, wire::log_id)?,
            last_membership: wire::stored_membership(&mut from)?,
        },
        len: from.u64("length")?,
        sum: from.u32("sum")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::TypeConfig;
    use crate::types::{Entry, LeaderId};
    use openraft::EntryPayload;

    fn id(index: u64) -> LogId {
        LogId { leader_id: LeaderId { term: 4, node_id: 1 }, index }
    }

    #[test]
    fn the_commit_of_a_later_leader_is_not_believed() {
        let later = LogId { leader_id: LeaderId { term: 5, node_id: 1 }, index: 9 };
        let (vote, prev_log_id) = (Vote::new_committed(4, 1), Some(id(3)));
        let mut bytes = Vec::new();
        wire::put_vote(&mut bytes, vote);
        wire::put_option(&mut bytes, prev_log_id, wire::put_log_id);
        wire::put_option(&mut bytes, Some(later), wire::put_log_id);
        wire::put_u32(&mut bytes, 0);
        assert_eq!(append::<TypeConfig>(&bytes).expect("an append").leader_commit, None);
    }

    /// The previous release sends the shorter form, and ignores the last byte of the longer one.
    #[test]
    fn a_follower_declines_commits_by_one_more_byte() {
        for (commits, frozen) in [(Commits::Wanted, &[0, 0][..]), (Commits::Declined, &[0, 0, 1])] {
            let mut bytes = Vec::new();
            put_appended::<TypeConfig>(&mut bytes, &Ok(None), commits);
            assert_eq!(bytes, frozen);
            assert_eq!(appended::<TypeConfig>(&bytes), Ok((Ok(None), commits)));
        }
    }

    #[test]
    fn messages_are_read_as_written_and_bad_ones_refused() {
        let vote = Vote { leader_id: LeaderId { term: 4, node_id: 1 }, committed: true };
        let entry = |index| Entry { log_id: id(index), payload: EntryPayload::Blank };
        let request = AppendEntriesRequest::<TypeConfig> {
            vote,
            prev_log_id: Some(id(3)),
            entries: vec![entry(4), entry(5)],
            leader_commit: Some(id(2)),
        };
        let mut bytes = Vec::new();
        put_append::<TypeConfig>(&mut bytes, &request);
        let read = append::<TypeConfig>(&bytes).expect("what was written");
        assert_eq!(format!("{read:?}"), format!("{request:?}"));
        for len in 0..bytes.len() {
            assert!(append::<TypeConfig>(&bytes[..len]).is_err(), "cut at {len}");
        }
        let gap =
            AppendEntriesRequest::<TypeConfig> { entries: vec![entry(4), entry(6)], ..request };
        let mut bytes = Vec::new();
        put_append::<TypeConfig>(&mut bytes, &gap);
        assert!(append::<TypeConfig>(&bytes).is_err(), "entries with a gap");

        for result in [
            Ok(None),
            Ok(Some(id(9))),
            Err(AppendError::Conflict { log_id: id(1), hint: None }),
            Err(AppendError::HigherVote(vote)),
        ] {
            let mut bytes = Vec::new();
            put_appended::<TypeConfig>(&mut bytes, &result, Commits::Wanted);
            assert_eq!(appended::<TypeConfig>(&bytes), Ok((result, Commits::Wanted)));
        }
        let request = VoteRequest::new(vote, Some(id(7)));
        let mut bytes = Vec::new();
        put_vote_request::<TypeConfig>(&mut bytes, &request);
        assert_eq!(vote_request::<TypeConfig>(&bytes), Ok(request));
        let response = VoteResponse::new(vote, None, true);
        let mut bytes = Vec::new();
        put_voted::<TypeConfig>(&mut bytes, &response);
        assert_eq!(voted::<TypeConfig>(&bytes), Ok(response));
    }
}
