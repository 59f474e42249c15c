//! Answers the appends, votes and other single requests of another member.

use std::collections::VecDeque;
use std::io;

use futures_util::StreamExt;
use holdfast_raft::runtime::threads::run_copy;
use holdfast_raft::transport::frame::Connection;
use holdfast_raft::transport::handshake::Hello;
use holdfast_raft::transport::message::{self as msg, Commits};
use holdfast_raft::transport::relay;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::mpsc;

use super::interest::Interest;
use crate::entry::codec::Wire;
use crate::entry::config::TypeConfig;
use crate::entry::tickets::Ticket;
use crate::groups::local::LocalGroup;
use crate::groups::table::Groups;
use crate::membership::visit::answer_visit;
use crate::node::probe::answer_probe;
use crate::replica::running::Running;

type Append = AppendEntriesRequest<TypeConfig>;

/// No further appends are read from a connection while this many are not answered.
const UNANSWERED_MAX: usize = 64;

/// Answers a stream of appends, in order.
pub(crate) async fn appends(
    node: &LocalGroup,
    running: &Running,
    connection: Connection,
) -> io::Result<()> {
    let Connection { mut reader, mut writer, .. } = connection;
    let (pass, mut passed) = mpsc::unbounded_channel();
    let requests = futures_util::stream::poll_fn(move |context| passed.poll_recv(context));
    let mut answers = std::pin::pin!(running.raft.stream_append(requests));
    let mut unanswered = VecDeque::new();
    let mut commits = Commits::Wanted;
    let mut is_withheld = false;
    let mut interest = Interest::new(node);
    loop {
        let answer = tokio::select! {
            biased;
            () = interest.arises(), if is_withheld => {
                commits = Commits::Wanted;
                is_withheld = false;
                writer.send(msg::COMMITS_WANTED, |_| {}).await?;
                continue;
            }
            answer = answers.next(), if !unanswered.is_empty() => {
                let (Some(answer), Some(vote)) = (answer, unanswered.pop_front()) else {
                    return Ok(());
                };
                let answer = answer.map_err(io::Error::other)?;
                if let Ok(last) = answer {
                    running.acknowledged.note(vote, last);
                }
                commits = interest.wish();
                answer
            }
            frame = reader.next(), if unanswered.len() < UNANSWERED_MAX => {
                let frame = frame?;
                if matches!(frame, Some((msg::WITHHOLDING, _))) {
                    is_withheld = true;
                    continue;
                }
                let Some(request) = frame.and_then(read_append) else { return Ok(()) };
                node.election.assurance().ok_or(io::ErrorKind::ConnectionRefused)?;
                if !unanswered.is_empty() || !running.has_acknowledged(&request) {
                    unanswered.push_back(request.vote);
                    running.acknowledged.is_new_commit(request.leader_commit);
                    // Fails only if Raft has stopped, which the answers say.
                    let _ = pass.send(request);
                    continue;
                }
                let answer = Ok(request.prev_log_id);
                running.note_commit(request);
                answer
            }
        };
        if answer.is_ok() {
            node.contacts().note_leader();
        }
        writer.send(msg::APPENDED, |out| msg::put_appended(out, &answer, commits)).await?;
        if answer.is_err() {
            // After this the other side opens a new connection.
            return Ok(());
        }
    }
}

fn read_append((kind, bytes): (u8, bytes::BytesMut)) -> Option<Append> {
    if kind != msg::APPEND {
        tracing::warn!("closing the connection of a member that sent a frame of kind {kind}");
        return None;
    }
    let request = run_copy(bytes.len(), || msg::append::<TypeConfig>(&bytes));
    let warn = |error| tracing::warn!("closing the connection of a member that sent a {error}");
    let request = request.map_err(warn).ok()?;
    // openraft takes no entries after a gap. The leader starts anew on another connection.
    let next_index = request.prev_log_id.map_or(0, |prev| prev.index + 1);
    request.entries.first().is_none_or(|first| first.log_id.index == next_index).then_some(request)
}

/// Answers single requests until the connection ends.
pub(crate) async fn control(
    groups: &Groups,
    node: &LocalGroup,
    running: &Running,
    (mut connection, hello): (Connection, &Hello),
) -> io::Result<()> {
    while let Some((kind, bytes)) = connection.reader.next().await? {
        let writer = &mut connection.writer;
        match kind {
            msg::PRE_VOTE => {
                let answer = node.election.pre_vote(running, &msg::vote_request(&bytes)?);
                let put = |out: &mut Vec<u8>| {
                    msg::put_voted(out, &answer);
                    node.reading().put(out);
                };
                writer.send(msg::VOTED, put).await?;
            }
            msg::VOTE => {
                let answer = node.election.vote(running, msg::vote_request(&bytes)?).await?;
                writer.send(msg::VOTED, |out| msg::put_voted(out, &answer)).await?;
            }
            msg::TRANSFER => {
                let request = msg::transfer::<TypeConfig>(&bytes)?;
                node.election.assurance().ok_or(io::ErrorKind::ConnectionRefused)?;
                running.network.promises.give_up(request.from_leader().leader_id);
                let answer = running.raft.handle_transfer_leader(request.clone()).await;
                let answer = answer.map_err(io::Error::other)?;
                if answer.is_ok() && *request.to_node_id() == running.id {
                    node.pulses().note_ballot();
                }
                writer.send(msg::TRANSFERRED, |out| msg::put_transferred(out, &answer)).await?;
            }
            msg::PROBE if hello.from == running.id => {
                answer_visit(node.peers(), &bytes, &mut connection).await?
            }
            msg::PROBE => answer_probe(groups, (hello.from, &bytes), &mut connection).await?,
            msg::RELAY => {
                let credentials = (node.peers().secret(), &node.peers().options().encryption);
                let addr_of = |id| node.peers().addresses().of(id);
                return relay::serve((connection, hello), &bytes, addr_of, credentials).await;
            }
            msg::VOUCH => {
                let answer = match bytes.is_empty() {
                    true => node.election.vouch(running).await,
                    false => node.election.vouch_by_leader(running, &Wire::decoded(&bytes)?).await,
                };
                writer.send(msg::VOTED, |out| msg::put_voted(out, &answer)).await?;
            }
            msg::REVOKE => match node.leader.executor().revoke(Ticket::decoded(&bytes)?).await {
                Ok(next) => writer.send(msg::REVOKED, |out| next.put(out)).await?,
                Err(_) => msg::fail(writer, "the ticket was not revoked").await?,
            },
            _ => return Err(io::Error::new(io::ErrorKind::InvalidData, "an unknown request")),
        }
    }
    Ok(())
}
