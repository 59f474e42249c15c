//! Answers requests that other members send on behalf of their clients.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use holdfast_engine::effects::Wait;
use holdfast_raft::runtime::tasks;
use holdfast_raft::transport::frame::{Connection, FrameReader};
use holdfast_raft::transport::message as msg;
use tokio::sync::mpsc;

use crate::entry::outcome::Refusal;
use crate::remote::link::{request_of, write_answers};
use crate::remote::message::{Request, Response};
use crate::remote::turns::{Answers, Turns};
use crate::replica::node::RaftNode;

/// Serves a member's requests until its connection ends.
pub(in super::super) async fn serve(
    node: &Arc<RaftNode>,
    connection: Connection,
) -> io::Result<()> {
    let (tell, answers) = mpsc::unbounded_channel();
    tokio::select! {
        biased;
        written = write_answers(connection.writer, answers) => written,
        read = read(node, connection.reader, tell) => read,
    }
}

async fn read(node: &Arc<RaftNode>, mut reader: FrameReader, answers: Answers) -> io::Result<()> {
    // Parked commands by request id. When the connection ends, dropping the channels ends them.
    let mut parked: HashMap<u64, mpsc::UnboundedSender<Option<Wait>>> = HashMap::new();
    while let Some((kind, bytes)) = reader.next().await? {
        if kind != msg::REQUEST {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("a frame of kind {kind}"),
            ));
        }
        let (id, request) = request_of(bytes.freeze())?;
        match request {
            Request::Parked(standing) => {
                if let Some(tell) = parked.get(&id) {
                    let _ = tell.send(standing);
                }
                if standing.is_none() {
                    parked.remove(&id);
                }
            }
            Request::Park(park) => {
                let (tell, standings) = mpsc::unbounded_channel();
                parked.insert(id, tell);
                let turns = Turns { answers: answers.clone(), place: id, standings };
                tasks::spawn(Arc::clone(&node.surroundings).park(park, turns));
            }
            request => {
                let (node, answers) = (Arc::clone(node), answers.clone());
                tasks::spawn(async move {
                    let answer = answer(&node, request).await;
                    let _ = answers.send((id, answer));
                });
            }
        }
    }
    Ok(())
}

async fn answer(node: &Arc<RaftNode>, request: Request) -> Response {
    match request {
        Request::ReadAt => match node.read_barrier().await {
            // Taken after the barrier, so that it covers everything on which the barrier relied.
            Ok(now) => Response::ReadAt(node.applied().next_index(), now),
            Err(refusal) => Response::Refused(refusal),
        },
        Request::Acked(index) if node.leads() => match node.acked_at(index).await {
            Ok((index, count)) => Response::Acked(index, count),
            Err(refusal) => Response::Refused(refusal),
        },
        Request::Acked(_) => Response::Refused(Refusal::NotLeader),
        Request::Members(id, own) => {
            node.contacts().note_own(id, own);
            node.reports().map_or(Response::Refused(Refusal::NotLeader), Response::Members)
        }
        Request::Runs(ticket) => {
            let runs = node.applied().gate.runs(ticket);
            Response::Counts(vec![runs.into()])
        }
        Request::Snapshot { next_min, offset } => {
            Box::pin(node.snapshot_part(next_min, offset)).await
        }
        Request::Standing => Response::Counts(node.standing()),
        request => Arc::clone(&node.surroundings).serve(request).await,
    }
}
